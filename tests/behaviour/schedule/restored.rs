//! Jobs that are removed from a schedule, and added again later.

use std::ops::Range;

use dynamo_elector::schedule::{FailureKind, JobSet};

use super::*;

fn with_derived_name(number: u32) -> Job {
    every_minute(&format!("report-{number:08}")).derived_name()
}

/// Removes the job after its run of minute 1, and waits until 00:03:30.
async fn remove_for_minutes_two_and_three(schedule: &Schedule, job: &Job) {
    sleep(70_000).await;
    schedule.remove_job(job.name());
    sleep(140_000).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn restored_job_catches_up_unless_its_name_is_derived() {
    for (job, expected_minutes) in [
        (with_derived_name(1).catch_up(CATCH_UP_ALL), vec![1, 4]),
        (with_derived_name(1), vec![1, 4]),
        (with_derived_name(1).catch_up(CatchUp::Skip), vec![1, 4]),
        (every_minute("report").catch_up(CATCH_UP_ALL), vec![1, 2, 3, 4]),
    ] {
        let _case = case!(job);
        let replica = Replica::start(job.clone(), quick).await;
        remove_for_minutes_two_and_three(&replica.schedule, &job).await;

        replica.schedule.set_job(job, replica.log.work()).unwrap();
        sleep(40_000).await;

        assert_eq!(scheduled_minutes(&replica.log), expected_minutes);
        assert_eq!(status(&replica.schedule).await.missed, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn restored_job_neither_retries_a_reported_failure_nor_reports_it_again() {
    let locks = scheduler().await;
    let log = Log::default();
    let job = with_derived_name(1).retry(3, MINUTE);
    let (sender, reported) = std::sync::mpsc::channel();
    let builder = Schedule::builder(&new_elector(&locks))
        .on_failure(move |failure| std::future::ready(_ = sender.send(failure.kind)));
    let (schedule, _service) = start_schedule(builder.job(job.clone(), async |_| Err("broken".into())));
    remove_for_minutes_two_and_three(&schedule, &job).await;

    schedule.set_job(job, log.work()).unwrap();
    sleep(40_000).await;

    assert_eq!(scheduled_minutes(&log), [4]);
    assert_eq!(reported.try_iter().collect::<Vec<_>>(), [FailureKind::Failed]);
}

/// The first leader restores the job at 00:03:30 and crashes. The second leader starts a minute later. It catches up
/// on minute 4 only if the first leader had added the job to the schedule's record, which takes two writes.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn crash_while_restoring_a_job_runs_no_occurrence_from_its_absence() {
    for (writes, expected_minutes) in [(0, vec![1, 5]), (1, vec![1, 5]), (2, vec![1, 4, 5])] {
        let job = with_derived_name(1).catch_up(CATCH_UP_ALL);
        let first = Replica::start(job.clone(), quick).await;
        let successor = first.locks.peer(2).await;
        remove_for_minutes_two_and_three(&first.schedule, &job).await;

        lose_writes_after(&first.locks, writes, "#");
        first.schedule.set_job(job.clone(), first.log.work()).unwrap();
        sleep(5_000).await;
        first.locks.fail_keeper();
        sleep(55_000).await;

        let _second = run_job(&successor, job, first.log.work());
        sleep(40_000).await;
        assert_eq!(scheduled_minutes(&first.log), expected_minutes, "with a crash after {writes} writes");
    }
}

/// The schedule's record lists only the last 100 removed jobs. The test edits 120 jobs, so that some are not listed.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn rollback_of_many_edits_repeats_nothing() {
    let locks = scheduler().await;
    let log = Log::default();
    let jobs =
        |numbers: Range<u32>| numbers.map(with_derived_name).fold(JobSet::new(), |set, job| set.job(job, log.work()));
    let (schedule, _service) = start_schedule(Schedule::builder(&new_elector(&locks)).jobs(jobs(0..120)));
    sleep(10_000).await;

    schedule.replace_jobs(jobs(1_000..1_120)).unwrap();
    sleep(60_000).await;
    schedule.replace_jobs(jobs(0..120)).unwrap();
    sleep(60_000).await;

    assert_eq!(scheduled_minutes(&log), [[1; 120], [2; 120]].concat());
}
