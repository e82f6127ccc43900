//! Changing the lease of a held lock. A longer lease counts from its confirmation, and a shorter one from its request
//! (R1).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind, Timing};
use tokio::time::Instant;

use crate::fixture::lock_user;
use crate::support::{
    attribute, body, kind, millis, poll_once, put, record, simulated, since, sleep, slow, text, within,
};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn longer_lease_counts_from_send_once_confirmed() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| slow(100, 400));
    let sent = Instant::now();
    let extend = lock.set_lease(MINUTE);
    tokio::pin!(extend);
    assert!(tokio::time::timeout(millis(450), &mut extend).await.is_err(), "there is no response yet");
    assert!(lock.remaining() <= millis(8_000), "{:?} believed before the response", lock.remaining());
    assert_eq!(
        attribute(&locks.engine, "leaseDuration").await,
        Some(text("1m0s")),
        "the write has been applied meanwhile"
    );
    extend.await.unwrap();
    // 80 % of a minute, counted from the send.
    let expected = millis(48_000) - sent.elapsed();
    let difference = lock.remaining().abs_diff(expected);
    assert!(difference <= millis(2), "{:?} left, {expected:?} expected", lock.remaining());
    for _ in 0..60 {
        sleep(1_000).await;
        // A heartbeat may be skipped while another one is in flight. Its response takes half a second here.
        assert!(lock.remaining() >= millis(44_400), "heartbeats keep the longer lease: {:?}", lock.remaining());
    }
    assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text("1m0s")));
}

/// The caller stops waiting, and heartbeats continue to write the new lease.
#[tokio::test(start_paused = true)]
async fn unconfirmed_longer_lease_is_retried_by_heartbeats() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    assert!(crate::support::drop_after(2_000, lock.set_lease(MINUTE)).await.is_none());
    assert!(lock.remaining() <= millis(6_100), "the longer lease does not count yet: {:?}", lock.remaining());
    locks.faults.set(|_| Fault::Deliver);
    sleep(1_500).await;
    assert!(lock.remaining() > millis(40_000), "{:?}", lock.remaining());
    assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text("1m0s")));
}

/// The heartbeat with the shorter lease may be lost, applied or delayed. From its send on, the holder counts with the
/// shorter validity. Another client takes over after the shorter lease, and never before the holder has stopped.
async fn shorten_lease(seed: u64) {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let other = locks.peer(seed + 1_000).await;
    lock.set_lease(MINUTE).await.unwrap();
    let taken_over_at = Arc::new(Mutex::new(None));
    let first_claim = Arc::clone(&taken_over_at);
    other.faults.set(move |call| {
        if call.operation == "UpdateItem" {
            first_claim.lock().unwrap().get_or_insert(Instant::now());
        }
        Fault::Deliver
    });
    let next = tokio::spawn(other.acquire("job").into_future());
    sleep(1 + seed * 331 % 3_000).await;
    // The first write is applied, and its response is late or lost. Then the network is cut.
    let mut first = true;
    locks.faults.set(move |_| match (std::mem::take(&mut first), seed % 3) {
        (false, _) => Fault::LoseRequest,
        (true, 0) => Fault::LoseResponse,
        (true, 1) => slow(20, 900),
        (true, _) => slow(700, 200),
    });
    let sent = Instant::now();
    poll_once(lock.set_lease(millis(10_000))).await;
    sleep(1).await;
    let left = lock.remaining();
    assert!(left <= millis(8_000), "seed {seed}: {left:?} believed while the response is pending");
    lock.cancelled().await;
    let stopped = sent.elapsed();
    assert!(!lock.is_valid());
    assert!(stopped <= millis(8_002), "seed {seed}: stopped after {stopped:?}");
    assert_eq!(lock.end_reason(), Some(EndReason::Deadline));
    let next = within(15_000, next).await.unwrap().unwrap();
    let taken_over_at = taken_over_at.lock().unwrap().expect("no takeover").duration_since(sent);
    assert!(
        taken_over_at >= stopped + Timing::default().guard(),
        "seed {seed}: taken over {taken_over_at:?}, stopped {stopped:?}"
    );
    assert!(taken_over_at <= millis(12_600), "seed {seed}: the shorter lease counts: {taken_over_at:?}");
    assert!(next.fencing_token().unwrap() > lock.fencing_token().unwrap());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn shorter_lease_counts_from_send_regardless_of_response() {
    for seed in 0..30 {
        simulated(seed, shorten_lease);
    }
}

/// R1: the shorter validity counts from the moment at which the request is sent.
#[tokio::test(start_paused = true)]
async fn shorter_lease_applies_before_request_is_sent() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.set_lease(MINUTE).await.unwrap();
    let lock = Arc::new(lock);
    let (shared, left) = (Arc::clone(&lock), Arc::new(Mutex::new(Vec::new())));
    let left_log = Arc::clone(&left);
    locks.faults.set(move |_| {
        left_log.lock().unwrap().push(shared.remaining());
        Fault::Deliver
    });
    lock.set_lease(millis(10_000)).await.unwrap();
    let left = left.lock().unwrap();
    assert!(!left.is_empty() && left.iter().all(|left| *left <= millis(8_002)), "{left:?}");
}

#[tokio::test(start_paused = true)]
async fn holder_keeps_shorter_lease_after_lost_request() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.set_lease(MINUTE).await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    let sent = Instant::now();
    assert_eq!(kind(within(8_002, lock.set_lease(millis(10_000))).await), ErrorKind::Unavailable);
    lock.cancelled().await;
    assert!(sent.elapsed() <= millis(8_002), "{:?}", sent.elapsed());
    assert_eq!(
        attribute(&locks.engine, "leaseDuration").await,
        Some(text("1m0s")),
        "the request did not reach the table"
    );
}

/// The lease is changed many times, with all kinds of responses. No other client claims while this holder considers its
/// lock valid.
async fn change_lease_often(seed: u64) {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let lock = Arc::new(lock);
    let other = locks.peer(seed + 1_000).await;
    let (shared, overlap) = (Arc::clone(&lock), Arc::new(Mutex::new(Vec::new())));
    let overlap_log = Arc::clone(&overlap);
    other.faults.set(move |call| {
        if call.operation == "UpdateItem" && shared.is_valid() {
            overlap_log.lock().unwrap().push(shared.remaining());
        }
        Fault::Deliver
    });
    let next = tokio::spawn(other.acquire("job").into_future());
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut fault_rng = rng.fork();
    locks.faults.set(move |_| match fault_rng.u32(0..10) {
        0 | 1 => Fault::LoseResponse,
        2 => Fault::LoseRequest,
        3 => slow(fault_rng.u64(1..1_500), fault_rng.u64(1..800)),
        _ => Fault::Deliver,
    });
    for _ in 0..12 {
        let lease = [10_000, 20_000, 60_000][rng.usize(0..3)];
        // The lock may be lost meanwhile, which is fine, too.
        let _ = futures::poll!(Box::pin(lock.set_lease(millis(lease))));
        sleep(rng.u64(1..5_000)).await;
    }
    locks.faults.set(move |_| if seed.is_multiple_of(2) { Fault::LoseRequest } else { slow(9_000, 1) });
    lock.cancelled().await;
    assert!(!lock.is_valid(), "seed {seed}");
    let next = within(80_000, next).await.unwrap().unwrap();
    assert!(next.is_valid() && !lock.is_valid(), "seed {seed}");
    assert!(overlap.lock().unwrap().is_empty(), "seed {seed}: two holders, {overlap:?}");
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn lease_changes_never_allow_two_holders() {
    for seed in 0..30 {
        simulated(seed, change_lease_often);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_lease_is_rejected_without_request() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let from = locks.faults.calls().len();
    for (lease, parts) in [
        (Duration::ZERO, vec!["1s"]),
        (millis(999), vec!["999ms", "1s"]),
        // The validity would be 6.4 s, but 2.5 s + 2 * 2 s are needed.
        (millis(8_000), vec!["6.4s", "6.5s"]),
        (Duration::from_micros(12_345_678), vec!["whole milliseconds"]),
        (Duration::from_secs(367 * 86_400), vec!["31622400s"]),
        (Duration::MAX, vec!["31622400s"]),
    ] {
        let error = lock.set_lease(lease).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{lease:?}");
        for part in parts {
            assert!(error.to_string().contains(part), "{lease:?}: {error} does not contain {part}");
        }
    }
    sleep(1).await;
    assert_eq!(locks.faults.calls().len(), from, "nothing was sent");
    sleep(10_000).await;
    assert!(since(&locks.faults, from).len() >= 4, "heartbeats went on");
    assert_eq!(
        attribute(&locks.engine, "leaseDuration").await,
        Some(text("10s")),
        "heartbeats keep the previous lease"
    );
}

/// The changed lease keeps the record's format, so that other clients can read it.
#[tokio::test(start_paused = true)]
async fn changed_lease_keeps_the_records_format() {
    for (found, written) in [("10s", "1m0s"), ("10000", "60000")] {
        let locks = lock_user().await;
        let mut item = record("v1", found);
        item.push(("isReleased", text("1")));
        put(&locks.engine, &item).await;
        let lock = locks.acquire("job").await.unwrap();
        assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text(found)));
        lock.set_lease(MINUTE).await.unwrap();
        assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text(written)));
        sleep(10_000).await;
        assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text(written)), "heartbeats keep it");
    }
}

#[tokio::test(start_paused = true)]
async fn set_lease_takes_one_write_without_heartbeats() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    let from = locks.faults.calls().len();
    lock.set_lease(MINUTE).await.unwrap();
    let calls = since(&locks.faults, from);
    assert_eq!(calls.len(), 1, "{calls:?}");
    assert_eq!(body(&calls[0])["ExpressionAttributeValues"][":lease"]["S"], "1m0s");
    sleep(47_000).await;
    assert!(lock.is_valid());
    lock.cancelled().await;
    sleep(1).await;
    assert_eq!(locks.faults.calls().len(), from + 1, "no release before the handle is dropped");
    drop(lock);
    sleep(1).await;
    assert_eq!(locks.faults.calls().len(), from + 2, "the dropped handle releases the record");
}

#[tokio::test(start_paused = true)]
async fn lost_lock_cannot_be_extended() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    lock.cancelled().await;
    locks.faults.set(|_| Fault::Deliver);
    assert_eq!(kind(lock.set_lease(MINUTE).await), ErrorKind::NotHeld);
    assert!(!lock.is_valid() && lock.remaining().is_zero());
}

/// Its lease is released as soon as its work has ended.
#[tokio::test(start_paused = true)]
async fn ending_lock_cannot_be_extended() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let mut work = Box::pin(lock.guard(std::future::pending::<()>()));
    assert!(futures::poll!(&mut work).is_pending());
    let stopping = locks.clone();
    let stopped = tokio::spawn(async move { stopping.shutdown().await });
    lock.cancelled().await;
    assert!(lock.is_valid(), "until the work has ended");
    assert_eq!(kind(lock.extend(millis(30_000)).await), ErrorKind::NotHeld);
    drop(work);
    stopped.await.unwrap();
}

/// Other clients call this `ensure`. They extend to a lease, but the holder cannot use all of it.
#[tokio::test(start_paused = true)]
async fn extend_writes_only_when_validity_is_too_short() {
    for has_heartbeats in [true, false] {
        let locks = lock_user().with(|settings| settings.heartbeats(has_heartbeats)).await;
        let lock = locks.acquire("job").await.unwrap();
        sleep(1_000).await;
        let from = locks.faults.calls().len();
        lock.extend(millis(5_000)).await.unwrap();
        assert_eq!(locks.faults.calls().len(), from, "it is already valid for longer");
        for (requested, lease) in [(7_999, 10_000), (20_000, 25_000), (50_001, 62_502)] {
            lock.extend(millis(requested)).await.unwrap();
            assert!(lock.remaining() >= millis(requested), "{:?} of {requested} ms", lock.remaining());
            let lease = if lease % 1_000 == 0 { format!("{}s", lease / 1_000) } else { "1m2.502s".to_owned() };
            assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text(&lease)));
        }
        assert_eq!(locks.faults.calls().len(), from + 3);
        if !has_heartbeats {
            lock.set_lease(millis(2_000)).await.unwrap();
            assert_eq!(
                attribute(&locks.engine, "leaseDuration").await,
                Some(text("2s")),
                "no heartbeat has to fit into the lease"
            );
        }
        lock.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn extend_never_shortens_lease() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    lock.set_lease(MINUTE).await.unwrap();
    sleep(41_000).await;
    lock.extend(millis(9_000)).await.unwrap();
    assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text("1m0s")));
    assert!(lock.remaining() > millis(47_000), "{:?}", lock.remaining());
}

#[tokio::test(start_paused = true)]
async fn extend_keeps_lease_that_is_long_enough() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let lock = locks.acquire("job").await.unwrap();
    lock.set_lease(millis(2_000)).await.unwrap();
    sleep(1_000).await;
    lock.extend(millis(1_000)).await.unwrap();
    assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text("2s")));
}

#[tokio::test(start_paused = true)]
async fn extend_after_outage_keeps_longer_lease() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.set_lease(MINUTE).await.unwrap();
    locks.faults.set(|_| Fault::ServerError);
    sleep(40_000).await;
    locks.faults.set(|_| Fault::Deliver);
    lock.extend(millis(10_000)).await.unwrap();
    sleep(5_000).await;
    assert!(lock.remaining() > millis(44_000), "{:?}", lock.remaining());
}

#[tokio::test(start_paused = true)]
async fn longest_of_concurrent_extensions_applies() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let other = locks.acquire("job").reentrant().await.unwrap();
    let (long, short) = tokio::join!(lock.extend(millis(50_000)), other.extend(millis(10_000)));
    assert!(long.is_ok() && short.is_ok());
    assert!(lock.remaining() >= millis(49_000), "{:?}", lock.remaining());
}

/// R7: an earlier, longer lease does not prolong the retries of a release.
#[tokio::test(start_paused = true)]
async fn release_waits_only_for_current_lease() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.set_lease(millis(600_000)).await.unwrap();
    lock.set_lease(millis(10_000)).await.unwrap();
    sleep(5_000).await;
    locks.faults.set(|_| Fault::LoseRequest);
    let began = Instant::now();
    let outcome = within(700_000, lock.release()).await.unwrap();
    assert!(began.elapsed() <= millis(13_000), "{outcome} after {:?}", began.elapsed());
}
