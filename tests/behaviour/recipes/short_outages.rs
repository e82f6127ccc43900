//! An at-least-once job that calls `ensure` before each step, in outages of DynamoDB.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use dynamo_elector::schedule::{Job, Run};
use dynamo_elector::testing::Fault;

use crate::fixture::scheduler;
use crate::schedule::run_job;
use crate::support::{cut, seconds, sleep};

/// Cuts the leader off for each time from 1 to 12 s, during a run of 20 steps. Returns the lengths of the outages after
/// which no attempt has finished the run.
async fn outages_that_lose_the_run(job: Job) -> Vec<u64> {
    let mut outages = Vec::new();

    for outage_seconds in 1..=12 {
        let locks = scheduler().await;
        let is_finished = Arc::new(AtomicBool::new(false));
        let finished = Arc::clone(&is_finished);
        let (_, service) = run_job(&locks, job.clone(), move |run: Run| {
            let finished = Arc::clone(&finished);
            async move {
                for _step in 0..20 {
                    run.ensure(seconds(3))?;
                    sleep(500).await;
                }
                finished.store(true, Ordering::SeqCst);
                Ok(())
            }
        });

        sleep(3_500).await;
        cut(&locks.faults);
        sleep(outage_seconds * 1_000).await;
        locks.faults.set(|_| Fault::Deliver);
        sleep(60_000).await;
        service.shutdown().await.unwrap();

        if !is_finished.load(Ordering::SeqCst) {
            outages.push(outage_seconds);
        }
    }
    outages
}

fn job() -> Job {
    Job::once("bill", UNIX_EPOCH + seconds(1)).at_least_once()
}

#[tokio::test(start_paused = true)]
async fn run_with_a_retry_finishes_after_an_outage_of_any_length() {
    let outages = outages_that_lose_the_run(job().retry(3, seconds(5))).await;

    assert_eq!(outages, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn run_without_a_retry_finishes_after_an_outage_of_any_length() {
    let outages = outages_that_lose_the_run(job()).await;

    assert_eq!(outages, [0; 0]);
}
