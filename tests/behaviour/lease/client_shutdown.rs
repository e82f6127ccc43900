//! Shutting down a client: all locks at once, despite failures, and repeatedly.

use std::collections::BTreeSet;
use std::future::IntoFuture;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, EndReason, ErrorKind, Lock, LockClient, ReleaseOutcome};
use futures::StreamExt;
use tokio::time::{Instant, timeout};

use crate::default_timing::VALIDITY;
use crate::fixture::lock_user;
use crate::support::{
    attribute, bytes, cut, is_release, key_of, kind, millis, raw, seconds, since, sleep, slow, within,
};

async fn hold_all(locks: &LockClient, count: usize) -> Vec<Lock> {
    let keys = futures::stream::iter((0..count).map(|index| locks.acquire(format!("job-{index:03}")).into_future()));
    keys.buffer_unordered(count).map(Result::unwrap).collect().await
}

async fn is_released(engine: &Embedded, key: &str) -> bool {
    raw(engine, key).await.unwrap().contains_key("isReleased")
}

/// Of a hundred locks, ten are refused in one of two ways and ten hang. The other eighty do not wait for them.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn shutdown_continues_after_failed_release() {
    let locks = lock_user().await;
    let held = hold_all(&locks, 100).await;
    sleep(5_000).await;
    locks.faults.set(|call| match key_of(call).as_str() {
        _ if !is_release(call) => Fault::Deliver,
        key if key.ends_with('3') => Fault::ServerError,
        "job-007" | "job-017" | "job-027" | "job-037" | "job-047" => Fault::AccessDenied,
        key if key.ends_with('7') => Fault::LoseRequest,
        _ => slow(10, 10),
    });
    let (client, start) = (locks.clone(), Instant::now());
    let shutdown = tokio::spawn(async move { client.shutdown().await });
    sleep(100).await;
    let is_stuck = |key: &str| key.ends_with('3') || key.ends_with('7');
    for lock in &held {
        let key = lock.key().partition();
        assert!(!lock.is_valid() && lock.token().is_cancelled(), "{key}: the lock has ended");
        assert_eq!(lock.end_reason(), Some(EndReason::ShutDown));
        assert_eq!(is_released(&locks.engine, key).await, !is_stuck(key), "{key}: the others are released at once");
    }
    let report = within(30_000, shutdown).await.unwrap();
    // A release is retried until the lease ends, ten seconds after the last heartbeat. The last attempt may run to its
    // timeout.
    assert!(start.elapsed() <= millis(12_100), "{:?}", start.elapsed());
    assert_eq!(report.locks.len(), 100);
    let unreleased: BTreeSet<String> = report.unreleased().map(|key| key.partition().to_owned()).collect();
    let expected = (0..100).map(|index| format!("job-{index:03}")).filter(|key| is_stuck(key)).collect();
    assert_eq!(unreleased, expected);
    let unknown = report.locks.iter().filter(|(_, outcome)| *outcome == ReleaseOutcome::Unknown).count();
    assert_eq!((unreleased.len(), unknown), (20, 20));

    let again = within(15_000, locks.shutdown()).await;
    assert_eq!(again.unreleased().count(), 20, "releases still fail, and the report says so");
    locks.faults.set(|_| Fault::Deliver);
    let from = locks.faults.calls().len();
    let after = within(1_000, locks.shutdown()).await;
    assert_eq!((after.locks.len(), after.unreleased().count()), (100, 0), "{after:?}");
    assert_eq!(since(&locks.faults, from).len(), 20, "one request for each unreleased lock");
    for key in unreleased {
        assert!(is_released(&locks.engine, &key).await, "{key}: released in the table");
    }
    let from = locks.faults.calls().len();
    assert_eq!(within(1, locks.shutdown()).await.unreleased().count(), 0);
    assert_eq!(locks.faults.calls().len(), from, "there is nothing left to release");
}

/// A repeated shutdown does not affect a lock that another client has taken over meanwhile.
#[tokio::test(start_paused = true)]
async fn retried_release_does_not_affect_next_holder() {
    let [one, two] = lock_user().pair().await;
    let _lock = one.acquire("job").await.unwrap();
    one.faults.set(|_| Fault::LoseRequest);
    assert_eq!(within(15_000, one.shutdown()).await.unreleased().count(), 1);
    let next = within(15_000, two.acquire("job")).await.unwrap();
    one.faults.set(|_| Fault::Deliver);
    let report = within(3_000, one.shutdown()).await;
    assert_eq!(report.locks[0].1, ReleaseOutcome::AlreadyGone);
    assert_eq!(report.unreleased().count(), 0, "no other client has to wait");
    sleep(20_000).await;
    assert!(next.is_valid());
}

/// Work has time to drain, and the lease is renewed until it ends.
#[tokio::test(start_paused = true)]
async fn lease_is_renewed_while_draining() {
    let locks = lock_user().await;
    let elector = Elector::builder(&locks, "election").drain_timeout(millis(30_000)).build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let quick = locks.acquire("quick").await.unwrap();
    sleep(5_000).await;
    let (client, start) = (locks.clone(), Instant::now());
    let shutdown = tokio::spawn(async move { client.shutdown().await });
    sleep(100).await;
    assert!(is_released(&locks.engine, "quick").await, "a lock without work is released at once");
    assert_eq!(quick.end_reason(), Some(EndReason::ShutDown));
    let from = locks.faults.calls().len();
    for _ in 0..200 {
        sleep(100).await;
        assert!(leadership.is_valid() && !shutdown.is_finished(), "{:?}", start.elapsed());
        assert!(leadership.remaining() > millis(5_000), "the lease is still renewed: {:?}", leadership.remaining());
    }
    assert!(since(&locks.faults, from).iter().all(|call| key_of(call) == "election" && !is_release(call)));
    assert!(since(&locks.faults, from).len() >= 8);
    drop(leadership);
    let report = within(100, shutdown).await.unwrap();
    assert!(report.locks.iter().all(|(_, outcome)| *outcome == ReleaseOutcome::Released), "{report:?}");
    assert!(is_released(&locks.engine, "election").await);
}

/// `guard` ends when the token fires. It drops the work, and only then is the lock released.
#[tokio::test(start_paused = true)]
async fn guarded_work_is_dropped_before_release() {
    struct Work(Faults);
    impl Drop for Work {
        fn drop(&mut self) {
            assert!(!self.0.calls().iter().any(|(call, _)| is_release(call)), "I5: no release while work runs");
        }
    }
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let work = Work(locks.faults.clone());
    let guarded = tokio::spawn(async move {
        let ended = lock
            .guard(async move {
                let _work = work;
                std::future::pending::<()>().await;
            })
            .await;
        (kind(ended), lock.end_reason())
    });
    sleep(1_000).await;
    let report = within(1_000, locks.shutdown()).await;
    assert_eq!(report.locks[0].1, ReleaseOutcome::Released);
    assert_eq!(guarded.await.unwrap(), (ErrorKind::NotHeld, Some(EndReason::ShutDown)));
}

/// The upstream client closes only after its running acquisition, and meanwhile stops the heartbeats of all held locks.
#[tokio::test(start_paused = true)]
async fn shutdown_does_not_wait_for_pending_acquisition() {
    for hangs in [false, true] {
        let [one, two] = lock_user().pair().await;
        let other_lock = two.acquire("busy").await.unwrap();
        let lock = one.acquire("mine").await.unwrap();
        let waiting = one.clone();
        let pending = tokio::spawn(async move { waiting.acquire("busy").await });
        sleep(500).await;
        if hangs {
            one.faults.set(|call| if key_of(call) == "busy" { Fault::LoseRequest } else { Fault::Deliver });
            sleep(1_000).await;
        }
        let start = Instant::now();
        let report = within(100, one.shutdown()).await;
        assert!(start.elapsed() <= millis(1), "hangs: {hangs}, {:?}", start.elapsed());
        assert_eq!(report.locks, [(lock.key().clone(), ReleaseOutcome::Released)], "hangs: {hangs}");
        assert_eq!(kind(within(1, pending).await.unwrap()), ErrorKind::ShutDown);
        assert!(other_lock.is_valid());
    }
}

/// A claim in flight may be applied, so it is released. The waiting caller gets its error at once.
#[tokio::test(start_paused = true)]
async fn claim_in_flight_at_shutdown_is_released() {
    let locks = lock_user().await;
    locks.faults.set(|call| {
        if call.operation == "UpdateItem" && !is_release(call) { Fault::LoseResponse } else { Fault::Deliver }
    });
    let waiting = locks.clone();
    let pending = tokio::spawn(async move { waiting.acquire("job").await });
    sleep(100).await;
    assert!(!is_released(&locks.engine, "job").await, "the claim was applied, and its response lost");
    let client = locks.clone();
    let shutdown = tokio::spawn(async move { client.shutdown().await });
    assert_eq!(kind(within(1, pending).await.unwrap()), ErrorKind::ShutDown);
    // The claim in flight runs into its timeout, and only then is the release sent.
    let report = within(2_000, shutdown).await.unwrap();
    assert!(report.locks.is_empty(), "nothing was held: {report:?}");
    assert!(is_released(&locks.engine, "job").await);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_sent_after_shutdown() {
    let locks = lock_user().await;
    let held = hold_all(&locks, 10).await;
    within(1_000, locks.shutdown()).await;
    let from = locks.faults.calls().len();
    drop(held);
    sleep(120_000).await;
    assert_eq!(locks.faults.calls().len(), from);
    assert!(locks.held().is_empty());
    assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::ShutDown);
    assert!(locks.get("job-001").await.unwrap().unwrap().is_released(), "reading is still possible");
}

/// The shutdown releases the lock first, without the data of the handle's release. If it has to repeat that release, the
/// data is not added.
#[tokio::test(start_paused = true)]
async fn released_during_shutdown_means_data_is_stored() {
    for fault in [slow(10, 10), Fault::AccessDenied] {
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        let first = fault.clone();
        locks.faults.set(move |_| first.clone());
        let stopping = locks.clone();
        let stopped = tokio::spawn(async move { stopping.shutdown().await });
        lock.cancelled().await;
        let releasing = tokio::spawn(lock.release().data("checkpoint").into_future());
        sleep(100).await;
        locks.faults.set(|_| Fault::Deliver);
        let outcome = releasing.await.unwrap().unwrap();
        stopped.await.unwrap();
        let stored = attribute(&locks.engine, "data").await;
        assert_eq!(stored == Some(bytes("checkpoint")), outcome == ReleaseOutcome::Released, "{fault:?}: {outcome}");
    }
}

/// Java: after one failed release, the other locks are renewed forever.
#[tokio::test(start_paused = true)]
async fn shutdown_with_failed_release_stops_all_heartbeats() {
    let locks = lock_user().await;
    let mut held = Vec::new();
    for key in ["a", "b", "c"] {
        held.push(locks.acquire(key).await.unwrap());
    }
    locks.faults.set(|call| if is_release(call) && key_of(call) == "a" { Fault::AccessDenied } else { Fault::Deliver });
    let from = locks.faults.calls().len();
    let report = timeout(seconds(60), locks.shutdown()).await.expect("the shutdown must return");
    assert_eq!(report.unreleased().count(), 1);
    let calls = locks.faults.calls();
    assert!(calls[from..].iter().all(|(call, _)| is_release(call)), "only releases, and no heartbeat");
    sleep(60_000).await;
    assert_eq!(locks.faults.calls().len(), calls.len(), "no further requests");
    assert!(held.iter().all(|lock| !lock.is_valid() && lock.end_reason() == Some(EndReason::ShutDown)));
}

/// client-go with `ReleaseOnCancel`: the same problem after a voluntary end. Here cancelling does not wait for the
/// network.
#[tokio::test(start_paused = true)]
async fn releasing_while_disconnected_cancels_immediately() {
    let locks = lock_user().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let second_elector = Elector::builder(&locks, "resigns").build().unwrap();
    let (leadership, resigned) = (elector.campaign().await.unwrap(), second_elector.campaign().await.unwrap());
    let view = resigned.view();
    let (lock, released) = (locks.acquire("job").await.unwrap(), locks.acquire("released").await.unwrap());
    let token = released.token();
    cut(&locks.faults);
    // By now each of them has a hanging heartbeat.
    sleep(3_000).await;
    let start = Instant::now();
    let instant = millis(1);
    assert!(timeout(instant, elector.shutdown()).await.is_err(), "the network does not answer");
    assert!(futures::FutureExt::now_or_never(leadership.cancelled()).is_some());
    assert_eq!(leadership.end_reason(), Some(EndReason::ShutDown));
    assert!(timeout(instant, resigned.resign()).await.is_err());
    assert!(futures::FutureExt::now_or_never(view.cancelled()).is_some());
    assert!(timeout(instant, released.release().into_future()).await.is_err());
    assert!(token.is_cancelled());
    assert!(timeout(instant, locks.shutdown()).await.is_err());
    assert!(lock.token().is_cancelled() && !lock.is_valid() && !locks.has_lock("released").unwrap());
    assert!(start.elapsed() < millis(20), "{:?}", start.elapsed());
    // Draining work may continue to write, until the previous deadline.
    assert!(leadership.is_valid() && view.is_valid());
    tokio::time::sleep(VALIDITY - seconds(3)).await;
    assert!(!leadership.is_valid() && !view.is_valid());
}
