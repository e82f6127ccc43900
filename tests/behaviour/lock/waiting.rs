//! Waiting for a lock: for how long, how often the record is read, and which errors end the wait.

use std::future::IntoFuture;
use std::time::Duration;

use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{ErrorKind, FencingTokens};
use tokio::time::{Instant, advance, timeout};

use crate::default_timing::{LEASE, VALIDITY, assert_counts_from};
use crate::fixture::lock_user;
use crate::operations;
use crate::support::{body, delete, kind, millis, on_updates, put, raw, record, seconds, since, sleep, slow, within};

fn writes(calls: &[Call]) -> usize {
    calls.iter().filter(|call| call.operation != "GetItem").count()
}

/// How long `work` takes, and its result.
async fn measure<T>(work: impl IntoFuture<Output = T>) -> (Duration, T) {
    let start = Instant::now();
    let result = within(100_000, work).await;
    (start.elapsed(), result)
}

#[tokio::test(start_paused = true)]
async fn acquire_timeout_is_precise_to_the_millisecond() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    let from = two.faults.calls().len();
    for wait in [0, 1, 250, 999, 1_000, 3_333, 60_000] {
        let (took, result) = measure(two.acquire("job").wait_up_to(millis(wait))).await;
        assert_eq!(kind(result), ErrorKind::Timeout, "{wait} ms");
        assert!((millis(wait)..=millis(wait + 2)).contains(&took), "{wait} ms took {took:?}");
    }
    assert_eq!(writes(&since(&two.faults, from)), 0, "a waiting client never writes (R13)");
    assert!(lock.is_valid());
    lock.release().await.unwrap();
    assert!(
        two.acquire("job").wait_up_to(Duration::ZERO).await.is_ok(),
        "without time to wait there is still one attempt"
    );
}

/// Injects `fault` into these operations until `until`.
fn inject(faults: &Faults, fault: &Fault, operations: &'static [&'static str], until: Instant) {
    let fault = fault.clone();
    faults.set(move |call| {
        let hit = operations.contains(&call.operation.as_str()) && Instant::now() < until;
        if hit { fault.clone() } else { Fault::Deliver }
    });
}

const READS: &[&str] = &["GetItem"];
const WRITES: &[&str] = &["UpdateItem"];
const ALL: &[&str] = &["GetItem", "UpdateItem"];

fn store_failures() -> [(Fault, ErrorKind); 5] {
    [
        (Fault::Throttle, ErrorKind::Throttled),
        (Fault::ServerError, ErrorKind::Unavailable),
        (Fault::ConnectError, ErrorKind::Unavailable),
        (Fault::LoseRequest, ErrorKind::Unavailable),
        (Fault::LoseResponse, ErrorKind::Unavailable),
    ]
}

/// If a failure lasts longer than the time to wait, `acquire` returns it in time. It waits neither for a hanging
/// request nor for the release of its claim.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn failures_beyond_acquire_timeout_are_returned_in_time() {
    for (fault, expected) in store_failures() {
        for operations in [READS, WRITES, ALL] {
            for wait in [300, 2_500, 9_000] {
                let locks = lock_user().await;
                inject(&locks.faults, &fault, operations, Instant::now() + millis(30_000));
                let (took, result) = measure(locks.acquire("job").wait_up_to(millis(wait))).await;
                let case = format!("{fault:?} of {operations:?} for more than {wait} ms");
                let reported = kind(result);
                // In this short time the SDK is still retrying throttled requests.
                assert!(
                    reported == expected || wait == 300 && reported == ErrorKind::Unavailable,
                    "{case}: {reported:?}"
                );
                assert!((millis(wait)..=millis(wait + 2)).contains(&took), "{case}: {took:?}");
                sleep(45_000).await;
                let free = raw(&locks.engine, "job").await.is_none_or(|item| item.contains_key("isReleased"));
                assert!(free || fault == Fault::LoseResponse, "{case}: a claim that may have been applied is released");
                assert!(within(12_000, locks.acquire("job")).await.is_ok(), "{case}: the lock is not blocked");
            }
        }
    }
}

/// The upstream clients fail at the first read that fails.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn acquire_continues_through_temporary_failures() {
    for (fault, _) in store_failures() {
        for operations in [READS, WRITES, ALL] {
            for held in [false, true] {
                let [locks, other] = lock_user().pair().await;
                let holder = if held { Some(other.acquire("job").await.unwrap()) } else { None };
                inject(&locks.faults, &fault, operations, Instant::now() + millis(5_000));
                let acquire = tokio::spawn(locks.acquire("job").wait_up_to(millis(40_000)).into_future());
                sleep(5_000).await;
                assert!(!acquire.is_finished(), "{fault:?} of {operations:?}, held: {held}");
                drop(holder);
                let (took, lock) = measure(acquire).await;
                assert!(lock.unwrap().is_ok(), "{fault:?} of {operations:?}, held: {held}");
                // A claim with a lost response is released, or expires like any other.
                assert!(took <= millis(12_000), "{fault:?} of {operations:?}, held: {held}: {took:?}");
            }
        }
    }
}

/// A try reads once and claims once. In an outage it returns the error quickly.
#[tokio::test(start_paused = true)]
async fn try_acquire_fails_quickly_during_outage() {
    for (fault, expected) in store_failures() {
        for operations in [READS, WRITES, ALL] {
            let locks = lock_user().await;
            inject(&locks.faults, &fault, operations, Instant::now() + millis(60_000));
            let (took, result) = measure(locks.try_acquire("job")).await;
            assert_eq!(kind(result), expected, "{fault:?} of {operations:?}");
            assert!(took <= millis(2_001), "{fault:?} of {operations:?}: {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn record_is_polled_at_requested_interval() {
    let [one, two] = lock_user().pair().await;
    let _lock = one.acquire("job").await.unwrap();
    for (period, reads) in [(10, 995..=1_001), (100, 98..=101), (3_000, 4..=4)] {
        let from = two.faults.calls().len();
        let acquire = two.acquire("job").wait_up_to(millis(10_000)).refresh_every(millis(period));
        assert_eq!(kind(acquire.await), ErrorKind::Timeout);
        let calls = since(&two.faults, from);
        assert_eq!(writes(&calls), 0);
        assert!(reads.contains(&calls.len()), "{period:?}: {} reads", calls.len());
    }
}

/// R2: the response that shows a dead holder's last heartbeat arrives late. That heartbeat may have been written just
/// before the response, so the wait for the lease starts at its arrival, not at the request.
#[tokio::test(start_paused = true)]
async fn lease_wait_counts_from_arrival_of_slow_response() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    one.faults.set(|_| Fault::LoseRequest);
    let mut first = true;
    two.faults.set(move |_| if std::mem::take(&mut first) { slow(0, 900) } else { Fault::Deliver });
    let (from, start) = (two.faults.calls().len(), Instant::now());
    let next = within(15_000, two.acquire("job")).await.unwrap();
    let waited = start.elapsed();
    assert!(waited >= millis(900) + two.timing().lease(), "taken over {waited:?} after the request");
    assert!(waited <= millis(910) + two.timing().lease(), "taken over too late: {waited:?}");
    assert_eq!(writes(&since(&two.faults, from)), 1);
    assert!(next.is_valid() && !lock.is_valid());
}

/// The takeover has its own timer.
#[tokio::test(start_paused = true)]
async fn takeover_does_not_wait_for_next_poll() {
    for period in [50, 700, 9_999, 10_000] {
        let locks = lock_user().await;
        put(&locks.engine, &record("v1", "8s")).await;
        let (took, lock) = measure(locks.acquire("job").refresh_every(millis(period))).await;
        assert!(lock.is_ok());
        assert!((millis(10_000)..=millis(10_002)).contains(&took), "every {period} ms: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_poll_interval_is_rejected_with_limits() {
    let locks = lock_user().await;
    let from = locks.faults.calls().len();
    for period in [Duration::ZERO, Duration::from_micros(999), millis(10_001), Duration::MAX] {
        let error = locks.acquire("job").refresh_every(period).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{period:?}");
        assert!(error.to_string().contains("1ms") && error.to_string().contains("10s"), "{error}");
        assert_eq!(kind(locks.acquire("job").refresh_every(period).try_now().await), ErrorKind::InvalidInput);
    }
    assert_eq!(locks.faults.calls().len(), from, "nothing was sent");
}

#[tokio::test(start_paused = true)]
async fn only_if_exists_does_not_create_a_record() {
    let locks = lock_user().await;
    let from = locks.faults.calls().len();
    for _ in 0..3 {
        assert_eq!(kind(locks.acquire("job").only_if_exists().await), ErrorKind::NoRecord);
        assert_eq!(kind(locks.acquire("job").only_if_exists().try_now().await), ErrorKind::NoRecord);
    }
    let calls = since(&locks.faults, from);
    assert_eq!(writes(&calls), 0, "no request writes");
    assert!(calls.iter().all(|call| body(call)["ConsistentRead"] == true), "a stale read does not prove absence");
    assert!(raw(&locks.engine, "job").await.is_none());
    // This client has observed that there is no record, and another client then creates it.
    let other = locks.peer(2).await;
    other.acquire("job").await.unwrap().release().await.unwrap();
    let lock = within(100, locks.acquire("job").only_if_exists()).await.unwrap();
    assert_eq!(lock.fencing_token().unwrap(), 2);
    lock.release().await.unwrap();
    assert!(locks.acquire("job").only_if_exists().try_now().await.unwrap().is_some());
}

/// A failed read proves neither that there is a record nor that there is none.
#[tokio::test(start_paused = true)]
async fn failed_read_does_not_prove_absence() {
    for (fault, expected) in store_failures() {
        let [locks, other] = lock_user().pair().await;
        // When this client last read the record, it was absent.
        assert_eq!(kind(locks.acquire("job").only_if_exists().await), ErrorKind::NoRecord);
        other.acquire("job").await.unwrap().release().await.unwrap();
        inject(&locks.faults, &fault, ALL, Instant::now() + millis(5_000));
        assert_eq!(kind(locks.acquire("job").only_if_exists().try_now().await), expected, "{fault:?}");
        let lock = within(9_000, locks.acquire("job").only_if_exists()).await;
        assert!(lock.is_ok(), "{fault:?}: {lock:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn record_deleted_during_wait_reports_no_record() {
    // The record is deleted by its release, so the lock is free.
    let one = lock_user().with(|settings| settings.delete_on_release(true)).await;
    let two = one.peer(2).with(|settings| settings.delete_on_release(true)).await;
    let lock = one.acquire("job").await.unwrap();
    let from = two.faults.calls().len();
    let waiting = tokio::spawn(two.acquire("job").only_if_exists().into_future());
    sleep(15_000).await;
    lock.release().await.unwrap();
    assert_eq!(kind(within(2_600, waiting).await.unwrap()), ErrorKind::NoRecord);
    assert_eq!(writes(&since(&two.faults, from)), 0);
    assert!(raw(&one.engine, "job").await.is_none());
    // The record of a holder is deleted. Its absence counts when the observed lease has expired.
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    let waiting = tokio::spawn(two.acquire("job").only_if_exists().into_future());
    sleep(15_100).await;
    delete(&one.engine, "job").await;
    assert_eq!(kind(within(11_100, waiting).await.unwrap()), ErrorKind::NoRecord);
    assert!(!lock.is_valid(), "its holder must have noticed");
    assert!(raw(&one.engine, "job").await.is_none());
}

/// R1: validity counts from before the claim is sent. The upstream clients return locks whose lease has already
/// expired.
#[tokio::test(start_paused = true)]
async fn slow_claim_reduces_remaining_validity() {
    for response in [0, 300, 900] {
        let locks = lock_user().await;
        locks.faults.set(move |call| if call.operation == "UpdateItem" { slow(50, response) } else { Fault::Deliver });
        let lock = locks.acquire("job").await.unwrap();
        let left = lock.remaining() + millis(50 + response);
        assert!((millis(7_997)..=millis(8_000)).contains(&left), "{response}: {:?} left", lock.remaining());
    }
}

/// The setting applies to the acquisition, however the lock ends.
#[tokio::test(start_paused = true)]
async fn delete_on_release_applies_to_drop_and_shutdown() {
    let locks = lock_user().with(|settings| settings.fencing_tokens(FencingTokens::Disabled)).await;
    let kept = locks.acquire("busy").await.unwrap();
    let [dropped, released, open] =
        ["one", "two", "other"].map(|key| locks.acquire(key).delete_on_release(true).into_future());
    let (dropped, released, open) = (dropped.await.unwrap(), released.await.unwrap(), open.await.unwrap());
    drop(dropped);
    released.release().await.unwrap();
    sleep(100).await;
    assert!(raw(&locks.engine, "one").await.is_none() && raw(&locks.engine, "two").await.is_none());
    locks.shutdown().await;
    assert!(raw(&locks.engine, "other").await.is_none() && raw(&locks.engine, "busy").await.is_some());
    drop((kept, open));
    let with_tokens = locks.peer(2).await;
    assert_eq!(
        kind(with_tokens.acquire("job").delete_on_release(true).await),
        ErrorKind::FencingUnavailable,
        "the lock would lose its token"
    );
}

#[tokio::test(start_paused = true)]
async fn clock_set_back_does_not_extend_acquire_timeout() {
    let [one, two] = lock_user().pair().await;
    let _held = one.acquire("job").await.unwrap();
    sleep(600_000).await;
    let waiting = tokio::spawn(two.acquire("job").wait_up_to(millis(5_000)).into_future());
    let began = Instant::now();
    sleep(1_000).await;
    two.set_clock_back(millis(300_000));
    assert_eq!(kind(within(700_000, waiting).await.unwrap()), ErrorKind::Timeout);
    assert!(began.elapsed() <= millis(10_000), "{:?}", began.elapsed());
}

/// Go: if a write takes longer than the lease, the returned lock has already expired.
#[tokio::test(start_paused = true)]
async fn expired_claim_is_never_returned_as_lock() {
    let locks = lock_user().await;
    let slow = Fault::Delay { request: millis(0), response: millis(500) };
    on_updates(&locks.faults, move |_| slow.clone());
    let start = Instant::now();
    let lock = locks.acquire("slow").await.unwrap();
    assert!(start.elapsed() >= millis(500));
    assert_counts_from(&lock, start);

    // The process freezes for longer than the lease, between the claim and its response.
    let from = locks.faults.calls().len();
    let acquisition = tokio::spawn({
        let locks = locks.clone();
        async move {
            let lock = locks.acquire("frozen").await.unwrap();
            (lock.remaining(), lock.is_valid(), lock)
        }
    });
    sleep(100).await;
    assert_eq!(operations(&locks.faults, from), ["GetItem", "UpdateItem"], "the claim is in flight");
    advance(LEASE).await;
    let (remaining, valid, lock) = acquisition.await.unwrap();
    assert!(valid && remaining >= VALIDITY - millis(600), "{remaining:?}");
    assert_eq!(lock.fencing_token().unwrap(), 2, "the expired claim is never returned, and the lock is acquired again");
}

/// Go: the first failed or throttled read ends an acquisition long before its timeout.
#[tokio::test(start_paused = true)]
async fn store_failures_do_not_shorten_acquire_timeout() {
    for (fault, kind) in [
        (Fault::ServerError, ErrorKind::Unavailable),
        (Fault::Throttle, ErrorKind::Throttled),
        (Fault::ConnectError, ErrorKind::Unavailable),
        (Fault::LoseRequest, ErrorKind::Unavailable),
    ] {
        let locks = lock_user().await;
        let (start, injected) = (Instant::now(), fault.clone());
        locks.faults.set(move |_| if start.elapsed() < seconds(5) { injected.clone() } else { Fault::Deliver });
        let result = timeout(seconds(60), locks.acquire("job").wait_up_to(seconds(20)).into_future()).await;
        let lock = result.expect("`acquire` must return");
        assert!(lock.is_ok(), "{fault:?}: {lock:?}");
        assert!(start.elapsed() >= seconds(5) && start.elapsed() < seconds(8), "{fault:?}: {:?}", start.elapsed());

        let (start, injected) = (Instant::now(), fault.clone());
        locks.faults.set(move |_| injected.clone());
        let error = locks.acquire("other").wait_up_to(seconds(20)).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{fault:?}");
        // One operation may be in flight when the time is over.
        let waited = start.elapsed();
        assert!(waited >= seconds(20) && waited < millis(22_100), "{fault:?}: {waited:?}");
    }
}

/// Go: the acquiring write is applied although it fails. The client finds the lock held by itself, and waits for a
/// lease.
#[tokio::test(start_paused = true)]
async fn claim_applied_without_response_does_not_block_client() {
    // One attempt, and a whole operation.
    for lost in [1, 2] {
        let locks = lock_user().await;
        on_updates(&locks.faults, move |update| if update <= lost { Fault::LoseResponse } else { Fault::Deliver });
        let start = Instant::now();
        let lock = locks.acquire("job").await.unwrap();
        assert!(start.elapsed() < millis(2_500), "{lost} responses lost: {:?}", start.elapsed());
        assert!(lock.is_valid());
        assert_eq!(lock.fencing_token().unwrap(), 1, "there is one acquisition only");
    }
}
