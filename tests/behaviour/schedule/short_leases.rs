//! A run that compares `remaining()` with the length of its next step, so that it can finish during a drain.

use std::time::UNIX_EPOCH;

use dynamo_elector::schedule::{Job, Run, Schedule};
use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, WorkResult};

use crate::checks::{assert_in_range, case};
use crate::fixture::scheduler;
use crate::support::{seconds, sleep};

/// Leaves less than 3 s of the lease. The term survives it, whenever the heartbeat is retried.
const SHORT_OUTAGE_MS: u64 = 5_000;

/// Takes steps for 15 s, unless too little of the lease is left for one.
async fn take_steps(run: Run) -> WorkResult {
    for _ in 0..60 {
        if run.leadership().remaining() <= seconds(3) {
            return Err("too little of the lease is left".into());
        }
        sleep(250).await;
    }
    Ok(())
}

fn job() -> Job {
    Job::once("j", UNIX_EPOCH + seconds(2))
}

/// The state of the job's run and its number of attempts, after an outage that begins during the first attempt.
async fn result_after_outage<F, Fut>(outage_ms: u64, job: Job, work: F) -> (&'static str, u32)
where
    F: Fn(Run) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let schedule = Schedule::builder(&elector).job(job, work).build().unwrap();
    let _service = schedule.start().unwrap();
    sleep(3_100).await;

    locks.faults.set(|_| Fault::Throttle);
    sleep(outage_ms).await;
    locks.faults.set(|_| Fault::Deliver);
    sleep(40_000).await;

    let run = schedule.admin().jobs().await.unwrap().remove(0).past.remove(0);
    (run.state.as_str(), run.attempts)
}

#[tokio::test(start_paused = true)]
async fn at_least_once_run_that_stops_because_little_of_the_lease_is_left_is_repeated() {
    for outage_ms in [SHORT_OUTAGE_MS, 9_000, 30_000] {
        let _case = case!(outage_ms);

        let (state, attempts) = result_after_outage(outage_ms, job().at_least_once(), take_steps).await;

        assert_eq!(state, "succeeded");
        // The second attempt stops too if it begins before the first heartbeat after the outage.
        assert_in_range("the attempts", attempts, 2..=3);
    }
}

#[tokio::test(start_paused = true)]
async fn at_most_once_run_that_stops_because_little_of_the_lease_is_left_fails() {
    let result = result_after_outage(SHORT_OUTAGE_MS, job().at_most_once(), take_steps).await;

    assert_eq!(result, ("failed", 1));
}

#[tokio::test(start_paused = true)]
async fn run_that_fails_after_it_has_seen_the_lease_recover_is_not_repeated() {
    let fail_after_outage = async |run: Run| {
        while take_steps(run.clone()).await.is_err() {
            sleep(250).await;
        }
        Err("no disk".into())
    };

    assert_eq!(result_after_outage(SHORT_OUTAGE_MS, job().at_least_once(), fail_after_outage).await, ("failed", 1));
}

#[tokio::test(start_paused = true)]
async fn run_that_completes_while_little_of_the_lease_is_left_succeeds() {
    let end_in_outage = async |run: Run| {
        take_steps(run).await.unwrap_err();
        Ok(())
    };

    assert_eq!(result_after_outage(SHORT_OUTAGE_MS, job().at_least_once(), end_in_outage).await, ("succeeded", 1));
}
