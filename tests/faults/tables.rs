//! What can happen to the table while electors run on it.

use aws_sdk_dynamodb::types::{AttributeDefinition, BillingMode, KeySchemaElement, KeyType, ScalarAttributeType};
use dynamo_elector::{Embedded, EndReason, ErrorKind};
use tokio::time::Instant;

use super::pair::{HEARTBEAT, LEASE, POLL, Pair, VALIDITY};
use crate::support::{millis, sleep};

async fn delete_table(engine: &Embedded) {
    engine.client().delete_table().table_name("locks").send().await.unwrap();
}

/// Creates the table as other tools do, with this partition key.
async fn create_table(engine: &Embedded, key: &str) {
    let key_schema = KeySchemaElement::builder().attribute_name(key).key_type(KeyType::Hash).build().unwrap();
    let kind = AttributeDefinition::builder().attribute_name(key).attribute_type(ScalarAttributeType::S).build();
    let table = engine.client().create_table().table_name("locks").billing_mode(BillingMode::PayPerRequest);
    table.key_schema(key_schema).attribute_definitions(kind.unwrap()).send().await.unwrap();
}

/// Neither replica leads for ten minutes, and both report the error.
async fn assert_no_leader(pair: &Pair, kind: ErrorKind) {
    let (stopped, took_over) = pair.watch(20_000).await;
    assert!(stopped.is_some_and(|stopped| stopped <= millis(VALIDITY)) && took_over.is_none(), "{stopped:?}");
    assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
    let from = (pair.one.faults.calls().len(), pair.two.faults.calls().len());
    sleep(600_000).await;
    for (replica, from) in [(&pair.one, from.0), (&pair.two, from.1)] {
        assert!(!replica.leads());
        assert!(replica.elector.health().is_live, "{:?}", replica.elector.health());
        assert!(!replica.elector.health().is_ready, "{:?}", replica.elector.health());
        assert_eq!(replica.last_error(), Some(kind));
        // A claim, its release, which is retried for a lease, and another claim: two or three requests a second.
        let requests = replica.faults.calls().len() - from;
        assert!((50..=1_800).contains(&requests), "{requests} requests in ten minutes");
    }
    assert!(
        pair.metric(&format!("leader_election_store_failures_total{{kind={},name=e}}", kind.as_str())).await > 50.0
    );
}

/// One replica leads again soon, with a token above all previous ones.
async fn assert_one_leader(pair: &Pair, bound: u64) {
    let back = Instant::now();
    while !pair.one.leads() && !pair.two.leads() {
        sleep(5).await;
        assert!(back.elapsed() <= millis(bound), "no leader {:?} after the repair", back.elapsed());
    }
    sleep(30_000).await;
    assert!(pair.one.leads() != pair.two.leads());
    assert_eq!(pair.one.token().max(pair.two.token()), Some(2), "the client remembers the previous token");
    assert_eq!(pair.one.last_error(), None);
    assert_eq!(pair.two.last_error(), None);
}

/// The table of a leader is deleted, and recreated much later without its records.
#[tokio::test(start_paused = true)]
async fn election_resumes_after_table_is_recreated() {
    let pair = Pair::new().await;
    delete_table(&pair.engine).await;
    assert_no_leader(&pair, ErrorKind::TableMissing).await;
    create_table(&pair.engine, "key").await;
    assert_one_leader(&pair, 10 * POLL + 100).await;
}

/// The table is replaced at once. The leader finds its record gone, and the next term starts only after its lease.
#[tokio::test(start_paused = true)]
async fn replaced_table_admits_no_leader_before_lease_expires() {
    let pair = Pair::new().await;
    delete_table(&pair.engine).await;
    create_table(&pair.engine, "key").await;
    let replaced = Instant::now();
    let (mut stopped, mut elected) = (None, None);
    while elected.is_none() {
        let leads = (pair.one.leads(), pair.two.leads());
        assert!(leads != (true, true));
        if stopped.is_none() && leads != (true, false) {
            stopped = Some(replaced.elapsed());
        }
        if stopped.is_some() && (leads.0 || leads.1) {
            elected = Some(replaced.elapsed());
        }
        sleep(5).await;
    }
    assert_eq!(pair.one.last_end(), Some(EndReason::RecordGone), "the leader's next heartbeat is refused");
    assert!(
        elected >= Some(millis(LEASE - HEARTBEAT - POLL)) && elected <= Some(millis(LEASE + 2 * POLL)),
        "{stopped:?} {elected:?}"
    );
    assert_eq!(pair.one.token().max(pair.two.token()), Some(2));
}

/// The table is recreated with other keys. An error reports it until the table has the right ones.
#[tokio::test(start_paused = true)]
async fn table_recreated_with_wrong_keys_is_reported() {
    let pair = Pair::new().await;
    delete_table(&pair.engine).await;
    create_table(&pair.engine, "name").await;
    assert_no_leader(&pair, ErrorKind::TableIncompatible).await;
    let error = pair.two.elector.status().latest().last_error.clone().unwrap();
    assert!(error.message.contains("key names"), "{error:?}");
    delete_table(&pair.engine).await;
    create_table(&pair.engine, "key").await;
    assert_one_leader(&pair, 10 * POLL + 100).await;
}
