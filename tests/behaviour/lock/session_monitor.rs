//! The session monitor fires once, on time, and only for the end of its own lock.

use std::future::IntoFuture;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind, LockClient, Timing};
use tokio::time::{Instant, timeout};

use crate::default_timing::TICK;
use crate::fixture::lock_user;
use crate::support::{cut, kind, millis, put, simulated, sleep, slow, text, within};

/// When a callback ran.
#[derive(Clone, Default)]
struct Fired(Arc<Mutex<Vec<Instant>>>);

impl Fired {
    fn callback(&self) -> impl FnOnce() + Send + 'static {
        let fired = self.clone();
        move || fired.0.lock().unwrap().push(Instant::now())
    }

    fn times(&self) -> Vec<Instant> {
        self.0.lock().unwrap().clone()
    }
}

async fn monitored(locks: &LockClient, safe_time: Option<Duration>, fired: &Fired) -> dynamo_elector::Lock {
    let acquire = locks.acquire("job").session_monitor(fired.callback());
    let acquire = if let Some(time) = safe_time { acquire.safe_time(time) } else { acquire };
    within(30_000, acquire).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn monitor_fires_once_at_safe_time() {
    for safe in [None, Some(0), Some(1), Some(100), Some(2_000), Some(3_500)] {
        let locks = lock_user().await;
        let fired = Fired::default();
        let lock = monitored(&locks, safe.map(millis), &fired).await;
        let last_sent = Arc::new(Mutex::new(Instant::now()));
        let sent = Arc::clone(&last_sent);
        locks.faults.set(move |_| {
            *sent.lock().unwrap() = Instant::now();
            slow(30, 70)
        });
        sleep(61_000).await;
        locks.faults.set(|_| Fault::LoseRequest);
        assert!(fired.times().is_empty());
        lock.cancelled().await;
        sleep(60_000).await;
        // The default is half of the longest safe time: validity - heartbeat - attempt timeout.
        let due = *last_sent.lock().unwrap() + millis(8_000 - safe.unwrap_or(1_750));
        let times = fired.times();
        assert_eq!(times.len(), 1, "{safe:?}: {times:?}");
        let late = times[0].saturating_duration_since(due);
        assert!(times[0] + millis(2) >= due && late <= millis(3), "{safe:?}: {late:?} late");
    }
}

#[tokio::test(start_paused = true)]
async fn monitor_does_not_fire_for_released_lock() {
    for way in 0..4 {
        let locks = lock_user().await;
        let fired = Fired::default();
        let lock = monitored(&locks, Some(millis(3_500)), &fired).await;
        sleep(10_000).await;
        if way == 3 {
            // The network hangs, and the lock is released just before the monitor is due.
            locks.faults.set(|_| Fault::LoseRequest);
            while lock.remaining() > millis(3_510) {
                sleep(1).await;
            }
        }
        match way {
            0 | 3 => drop(tokio::spawn(lock.release().into_future())),
            1 => drop(lock),
            _ => {
                locks.shutdown().await;
            }
        }
        sleep(120_000).await;
        assert!(fired.times().is_empty(), "way {way}");
    }
}

/// The store is as slow as the timing allows. Of each request the first attempt is lost, and the second succeeds just
/// in time.
async fn monitor_slow_renewals(seed: u64) {
    for (timing, slowness) in [
        (Timing::default(), Some((300, 350))),
        (Timing::default(), None),
        (Timing::economy(), Some((900, 1_000))),
        (Timing::fast(), Some((150, 150))),
    ] {
        for safe in [None, Some(timing.max_safe_time())] {
            let locks = lock_user().seed(seed).with(|settings| settings.timing(timing)).await;
            let mut first = false;
            locks.faults.set(move |call| match slowness {
                Some((request, response)) if call.operation == "UpdateItem" => {
                    first = !first;
                    if first { Fault::LoseRequest } else { slow(request, response) }
                }
                _ => Fault::Deliver,
            });
            let fired = Fired::default();
            let lock = monitored(&locks, safe, &fired).await;
            sleep(120_000).await;
            assert!(lock.is_valid());
            assert!(
                fired.times().is_empty(),
                "seed {seed}: a false alarm with a safe time of {safe:?} with {timing:?}, {slowness:?}"
            );
        }
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn monitor_does_not_fire_during_slow_renewals() {
    for seed in 0..5 {
        simulated(seed, monitor_slow_renewals);
    }
}

#[tokio::test(start_paused = true)]
async fn excessive_safe_time_is_rejected_with_both_values() {
    let locks = lock_user().await;
    let from = locks.faults.calls().len();
    for (safe, text) in [(millis(3_501), "3.501s"), (millis(8_000), "8s"), (Duration::MAX, "18446744073709551615")] {
        let fired = Fired::default();
        let acquire = locks.acquire("job").session_monitor(fired.callback()).safe_time(safe);
        let error = acquire.await.unwrap_err();
        assert!(error.to_string().contains(text) && error.to_string().contains("3.5s"), "{error}");
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        let acquire = locks.acquire("job").session_monitor(fired.callback()).safe_time(safe);
        assert_eq!(kind(acquire.try_now().await), ErrorKind::InvalidInput);
    }
    assert_eq!(locks.faults.calls().len(), from, "nothing was sent");
    assert!(!locks.has_lock("job").unwrap());
}

/// The upstream clients skip a late callback.
#[tokio::test(start_paused = true)]
async fn delayed_monitor_still_fires_once() {
    let locks = lock_user().await;
    let fired = Fired::default();
    let lock = monitored(&locks, None, &fired).await;
    locks.faults.set(|_| Fault::LoseRequest);
    sleep(4_000).await;
    // As if the process were frozen: no timer and no task runs.
    tokio::time::advance(Duration::from_secs(3_600)).await;
    assert!(!lock.is_valid(), "the clock alone decides");
    sleep(1).await;
    assert_eq!(fired.times().len(), 1);
    sleep(60_000).await;
    assert_eq!(fired.times().len(), 1, "only once");
}

/// When the lock is lost without a warning, the monitor fires immediately.
#[tokio::test(start_paused = true)]
async fn monitor_fires_immediately_when_lock_is_taken_away() {
    let [one, two] = lock_user().pair().await;
    let fired = Fired::default();
    let lock = monitored(&one, None, &fired).await;
    two.force_release("job").await.unwrap();
    lock.cancelled().await;
    let lost = Instant::now();
    sleep(60_000).await;
    assert_eq!(fired.times(), [lost]);
}

/// In the upstream clients, the monitor of an earlier acquisition fires and ends a process that holds the lock again.
#[tokio::test(start_paused = true)]
async fn earlier_monitor_does_not_fire_for_newer_lock() {
    let locks = lock_user().await;
    let (lost, given_up, newest) = (Fired::default(), Fired::default(), Fired::default());
    let first = monitored(&locks, None, &lost).await;
    locks.faults.set(|_| Fault::LoseRequest);
    first.cancelled().await;
    locks.faults.set(|_| Fault::Deliver);
    // The first handle is kept: a handle of a lost lock must have no effect.
    let second = monitored(&locks, Some(millis(3_500)), &given_up).await;
    sleep(30_000).await;
    second.release().await.unwrap();
    let third = monitored(&locks, Some(millis(3_000)), &newest).await;
    sleep(240_000).await;
    let count = |fired: &Fired| fired.times().len();
    assert_eq!((count(&lost), count(&given_up), count(&newest)), (1, 0, 0));
    locks.faults.set(|_| Fault::LoseRequest);
    third.cancelled().await;
    sleep(60_000).await;
    assert_eq!((count(&lost), count(&given_up), count(&newest)), (1, 0, 1));
    drop(first);
}

/// A longer lease delays the monitor, and a shorter one brings it forward.
#[tokio::test(start_paused = true)]
async fn monitor_follows_changed_lease() {
    let locks = lock_user().await;
    let fired = Fired::default();
    let lock = monitored(&locks, Some(millis(1_000)), &fired).await;
    lock.set_lease(Duration::from_secs(60)).await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    sleep(30_000).await;
    assert!(fired.times().is_empty(), "valid for 48 s");
    locks.faults.set(|_| Fault::Deliver);
    sleep(5_000).await;
    lock.set_lease(Duration::from_secs(10)).await.unwrap();
    let shortened = Instant::now();
    locks.faults.set(|_| Fault::LoseRequest);
    lock.cancelled().await;
    sleep(60_000).await;
    let times = fired.times();
    assert_eq!(times.len(), 1);
    let after = times[0].duration_since(shortened);
    assert!((millis(6_998)..=millis(7_003)).contains(&after), "fired {after:?} after the last heartbeat, due at 7 s");
}

#[tokio::test(start_paused = true)]
async fn panicking_monitor_callback_is_contained() {
    let locks = lock_user().await;
    let ran = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&ran);
    let acquire = locks.acquire("job").session_monitor(move || {
        count.fetch_add(1, Ordering::SeqCst);
        panic!("a callback that panics");
    });
    let lock = acquire.safe_time(millis(3_500)).await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    while lock.remaining() > millis(3_000) {
        sleep(10).await;
    }
    locks.faults.set(|_| Fault::Deliver);
    sleep(60_000).await;
    assert!(lock.is_valid() && locks.acquire("other").await.is_ok());
    assert_eq!(ran.load(Ordering::SeqCst), 1);
}

/// Without heartbeats each lock expires, so an early warning is allowed.
#[tokio::test(start_paused = true)]
async fn early_safe_time_is_allowed_without_heartbeats() {
    let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
    let fired = Fired::default();
    let acquired = Instant::now();
    let lock = monitored(&locks, Some(millis(7_000)), &fired).await;
    sleep(60_000).await;
    assert_eq!(fired.times().iter().map(|at| *at - acquired).collect::<Vec<_>>(), [millis(1_000)]);
    drop(lock);
    let late = locks.acquire("job").session_monitor(|| ()).safe_time(millis(8_001)).await;
    assert_eq!(kind(late), ErrorKind::InvalidInput);
}

/// The machine was suspended past the deadline, and the user releases the lock before the keeper has noticed it.
#[tokio::test(start_paused = true)]
async fn monitor_does_not_fire_for_lock_released_right_after_suspend() {
    let locks = lock_user().await;
    let fired = Fired::default();
    let lock = monitored(&locks, None, &fired).await;
    sleep(1_100).await;
    locks.suspend(Duration::from_secs(20));
    within(1_000, lock.release()).await.unwrap();
    sleep(60_000).await;
    assert!(fired.times().is_empty(), "the user has released it");
}

/// The clock has jumped, and the user gives the lock up before the keeper has noticed it.
#[tokio::test(start_paused = true)]
async fn given_up_lock_fires_no_monitor_after_clock_jump() {
    for (is_suspend, way) in [(true, 0), (true, 1), (false, 0), (false, 1), (false, 2)] {
        let locks = lock_user().await;
        let fired = Fired::default();
        let lock = monitored(&locks, None, &fired).await;
        sleep(61_100).await;
        if is_suspend {
            locks.suspend(Duration::from_secs(20));
        } else {
            locks.set_clock_back(Duration::from_secs(30));
        }
        match way {
            0 => drop(lock),
            1 => drop(within(3_000, locks.shutdown()).await),
            _ => drop(within(3_000, lock.release()).await.unwrap()),
        }
        sleep(60_000).await;
        assert!(fired.times().is_empty(), "suspend: {is_suspend}, way {way}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_reentrant_handle_has_its_own_monitor() {
    let locks = lock_user().await;
    let fired = [Fired::default(), Fired::default(), Fired::default()];
    let mut handles = Vec::new();
    for fired in &fired {
        handles.push(locks.acquire("job").reentrant().session_monitor(fired.callback()).await.unwrap());
    }
    locks.fail_keeper();
    handles[0].cancelled().await;
    sleep(60_000).await;
    assert!(fired.iter().all(|fired| fired.times().len() == 1), "each fires once");
}

/// The safe time fits the lease at first, but is too long for the shorter one.
#[tokio::test(start_paused = true)]
async fn monitor_does_not_fire_for_renewed_shorter_lease() {
    let locks = lock_user().await;
    let fired = Fired::default();
    let lock = monitored(&locks, Some(locks.timing().max_safe_time()), &fired).await;
    lock.set_lease(millis(8_200)).await.unwrap();
    locks.faults.set(|_| slow(900, 900));
    sleep(60_000).await;
    assert!(lock.is_valid() && fired.times().is_empty());
}

/// Go: after a lock is lost, its handle still reports that it has not expired, and no callback runs.
#[tokio::test(start_paused = true)]
async fn loss_is_reported_immediately_by_all_methods() {
    let locks = lock_user().await;
    let fired = Fired::default();
    let lock = locks.acquire("job").session_monitor(fired.callback()).await.unwrap();
    let other_record =
        [("key", "job"), ("ownerName", "intruder"), ("leaseDuration", "10s"), ("recordVersionNumber", "v9")];
    put(&locks.engine, &other_record.map(|(name, value)| (name, text(value)))).await;
    assert!(lock.is_valid(), "the holder has not noticed yet");
    let start = Instant::now();
    assert_eq!(lock.heartbeat().await.unwrap_err().kind(), ErrorKind::NotHeld);
    assert_eq!(lock.end_reason(), Some(EndReason::TakenOver));
    assert!(lock.token().is_cancelled() && !lock.is_valid() && lock.remaining().is_zero());
    assert_eq!(lock.ensure(millis(0)).unwrap_err().kind(), ErrorKind::NotHeld);
    assert!(!locks.has_lock("job").unwrap() && locks.held().is_empty());
    lock.at_risk().await;
    tokio::time::sleep(TICK).await;
    assert_eq!(fired.times().len(), 1, "the monitor fires, too");
    assert!(start.elapsed() < millis(10), "{:?}", start.elapsed());
}

/// Go: the documented rule for the safe time, lease - 3 x heartbeat, causes false alarms with a healthy store, in 20 of
/// 20 runs.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn session_monitor_does_not_fire_while_renewals_succeed() {
    let timing = Timing::default();
    for seed in 0..20 {
        let locks = lock_user().seed(seed).await;
        let (default_monitor, earliest_monitor) = (Fired::default(), Fired::default());
        let (first, second) = (default_monitor.callback(), earliest_monitor.callback());
        let one = locks.acquire("one").session_monitor(first).await.unwrap();
        let two = locks.acquire("two").session_monitor(second).safe_time(timing.max_safe_time()).await.unwrap();
        let slow = Fault::Delay { request: millis(seed), response: millis(seed * 48) };
        locks.faults.set(move |_| slow.clone());
        for _ in 0..10 {
            // Extra heartbeats, at a different moment of the schedule each time, do not delay the scheduled ones.
            tokio::time::sleep(timing.heartbeat() * 3 + millis(230)).await;
            two.heartbeat().await.unwrap();
        }
        assert!(one.is_valid() && two.is_valid());
        assert_eq!(
            (default_monitor.times().len(), earliest_monitor.times().len()),
            (0, 0),
            "seed {seed}: a false alarm"
        );
        cut(&locks.faults);
        one.cancelled().await;
        two.cancelled().await;
        assert_eq!(
            (default_monitor.times().len(), earliest_monitor.times().len()),
            (1, 1),
            "seed {seed}: each monitor must fire once"
        );
        // The documented rule, as a time before the deadline.
        let after_last_heartbeat = timing.lease() - timing.heartbeat() * 3;
        let rule = locks.acquire("three").session_monitor(|| ()).safe_time(timing.validity() - after_last_heartbeat);
        let result = timeout(TICK, rule.into_future()).await.expect("the error must come without a request");
        assert_eq!(result.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}
