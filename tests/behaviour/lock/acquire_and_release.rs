//! Locks: acquire, hold, hand off, take over.

use std::future::IntoFuture;
use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind, Key, ReleaseOutcome, Timing};
use tokio::time::{Instant, sleep_until, timeout};

use crate::default_timing::{LEASE, TICK, VALIDITY};
use crate::fixture::lock_user;
use crate::operations;
use crate::support::{cut, millis, seconds, sleep, text};

#[tokio::test(start_paused = true)]
async fn lock_is_exclusive_until_released() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    assert!(lock.is_valid());
    assert_eq!(lock.fencing_token().unwrap(), 1);
    assert!(two.try_acquire("job").await.unwrap().is_none());
    let record = two.get("job").await.unwrap().unwrap();
    assert_eq!((record.owner(), record.fencing_token(), record.is_released()), ("node-1", Some(1), false));
    assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Released);
    let next = two.acquire("job").wait_up_to(Duration::from_secs(3)).await.unwrap();
    assert_eq!(next.fencing_token().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn dead_holder_is_replaced_after_one_lease() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    one.faults.set(|_| Fault::LoseRequest);
    let cut_at = tokio::time::Instant::now();
    let next = two.acquire("job").await.unwrap();
    let waited = cut_at.elapsed();
    assert!(!lock.is_valid() && lock.token().is_cancelled());
    assert_eq!(lock.end_reason(), Some(EndReason::Deadline));
    assert_eq!(next.fencing_token().unwrap(), 2);
    assert!(waited >= Duration::from_secs(10) && waited < Duration::from_millis(11_500), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_heartbeat_responses_do_not_end_lock() {
    let locks = lock_user().seed(7).await;
    let lock = locks.acquire("job").await.unwrap();
    let mut count = 0;
    locks.faults.set(move |call| {
        count += 1;
        if call.operation == "UpdateItem" && count % 3 == 0 { Fault::LoseResponse } else { Fault::Deliver }
    });
    for _ in 0..300 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(lock.is_valid());
    }
}

/// A dropped acquisition never leaves a record that blocks others for longer than a lease.
#[tokio::test(start_paused = true)]
async fn dropped_acquisition_releases_its_claim() {
    for dropped_after in [0, 1, 5, 30, 400, 1_500] {
        for fault in [Fault::Deliver, Fault::LoseResponse, Fault::LoseRequest, slow(20, 20), slow(200, 300)] {
            let [one, two] = lock_user().pair().await;
            let mut first = true;
            let injected = fault.clone();
            one.faults.set(move |call| {
                if call.operation == "UpdateItem" && std::mem::take(&mut first) {
                    injected.clone()
                } else {
                    Fault::Deliver
                }
            });
            let acquisition = one.acquire("job").into_future();
            let _ = tokio::time::timeout(Duration::from_millis(dropped_after), acquisition).await.map(drop);
            let next = two.acquire("job").wait_up_to(Duration::from_secs(14)).await;
            assert!(next.is_ok(), "dropped after {dropped_after} ms, {fault:?}: {next:?}");
        }
    }
}

fn slow(request: u64, response: u64) -> Fault {
    Fault::Delay { request: Duration::from_millis(request), response: Duration::from_millis(response) }
}

#[tokio::test(start_paused = true)]
async fn cancelled_claim_leaves_no_partial_record() {
    let locks = lock_user().await;
    let mut lost = 0;
    locks.faults.set(move |call| {
        lost += u32::from(call.operation == "UpdateItem");
        if call.operation == "UpdateItem" && lost <= 3 { Fault::LoseRequest } else { Fault::Deliver }
    });
    let waited = tokio::time::timeout(Duration::from_millis(1_200), locks.acquire("job").into_future()).await;
    assert!(waited.is_err());
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(locks.get("job").await.unwrap().unwrap().is_released(), "a whole record refuses the late claim");
    let claims = locks.faults.calls().into_iter().filter(|(call, _)| call.body.contains(":acquired"));
    assert!(claims.into_iter().all(|(_, fault)| fault == Fault::LoseRequest), "the claim is not sent again");
}

#[tokio::test(start_paused = true)]
async fn different_sort_keys_are_different_locks() {
    let locks = lock_user().with(|settings| settings.sort_key_name("part")).await;
    let one = locks.acquire(("job", "one")).data("payload").await.unwrap();
    let two = locks.acquire(("job", "two")).wait_up_to(Duration::from_secs(1)).await.unwrap();
    assert!(one.is_valid() && two.is_valid());
    assert_eq!(two.key().to_string(), "job/two");
    assert_eq!(locks.acquire("job").await.unwrap_err().kind(), ErrorKind::InvalidInput, "the sort key is missing");
    let blocked = locks.acquire(("job", "one")).wait_up_to(Duration::from_secs(1)).await;
    assert_eq!(blocked.unwrap_err().kind(), ErrorKind::Timeout);
}

#[tokio::test(start_paused = true)]
async fn try_acquire_uses_observations_of_earlier_tries() {
    let [one, two] = lock_user().pair().await;
    let _dead = one.acquire("job").wait_up_to(Duration::from_secs(5)).await.unwrap();
    one.faults.set(|_| Fault::LoseRequest);
    let started = tokio::time::Instant::now();
    let lock = loop {
        // R12: each try is a new call, and the client keeps their observations.
        match two.try_acquire("job").await.unwrap() {
            Some(lock) => break lock,
            None if started.elapsed() > Duration::from_secs(60) => panic!("no try has taken the lock over"),
            None => tokio::time::sleep(Duration::from_millis(500)).await,
        }
    };
    assert_eq!(lock.fencing_token().unwrap(), 2);
    assert!(started.elapsed() < Duration::from_secs(12), "one lease, not two: {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn shutdown_reports_every_lock_and_can_be_repeated() {
    let locks = lock_user().await;
    let (one, two) = (locks.acquire("one").await.unwrap(), locks.acquire("two").await.unwrap());
    let waiting = locks.clone();
    let pending = tokio::spawn(async move { waiting.acquire("one").await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let mut report = locks.shutdown().await.locks;
    report.sort_by(|a, b| a.0.cmp(&b.0));
    let released = |key: &str| (Key::from(key), ReleaseOutcome::Released);
    assert_eq!(report, [released("one"), released("two")]);
    assert_eq!(one.end_reason(), Some(EndReason::ShutDown));
    assert!(!one.is_valid() && two.token().is_cancelled());
    assert_eq!(pending.await.unwrap().unwrap_err().kind(), ErrorKind::ShutDown);
    assert_eq!(locks.shutdown().await.locks.len(), 2, "the same report again");
    assert_eq!(locks.acquire("three").await.unwrap_err().kind(), ErrorKind::ShutDown);
    assert_eq!(one.heartbeat().await.unwrap_err().kind(), ErrorKind::NotHeld);
}

/// R10: when the keeper fails, its locks end with that reason.
#[tokio::test(start_paused = true)]
async fn failed_keeper_ends_all_its_locks() {
    let locks = lock_user().await;
    let (lock, other) = (locks.acquire("job").await.unwrap(), locks.acquire("other").await.unwrap());
    locks.fail_keeper();
    for lock in [lock, other] {
        let lost = lock.cancelled();
        tokio::time::timeout(Duration::from_secs(20), lost).await.expect("the token fires");
        assert_eq!(lock.end_reason(), Some(EndReason::KeeperFailed));
        assert!(!lock.is_valid());
    }
    assert_eq!(locks.acquire("third").await.unwrap_err().kind(), ErrorKind::KeeperFailed);
}

/// R3: this is how an operator or a third-party client forces a step-down.
#[tokio::test(start_paused = true)]
async fn record_marked_released_ends_the_lock() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let text = |text: &str| AttributeValue::S(text.into());
    let mark = locks.engine.client().update_item().table_name("locks").key("key", text("job"));
    let mark = mark.update_expression("SET #r = :r").expression_attribute_names("#r", "isReleased");
    mark.expression_attribute_values(":r", text("1")).send().await.unwrap();
    tokio::time::timeout(Duration::from_secs(5), lock.cancelled()).await.expect("its next heartbeat is refused");
    assert_eq!(lock.end_reason(), Some(EndReason::ReleasedByAnother));
    assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::AlreadyGone);
}

/// R6: deleting the record does not free the lock before its lease ends.
#[tokio::test(start_paused = true)]
async fn takeover_after_record_deletion_waits_one_lease() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    assert!(two.try_acquire("job").await.unwrap().is_none());
    let first_read = tokio::time::Instant::now();
    let delete = one.engine.client().delete_item().table_name("locks").key("key", AttributeValue::S("job".into()));
    delete.send().await.unwrap();
    let next = two.acquire("job").await.unwrap();
    assert!(!lock.is_valid());
    assert!(first_read.elapsed() >= Duration::from_millis(9_900), "{:?}", first_read.elapsed());
    assert_eq!(next.fencing_token().unwrap(), 2, "tokens continue to increase");
}

/// I5: after the lock has expired, its holder has the guard time to notice it before another client takes over.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn expired_lock_is_not_acquired_within_guard_time() {
    let one = lock_user().with(|settings| settings.heartbeats(false)).await;
    let two = one.peer(2).await;
    for noticed in [false, true] {
        let lock = one.acquire("job").await.unwrap();
        let acquired = tokio::time::Instant::now();
        let waiting = two.acquire("job").refresh_every(Duration::from_millis(5)).into_future();
        let waiting = tokio::spawn(waiting);
        lock.cancelled().await;
        let timing = one.timing();
        assert!(acquired.elapsed() <= timing.validity() + Duration::from_millis(5));
        let outcome = if noticed {
            // The holder itself reports that it has stopped, so the next client need not wait.
            lock.release().await.unwrap()
        } else {
            tokio::time::sleep(timing.lease()).await;
            let outcome = lock.release().await.unwrap();
            assert_eq!(outcome, ReleaseOutcome::Expired, "a late release is not written");
            outcome
        };
        let next = waiting.await.unwrap().unwrap();
        let acquired_after = acquired.elapsed() - next.held_for();
        if noticed {
            assert_eq!(outcome, ReleaseOutcome::Released);
            assert!(acquired_after < timing.validity() + timing.guard(), "{acquired_after:?}");
        } else {
            assert!(acquired_after >= timing.validity() + timing.guard(), "acquired after {acquired_after:?}");
        }
        next.release().await.unwrap();
    }
}

/// I5, R8: once the release is sent, the lock counts as lost, whatever the response is.
#[tokio::test(start_paused = true)]
async fn lock_is_invalid_while_release_is_in_flight() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    assert!(lock.is_valid());
    locks.faults.set(|_| Fault::LoseResponse);
    let client = locks.clone();
    let closing = tokio::spawn(async move { client.shutdown().await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!closing.is_finished(), "the release has no response yet");
    assert!(!lock.is_valid() && lock.remaining() == Duration::ZERO);
    locks.faults.set(|_| Fault::Deliver);
    closing.await.unwrap();
}

/// Rust crates: leases are stored and compared as wall-clock times in whole seconds.
#[tokio::test(start_paused = true)]
async fn leases_have_millisecond_precision_without_wall_clock() {
    for (lease, wall_clock) in [(1_500, "2000-01-01T00:00:00Z"), (2_700, "9999-01-01T00:00:00Z")] {
        let timing = Timing::builder().lease(millis(lease)).build().unwrap();
        let one = lock_user().with(|settings| settings.timing(timing)).await;
        let two = one.peer(2).await;
        let sent = Instant::now();
        let lock = one.acquire("job").await.unwrap();
        cut(&one.faults);
        // As if the holder's wall clock were decades off.
        let update = one.engine.client().update_item().table_name("locks").key("key", text("job"));
        let update =
            update.update_expression("SET acquiredAt = :at").expression_attribute_values(":at", text(wall_clock));
        update.send().await.unwrap();
        let first_read = Instant::now();
        let next = tokio::spawn(two.acquire("job").into_future());
        sleep_until(sent + timing.validity() - millis(1)).await;
        assert!(lock.is_valid());
        tokio::time::sleep(millis(1) + TICK).await;
        assert!(!lock.is_valid() && lock.token().is_cancelled());
        drop(next.await.unwrap().unwrap());
        let waited = first_read.elapsed();
        assert!(waited >= millis(lease) && waited < millis(lease + 10), "{lease} ms: {waited:?}");
    }
}

/// Two Rust crates: requests have no timeout, and no clock is checked. After a silent loss of the connection,
/// `is_healthy()` is true for 560 s, although another client has held the lock since 5 s.
#[tokio::test(start_paused = true)]
async fn silent_connection_loss_ends_lock_at_deadline() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    let waiting = tokio::spawn(two.acquire("job").into_future());
    sleep(1_000).await;
    let (from, sent) = (one.faults.calls().len(), Instant::now());
    lock.heartbeat().await.unwrap();
    cut(&one.faults);
    lock.at_risk().await;
    assert!(sent.elapsed() <= Timing::default().heartbeat() + millis(2_100), "warned after {:?}", sent.elapsed());
    sleep_until(sent + VALIDITY - millis(1)).await;
    assert!(lock.is_valid(), "valid until the deadline");
    timeout(seconds(60), lock.cancelled()).await.expect("the lock is cancelled");
    assert!(sent.elapsed() <= VALIDITY + TICK, "{:?}", sent.elapsed());
    assert_eq!((lock.is_valid(), lock.end_reason()), (false, Some(EndReason::Deadline)));
    let attempts = operations(&one.faults, from).len();
    assert!(attempts >= 6, "each attempt times out after a second, and another one follows: {attempts}");
    let next = waiting.await.unwrap().unwrap();
    assert!(next.is_valid() && sent.elapsed() >= LEASE);
}
