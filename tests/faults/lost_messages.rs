//! Writes and responses that are lost, delayed, or duplicated.

use std::sync::{Arc, Mutex};

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{EndReason, ReleaseOutcome};
use tokio::time::Instant;

use super::pair::{HEARTBEAT, LEASE, POLL, Pair, Replica, VALIDITY};
use crate::support::{Item, millis, raw, since, sleep, slow, text, value, within};

/// The attribute `name` of the election's record.
async fn stored(pair: &Pair, name: &str) -> Option<AttributeValue> {
    let item: Item = raw(&pair.engine, "e").await.unwrap();
    item.get(name).cloned()
}

/// The new version in a write.
fn version(call: &Call) -> String {
    value(call, ":version").unwrap()["S"].as_str().unwrap().to_owned()
}

fn is_renewal(call: &Call) -> bool {
    call.operation == "UpdateItem" && !call.body.contains(":released") && !call.body.contains(":owner")
}

/// R3: the SDK repeats a write that was already applied. The client recognises its own write.
#[tokio::test(start_paused = true)]
async fn write_repeated_by_sdk_is_recognised_as_applied() {
    let pair = Pair::new().await;
    let from = pair.one.faults.calls().len();
    let first_sent = Arc::new(Mutex::new(None));
    let (sent, mut writes) = (Arc::clone(&first_sent), 0);
    pair.one.faults.set(move |call| {
        writes += u32::from(is_renewal(call));
        if writes == 1 {
            *sent.lock().unwrap() = Some(Instant::now());
            return Fault::LoseResponse;
        }
        Fault::Deliver
    });
    while since(&pair.one.faults, from).len() < 2 {
        sleep(1).await;
    }
    sleep(1).await;
    let calls = since(&pair.one.faults, from);
    assert_eq!(version(&calls[0]), version(&calls[1]), "the retry must be the same write");
    assert_eq!(stored(&pair, "recordVersionNumber").await, Some(text(&version(&calls[0]))));
    let sent = first_sent.lock().unwrap().unwrap();
    assert!(sent.elapsed() >= millis(1_000), "the SDK waited until the first attempt timed out");
    // Validity counts from the first send, because others may count from the first write.
    let left = pair.one.elector.leadership().unwrap().remaining();
    let due = millis(VALIDITY) - sent.elapsed();
    assert!(left <= due && left + millis(2) >= due, "{left:?}, {due:?} left of the first send");
    let (stopped, _) = pair.watch(20_000).await;
    assert_eq!((stopped, pair.one.token(), pair.two.token()), (None, Some(1), None));
}

/// The same for a claim: it belongs to this replica, and starts its first term.
#[tokio::test(start_paused = true)]
async fn election_claim_with_lost_responses_is_adopted() {
    for lost in 1..=5 {
        let engine = dynamo_elector::Embedded::in_memory().unwrap();
        let one = Replica::start(&engine, 1).await;
        let mut writes = 0;
        one.faults.set(move |call| {
            writes += u32::from(call.operation == "UpdateItem");
            if call.operation == "UpdateItem" && writes <= lost { Fault::LoseResponse } else { Fault::Deliver }
        });
        let took = one.wait_until_leading(20_000).await;
        assert_eq!(one.token(), Some(1), "{lost} answers lost: the replica must recognise its own claim");
        // Every lost response costs an attempt of one second and a retry delay.
        assert!(took <= millis(u64::from(lost) * 1_500 + 100), "{lost} lost: {took:?}");
        let two = Replica::start(&engine, 2).await;
        sleep(30_000).await;
        assert!(one.leads());
        assert_eq!(one.token(), Some(1));
        assert!(!two.leads());
    }
}

/// The network delivers a copy of an old heartbeat: after newer ones, after a release, or after a takeover.
#[tokio::test(start_paused = true)]
async fn duplicated_old_renewal_changes_nothing() {
    for after in [100, HEARTBEAT + 700, 2 * HEARTBEAT, LEASE + POLL, 3 * LEASE] {
        let pair = Pair::new().await;
        let mut copied = false;
        pair.one.faults.set(move |call| {
            if is_renewal(call) && !std::mem::replace(&mut copied, true) {
                return Fault::Duplicate { after: millis(after) };
            }
            Fault::Deliver
        });
        let start = Instant::now();
        let epoch = pair.two.elector.status().latest().epoch;
        while start.elapsed() < millis(after + 2 * HEARTBEAT) {
            let written = since(&pair.one.faults, 0).iter().rev().find(|call| is_renewal(call)).map(version).unwrap();
            assert_eq!(
                stored(&pair, "recordVersionNumber").await,
                Some(text(&written)),
                "{after} ms: the newest write stays"
            );
            assert!(pair.one.leads());
            sleep(20).await;
        }
        assert_eq!(
            pair.two.elector.status().latest().epoch,
            epoch,
            "{after} ms: the follower must not notice the copy"
        );
        assert_eq!(pair.one.last_error(), None, "{after} ms: the leader must not notice the copy");
        pair.close().await;
    }
    // The leader has handed off before the copy arrives.
    let pair = Pair::new().await;
    pair.one
        .faults
        .set(|call| if is_renewal(call) { Fault::Duplicate { after: millis(20_000) } } else { Fault::Deliver });
    sleep(2 * HEARTBEAT).await;
    assert_eq!(within(5_000, pair.one.elector.hand_off()).await, Some(ReleaseOutcome::Released));
    pair.two.wait_until_leading(2_000).await;
    let (epoch, start) = (pair.two.elector.status().latest().epoch, Instant::now());
    while start.elapsed() < millis(30_000) {
        assert!(pair.two.leads());
        assert_eq!(pair.two.token(), Some(2));
        assert_eq!(stored(&pair, "ownerName").await, Some(text("node-2")));
        sleep(20).await;
    }
    assert_eq!((pair.two.elector.status().latest().epoch, pair.two.last_error()), (epoch, None));
}

/// R1: responses that take longer than the validity do not extend the lease. All writes are applied meanwhile, the
/// release included.
#[tokio::test(start_paused = true)]
async fn responses_slower_than_validity_do_not_extend_lease() {
    let pair = Pair::new().await;
    let (from, sent) = (pair.one.faults.calls().len(), Arc::new(Mutex::new(Instant::now())));
    let last = Arc::clone(&sent);
    pair.one.faults.set(move |call| {
        if is_renewal(call) {
            *last.lock().unwrap() = Instant::now();
        }
        slow(0, VALIDITY + 1_000)
    });
    let start = Instant::now();
    let (stopped, took_over) = pair.watch(2 * LEASE + 5_000).await;
    let (stopped, took_over) = (stopped.unwrap(), took_over.unwrap());
    assert!(stopped <= millis(VALIDITY) && stopped >= millis(VALIDITY - HEARTBEAT - 10), "{stopped:?}");
    assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
    let writes = since(&pair.one.faults, from).iter().filter(|call| is_renewal(call)).count();
    assert!(writes >= 3, "{writes} renewals were applied with late responses");
    // The follower has observed each renewal, and waits for the lease of the last one.
    let last = sent.lock().unwrap().duration_since(start);
    assert!(last > millis(3_000) && last < stopped, "the last one at {last:?}, stopped {stopped:?}");
    // The release is applied as well, so the follower need not wait for the lease.
    assert!(took_over > stopped && took_over <= stopped + millis(2_000 + POLL + 100), "{stopped:?} {took_over:?}");
    assert_eq!(pair.two.token(), Some(2));
}

/// A release does not wait for a renewal in flight, because its condition includes that renewal's version. If the
/// renewal or a copy of it arrives after the release, it is refused, and not retried.
#[tokio::test(start_paused = true)]
async fn release_does_not_wait_for_pending_renewal() {
    for fault in [slow(700, 0), slow(0, 700), slow(350, 350), Fault::LoseResponse, Fault::LoseRequest] {
        let pair = Pair::new().await;
        let mut renewals = 0;
        let (script, from) = (fault.clone(), pair.one.faults.calls().len());
        pair.one.faults.set(move |call| {
            renewals += u32::from(is_renewal(call));
            if renewals == 1 && is_renewal(call) { script.clone() } else { Fault::Deliver }
        });
        while since(&pair.one.faults, from).is_empty() {
            sleep(1).await;
        }
        let in_flight = Instant::now();
        assert_eq!(within(6_000, pair.one.elector.hand_off()).await, Some(ReleaseOutcome::Released), "{fault:?}");
        let waited = in_flight.elapsed();
        assert!(waited <= millis(50), "{fault:?}: released after {waited:?}");
        let calls = since(&pair.one.faults, from);
        let release = calls.iter().position(|call| call.body.contains(":released")).unwrap();
        assert!(
            calls[release..].iter().all(|call| !is_renewal(call)),
            "{fault:?}: nothing is renewed after the release"
        );
        pair.two.wait_until_leading(HEARTBEAT + POLL).await;
        assert_eq!(pair.two.token(), Some(2), "{fault:?}");
        let (stopped, _) = pair.watch(20_000).await;
        assert!(stopped.is_some() && pair.two.leads(), "{fault:?}");
        pair.close().await;
    }
}
