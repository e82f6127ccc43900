//! A process that runs scheduled jobs, and the operator of its schedule.

use std::time::Duration;

use dynamo_elector::schedule::{Job, Schedule, ScheduleAdmin};
use dynamo_elector::testing::Faults;
use dynamo_elector::{Elector, Embedded};

use crate::fixture::{fence_record, plain, table};
use crate::support::sleep;

async fn run_jobs(engine: &Embedded, faults: &Faults) -> Schedule {
    let locks = fence_record(plain(engine, faults)).build().await.unwrap();
    let elector = Elector::builder(&locks, "nightly-billing").build().unwrap();
    // The next term records the end of this one.
    elector.campaign().await.unwrap().resign().await;
    let job = Job::every("sweep", Duration::from_secs(5)).at_most_once();
    let schedule = Schedule::builder(&elector).job(job, async |_| Ok(())).build().unwrap();
    drop(schedule.start().unwrap());
    sleep(20_000).await;
    schedule
}

pub(super) async fn runs_jobs() -> Faults {
    let (engine, faults) = (table().await, Faults::none());
    run_jobs(&engine, &faults).await;
    faults
}

pub(super) async fn operates_jobs() -> Faults {
    let (engine, faults) = (table().await, Faults::none());
    let _schedule = run_jobs(&engine, &Faults::none()).await;
    let locks = plain(&engine, &faults).simulated(2).build().await.unwrap();
    let operator = ScheduleAdmin::new(&locks, "nightly-billing").unwrap();
    operator.pause("sweep", "ops", "a test").await.unwrap();
    operator.trigger("sweep").await.unwrap();
    assert!(operator.jobs().await.unwrap()[0].paused.is_some());
    // `jobs list` tells whether there is a leader.
    assert!(locks.get("nightly-billing").await.unwrap().is_some());
    faults
}
