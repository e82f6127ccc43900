//! A table that could not be checked when the client started, or that changes later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, ErrorKind};
use serde_json::json;
use tokio::time::Instant;

use crate::fixture::{plain, table};
use crate::operations;
use crate::store::tables::described;
use crate::support::{Idle, Lines, kind, millis, sleep, text, within};

/// A table in one Region, to which an eventually consistent replica can be added.
#[derive(Clone, Default)]
struct Replica(Arc<AtomicBool>);

impl Replica {
    fn added() -> Self {
        let replica = Self::default();
        replica.set(true);
        replica
    }

    fn set(&self, exists: bool) {
        self.0.store(exists, Ordering::SeqCst);
    }

    fn described(&self) -> Fault {
        let replicas = if self.0.load(Ordering::SeqCst) { json!([{ "RegionName": "eu-west-1" }]) } else { json!([]) };
        described(&json!({ "Replicas": replicas }))
    }

    fn describing(&self) -> Faults {
        let replica = self.clone();
        Faults::script(move |call| match call.operation.as_str() {
            "DescribeTable" => replica.described(),
            _ => Fault::Deliver,
        })
    }
}

/// The store is unavailable when the client starts. The table is checked as soon as the store is back.
#[tokio::test(start_paused = true)]
async fn unanswered_table_check_is_repeated() {
    for replica in [Replica::default(), Replica::added()] {
        let is_incompatible = replica.0.load(Ordering::SeqCst);
        let (engine, start) = (table().await, Instant::now());
        let described = replica.clone();
        let faults = Faults::script(move |call| match call.operation.as_str() {
            _ if start.elapsed() < millis(10_000) => Fault::ConnectError,
            "DescribeTable" => described.described(),
            _ => Fault::Deliver,
        });
        let locks = plain(&engine, &faults).build().await.unwrap();
        assert!(!locks.table_was_checked());
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let running = elector.start(Idle).unwrap();
        sleep(20_000).await;
        assert_eq!(locks.table_was_checked(), !is_incompatible, "{:?}", operations(&faults, 0));
        let last_error = elector.status().latest().last_error.clone();
        assert_eq!(
            last_error.map(|last_error| last_error.kind),
            is_incompatible.then_some(ErrorKind::TableIncompatible)
        );
        assert_eq!(elector.health().is_ready, !is_incompatible, "{:?}", elector.health());
        running.shutdown().await.unwrap();
        if is_incompatible {
            assert_eq!(kind(locks.acquire("job").await), ErrorKind::TableIncompatible, "nothing new is claimed");
        }
    }
}

/// A replica is added while an elector leads. The leader continues and reports it, but no new term starts until the
/// replica is removed.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn incompatible_table_gets_no_new_claims() {
    let (engine, replica) = (table().await, Replica::default());
    let faults = replica.describing();
    let locks = plain(&engine, &faults).build().await.unwrap();
    assert!(locks.table_was_checked());
    let elector = Elector::builder(&locks, "e").build().unwrap();
    drop(elector.start(Idle).unwrap());
    within(10_000, elector.wait_for_leadership()).await.unwrap();
    replica.set(true);
    sleep(15 * 60_000).await;
    assert!(elector.status().latest().is_leader(), "ending the term would only cause an outage");
    assert!(!locks.table_was_checked());
    let last_error = elector.status().latest().last_error.clone().unwrap();
    assert_eq!(last_error.kind, ErrorKind::TableIncompatible);
    assert!(last_error.message.contains("global table"), "{last_error:?}");
    let health = elector.health();
    assert!(health.is_live && health.problems == [last_error.message], "{health:?}");
    assert_eq!(kind(locks.acquire("job").await), ErrorKind::TableIncompatible);
    assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::TableIncompatible);

    elector.hand_off().await.unwrap();
    sleep(5 * 60_000).await;
    assert!(!elector.status().latest().is_leader(), "no new claim");
    assert_eq!(elector.status().latest().last_error.as_ref().unwrap().kind, ErrorKind::TableIncompatible);
    replica.set(false);
    sleep(2 * 60_000).await;
    assert!(
        locks.table_was_checked() && elector.status().latest().is_leader(),
        "an incompatible table is checked every minute"
    );
    assert_eq!(elector.status().latest().last_error, None);
    assert!(elector.health().is_ready, "{:?}", elector.health());
}

/// Failing checks of the table delay no renewal, and are rare.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn table_checks_are_rare_and_end_no_term() {
    for (fault, max_checks) in [(Fault::LoseRequest, 45), (Fault::AccessDenied, 2), (Fault::ServerError, 45)] {
        let (engine, bad) = (table().await, fault.clone());
        let faults = Faults::script(move |call| match call.operation.as_str() {
            "DescribeTable" => bad.clone(),
            _ => Fault::Deliver,
        });
        let locks = plain(&engine, &faults).build().await.unwrap();
        assert!(!locks.table_was_checked());
        let elector = Elector::builder(&locks, "e").build().unwrap();
        drop(elector.start(Idle).unwrap());
        within(60_000, elector.wait_for_leadership()).await.unwrap();
        let (token, from) = (elector.status().latest().fencing_token(), faults.calls().len());
        sleep(20 * 60_000).await;
        assert_eq!(elector.status().latest().fencing_token(), token, "{fault:?}");
        let checks = operations(&faults, from).iter().filter(|operation| *operation == "DescribeTable").count();
        assert!(checks <= 4 * max_checks, "{fault:?}: {checks} checks in twenty minutes, including retries of the SDK");
        assert!(elector.status().latest().last_error.is_none() && elector.health().is_ready, "{fault:?}");
    }
}

/// DynamoDB would delete the lock at the time in this attribute, and its fencing token with it.
#[tokio::test(start_paused = true)]
async fn locks_cannot_carry_the_ttl_attribute() {
    let engine = table().await;
    let ttl = r#"{"TimeToLiveDescription": {"TimeToLiveStatus": "ENABLED", "AttributeName": "expires"}}"#;
    let faults = Faults::script(move |call| match call.operation.as_str() {
        "DescribeTimeToLive" => Fault::Respond { status: 200, body: ttl.into() },
        _ => Fault::Deliver,
    });
    let locks = plain(&engine, &faults).build().await.unwrap();
    let soon = || aws_sdk_dynamodb::types::AttributeValue::N("1800000000".into());
    assert_eq!(kind(locks.acquire("job").attribute("expires", soon()).await), ErrorKind::InvalidInput);
    assert!(locks.acquire("job").attribute("team", soon()).await.is_ok());
}

/// Another client has left the attribute, and its time may be over. A TTL on an attribute of the protocol removes nothing.
#[tokio::test(start_paused = true)]
async fn claim_removes_the_ttl_attribute_of_an_earlier_holder() {
    use crate::support::{number, put, raw, record, text};
    for how in ["lock", "removing", "election", "ownerName", "key"] {
        let engine = table().await;
        let left = vec![("isReleased", text("1")), ("expires", number(1)), ("team", number(1))];
        put(&engine, &[record("v1", "10s"), left].concat()).await;
        let name = if ["ownerName", "key"].contains(&how) { how } else { "expires" };
        let ttl =
            serde_json::json!({ "TimeToLiveDescription": { "TimeToLiveStatus": "ENABLED", "AttributeName": name } });
        let faults = Faults::script(move |call| match call.operation.as_str() {
            "DescribeTimeToLive" => Fault::Respond { status: 200, body: ttl.to_string() },
            _ => Fault::Deliver,
        });
        let locks = plain(&engine, &faults).fencing_tokens(dynamo_elector::FencingTokens::FenceRecord);
        let locks = locks.build().await.unwrap();
        match how {
            "election" => drop(Elector::builder(&locks, "job").build().unwrap().campaign().await.unwrap()),
            "removing" => drop(locks.acquire("job").remove_attribute("expires").await.unwrap()),
            _ => drop(locks.acquire("job").await.unwrap()),
        }
        let item = raw(&engine, "job").await.unwrap();
        assert_eq!((item.contains_key("expires"), item.contains_key("team")), (name != "expires", true), "{how}");
    }
}

/// The check of the start has no result, and reads succeed before the next one.
#[tokio::test(start_paused = true)]
async fn first_claim_waits_for_pending_table_check() {
    let obstacles = [(Fault::Throttle, 4_000), (Fault::LoseRequest, 4_000), (Fault::AccessDenied, 1)];
    for ((fault, lasts), deletes) in obstacles.into_iter().flat_map(|case| [(case.clone(), false), (case, true)]) {
        let (engine, start, bad) = (table().await, Instant::now(), fault.clone());
        let faults = Faults::script(move |call| match call.operation.as_str() {
            "DescribeTable" if start.elapsed() < millis(lasts) => bad.clone(),
            "DescribeTable" => Replica::added().described(),
            _ => Fault::Deliver,
        });
        let locks = plain(&engine, &faults).delete_on_release(deletes).build().await.unwrap();
        sleep(1).await;
        assert!(locks.try_acquire("job").await.is_err(), "{fault:?}");
        assert_eq!(kind(locks.acquire("job").await), ErrorKind::TableIncompatible, "{fault:?}");
        assert!(!operations(&faults, 0).contains(&"UpdateItem".to_owned()), "{fault:?}");
    }
}

/// AWS limits requests that describe tables for the whole account, whatever the capacity of the table.
#[tokio::test(start_paused = true)]
async fn unknown_expiry_is_no_warning_and_is_asked_for_again() {
    for fault in [Fault::Throttle, Fault::ServerError, Fault::LoseRequest, Fault::AccessDenied] {
        let (lines, _recording) = Lines::record();
        let (engine, start) = (table().await, Instant::now());
        let expires = json!({ "TimeToLiveDescription": { "TimeToLiveStatus": "ENABLED", "AttributeName": "ttl" } });
        let faults = Faults::script(move |call| match call.operation.as_str() {
            "DescribeTimeToLive" if start.elapsed() < millis(100_000) => fault.clone(),
            "DescribeTimeToLive" => Fault::Respond { status: 200, body: expires.to_string() },
            _ => Fault::Deliver,
        });
        let warnings = || lines.text().lines().filter(|line| line.contains("WARN") && line.contains("table")).count();
        assert_eq!(plain(&engine, &faults).table().unwrap().check().await.unwrap().ttl_attribute, None);
        let locks = plain(&engine, &faults).build().await.unwrap();
        sleep(30_000).await;
        assert_eq!(warnings(), 0, "{}", lines.text());
        sleep(900_000).await;
        assert_eq!(kind(locks.acquire("job").attribute("ttl", text("1")).await), ErrorKind::InvalidInput);
        let asked = operations(&faults, 0).iter().filter(|operation| *operation == "DescribeTimeToLive").count();
        sleep(3_600_000).await;
        let later = operations(&faults, 0).iter().filter(|operation| *operation == "DescribeTimeToLive").count();
        assert_eq!((later, warnings()), (asked, 1), "the answer is kept, and told once: {}", lines.text());
    }
}
