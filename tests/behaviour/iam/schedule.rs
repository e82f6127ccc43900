//! A process that runs scheduled jobs, and the operator of its schedule.

use std::time::{Duration, SystemTime};

use dynamo_elector::Embedded;
use dynamo_elector::schedule::{Job, Schedule, ScheduleAdmin};
use dynamo_elector::testing::Faults;

use super::wait_for_ttl_check;
use crate::checks::{assert_matches, assert_pending_for};
use crate::fixture::{fence_record, plain, table};
use crate::setup::new_elector;
use crate::support::sleep;

async fn start_scheduler(engine: &Embedded, faults: &Faults) -> Schedule {
    let locks = fence_record(plain(engine, faults)).build().await.unwrap();
    let elector = new_elector(&locks, "nightly-billing");
    // A leader writes the election's history only to record its predecessor's end, so that write needs an earlier term.
    elector.campaign().await.unwrap().resign().await;

    let job = Job::every("sweep", Duration::from_secs(5)).at_most_once();
    let schedule = Schedule::builder(&elector).job(job, async |_| Ok(())).build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    assert_pending_for(6_000, "the schedule", schedule.lead(leadership.view())).await;
    leadership.resign().await;

    let running = schedule.clone();
    tokio::spawn(async move { running.run().await });
    sleep(30_000).await;
    schedule
}

pub(super) async fn runs_jobs() -> Faults {
    let engine = table().await;
    let faults = Faults::none();
    start_scheduler(&engine, &faults).await;
    faults
}

pub(super) async fn operates_jobs() -> Faults {
    let engine = table().await;
    let faults = Faults::none();
    let _schedule = start_scheduler(&engine, &Faults::none()).await;
    let locks = plain(&engine, &faults).simulated(2).build().await.unwrap();
    wait_for_ttl_check().await;
    let operator = ScheduleAdmin::new(&locks, "nightly-billing").unwrap();

    operator.pause("sweep", "ops", "a test").await.unwrap();
    operator.wait_until_paused("sweep").await.unwrap();
    assert!(operator.wait_for_pause("sweep").await.unwrap());
    let run = operator.trigger("sweep").await.unwrap();
    operator.wait_for_run(&run).await.unwrap();
    assert!(operator.jobs().await.unwrap()[0].paused.is_some());
    assert!(!operator.try_pause("sweep", "ops", "a test").await.unwrap().is_own);
    assert!(operator.job("sweep").await.unwrap().is_some());
    operator.summary().await.unwrap();

    let from = SystemTime::UNIX_EPOCH + Duration::from_secs(5);
    assert_eq!(operator.backfill("sweep", from, from).await.unwrap(), 1);
    operator.cancel_backfill("sweep").await.unwrap();
    operator.trigger("sweep").await.unwrap();
    let cancellation = operator.cancel("sweep").await.unwrap();
    operator.wait_for_cancellation(&cancellation).await.unwrap();
    assert!(operator.resume("sweep").await.unwrap());
    assert_eq!(operator.end_pauses("sweep").await.unwrap(), [""; 0]);

    let pause = operator.once(7).try_pause("sweep", "ops", "a test").await.unwrap();
    operator.trigger("sweep").await.unwrap();
    let runs = Vec::from_iter(operator.job("sweep").await.unwrap().unwrap().last_trigger);
    operator.cancel_runs("sweep", &runs).await.unwrap();
    operator.end_pause_since("sweep", pause.since).await.unwrap();

    // The command `jobs list` also reads the election's record, to report whether there is a leader.
    assert_matches!(locks.get("nightly-billing").await, Ok(Some(_)));
    faults
}
