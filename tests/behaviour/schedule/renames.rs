//! Jobs that replace other jobs under a new name. Most jobs here have a derived name, like the lines of a crontab:
//! editing such a job changes its name, and the leader has to guess which removed job it replaces.

use dynamo_elector::schedule::{Delivery, JobSet};

use super::*;
use crate::support::slow;

const OLD: &str = "backup-00000001";
const NEW: &str = "backup-00000002";

fn derived(name: &str) -> Job {
    every_minute(name).derived_name()
}

/// The version and the minute of each run, such as `v2 03`. The version is the last digit of the job's name.
fn runs(log: &Log) -> Vec<String> {
    log.ids().iter().map(|id| format!("v{} {}", &id[14..15], &id[30..32])).collect()
}

fn run_jobs(locks: &LockClient, jobs: JobSet) -> (Schedule, ServiceHandle) {
    start_schedule(Schedule::builder(&new_elector(locks)).jobs(jobs))
}

#[tokio::test(start_paused = true)]
async fn edited_job_keeps_its_overlap_rule() {
    for (overlap, started_by_minute_two, expected, missed) in [
        (Overlap::Skip, 1, vec!["v1 01", "v2 03"], 1),
        (Overlap::Queue, 1, vec!["v1 01", "v2 02", "v2 03"], 0),
        (Overlap::Cancel, 2, vec!["v1 01", "v2 02", "v2 03"], 0),
    ] {
        let _case = case!(overlap);
        let replica = Replica::start(derived(OLD).overlap(overlap), |run| cancellable_work(run, SECOND * 100)).await;
        sleep(70_000).await;

        replica.schedule.replace_jobs(JobSet::new().job(derived(NEW).overlap(overlap), replica.log.work())).unwrap();
        sleep(60_000).await;
        assert_eq!(replica.log.ids().len(), started_by_minute_two);

        sleep(60_000).await;
        assert_eq!(runs(&replica.log), expected);
        let [job] = replica.admin.jobs().await.unwrap().try_into().expect("only one job must be listed");
        assert_eq!(job.name, NEW);
        assert_eq!(job.runs, expected.len() as u64);
        assert_eq!(job.missed, missed);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn edits_in_quick_succession_lose_and_repeat_nothing() {
    let job = |edit: u64| Job::every(format!("backup-{:08}", edit % 3), SECOND).at_most_once().derived_name();
    let replica = Replica::start(job(0).catch_up(CATCH_UP_ALL), quick).await;
    sleep(500).await;
    replica.locks.faults.set(|_| slow(20, 20));

    for edit in 1..200 {
        let edited = job(edit).catch_up(CATCH_UP_ALL).overlap(Overlap::Queue);
        replica.schedule.replace_jobs(JobSet::new().job(edited, replica.log.work())).unwrap();
        sleep(edit * 37 % 500).await;
    }
    sleep(5_000).await;

    let seconds = scheduled_seconds(&replica.log);
    assert_in_range("the number of runs", seconds.len(), 46..);
    assert_eq!(seconds, (1..).take(seconds.len()).collect::<Vec<i64>>());
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn edited_job_keeps_its_backlog_wherever_a_deploy_crashes() {
    let job = |name| derived(name).at_least_once().catch_up(CATCH_UP_ALL);
    for (writes, final_name) in (0..4).flat_map(|writes| [(writes, NEW), (writes, OLD)]) {
        let _case = case!(writes, final_name);
        let Replica { locks, log, service, .. } = Replica::start(job(OLD), |_| std::future::pending()).await;
        let crashing = locks.peer(2).await;
        sleep(70_000).await;
        service.shutdown().await.unwrap();
        sleep(110_000).await;

        // The second leader crashes while it moves the job's state to the new name.
        lose_writes_after(&crashing, writes, "#job#");
        let _second = start(&crashing, job(NEW), &log, quick);
        sleep(5_000).await;
        crashing.fail_keeper();

        let _third = start(&locks, job(final_name), &log, quick);
        sleep(70_000).await;
        assert_eq!(scheduled_minutes(&log), [1, 1, 2, 3, 4]);
        assert_eq!(log.attempts()[1], 2);
    }
}

#[tokio::test(start_paused = true)]
async fn renamed_job_inherits_a_pause_but_an_unrelated_job_does_not() {
    let Replica { log, schedule, admin, .. } = &Replica::start(derived(OLD), quick).await;
    sleep(10_000).await;
    admin.pause(OLD, "ada", "").await.unwrap();

    schedule.replace_jobs(JobSet::new().job(every_minute("backup").replaces(OLD), log.work())).unwrap();
    sleep(120_000).await;
    assert_eq!(log.ids().len(), 0);
    assert_eq!(admin.summary().await.unwrap().paused, ["backup"]);

    schedule.replace_jobs(JobSet::new().job(every_minute("other"), log.work())).unwrap();
    sleep(60_000).await;
    assert_eq!(log.ids(), ["other@1970-01-01T00:03:00Z"]);
}

/// Two new jobs have the timetable of the removed job, so the leader can't tell which of them replaces that job.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn new_jobs_wait_for_removed_runs_for_ten_minutes_at_most_and_are_not_late() {
    for (old_run_ms, expected_wait_ms) in [(100_000, 90_000), (100_000_000, 600_000)] {
        let _case = case!(old_run_ms);
        let Replica { log, schedule, .. } = &Replica::start(derived(OLD), move |_| work_for(old_run_ms)).await;
        sleep(70_000).await;

        let new = |name| derived(name).catch_up(CatchUp::Skip);
        schedule.replace_jobs(JobSet::new().job(new(NEW), log.work()).job(new("backup-00000003"), log.work())).unwrap();

        sleep(expected_wait_ms - 1_000).await;
        assert_eq!(runs(log), ["v1 01"]);
        sleep(2_000).await;
        assert_eq!(log.ids().len(), 3, "{log:?}");
    }
}

/// A line of a crontab. The number ends the job's name, so another number means that the line was edited.
#[derive(Debug, Clone, Copy)]
enum Line {
    /// A daily job whose run starts at 00:01 and never ends.
    Export(u32),
    /// A quick job that runs every minute.
    Backup(u32),
}

fn jobs_of(lines: &[Line], log: &Log) -> JobSet {
    lines.iter().fold(JobSet::new(), |jobs, line| match line {
        Line::Export(version) => jobs.job(daily(&format!("export-{version:08}")), |_| std::future::pending()),
        Line::Backup(version) => jobs.job(derived(&format!("backup-{version:08}")), log.work()),
    })
}

fn daily(name: &str) -> Job {
    Job::cron(name, "1 0 * * *").at_most_once().derived_name()
}

/// Starts with the crontab `first`, and loads `second` and `third` while a run of the job `Export` hangs. Returns
/// whether the run of the job `Backup(2)` at 00:02 is delayed.
async fn backup_waits(first: &[Line], second: &[Line], third: &[Line]) -> bool {
    let locks = scheduler().await;
    let log = Log::default();
    let (schedule, _service) = run_jobs(&locks, jobs_of(first, &log));
    sleep(70_000).await;

    schedule.replace_jobs(jobs_of(second, &log)).unwrap();
    sleep(10_000).await;
    schedule.replace_jobs(jobs_of(third, &log)).unwrap();
    sleep(41_000).await;

    !runs(&log).contains(&"v2 02".to_owned())
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn job_waits_only_for_a_run_that_may_be_its_own() {
    use Line::{Backup, Export};

    // The job `Export` still exists, edited or restored, so `Backup(2)` does not replace it and need not await its run.
    assert!(!backup_waits(&[Export(1)], &[Export(2), Backup(2)], &[Export(2), Backup(2)]).await);
    assert!(!backup_waits(&[Export(1)], &[Export(2)], &[Export(2), Backup(2)]).await);
    assert!(!backup_waits(&[Export(1)], &[], &[Export(1), Backup(2)]).await);

    // The job `Backup(2)` replaces `Backup(1)`, so it can't be the job `Export` under a new name.
    assert!(!backup_waits(&[Export(1), Backup(1)], &[Export(2), Backup(2)], &[Export(2), Backup(2)]).await);
    assert!(!backup_waits(&[Export(1), Backup(1)], &[Backup(2)], &[Backup(2)]).await);

    // The job `Backup` appears when `Export` disappears. It may be `Export` with a new timetable, so it awaits the run.
    assert!(backup_waits(&[Export(1)], &[Backup(2)], &[Backup(2)]).await);
    assert!(backup_waits(&[Export(1)], &[Backup(1)], &[Backup(2)]).await);
    assert!(backup_waits(&[Export(1)], &[Export(2)], &[Backup(2)]).await);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn job_restored_during_its_own_long_run_repeats_nothing() {
    let locks = scheduler().await;
    let log = Log::default();
    let slow_first_run = |run: Run| work_for(if run.scheduled_at() == at_second(60) { 900_000 } else { 0 });
    let jobs = |backup: &str, other: &str| {
        let backup = derived(backup).overlap(Overlap::Queue).catch_up(CATCH_UP_ALL);
        JobSet::new().job(backup, log.before(slow_first_run)).job(derived(other), quick)
    };
    let (schedule, _service) = run_jobs(&locks, jobs(OLD, "backup-0000000a"));
    sleep(70_000).await;

    // Both jobs are edited together, so the leader can't tell which new job replaces which old job.
    schedule.replace_jobs(jobs(NEW, "backup-0000000b")).unwrap();
    sleep(720_000).await;

    // Only one edit is undone, so the leader can tell that `OLD` replaces `NEW`.
    schedule.replace_jobs(jobs(OLD, "backup-0000000b")).unwrap();
    sleep(300_000).await;

    let version_at = |minute: u32| if (2..=13).contains(&minute) { "v2" } else { "v1" };
    let expected: Vec<_> = (1..=18).map(|minute| format!("{} {minute:02}", version_at(minute))).collect();
    assert_eq!(runs(&log), expected);
}

/// Jobs whose names all begin with `backup` and end with `version`. The frequent jobs run every minute. The runs of the
/// daily jobs start at 00:01 and never end.
fn crontab(version: u32, frequent_lines: u32, daily_lines: u32, log: &Log) -> JobSet {
    let mut jobs = JobSet::new();
    for line in 0..frequent_lines {
        jobs = jobs.job(derived(&format!("backup-000000{line}{version}")), log.work());
    }
    for line in 0..daily_lines {
        jobs = jobs.job(daily(&format!("backup-00000d{line}{version}")), |_| std::future::pending());
    }
    jobs
}

/// Runs each crontab for five seconds, a minute apart, so that every occurrence becomes due while no replica leads.
/// Returns the run ids that `on_failure` received, and how many occurrences the last crontab's jobs show as missed.
async fn deploy_each_minute(crontabs: impl IntoIterator<Item = JobSet>) -> (Vec<String>, u64) {
    let locks = scheduler().await;
    let (sender, reported) = std::sync::mpsc::channel();
    let mut missed = 0;
    sleep(1_000).await;

    for jobs in crontabs {
        let sender = sender.clone();
        let builder = Schedule::builder(&new_elector(&locks)).jobs(jobs);
        let builder = builder.on_failure(move |failure| ready(_ = sender.send(failure.run_id)));
        let (schedule, service) = start_schedule(builder);
        sleep(5_000).await;
        missed = schedule.admin().jobs().await.unwrap().iter().map(|job| job.missed).sum();
        service.shutdown().await.unwrap();
        sleep(55_000).await;
    }

    (reported.try_iter().collect(), missed)
}

#[tokio::test(start_paused = true)]
async fn lines_edited_together_run_what_was_due_during_a_deploy_and_its_rollback() {
    let log = Log::default();
    let (failures, missed) = deploy_each_minute([1, 2, 1].map(|version| crontab(version, 2, 0, &log))).await;

    assert_eq!(runs(&log), ["v2 01", "v2 01", "v1 02", "v1 02"]);
    assert!(failures.is_empty(), "{failures:?}");
    assert_eq!(missed, 0);
}

#[tokio::test(start_paused = true)]
async fn lines_edited_together_report_what_was_due_if_one_of_them_is_new() {
    let log = Log::default();
    let (failures, missed) = deploy_each_minute([crontab(1, 2, 0, &log), crontab(2, 3, 0, &log)]).await;

    assert!(log.ids().is_empty(), "{log:?}");
    assert_eq!(failures, ["backup-00000001@1970-01-01T00:01:00Z", "backup-00000011@1970-01-01T00:01:00Z"]);
    assert_eq!(missed, 3);
}

#[tokio::test(start_paused = true)]
async fn lines_edited_together_do_not_wait_for_runs_with_another_timetable() {
    for (frequent_lines, daily_lines) in [(2, 2), (3, 2), (2, 1)] {
        let locks = scheduler().await;
        let log = Log::default();
        let (schedule, _service) = run_jobs(&locks, crontab(1, 2, 2, &log));
        sleep(70_000).await;

        schedule.replace_jobs(crontab(2, frequent_lines, daily_lines, &log)).unwrap();
        sleep(51_000).await;

        assert_eq!(runs(&log)[2..], vec!["v2 02"; frequent_lines as usize], "with {daily_lines} daily lines");
    }
}

#[tokio::test(start_paused = true)]
async fn lines_edited_while_their_starts_are_in_flight_run_once() {
    let locks = scheduler().await;
    let log = Log::default();
    let (schedule, _service) = run_jobs(&locks, crontab(1, 2, 0, &log));
    sleep(59_900).await;
    locks.faults.set(|call| if key_of(call).contains("#job#") { slow(300, 0) } else { Fault::Deliver });
    sleep(200).await;
    locks.faults.set(|_| Fault::Deliver);

    schedule.replace_jobs(crontab(2, 2, 0, &log)).unwrap();
    sleep(5_000).await;

    assert_eq!(runs(&log), ["v2 01", "v2 01"]);
}

/// A line gets a name during its run from 60 s to 160 s, and loses that name before the leader can move its record.
#[tokio::test(start_paused = true)]
async fn rename_that_is_undone_before_the_record_moves_starts_nothing_beside_the_run() {
    for (delivery, expected_minutes, expected_attempts) in [
        (Delivery::AtMostOnce, vec![1, 2, 3], vec![1, 1, 1]),
        (Delivery::AtLeastOnce, vec![1, 1, 2, 3], vec![1, 2, 1, 1]),
    ] {
        for fault in [Fault::Throttle, Fault::LoseRequest] {
            let _case = case!(delivery, fault);
            let job = |job: Job| job.delivery(delivery).overlap(Overlap::Queue).catch_up(CATCH_UP_ALL);
            let Replica { locks, log, schedule, .. } = &Replica::start(job(derived(OLD)), |_| work_for(100_000)).await;
            sleep(70_000).await;
            locks.faults.set(move |call| if writes_job(call) { fault.clone() } else { Fault::Deliver });

            schedule.replace_jobs(JobSet::new().job(job(every_minute("backup").replaces(OLD)), log.work())).unwrap();
            sleep(5_000).await;
            schedule.replace_jobs(JobSet::new().job(job(derived(OLD)), log.work())).unwrap();
            sleep(55_000).await;
            locks.faults.set(|_| Fault::Deliver);

            sleep(29_000).await;
            assert_eq!(scheduled_minutes(log), [1], "no run may start while the first run is in progress");
            sleep(30_000).await;
            assert_eq!(scheduled_minutes(log), expected_minutes);
            assert_eq!(log.attempts(), expected_attempts);
        }
    }
}

fn throttle_job_records(locks: &TestClient) {
    locks.faults.set(|call| if writes_job(call) { Fault::Throttle } else { Fault::Deliver });
}

fn once(name: &str) -> Job {
    Job::once(name, at_second(60)).at_most_once()
}

#[tokio::test(start_paused = true)]
async fn renamed_job_keeps_its_record_if_another_job_gets_its_name_before_the_move() {
    let Replica { locks, log, schedule, .. } = &Replica::start(once("a"), quick).await;
    sleep(70_000).await;
    throttle_job_records(locks);

    schedule.replace_jobs(JobSet::new().job(once("b").replaces("a"), log.work())).unwrap();
    sleep(5_000).await;
    schedule.replace_jobs(JobSet::new().job(once("b"), log.work()).job(every_minute("a"), log.work())).unwrap();
    sleep(5_000).await;
    locks.faults.set(|_| Fault::Deliver);
    sleep(120_000).await;

    let ids = log.ids();
    assert_eq!(ids.last().unwrap(), "a@1970-01-01T00:03:00Z");
    assert!(ids.iter().all(|id| id.starts_with("a@")), "the one-time job has run again: {ids:?}");
}

#[tokio::test(start_paused = true)]
async fn undone_rename_loses_no_occurrence_that_was_due_meanwhile() {
    let job = |name| every_minute(name).overlap(Overlap::Queue).catch_up(CATCH_UP_ALL);
    let Replica { locks, log, schedule, .. } = &Replica::start(job("a"), quick).await;
    sleep(70_000).await;
    throttle_job_records(locks);

    schedule.replace_jobs(JobSet::new().job(job("b").replaces("a"), log.work())).unwrap();
    sleep(120_000).await;
    schedule.replace_jobs(JobSet::new().job(job("a"), log.work())).unwrap();
    sleep(10_000).await;
    locks.faults.set(|_| Fault::Deliver);
    sleep(50_000).await;

    assert_eq!(scheduled_minutes(log), [1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn rename_to_a_name_whose_record_is_denied_can_be_undone() {
    let Replica { locks, log, schedule, .. } = &Replica::start(every_minute("a"), quick).await;
    sleep(70_000).await;
    locks.faults.set(|call| if key_of(call) == "e#job#b" { Fault::AccessDenied } else { Fault::Deliver });

    schedule.replace_jobs(JobSet::new().job(every_minute("b").replaces("a"), log.work())).unwrap();
    sleep(5_000).await;
    schedule.replace_jobs(JobSet::new().job(every_minute("a"), log.work())).unwrap();
    sleep(110_000).await;

    assert_eq!(scheduled_minutes(log), [1, 2, 3]);
}

/// Both changes arrive while the driver waits for the response to its write of the run's result.
#[tokio::test(start_paused = true)]
async fn renamed_job_keeps_its_record_if_another_job_gets_its_name_during_one_request() {
    for gap in [100, 200, 300] {
        let _case = case!(gap);
        let Replica { locks, log, schedule, .. } = &Replica::start(once("a"), |_| work_for(2_000)).await;
        sleep(61_000).await;
        locks.faults.set(|call| if writes_job(call) { slow(0, 800) } else { Fault::Deliver });
        sleep(1_100).await;

        schedule.replace_jobs(JobSet::new().job(once("b").replaces("a"), log.work())).unwrap();
        sleep(gap).await;
        schedule.replace_jobs(JobSet::new().job(once("b"), log.work()).job(every_minute("a"), log.work())).unwrap();
        sleep(20_000).await;

        assert_eq!(log.ids(), ["a@1970-01-01T00:01:00Z"], "the one-time job must not run again");
    }
}

/// If the write of the start times out, the job's driver finishes. The next driver then finds a run that is recorded
/// under its own fencing token, and that has never begun.
#[tokio::test(start_paused = true)]
async fn start_that_is_applied_late_runs_once_after_a_rename_or_a_removal() {
    for delay in [3_000, 6_000, 9_000, 12_000, 20_000] {
        for is_renamed in [true, false] {
            let _case = case!(delay, is_renamed);
            let Replica { locks, log, schedule, .. } = &Replica::start(once("a"), quick).await;
            sleep(59_900).await;
            locks.faults.set(move |call| {
                let writes_schedule = is_update(call) && key_of(call).starts_with("e#");
                if writes_schedule { slow(delay, 0) } else { Fault::Deliver }
            });
            sleep(600).await;

            if is_renamed {
                schedule.replace_jobs(JobSet::new().job(once("b").replaces("a"), log.work())).unwrap();
            } else {
                schedule.replace_jobs(JobSet::new()).unwrap();
            }
            sleep(delay + 5_000).await;
            locks.faults.set(|_| Fault::Deliver);
            sleep(15_000).await;
            if !is_renamed {
                schedule.replace_jobs(JobSet::new().job(once("a"), log.work())).unwrap();
            }
            sleep(10_000).await;

            assert_eq!(scheduled_minutes(log), [1]);
        }
    }
}

/// Deploys one release after the other, each with one of `jobs`. Each deploy interrupts the job's run. Returns the ids
/// of the attempts.
async fn ids_through_deploys<const N: usize>(jobs: [Job; N]) -> Vec<String> {
    let locks = scheduler().await;
    let log = Log::default();
    for job in jobs {
        let (_, service) = start(&locks, job.at_least_once(), &log, fail_when_cancelled);
        sleep(70_000).await;
        shut_down(service).await.unwrap();
    }
    log.ids()
}

#[tokio::test(start_paused = true)]
async fn interrupted_run_keeps_its_id_through_declared_renames_and_a_rollback() {
    let releases = [once("a"), once("b").replaces("a"), once("b"), once("c").replaces("b"), once("b").replaces("c")];

    let ids = ids_through_deploys(releases).await;

    assert_eq!(ids, ["a@1970-01-01T00:01:00Z"; 5]);
}

/// The new job may be other work, which an idempotency key of the old job would suppress.
#[tokio::test(start_paused = true)]
async fn interrupted_run_gets_the_new_id_after_a_guessed_rename() {
    let ids = ids_through_deploys([once(OLD).derived_name(), once(NEW).derived_name()]).await;

    assert_eq!(ids, [OLD, NEW].map(|name| format!("{name}@1970-01-01T00:01:00Z")));
}

#[tokio::test(start_paused = true)]
async fn retry_and_report_keep_the_id_of_a_renamed_run_and_later_runs_have_the_new_name() {
    let locks = scheduler().await;
    let log = Log::default();
    let job = |name| every_minute(name).retry(1, SECOND * 20);
    let fail = || log.before(|_| ready(Err("no disk".into())));
    let (sender, reported) = std::sync::mpsc::channel();
    let builder = Schedule::builder(&new_elector(&locks)).job(job("a"), fail());
    let (schedule, _service) = start_schedule(builder.on_failure(move |failure| ready(_ = sender.send(failure))));
    sleep(70_000).await;

    schedule.replace_jobs(JobSet::new().job(job("b").replaces("a"), fail())).unwrap();
    sleep(60_000).await;

    assert_eq!(log.ids(), ["a@1970-01-01T00:01:00Z", "a@1970-01-01T00:01:00Z", "b@1970-01-01T00:02:00Z"]);
    let failure = reported.try_recv().unwrap();
    assert_eq!(failure.job, "b");
    assert_eq!(failure.run_id, "a@1970-01-01T00:01:00Z");
}
