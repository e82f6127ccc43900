//! The time that `ensure` has promised holds through a voluntary end, and an `ensure` that fails names its cause.

use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, EndReason, Error, ErrorKind, ReleaseOutcome};
use tokio::time::Instant;

use crate::checks::{Requests, assert_contains, assert_in_range, assert_not_released, assert_valid, case};
use crate::fixture::{candidate, lock_user};
use crate::support::{cut, drop_after, is_release, millis, raw, seconds, sleep, value, within};

#[tokio::test(start_paused = true)]
async fn release_waits_for_the_handle_while_ensured_time_is_left() {
    /// How the lock is ended without its handle.
    #[derive(Debug)]
    enum End {
        Shutdown,
        ReleaseByKey,
    }
    #[derive(Debug)]
    enum Promise {
        Ensure,
        ExtendWithinLease,
        ExtendBeyondLease,
    }
    for (end, promise) in [
        (End::Shutdown, Promise::Ensure),
        (End::ReleaseByKey, Promise::Ensure),
        (End::Shutdown, Promise::ExtendWithinLease),
        (End::ReleaseByKey, Promise::ExtendBeyondLease),
    ] {
        let _case = case!(end, promise);
        let [one, two] = lock_user().pair().await;
        let lock = one.acquire("job").await.unwrap();
        let start = Instant::now();
        match promise {
            Promise::Ensure => lock.ensure(seconds(5)).unwrap(),
            Promise::ExtendWithinLease => lock.extend(seconds(5)).await.unwrap(),
            Promise::ExtendBeyondLease => lock.extend(seconds(60)).await.unwrap(),
        }

        let use_lock_for_a_second = async move {
            sleep(1_000).await;
            assert_valid(&lock);
            drop(lock);
        };
        let end_lock = async {
            match end {
                End::Shutdown => one.shutdown().await.locks[0].1,
                End::ReleaseByKey => one.release("job").await.unwrap().unwrap(),
            }
        };
        let acquire_next = async {
            let next = two.acquire("job").refresh_every(millis(20)).await.unwrap();
            (next, start.elapsed())
        };
        let ((), outcome, (_next, acquired_after)) = tokio::join!(use_lock_for_a_second, end_lock, acquire_next);

        assert_in_range("time until the next client has the lock", acquired_after, millis(1_000)..millis(1_200));
        assert_eq!(outcome, ReleaseOutcome::Released);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_only_for_the_rest_of_the_ensured_time() {
    for (ensured_ms, idle_ms, expected_wait_ms) in [(0, 0, 0), (2_000, 3_000, 0), (2_000, 500, 1_500)] {
        let _case = case!(ensured_ms, idle_ms);
        let locks = lock_user().await;
        let lock = locks.acquire("job").await.unwrap();
        lock.ensure(millis(ensured_ms)).unwrap();
        // An `ensure` that fails promises nothing.
        lock.ensure(seconds(60)).unwrap_err();
        sleep(idle_ms).await;

        let start = Instant::now();
        let report = locks.shutdown().await;

        assert_eq!(report.locks[0].1, ReleaseOutcome::Released);
        let expected_wait = millis(expected_wait_ms)..millis(expected_wait_ms + 20);
        assert_in_range("duration of the shutdown", start.elapsed(), expected_wait);
    }
}

#[tokio::test(start_paused = true)]
async fn own_release_does_not_wait_for_ensured_time() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.ensure(seconds(5)).unwrap();

    let outcome = within(10, lock.release()).await.unwrap();

    assert_eq!(outcome, ReleaseOutcome::Released);
}

#[tokio::test(start_paused = true)]
async fn lock_that_is_ensured_beyond_the_drain_timeout_expires() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    lock.ensure(seconds(7)).unwrap();

    let report = within(6_500, locks.shutdown()).await;

    assert_eq!(report.locks[0].1, ReleaseOutcome::Expired);
    assert_not_released(raw(&locks.engine, "job").await);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn leadership_is_not_released_within_ensured_time() {
    for drain_timeout in [seconds(5), millis(100)] {
        let _case = case!(drain_timeout);
        let [one, two] = candidate().pair().await;
        let builder = Elector::builder(&one, "job").handoff_notice(Duration::ZERO).drain_timeout(drain_timeout);
        let leadership = builder.build().unwrap().campaign().await.unwrap();
        let start = Instant::now();
        leadership.ensure(seconds(5)).unwrap();

        let lead_for_three_seconds = async move {
            sleep(3_000).await;
            drop(leadership);
        };
        let acquire_next = async {
            let next = two.acquire("job").refresh_every(millis(20)).await.unwrap();
            (next, start.elapsed())
        };
        let ((), _, (_next, acquired_after)) = tokio::join!(lead_for_three_seconds, one.shutdown(), acquire_next);

        assert_in_range("time until the next client has the lock", acquired_after, seconds(3)..);
    }
}

/// Works in short steps, and ensures one second before each step. Returns the error of the first `ensure` that fails.
async fn work_until_ensure_fails(ensure: impl Fn(Duration) -> Result<(), Error>) -> Result<(), Error> {
    loop {
        ensure(seconds(1))?;
        sleep(100).await;
    }
}

/// During an outage, `ensure` fails a second before the deadline, and the work gives the lease up. The release must
/// record that end as a loss, not as voluntary.
#[tokio::test(start_paused = true)]
async fn lease_that_is_given_up_for_missing_heartbeats_ends_as_deadline() {
    #[derive(Debug)]
    enum Api {
        ElectorRun,
        Campaign,
        Acquire,
        AcquireRun,
    }
    for api in [Api::ElectorRun, Api::Campaign, Api::Acquire, Api::AcquireRun] {
        let _case = case!(api);
        let locks = candidate().await;
        let elector = Elector::builder(&locks, "job").build().unwrap();
        let lose_heartbeats =
            || locks.faults.set(|call| if is_release(call) { Fault::Deliver } else { Fault::LoseRequest });

        // `Elector::run` campaigns again after its work has failed, so it need not return.
        let result = match api {
            Api::ElectorRun => {
                let run = elector.run(async |leadership| {
                    lose_heartbeats();
                    Ok(work_until_ensure_fails(|time| leadership.ensure(time)).await?)
                });
                drop_after(7_500, run).await
            }
            Api::Campaign => {
                let leadership = elector.campaign().await.unwrap();
                lose_heartbeats();
                Some(work_until_ensure_fails(|time| leadership.ensure(time)).await)
            }
            Api::Acquire => {
                let lock = locks.acquire("job").await.unwrap();
                lose_heartbeats();
                Some(work_until_ensure_fails(|time| lock.ensure(time)).await)
            }
            Api::AcquireRun => {
                let run = locks.acquire("job").run(async |lock| {
                    lose_heartbeats();
                    Ok(work_until_ensure_fails(|time| lock.ensure(time)).await?)
                });
                Some(run.await)
            }
        };
        sleep(100).await;

        let calls = Requests::from_start(&locks.faults).all();
        let end_reason =
            calls.iter().find_map(|call| value(call, ":why")).expect("a request must store the end reason");
        assert_eq!(end_reason["S"], "deadline", "the stored end reason");
        if let Some(result) = result {
            let error = result.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::NotHeld, "{error}");
            assert_contains(error, "heartbeat");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn release_after_recovery_is_voluntary_despite_an_earlier_failed_ensure() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    cut(&locks.faults);
    sleep(6_000).await;
    lock.ensure(seconds(3)).unwrap_err();
    locks.faults.set(|_| Fault::Deliver);
    sleep(1_900).await;

    lock.release().await.unwrap();

    let record = locks.get("job").await.unwrap().unwrap();
    assert_eq!(record.end_reason(), Some(EndReason::Resigned));
}

#[tokio::test(start_paused = true)]
async fn ensure_for_longer_than_the_lease_fails_the_work_and_is_no_loss() {
    let locks = lock_user().await;

    let error = locks.acquire("job").run(async |lock| Ok(lock.ensure(seconds(3_600))?)).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::WorkFailed, "{error}");
    assert_contains(format!("{error:#}"), "only certain");
    let record = locks.get("job").await.unwrap().unwrap();
    assert_eq!(record.end_reason(), Some(EndReason::Resigned));
}
