//! What `ensure` has promised holds through a voluntary end, and a check that fails names its cause.

use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, EndReason, Error, ErrorKind, Lock, ReleaseOutcome};
use tokio::time::Instant;

use crate::fixture::{TestClient, candidate, lock_user};
use crate::support::{cut, drop_after, is_release, millis, raw, seconds, sleep, value, within};

/// Ends the lock without its handle.
async fn end(locks: &TestClient, how: &str) -> ReleaseOutcome {
    match how {
        "shutdown" => locks.shutdown().await.locks[0].1,
        _ => locks.release("job").await.unwrap().unwrap(),
    }
}

async fn promise(lock: &Lock, how: &str) {
    match how {
        "ensure" => lock.ensure(seconds(5)).unwrap(),
        "extend" => lock.extend(seconds(5)).await.unwrap(),
        _ => lock.extend(seconds(60)).await.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn release_waits_for_the_handle_while_ensured_time_is_left() {
    for (ends, promises) in [("shutdown", "ensure"), ("key", "ensure"), ("shutdown", "extend"), ("key", "longer")] {
        let [one, two] = lock_user().pair().await;
        let (lock, start) = (one.acquire("job").await.unwrap(), Instant::now());
        promise(&lock, promises).await;
        let step = async move {
            sleep(1_000).await;
            lock.is_valid()
        };
        let next = async { (two.acquire("job").refresh_every(millis(20)).await.unwrap(), start.elapsed()) };
        let (is_valid, outcome, (_next, began)) = tokio::join!(step, end(&one, ends), next);
        assert!(is_valid && (millis(1_000)..millis(1_200)).contains(&began), "{ends}, {promises}: {began:?}");
        assert_eq!(outcome, ReleaseOutcome::Released);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_handle_delays_the_release_only_for_what_is_left() {
    for (ensured, idle, waits) in [(0, 0, 0), (2_000, 3_000, 0), (2_000, 500, 1_500)] {
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        lock.ensure(millis(ensured)).unwrap();
        lock.ensure(seconds(60)).unwrap_err();
        sleep(idle).await;
        let start = Instant::now();
        assert_eq!(end(&locks, "shutdown").await, ReleaseOutcome::Released);
        assert!((millis(waits)..millis(waits + 20)).contains(&start.elapsed()), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn own_release_does_not_wait_for_ensured_time() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.ensure(seconds(5)).unwrap();
    assert_eq!(within(10, lock.release()).await.unwrap(), ReleaseOutcome::Released);
}

#[tokio::test(start_paused = true)]
async fn lock_that_is_ensured_beyond_the_drain_timeout_expires() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.ensure(seconds(7)).unwrap();
    assert_eq!(within(6_500, end(&locks, "shutdown")).await, ReleaseOutcome::Expired);
    assert!(!raw(&locks.engine, "job").await.unwrap().contains_key("isReleased"));
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn leadership_is_not_released_within_ensured_time() {
    for drain_timeout in [seconds(5), millis(100)] {
        let [one, two] = candidate().pair().await;
        let builder = Elector::builder(&one, "job").handoff_notice(Duration::ZERO).drain_timeout(drain_timeout);
        let (leadership, start) = (builder.build().unwrap().campaign().await.unwrap(), Instant::now());
        leadership.ensure(seconds(5)).unwrap();
        let step = async move {
            sleep(3_000).await;
            drop(leadership);
        };
        let next = async { (two.acquire("job").refresh_every(millis(20)).await.unwrap(), start.elapsed()) };
        let ((), _, (_next, began)) = tokio::join!(step, one.shutdown(), next);
        assert!(began >= seconds(3), "{drain_timeout:?}: {began:?}");
    }
}

/// Takes short steps, each after a check.
async fn steps(ensure: impl Fn(Duration) -> Result<(), Error>) -> Result<(), Error> {
    loop {
        ensure(seconds(1))?;
        sleep(100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lease_that_is_given_up_for_missing_heartbeats_ends_as_deadline() {
    for how in ["run", "campaign", "lock", "scoped"] {
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "job").build().unwrap();
        let outage = || locks.faults.set(|call| if is_release(call) { Fault::Deliver } else { Fault::LoseRequest });
        let error = match how {
            "run" => {
                let run = elector.run(async |leadership| {
                    outage();
                    Ok(steps(|time| leadership.ensure(time)).await?)
                });
                drop_after(7_500, run).await.map(Result::unwrap_err)
            }
            "campaign" => {
                let leadership = elector.campaign().await.unwrap();
                outage();
                steps(|time| leadership.ensure(time)).await.err()
            }
            "lock" => {
                let lock = locks.acquire("job").await.unwrap();
                outage();
                steps(|time| lock.ensure(time)).await.err()
            }
            _ => {
                let run = locks.acquire("job").run(async |lock| {
                    outage();
                    Ok(steps(|time| lock.ensure(time)).await?)
                });
                run.await.err()
            }
        };
        sleep(100).await;
        let recorded = locks.faults.calls().iter().find_map(|(call, _)| value(call, ":why")).unwrap();
        assert_eq!(recorded["S"], "deadline", "{how}");
        if let Some(error) = error {
            assert!(error.kind() == ErrorKind::NotHeld && error.to_string().contains("heartbeat"), "{how}: {error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_check_does_not_explain_an_end_after_the_outage() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    cut(&locks.faults);
    sleep(6_000).await;
    lock.ensure(seconds(3)).unwrap_err();
    locks.faults.set(|_| Fault::Deliver);
    sleep(1_900).await;
    lock.release().await.unwrap();
    assert_eq!(locks.get("job").await.unwrap().unwrap().end_reason(), Some(EndReason::Resigned));
}

#[tokio::test(start_paused = true)]
async fn check_for_more_than_any_lease_does_not_report_a_loss() {
    let locks = lock_user().await;
    let error = locks.acquire("job").run(async |lock| Ok(lock.ensure(seconds(3_600))?)).await.unwrap_err();
    assert!(error.kind() == ErrorKind::WorkFailed && error.to_string().contains("only certain"), "{error}");
    assert_eq!(locks.get("job").await.unwrap().unwrap().end_reason(), Some(EndReason::Resigned));
}
