//! Futures dropped at every moment: nothing leaks, and what the documentation promises for each of them holds.

use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Embedded, ErrorKind, ReleaseOutcome};
use futures::StreamExt;
use tokio::time::Instant;

use crate::fixture::{admin, candidate, fence_record, lock_user};
use crate::support::{
    attribute, bytes, drop_after, kind, millis, number, poll_once, put, raw, record, simulated, since, sleep, slow,
    text, within,
};

/// With responses after 40 ms, an acquisition with a sealed token takes four round trips.
const STEPS: [u64; 12] = [0, 1, 19, 21, 39, 41, 59, 61, 81, 101, 121, 141];
const LATEST: u64 = 200;

/// Whatever was in flight when the acquisition was dropped, the next client need not wait for a lease.
async fn dropped_acquisition(at: u64) {
    for (is_fenced, is_try) in [(false, false), (false, true), (true, false), (true, true)] {
        let one = lock_user().with(|settings| if is_fenced { fence_record(settings) } else { settings }).await;
        let two = one.peer(2).await;
        one.faults.set(|_| slow(20, 20));
        let dropped = if is_try {
            drop_after(at, one.try_acquire("job")).await.map(|lock| drop(lock.unwrap().unwrap()))
        } else {
            drop_after(at, one.acquire("job")).await.map(|lock| drop(lock.unwrap()))
        };
        let duration = if is_fenced { 160 } else { 80 };
        assert_eq!(dropped.is_some(), at > duration, "at {at} ms: the steps must cover the whole acquisition");
        let start = Instant::now();
        let next = within(10_000, two.acquire("job")).await.unwrap();
        let case = format!("dropped at {at} ms, fenced: {is_fenced}, try: {is_try}");
        assert!(start.elapsed() <= millis(1_200), "{case}: blocked for {:?}", start.elapsed());
        assert!(!one.has_lock("job").unwrap(), "{case}");
        sleep(20_000).await;
        assert!(next.is_valid(), "{case}: leftover requests do not disturb the next holder");
        let calls = since(&one.faults, 0).len();
        sleep(30_000).await;
        assert_eq!(since(&one.faults, 0).len(), calls, "{case}: the dropped acquisition sends nothing more");
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn dropped_acquisition_does_not_block_others() {
    for at in STEPS.into_iter().chain((2..LATEST).step_by(13)).chain([LATEST]) {
        simulated(at, dropped_acquisition);
    }
}

/// The network is cut at the moment of the drop. Only then must the next client wait for a lease.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn dropped_acquisition_without_network_blocks_one_lease() {
    for at in STEPS {
        for is_fenced in [false, true] {
            let one = lock_user().with(|settings| if is_fenced { fence_record(settings) } else { settings }).await;
            let two = one.peer(2).await;
            one.faults.set(|_| slow(20, 20));
            drop(drop_after(at, one.acquire("job")).await);
            one.faults.set(|_| Fault::LoseRequest);
            let start = Instant::now();
            within(15_000, two.acquire("job")).await.unwrap().release().await.unwrap();
            // A request in flight may arrive up to 20 ms later, and the other client sees it up to one poll later.
            assert!(start.elapsed() <= millis(11_100), "at {at} ms: blocked for {:?}", start.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unpolled_futures_do_nothing() {
    let locks = lock_user().await;
    let lock = locks.acquire("held").await.unwrap();
    let from = locks.faults.calls().len();
    drop(locks.acquire("job"));
    drop(locks.try_acquire("job"));
    drop(lock.heartbeat().data("data"));
    drop(lock.set_lease(Duration::from_secs(60)));
    drop(locks.get("job"));
    drop(locks.list());
    drop(locks.force_release("held"));
    drop(locks.repair("job"));
    drop(locks.retire("held"));
    drop(locks.shutdown());
    sleep(1_000).await;
    assert_eq!(locks.faults.calls().len(), from);
    assert!(lock.is_valid() && locks.acquire("job").await.is_ok(), "the client was not shut down");
    drop(lock.release());
    sleep(100).await;
    let record = locks.get("held").await.unwrap().unwrap();
    assert!(record.is_released(), "dropping an unpolled release drops the lock, which releases it");
}

/// R12: the client keeps what a dropped acquisition has observed of a dead holder.
#[tokio::test(start_paused = true)]
async fn observation_survives_dropped_acquisition() {
    for at in (21..1_300).step_by(97) {
        let [one, two] = lock_user().pair().await;
        let _lock = one.acquire("job").await.unwrap();
        one.faults.set(|_| Fault::LoseRequest);
        two.faults.set(|_| slow(10, 10));
        let first_read = Instant::now();
        assert!(drop_after(at, two.acquire("job")).await.is_none());
        tokio::time::sleep_until(first_read + millis(9_900)).await;
        assert!(within(1_000, two.try_acquire("job")).await.unwrap().is_none(), "not before the lease has expired");
        tokio::time::sleep_until(first_read + millis(10_050)).await;
        let taken = within(1_000, two.try_acquire("job")).await.unwrap();
        assert!(taken.is_some(), "dropped at {at} ms: one lease after the first read, not two");
    }
}

/// Once polled, a heartbeat and a change of the lease complete without their futures.
#[tokio::test(start_paused = true)]
async fn dropped_heartbeat_and_set_lease_still_complete() {
    for at in [0, 1, 19, 21, 39] {
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        locks.faults.set(|_| slow(20, 20));
        assert!(drop_after(at, lock.heartbeat().data("new")).await.is_none());
        sleep(100).await;
        assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("new")), "at {at} ms");
        assert_eq!(lock.data().as_deref(), Some(&b"new"[..]));
        assert!(drop_after(at, lock.set_lease(Duration::from_secs(60))).await.is_none());
        sleep(100).await;
        assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text("1m0s")), "at {at} ms");
        assert!(lock.remaining() > millis(47_000));
        lock.heartbeat().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_release_still_completes() {
    for at in [0, 1, 19, 21, 39] {
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        locks.faults.set(|_| slow(20, 20));
        assert!(drop_after(at, lock.release().data("last")).await.is_none());
        sleep(100).await;
        assert_eq!(attribute(&locks.engine, "isReleased").await, Some(text("1")), "at {at} ms");
        assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("last")), "with its data");
        assert!(!locks.has_lock("job").unwrap());
    }
}

/// A dropped read that hangs frees its permit and its page.
#[tokio::test(start_paused = true)]
async fn dropped_reads_free_their_permits() {
    let locks = admin().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|call| if call.operation == "UpdateItem" { Fault::Deliver } else { Fault::LoseRequest });
    let dropped = Instant::now();
    // More than the number of permits.
    for _ in 0..150 {
        poll_once(locks.get("job")).await;
        poll_once(locks.try_acquire("other")).await;
        assert!(drop_after(1, locks.get("job")).await.is_none());
        assert!(drop_after(1, locks.list().next()).await.is_none());
        assert!(drop_after(1, locks.force_release("job")).await.is_none());
    }
    assert!(dropped.elapsed() < millis(1_000), "all reads ended within the timeout of one request");
    locks.faults.set(|_| Fault::Deliver);
    let start = Instant::now();
    assert_eq!(locks.get("job").await.unwrap().unwrap().owner(), "node-1");
    assert_eq!(locks.list().count().await, 1);
    assert!(start.elapsed() < millis(10), "{:?}", start.elapsed());
    assert!(lock.is_valid());
}

/// A dropped `next` loses no item: the listing continues after the last one. Dropping the stream also drops a page in
/// flight.
#[tokio::test(start_paused = true)]
async fn listing_continues_after_dropped_next() {
    let locks = admin().await;
    for index in 0..300 {
        let mut item = record("v1", "10s");
        item[0].1 = text(&format!("job-{index}"));
        put(&locks.engine, &item).await;
    }
    locks.faults.set(|_| slow(20, 20));
    let mut stream = locks.list();
    let mut keys = std::collections::BTreeSet::new();
    loop {
        match drop_after(15, stream.next()).await {
            None => {}
            Some(Some(found)) => assert!(keys.insert(found.unwrap().key().clone()), "an item twice"),
            Some(None) => break,
        }
    }
    assert_eq!(keys.len(), 300, "none is missing");
}

/// Either the forced release was applied or it was not. The holder and the next client notice it as usual.
#[tokio::test(start_paused = true)]
async fn dropped_force_release_leaves_consistent_state() {
    let mut outcomes = [0, 0];
    for at in (0..82).step_by(3) {
        let [one, two] = lock_user().pair().await;
        let lock = one.acquire("job").await.unwrap();
        two.faults.set(|_| slow(20, 20));
        drop_after(at, two.force_release("job")).await.map(|record| record.unwrap().unwrap());
        sleep(100).await;
        let released = raw(&one.engine, "job").await.unwrap().contains_key("isReleased");
        outcomes[usize::from(released)] += 1;
        sleep(4_000).await;
        assert_eq!(lock.is_valid(), !released, "at {at} ms");
        let tried = within(1_000, two.try_acquire("job")).await.unwrap();
        assert_eq!(tried.is_some(), released, "at {at} ms");
    }
    assert!(outcomes.iter().all(|count| *count > 5), "both outcomes must occur: {outcomes:?}");
}

/// Once polled, a shutdown completes without its future. A second call returns the same report.
#[tokio::test(start_paused = true)]
async fn dropped_shutdown_still_completes() {
    for at in [0, 1, 19, 21, 39] {
        let locks = lock_user().await;
        let _held = [locks.acquire("one").await.unwrap(), locks.acquire("two").await.unwrap()];
        locks.faults.set(|_| slow(20, 20));
        assert!(drop_after(at, locks.shutdown()).await.is_none(), "at {at} ms");
        sleep(100).await;
        for key in ["one", "two"] {
            assert!(raw(&locks.engine, key).await.unwrap().contains_key("isReleased"), "{key}, at {at} ms");
        }
        let report = within(1, locks.shutdown()).await;
        assert_eq!(report.locks.len(), 2);
        assert!(report.locks.iter().all(|(_, outcome)| *outcome == ReleaseOutcome::Released), "{report:?}");
        assert_eq!(kind(locks.acquire("three").await), ErrorKind::ShutDown);
    }
}

/// A token that was sealed for a dropped acquisition is never used again.
#[tokio::test(start_paused = true)]
async fn tokens_of_dropped_acquisitions_are_not_reused() {
    let engine = Embedded::in_memory().unwrap();
    let mut last = 0;
    for (round, at) in (60..165).step_by(15).enumerate() {
        let locks = lock_user().on(&engine).seed(round as u64).with(fence_record).await;
        locks.faults.set(|_| slow(20, 20));
        assert!(drop_after(at, locks.acquire("job")).await.is_none());
        locks.faults.set(|_| Fault::Deliver);
        let lock = within(3_000, locks.acquire("job")).await.unwrap();
        let token = lock.fencing_token().unwrap();
        assert!(token > last, "{token} after {last}");
        assert_eq!(raw(&engine, "job#fence").await.unwrap()["fencingToken"], number(token));
        last = token;
        lock.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_handoff_still_gives_notice() {
    let locks = candidate().await;
    let leadership = Elector::builder(&locks, "e").build().unwrap().campaign().await.unwrap();
    let view = leadership.view();
    poll_once(leadership.hand_off()).await;
    sleep(500).await;
    assert!(view.ensure(Duration::ZERO).is_ok(), "work goes on until the token fires");
}
