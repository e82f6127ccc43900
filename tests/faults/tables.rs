//! A table that is deleted or replaced while electors run on it.

use aws_sdk_dynamodb::types::{AttributeDefinition, BillingMode, KeySchemaElement, KeyType, ScalarAttributeType};
use dynamo_elector::{Embedded, EndReason, ErrorKind};
use tokio::time::Instant;

use crate::checks::{Requests, assert_contains, assert_in_range};
use crate::pair::{HEARTBEAT, LEASE, POLL, Pair, SLOW_RETRY};
use crate::support::{millis, sleep};

async fn delete_table(engine: &Embedded) {
    engine.client().delete_table().table_name("locks").send().await.unwrap();
}

/// Creates the table directly through the SDK, as a tool other than this library would.
async fn create_table(engine: &Embedded, partition_key: &str) {
    let schema = KeySchemaElement::builder().attribute_name(partition_key).key_type(KeyType::Hash);
    let definition =
        AttributeDefinition::builder().attribute_name(partition_key).attribute_type(ScalarAttributeType::S);

    let table = engine.client().create_table().table_name("locks").billing_mode(BillingMode::PayPerRequest);
    table.key_schema(schema.build().unwrap()).attribute_definitions(definition.build().unwrap()).send().await.unwrap();
}

/// Checks that the leader stops at its deadline, and that ten minutes later no replica leads and both report `kind`.
async fn assert_election_halts(pair: &Pair, kind: ErrorKind) {
    pair.assert_term_ends_without_successor(20_000).await;
    assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));

    let requests = pair.replicas().map(|replica| Requests::from_now(&replica.faults));
    sleep(600_000).await;

    for (replica, requests) in pair.replicas().into_iter().zip(requests) {
        assert!(!replica.leads());
        replica.assert_unready_because(kind);
        // A replica tries to acquire the lease. In case the failed write was applied, it then tries to release the
        // lease for one lease duration, and starts over. This takes up to three requests per second.
        assert_in_range("the requests in ten minutes", requests.count(), 50..=1_800);
    }
    assert_in_range("the counted failures", pair.store_failures(kind).await, 51.0..);
}

/// Checks that a replica leads again at its next attempt, and that the errors disappear.
async fn assert_election_resumes(pair: &Pair) {
    pair.wait_for_leader(SLOW_RETRY + 100).await;
    sleep(30_000).await;

    assert_eq!(pair.leaders(), 1);
    assert_eq!(pair.fencing_token(), Some(2), "the client must remember the previous fencing token");
    assert_eq!(pair.one.last_error(), None);
    assert_eq!(pair.two.last_error(), None);
}

/// The table is deleted, and created again much later without its records.
#[tokio::test(start_paused = true)]
async fn election_resumes_after_table_is_recreated() {
    let pair = Pair::new().await;

    delete_table(&pair.engine).await;
    assert_election_halts(&pair, ErrorKind::TableMissing).await;

    create_table(&pair.engine, "key").await;
    assert_election_resumes(&pair).await;
}

/// The table is deleted and immediately created again. The leader's next heartbeat finds that the record is gone, and
/// the next term starts only after the leader's lease has expired.
#[tokio::test(start_paused = true)]
async fn replaced_table_admits_no_leader_before_lease_expires() {
    let pair = Pair::new().await;

    delete_table(&pair.engine).await;
    create_table(&pair.engine, "key").await;
    let replaced_at = Instant::now();
    while pair.one.leads() {
        assert!(!pair.two.leads(), "both replicas lead after {:?}", replaced_at.elapsed());
        sleep(5).await;
    }
    pair.wait_for_leader(LEASE + 2 * POLL).await;

    let after_lease = millis(LEASE - HEARTBEAT - POLL)..=millis(LEASE + 2 * POLL);
    assert_in_range("the time until the next term", replaced_at.elapsed(), after_lease);
    assert_eq!(pair.leaders(), 1);
    assert_eq!(pair.one.last_end(), Some(EndReason::RecordGone));
    assert_eq!(pair.fencing_token(), Some(2));
}

/// The table is created again with another partition key. The replicas report that until the table has the right key.
#[tokio::test(start_paused = true)]
async fn table_recreated_with_wrong_keys_is_reported() {
    let pair = Pair::new().await;

    delete_table(&pair.engine).await;
    create_table(&pair.engine, "name").await;
    assert_election_halts(&pair, ErrorKind::TableIncompatible).await;
    assert_contains(pair.two.last_error_message(), "key names");

    delete_table(&pair.engine).await;
    create_table(&pair.engine, "key").await;
    assert_election_resumes(&pair).await;
}
