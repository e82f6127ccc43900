//! Jobs that are removed, and return later.

use dynamo_elector::schedule::{FailureKind, JobSet};
use dynamo_elector::testing::Fault;

use super::*;
use crate::support::key_of;

const ALL: CatchUp = CatchUp::All { within: Duration::MAX, at_most: 100 };

fn unnamed(number: u32) -> Job {
    Job::every(format!("report-{number:08}"), MINUTE).at_most_once().derived_name()
}

fn minutes(log: &Log) -> String {
    log.ids().iter().map(|id| &id[id.len() - 6..id.len() - 4]).collect::<Vec<_>>().join(" ")
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn only_a_job_with_a_name_catches_up_on_its_absence() {
    let named = Job::every("report", MINUTE).at_most_once();
    for (job, expected) in [
        (unnamed(1).catch_up(ALL), "01 04"),
        (unnamed(1), "01 04"),
        (unnamed(1).catch_up(CatchUp::Skip), "01 04"),
        (named.catch_up(ALL), "01 02 03 04"),
    ] {
        let (locks, log) = (scheduler().await, Log::default());
        let (schedule, _service) = run_job(&locks, job.clone(), log.work());
        sleep(70_000).await;
        schedule.remove_job(job.name());
        sleep(140_000).await;
        schedule.set_job(job, log.work()).unwrap();
        sleep(40_000).await;
        assert_eq!((minutes(&log).as_str(), status(&schedule).await.missed), (expected, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn retry_that_was_reported_as_lost_is_neither_made_nor_reported_again() {
    let (locks, log, told) = (scheduler().await, Log::default(), Arc::new(Mutex::new(Vec::new())));
    let (job, hook) = (unnamed(1).retry(3, MINUTE), Arc::clone(&told));
    let schedule = Schedule::builder(&Elector::builder(&locks, "e").build().unwrap())
        .job(job.clone(), async |_| Err("broken".into()))
        .on_failure(move |failure| hook.lock().unwrap().push(failure.kind))
        .build()
        .unwrap();
    let _service = schedule.start().unwrap();
    sleep(70_000).await;
    schedule.remove_job(job.name());
    sleep(140_000).await;
    schedule.set_job(job, log.work()).unwrap();
    sleep(40_000).await;
    assert_eq!((minutes(&log), told.lock().unwrap().clone()), ("04".to_owned(), vec![FailureKind::Failed]));
}

/// The leader that restores the job at 03:30 crashes after so many writes, and the next one comes at 04:30. That one
/// catches up on 04:00 if the first one has listed the job, and never on the job's absence.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn crash_during_the_return_lets_no_absence_run_and_later_failovers_lose_nothing() {
    for (writes, expected) in [(0, "01 05"), (1, "01 05"), (2, "01 04 05")] {
        let ([one, two], log) = (scheduler().pair().await, Log::default());
        let job = unnamed(1).catch_up(ALL);
        let (schedule, _first) = run_job(&one, job.clone(), log.work());
        sleep(70_000).await;
        schedule.remove_job(job.name());
        sleep(140_000).await;
        let mut left = writes;
        one.faults.set(move |call| match call.operation == "UpdateItem" && key_of(call).contains('#') {
            true if left == 0 => Fault::LoseRequest,
            is_write => {
                left -= u32::from(is_write);
                Fault::Deliver
            }
        });
        schedule.set_job(job.clone(), log.work()).unwrap();
        sleep(5_000).await;
        one.fail_keeper();
        sleep(55_000).await;
        let _second = run_job(&two, job, log.work());
        sleep(40_000).await;
        assert_eq!(minutes(&log), expected, "{writes}");
    }
}

/// The schedule lists only the last 100 removed jobs.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn rollback_of_many_edits_repeats_nothing() {
    let (locks, log) = (scheduler().await, Log::default());
    let jobs = |first| (first..first + 120).fold(JobSet::new(), |jobs, number| jobs.job(unnamed(number), log.work()));
    let schedule = Schedule::builder(&Elector::builder(&locks, "e").build().unwrap()).jobs(jobs(0)).build().unwrap();
    let _service = schedule.start().unwrap();
    sleep(10_000).await;
    for first in [1_000, 0] {
        schedule.replace_jobs(jobs(first)).unwrap();
        sleep(60_000).await;
    }
    assert_eq!(minutes(&log), [["01"; 120], ["02"; 120]].concat().join(" "));
}
