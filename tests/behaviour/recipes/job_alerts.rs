//! The program of `docs/scheduling.md` that sends an alert for each failure of a job.

use std::cell::RefCell;
use std::time::UNIX_EPOCH;

use dynamo_elector::schedule::{Job, JobFailure, Run, Schedule, ScheduleBuilder};
use dynamo_elector::{Elector, Error, WorkResult};
use tokio_util::task::TaskTracker;

use super::assert_copied_from;
use crate::checks::case;
use crate::fixture::scheduler;
use crate::support::{seconds, sleep};

thread_local! {
    /// The run ids of the alerts that have arrived. A test in simulated time has only one thread.
    static DELIVERED: RefCell<Vec<String>> = RefCell::default();
}

async fn send_alert(failure: JobFailure) {
    sleep(2_000).await;
    DELIVERED.with_borrow_mut(|delivered| delivered.push(failure.run_id));
}

async fn run_with_alerts(jobs: ScheduleBuilder) -> Result<(), Error> {
    let alerts = TaskTracker::new();
    let spawner = alerts.clone();
    let schedule = jobs.on_failure(move |failure| _ = spawner.spawn(send_alert(failure))).build()?;
    let result = schedule.run().await;
    alerts.close();
    alerts.wait().await;
    result
}

async fn run_without_waiting_for_alerts(jobs: ScheduleBuilder) -> Result<(), Error> {
    jobs.on_failure(|failure| _ = tokio::spawn(send_alert(failure))).build()?.run().await
}

#[test]
fn copy_is_that_of_the_recipe() {
    let page = include_str!("../../../docs/scheduling.md");
    assert_copied_from(page, include_str!("job_alerts.rs"), "async fn run_with_alerts");
}

/// How a run meets the deploy.
#[derive(Debug, Clone, Copy)]
enum Work {
    StopsEarly,
    OutlastsTheDrain,
    FailsInTheDrain,
}

impl Work {
    async fn run(self, run: Run) -> WorkResult {
        match self {
            Self::StopsEarly => {
                run.cancelled().await;
                Err("stopped".into())
            }
            Self::OutlastsTheDrain => std::future::pending().await,
            Self::FailsInTheDrain => {
                run.cancelled().await;
                sleep(1_000).await;
                Err(run.own_failure("refused"))
            }
        }
    }
}

/// Runs `main` twice, as an old and a new release. The old one is shut down during the only run of its job. Returns the
/// alerts that have arrived before their `main` returned, which is when its process would exit.
async fn alerts_of_a_deploy(work: Work, main: impl AsyncFn(ScheduleBuilder) -> Result<(), Error>) -> Vec<String> {
    let mut alerts = Vec::new();

    for locks in scheduler().pair().await {
        let elector = Elector::builder(&locks, "billing").build().unwrap();
        let job = Job::once("bill", UNIX_EPOCH + seconds(1)).at_most_once();
        let jobs = Schedule::builder(&elector).job(job, move |run| work.run(run));
        tokio::spawn(async move {
            sleep(20_000).await;
            elector.shutdown().await;
        });

        main(jobs).await.unwrap();
        alerts.extend(DELIVERED.take());

        // Later alerts would have died with the process.
        sleep(3_000).await;
        DELIVERED.take();
    }
    alerts
}

#[tokio::test(start_paused = true)]
async fn alert_about_an_interrupted_run_survives_the_deploy() {
    for work in [Work::StopsEarly, Work::OutlastsTheDrain, Work::FailsInTheDrain] {
        let _case = case!(work);

        let alerts = alerts_of_a_deploy(work, run_with_alerts).await;

        assert_eq!(alerts, ["bill@1970-01-01T00:00:01Z"]);
    }
}

#[tokio::test(start_paused = true)]
async fn alert_is_lost_if_the_process_does_not_wait_for_it() {
    let alerts = alerts_of_a_deploy(Work::StopsEarly, run_without_waiting_for_alerts).await;

    assert_eq!(alerts, [""; 0]);
}
