//! Handles: reentrant locks, locks by key, guarded work, and releases.

use std::future::IntoFuture;
use std::sync::Arc;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, EndReason, ErrorKind, Key, ReleaseOutcome};
use tokio::time::{Instant, timeout};

use crate::default_timing::VALIDITY;
use crate::fixture::lock_user;
use crate::operations;
use crate::support::{attribute, bytes, cut, is_release, kind, millis, raw, seconds, sleep, slow, text, within};

#[tokio::test(start_paused = true)]
async fn lock_can_be_released_by_key() {
    let locks = lock_user().await;
    assert_eq!(locks.release("job").await.unwrap(), None);
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(locks.release("job").await.unwrap(), Some(ReleaseOutcome::Released));
    assert!(!lock.is_valid() && lock.token().is_cancelled());
    let next = locks.acquire("job").await.unwrap();
    drop(lock);
    sleep(1_000).await;
    assert!(next.is_valid(), "the old handle does not affect the new lock");
}

#[tokio::test(start_paused = true)]
async fn reentrant_lock_is_released_by_last_handle() {
    let [locks, other] = lock_user().pair().await;
    let first = locks.acquire("job").data("mine").attribute("team", text("blue")).await.unwrap();
    let from = locks.faults.calls().len();
    let again = locks.acquire("job").reentrant().data("ignored");
    let second = within(1, again).await.unwrap();
    let third =
        within(1, locks.acquire("job").reentrant().try_now()).await.unwrap().expect("`try_now` is reentrant, too");
    assert_eq!(locks.faults.calls().len(), from, "no request");
    assert_eq!(first.fencing_token().unwrap(), second.fencing_token().unwrap());
    assert_eq!(second.data().as_deref(), Some(&b"mine"[..]), "data and attributes unchanged");
    assert_eq!(second.attributes().get("team"), Some(&text("blue")));
    assert_eq!(second.remaining(), first.remaining());
    assert_eq!(within(1, first.release().data("ignored")).await.unwrap(), ReleaseOutcome::StillHeld);
    drop(third);
    sleep(60_000).await;
    assert!(second.is_valid() && !second.token().is_cancelled());
    assert_eq!(kind(other.acquire("job").wait_up_to(millis(3_000)).await), ErrorKind::Timeout);
    assert_eq!(second.release().data("last").await.unwrap(), ReleaseOutcome::Released);
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("last")));
    assert_eq!(other.acquire("job").await.unwrap().fencing_token().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn non_reentrant_acquire_waits_for_own_lock() {
    let locks = lock_user().await;
    let first = locks.acquire("job").await.unwrap();
    assert!(locks.try_acquire("job").await.unwrap().is_none());
    assert_eq!(kind(locks.acquire("job").wait_up_to(millis(25_000)).await), ErrorKind::Timeout);
    assert!(first.is_valid(), "the client does not take over its own lock");
    let waiting = tokio::spawn(locks.acquire("job").into_future());
    sleep(500).await;
    first.release().await.unwrap();
    assert_eq!(within(1_100, waiting).await.unwrap().unwrap().fencing_token().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn concurrent_reentrant_acquisitions_share_one_lock() {
    for latency in [0, 20, 400] {
        let locks = lock_user().await;
        locks.faults.set(move |_| slow(latency, latency));
        let all = (0..5).map(|_| locks.acquire("job").reentrant().into_future());
        let all = within(6_000, futures::future::join_all(all)).await;
        let all: Vec<_> = all.into_iter().map(Result::unwrap).collect();
        assert!(all.iter().all(|lock| lock.is_valid() && lock.fencing_token().unwrap() == 1), "{latency}");
        assert_eq!(locks.held().len(), 1, "one acquisition");
        let mut outcomes = Vec::new();
        for lock in all {
            outcomes.push(lock.release().await.unwrap());
        }
        assert_eq!(outcomes.pop(), Some(ReleaseOutcome::Released));
        assert!(outcomes.iter().all(|outcome| *outcome == ReleaseOutcome::StillHeld), "{outcomes:?}");
    }
}

/// A lock that is lost cannot be acquired again as reentrant.
#[tokio::test(start_paused = true)]
async fn lost_lock_is_not_reentered() {
    let locks = lock_user().await;
    let lost = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    lost.cancelled().await;
    locks.faults.set(|_| Fault::Deliver);
    let next = within(15_000, locks.acquire("job").reentrant()).await.unwrap();
    assert!(next.is_valid() && !lost.is_valid());
    assert_eq!(next.fencing_token().unwrap(), 2);
    assert_eq!(lost.release().await.unwrap(), ReleaseOutcome::Expired, "a stale handle reports its own lock");
    sleep(20_000).await;
    assert!(next.is_valid(), "the stale handle does not affect the newer lock");
    assert!(!raw(&locks.engine, "job").await.unwrap().contains_key("isReleased"));
}

/// A leadership is unique. Users share it by their own means, not as a reentrant lock.
#[tokio::test(start_paused = true)]
async fn leadership_is_never_reentered() {
    let locks = lock_user().await;
    let elector = Elector::builder(&locks, "job").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    assert!(locks.acquire("job").reentrant().try_now().await.unwrap().is_none());
    let result = locks.acquire("job").reentrant().wait_up_to(millis(30_000)).await;
    assert_eq!(kind(result), ErrorKind::Timeout);
    assert!(leadership.is_valid());
    assert!(locks.has_lock("job").unwrap(), "the client holds the record");
}

#[tokio::test(start_paused = true)]
async fn client_lists_held_locks_without_requests() {
    let locks = lock_user().with(|settings| settings.sort_key_name("part")).await;
    let one = locks.acquire(("job", "one")).await.unwrap();
    sleep(1_000).await;
    let two = locks.acquire(("job", "two")).await.unwrap();
    let from = locks.faults.calls().len();
    let held = locks.held();
    let keys: Vec<Key> = held.iter().map(|lock| lock.key.clone()).collect();
    assert_eq!(keys, [Key::from(("job", "one")), Key::from(("job", "two"))]);
    assert_eq!((held[0].held_for, held[1].held_for), (millis(1_000), millis(0)));
    assert_eq!((held[0].remaining, held[1].remaining), (one.remaining(), two.remaining()));
    assert!(locks.has_lock(("job", "one")).unwrap() && !locks.has_lock(("job", "three")).unwrap());
    assert_eq!(kind(locks.has_lock("job")), ErrorKind::InvalidInput, "the sort key is missing");
    assert_eq!(locks.faults.calls().len(), from, "nothing is sent");
    locks.faults.set(|_| Fault::ServerError);
    one.at_risk().await;
    assert!(locks.held().iter().any(|lock| lock.is_at_risk));
    one.cancelled().await;
    assert!(!locks.has_lock(("job", "one")).unwrap());
    two.cancelled().await;
    assert!(locks.held().is_empty(), "a lost lock is not held, although handles exist");
}

#[tokio::test(start_paused = true)]
async fn guard_runs_work_until_lock_is_lost() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(
        lock.guard(async {
            sleep(30_000).await;
            7
        })
        .await
        .unwrap(),
        7,
        "the result of the work"
    );
    assert!(lock.ensure(millis(5_000)).is_ok());
    assert_eq!(kind(lock.ensure(millis(8_001))), ErrorKind::NotHeld);
    locks.faults.set(|_| Fault::LoseRequest);
    let cut_at = Instant::now();
    assert_eq!(kind(lock.guard(std::future::pending::<()>()).await), ErrorKind::NotHeld);
    assert!(cut_at.elapsed() <= millis(8_000), "{:?}", cut_at.elapsed());
    assert_eq!(lock.end_reason(), Some(EndReason::Deadline));
    assert_eq!(kind(lock.ensure(millis(0))), ErrorKind::NotHeld);
    assert_eq!(kind(lock.guard(async {}).await), ErrorKind::NotHeld, "no work starts after the loss");
}

/// If the store never responds, a release returns when the lease ends, and not later.
#[tokio::test(start_paused = true)]
async fn unconfirmed_release_gives_up_at_lease_end() {
    for fault in [Fault::LoseRequest, Fault::ServerError, Fault::AccessDenied] {
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        let (acquired, injected) = (Instant::now(), fault.clone());
        locks.faults.set(move |_| injected.clone());
        assert_eq!(within(12_600, lock.release()).await.unwrap(), ReleaseOutcome::Unknown, "{fault:?}");
        assert!(acquired.elapsed() >= millis(9_900), "{fault:?}: retried until the lease ends");
        let calls = locks.faults.calls().len();
        sleep(60_000).await;
        assert_eq!(locks.faults.calls().len(), calls, "{fault:?}: no retries after the lease");
        assert!(!locks.has_lock("job").unwrap());
    }
}

/// Each handle awaits its own release, and exactly one of them is the last.
#[tokio::test(start_paused = true)]
async fn last_of_concurrently_released_handles_releases_lock() {
    let locks = lock_user().await;
    let mut handles = vec![locks.acquire("job").await.unwrap()];
    for _ in 0..9 {
        handles.push(locks.acquire("job").reentrant().await.unwrap());
    }
    let releases = handles.into_iter().map(|lock| lock.release().into_future());
    let outcomes: Vec<_> = futures::future::join_all(releases).await.into_iter().map(Result::unwrap).collect();
    let count = |wanted| outcomes.iter().filter(|outcome| **outcome == wanted).count();
    assert_eq!((count(ReleaseOutcome::Released), count(ReleaseOutcome::StillHeld)), (1, 9), "{outcomes:?}");
}

/// The lock has expired, and its user notices that within the guard time. The release still stores the data.
#[tokio::test(start_paused = true)]
async fn expired_lock_released_in_time_stores_data() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    lock.cancelled().await;
    locks.faults.set(|_| Fault::Deliver);
    sleep(500).await;
    assert!(!lock.is_valid());
    assert_eq!(lock.release().data("checkpoint").await.unwrap(), ReleaseOutcome::Released);
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("checkpoint")));
}

#[tokio::test(start_paused = true)]
async fn reentrant_acquire_during_release_gets_new_lock() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| slow(200, 200));
    let released = tokio::spawn(lock.release().into_future());
    sleep(100).await;
    let next = within(4_000, locks.acquire("job").reentrant()).await.unwrap();
    assert_eq!(released.await.unwrap().unwrap(), ReleaseOutcome::Released);
    assert_eq!(next.fencing_token().unwrap(), 2);
    sleep(20_000).await;
    assert!(next.is_valid(), "the earlier release does not affect it");
}

/// The task of the guarded work hangs, so the work can't be dropped. Nothing of the lock can be used meanwhile.
#[tokio::test(start_paused = true)]
async fn unpolled_guard_delays_release_until_drain_timeout() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let mut work = Box::pin(lock.guard(std::future::pending::<()>()));
    assert!(futures::poll!(&mut work).is_pending());
    let (client, began) = (locks.clone(), Instant::now());
    let released = tokio::spawn(async move { client.release("job").await });
    lock.cancelled().await;
    assert!(locks.acquire("job").reentrant().try_now().await.unwrap().is_none(), "it is not reentered");
    assert!(lock.is_valid(), "still renewed");
    assert_eq!(within(6_000, released).await.unwrap().unwrap(), Some(ReleaseOutcome::Expired));
    assert!((millis(5_000)..=millis(5_300)).contains(&began.elapsed()), "{:?}", began.elapsed());
    assert!(!lock.is_valid());
    assert_eq!(kind(work.await), ErrorKind::NotHeld);
}

/// Go: a heartbeat holds a mutex during its request, and `IsExpired()` waits for it.
#[tokio::test(start_paused = true)]
async fn hanging_heartbeat_does_not_block_lock_queries() {
    let locks = lock_user().await;
    let lock = Arc::new(locks.acquire("job").data("d").await.unwrap());
    cut(&locks.faults);
    assert!(timeout(millis(500), lock.heartbeat().into_future()).await.is_err(), "the heartbeat hangs");
    // On another thread, so that a blocked call would be noticed.
    let (sender, receiver) = std::sync::mpsc::channel();
    let (shared, runtime) = (Arc::clone(&lock), tokio::runtime::Handle::current());
    std::thread::spawn(move || {
        let _clock = runtime.enter();
        let is_ensured = shared.ensure(seconds(7)).is_ok();
        sender.send((shared.is_valid(), shared.remaining(), shared.is_at_risk(), is_ensured, shared.data()))
    });
    let state = receiver.recv_timeout(seconds(20)).expect("the calls must not wait for the network");
    assert_eq!(state, (true, VALIDITY - millis(500), false, true, Some(b"d".to_vec())));
}

/// Go: locks are identified by their keys. Releasing the handle of a lost lock stops the heartbeats of a newer lock of
/// the same client.
#[tokio::test(start_paused = true)]
async fn stale_handle_does_not_affect_new_lock() {
    let [one, two] = lock_user().pair().await;
    let old = one.acquire("job").await.unwrap();
    // Work that is not polled keeps the old lock from draining while the new one is acquired.
    let mut work = Box::pin(old.guard(std::future::pending::<()>()));
    assert!(futures::poll!(&mut work).is_pending());
    two.force_release("job").await.unwrap();
    old.cancelled().await;
    let new = one.acquire("job").await.unwrap();
    assert_eq!(new.fencing_token().unwrap(), 2);
    drop(work);
    assert_eq!(old.release().await.unwrap(), ReleaseOutcome::AlreadyGone);
    assert!(one.has_lock("job").unwrap() && one.held().len() == 1);
    let from = one.faults.calls().len();
    for _ in 0..30 {
        sleep(1_000).await;
        assert!(new.is_valid(), "{:?}", new.end_reason());
        assert!(two.try_acquire("job").await.unwrap().is_none());
    }
    assert!(operations(&one.faults, from).len() >= 11, "the new lock must be renewed");
}

/// Java: a client with the same owner name can release a record that it has only read.
#[tokio::test(start_paused = true)]
async fn locks_are_not_shared_by_owner_name() {
    let one = lock_user().with(|settings| settings.owner("same")).await;
    let two = one.peer(2).with(|settings| settings.owner("same")).await;
    let lock = one.acquire("job").await.unwrap();
    assert_eq!(two.get("job").await.unwrap().unwrap().owner(), two.owner(), "both clients have the same owner name");
    assert!(!two.has_lock("job").unwrap() && two.held().is_empty());
    let result = two.acquire("job").reentrant().wait_up_to(seconds(3)).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Timeout, "the other client holds the lock");
    assert!(two.shutdown().await.locks.is_empty());
    assert!(
        !two.faults.calls().iter().any(|(call, _)| call.operation == "UpdateItem"),
        "the second client must not write"
    );
    lock.heartbeat().await.unwrap();
    assert!(lock.is_valid() && !one.get("job").await.unwrap().unwrap().is_released());
}

/// Go, Java: a heartbeat was applied although it failed. The release then uses an old version, so it fails, and the
/// record stays held.
#[tokio::test(start_paused = true)]
async fn release_succeeds_after_heartbeat_without_response() {
    // While the heartbeat is in flight, and after it has failed.
    for wait in [500, 2_010] {
        let [one, two] = lock_user().pair().await;
        let lock = one.acquire("job").await.unwrap();
        one.faults.set(|call| if is_release(call) { Fault::Deliver } else { Fault::LoseResponse });
        let _ = timeout(millis(wait), lock.heartbeat().into_future()).await;
        assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Released, "after {wait} ms");
        assert!(two.try_acquire("job").await.unwrap().is_some(), "after {wait} ms");
    }
}

/// Vault: unlocking deletes any record. A leader that unlocks late deletes the next leader's lock, and so on.
#[tokio::test(start_paused = true)]
async fn late_release_does_not_affect_next_holder() {
    for deletes in [false, true] {
        let one = lock_user().with(|settings| settings.delete_on_release(deletes)).await;
        let two = one.peer(2).with(|settings| settings.delete_on_release(deletes)).await;
        let lock = one.acquire("job").await.unwrap();
        let start = Instant::now();
        // The release is sent at the deadline and takes 15 s to arrive.
        let late = Fault::Delay { request: seconds(15), response: millis(0) };
        one.faults.set(move |call| if is_release(call) { late.clone() } else { Fault::LoseRequest });
        let waiting = tokio::spawn(two.acquire("job").into_future());
        lock.cancelled().await;
        assert!(!lock.is_valid());
        let release = lock.release();
        tokio::spawn(async move { release.await });
        let next = waiting.await.unwrap().unwrap();
        assert!(one.faults.calls().iter().any(|(call, _)| is_release(call)), "the release is in flight");
        assert!(start.elapsed() < seconds(15));
        while start.elapsed() < seconds(60) {
            sleep(1_000).await;
            assert!(next.is_valid(), "deletes: {deletes}, after {:?}: {:?}", start.elapsed(), next.end_reason());
        }
        let record = two.get("job").await.unwrap().unwrap();
        assert!(record.owner() == "node-2" && !record.is_released());
    }
}
