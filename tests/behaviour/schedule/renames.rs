//! A job that takes the place of another under a new name.

use dynamo_elector::schedule::JobSet;
use dynamo_elector::testing::Fault;
use futures::FutureExt;

use super::*;
use crate::support::key_of;

const OLD: &str = "backup-00000001";
const NEW: &str = "backup-00000002";

fn minutely(name: &str) -> Job {
    Job::every(name, MINUTE).at_most_once().derived_name()
}

/// Each run as the last digit of its job, and its minute.
fn runs(log: &Log) -> Vec<String> {
    log.ids().iter().map(|id| format!("{} {}", &id[14..15], &id[30..32])).collect()
}

#[tokio::test(start_paused = true)]
async fn edited_job_keeps_its_overlap_rule() {
    let cases = [
        (Overlap::Skip, &["1 01", "2 03"][..], 1),
        (Overlap::Queue, &["1 01", "2 02", "2 03"], 0),
        (Overlap::Cancel, &["1 01", "2 02", "2 03"], 0),
    ];
    for (overlap, expected, missed) in cases {
        let (locks, log) = (scheduler().await, Log::default());
        let (schedule, _service) = start(&locks, minutely(OLD).overlap(overlap), &log, async |run: Run| {
            tokio::time::timeout(SECOND * 100, run.cancelled()).await.map_or(Ok(()), |()| Err("stopped".into()))
        });
        sleep(70_000).await;
        schedule.replace_jobs(JobSet::new().job(minutely(NEW).overlap(overlap), log.work())).unwrap();
        sleep(60_000).await;
        assert_eq!(log.ids().len(), 1 + usize::from(overlap == Overlap::Cancel), "{overlap:?}");
        sleep(60_000).await;
        assert_eq!(runs(&log), expected);
        let jobs = schedule.admin().jobs().await.unwrap();
        let shown: Vec<_> = jobs.iter().map(|job| (&*job.name, job.runs, job.missed)).collect();
        assert_eq!(shown, [(NEW, expected.len() as u64, missed)]);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn edits_in_quick_succession_lose_and_repeat_nothing() {
    let (locks, log) = (scheduler().await, Log::default());
    let job = |edit: u64| Job::every(format!("backup-{:08}", edit % 3), SECOND).at_most_once().derived_name();
    let all = CatchUp::All { within: Duration::MAX, at_most: 100 };
    let (schedule, _service) = run_job(&locks, job(0).catch_up(all), log.work());
    sleep(500).await;
    locks.faults.set(|_| crate::support::slow(20, 20));
    for edit in 1..200 {
        schedule.replace_jobs(JobSet::new().job(job(edit).catch_up(all).overlap(Overlap::Queue), log.work())).unwrap();
        sleep(edit * 37 % 500).await;
    }
    sleep(5_000).await;
    let seconds = log.ids().into_iter().map(|id| id[16..].parse::<jiff::Timestamp>().unwrap().as_second());
    let seconds: Vec<i64> = seconds.collect();
    assert!(seconds.len() > 45 && seconds.iter().copied().eq(1..=seconds.len() as i64), "{seconds:?}");
}

/// The leader that moves the record crashes after so many writes. The next one has either version of the job.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn edited_job_keeps_its_backlog_wherever_a_deploy_crashes() {
    for (writes, last) in (0..4).flat_map(|writes| [(writes, NEW), (writes, OLD)]) {
        let ([one, two], log) = (scheduler().pair().await, Log::default());
        let job = |name| minutely(name).at_least_once().catch_up(CatchUp::All { within: Duration::MAX, at_most: 100 });
        let (_, first) = start(&one, job(OLD), &log, |_| std::future::pending());
        sleep(70_000).await;
        first.shutdown().await.unwrap();
        sleep(110_000).await;
        let mut left = writes;
        two.faults.set(move |call| match call.operation == "UpdateItem" && key_of(call).contains("#job#") {
            true if left == 0 => Fault::LoseRequest,
            is_write => {
                left -= u32::from(is_write);
                Fault::Deliver
            }
        });
        let _second = start(&two, job(NEW), &log, quick);
        sleep(5_000).await;
        two.fail_keeper();
        let _third = start(&one, job(last), &log, quick);
        sleep(70_000).await;
        let minutes: Vec<String> = runs(&log).iter().map(|run| run[2..].to_owned()).collect();
        assert_eq!((minutes.join(" "), log.attempts()[1]), ("01 01 02 03 04".to_owned(), 2), "{writes}, {last}");
    }
}

#[tokio::test(start_paused = true)]
async fn renamed_job_stays_paused_and_an_unrelated_one_begins_anew() {
    let (locks, log) = (scheduler().await, Log::default());
    let (schedule, _service) = run_job(&locks, minutely(OLD), log.work());
    sleep(10_000).await;
    schedule.admin().pause(OLD, "ada", "").await.unwrap();
    let named = |name| Job::every(name, MINUTE).at_most_once();
    schedule.replace_jobs(JobSet::new().job(named("backup").replaces(OLD), log.work())).unwrap();
    sleep(120_000).await;
    assert_eq!((log.ids().len(), schedule.admin().summary().await.unwrap().paused), (0, vec!["backup".to_owned()]));
    schedule.replace_jobs(JobSet::new().job(named("other"), log.work())).unwrap();
    sleep(60_000).await;
    assert_eq!(log.ids(), ["other@1970-01-01T00:03:00Z"]);
}

/// Two jobs with the same times are edited together, so no guess pairs them. One run of the old ones takes so long.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn new_jobs_wait_for_removed_runs_for_ten_minutes_at_most_and_are_not_late() {
    for (length, first_start) in [(100, 160), (100_000, 670)] {
        let (locks, log) = (scheduler().await, Log::default());
        let (schedule, _service) = start(&locks, minutely(OLD), &log, move |_| async move {
            tokio::time::sleep(SECOND * length).await;
            Ok(())
        });
        sleep(70_000).await;
        let new = |name| minutely(name).catch_up(CatchUp::Skip);
        schedule.replace_jobs(JobSet::new().job(new(NEW), log.work()).job(new("backup-00000003"), log.work())).unwrap();
        sleep((first_start - 71) * 1_000).await;
        assert_eq!(runs(&log), ["1 01"]);
        sleep(2_000).await;
        assert_eq!(log.ids().len(), 3, "{log:?}");
    }
}

/// An export hangs from 00:01 on. At 00:01:10 the jobs change to the first version, and ten seconds later to the second.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn job_waits_only_for_a_run_that_may_be_its_own() {
    let cases = [
        ("the export is edited, and a job is added", ["e1", "e2 b2", "e2 b2"], false),
        ("the export is edited, and a job is added later", ["e1", "e2", "e2 b2"], false),
        ("the export is restored, and a job is added", ["e1", "", "e1 b2"], false),
        ("both are edited", ["e1 b1", "e2 b2", "e2 b2"], false),
        ("the export is removed, and the other job is edited", ["e1 b1", "b2", "b2"], false),
        ("the export may have got other times", ["e1", "b2", "b2"], true),
        ("the same, and then it is edited again", ["e1", "b1", "b2"], true),
        ("the same, after an edit", ["e1", "e2", "b2"], true),
    ];
    for (case, [first, versions @ ..], waits) in cases {
        let (locks, log) = (scheduler().await, Log::default());
        let jobs = |version: &str| {
            version.split_whitespace().fold(JobSet::new(), |jobs, job| match job.split_at(1) {
                ("e", edit) => {
                    let export = Job::cron(format!("export-0000000{edit}"), "1 0 * * *").at_most_once();
                    jobs.job(export.derived_name(), |_| std::future::pending())
                }
                (_, edit) => jobs.job(minutely(&format!("backup-0000000{edit}")), log.work()),
            })
        };
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let schedule = Schedule::builder(&elector).jobs(jobs(first)).build().unwrap();
        let _service = schedule.start().unwrap();
        sleep(70_000).await;
        for version in versions {
            schedule.replace_jobs(jobs(version)).unwrap();
            sleep(10_000).await;
        }
        sleep(31_000).await;
        assert_eq!(runs(&log).contains(&"2 02".to_owned()), !waits, "{case}: {log:?}");
    }
}

/// Two jobs with the same times are edited, so neither has a successor. Then one edit is undone, which does give a pair.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn job_that_returns_during_its_own_long_run_repeats_nothing() {
    let (locks, log) = (scheduler().await, Log::default());
    let jobs = |backup: &str, other: &str| {
        let (log, all) = (log.clone(), CatchUp::All { within: Duration::MAX, at_most: 100 });
        let work = move |run: Run| {
            log.add(&run);
            sleep(if log.ids().len() == 1 { 900_000 } else { 0 })
        };
        let work = move |run| work(run).map(Ok);
        JobSet::new().job(minutely(backup).overlap(Overlap::Queue).catch_up(all), work).job(minutely(other), quick)
    };
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let schedule = Schedule::builder(&elector).jobs(jobs(OLD, "backup-0000000a")).build().unwrap();
    let _service = schedule.start().unwrap();
    sleep(70_000).await;
    schedule.replace_jobs(jobs(NEW, "backup-0000000b")).unwrap();
    sleep(720_000).await;
    schedule.replace_jobs(jobs(OLD, "backup-0000000b")).unwrap();
    sleep(300_000).await;
    let run = |minute| format!("{} {minute:02}", if (2..=13).contains(&minute) { 2 } else { 1 });
    assert_eq!(runs(&log), (1..=18).map(run).collect::<Vec<_>>());
}

/// So many lines of each minute and of each day, with one first word. The daily ones hang from 00:01 on.
fn crontab(release: u32, frequent: u32, daily: u32, log: &Log) -> JobSet {
    let mut jobs = JobSet::new();
    for line in 0..frequent {
        jobs = jobs.job(minutely(&format!("backup-000000{line}{release}")), log.work());
    }
    for line in 0..daily {
        let job = Job::cron(format!("backup-00000d{line}{release}"), "1 0 * * *").at_most_once();
        jobs = jobs.job(job.derived_name(), |_| std::future::pending());
    }
    jobs
}

/// Deploys these releases, each with its number of lines. Each minute begins between two leaders. Returns the runs, the
/// reported failures, and how many occurrences the last jobs show as missed.
async fn deploy_each_minute(releases: &[(u32, u32)]) -> (Vec<String>, Vec<String>, u64) {
    let locks = scheduler().await;
    let log = Log::default();
    let failures = Arc::new(Mutex::new(Vec::new()));
    let mut missed = 0;
    sleep(1_000).await;
    for (release, lines) in releases {
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let reported = Arc::clone(&failures);
        let schedule = Schedule::builder(&elector)
            .jobs(crontab(*release, *lines, 0, &log))
            .on_failure(move |failure| reported.lock().unwrap().push(failure.run_id))
            .build()
            .unwrap();
        let service = schedule.start().unwrap();
        sleep(5_000).await;
        missed = schedule.admin().jobs().await.unwrap().iter().map(|job| job.missed).sum();
        service.shutdown().await.unwrap();
        sleep(55_000).await;
    }
    (runs(&log), failures.lock().unwrap().clone(), missed)
}

#[tokio::test(start_paused = true)]
async fn lines_edited_together_run_what_was_due_during_a_deploy_and_its_rollback() {
    let (runs, failures, missed) = deploy_each_minute(&[(1, 2), (2, 2), (1, 2)]).await;
    assert_eq!(runs, ["2 01", "2 01", "1 02", "1 02"]);
    assert_eq!(failures, [""; 0]);
    assert_eq!(missed, 0);
}

#[tokio::test(start_paused = true)]
async fn lines_edited_together_report_what_was_due_if_one_of_them_is_new() {
    let (runs, failures, missed) = deploy_each_minute(&[(1, 2), (2, 3)]).await;
    assert_eq!(runs, [""; 0]);
    assert_eq!(failures, ["backup-00000001@1970-01-01T00:01:00Z", "backup-00000011@1970-01-01T00:01:00Z"]);
    assert_eq!(missed, 3);
}

#[tokio::test(start_paused = true)]
async fn lines_edited_together_wait_for_no_run_of_another_schedule() {
    for (frequent, daily) in [(2, 2), (3, 2), (2, 1)] {
        let locks = scheduler().await;
        let log = Log::default();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let schedule = Schedule::builder(&elector).jobs(crontab(1, 2, 2, &log)).build().unwrap();
        let _service = schedule.start().unwrap();
        sleep(70_000).await;
        schedule.replace_jobs(crontab(2, frequent, daily, &log)).unwrap();
        sleep(51_000).await;
        assert_eq!(runs(&log)[2..], vec!["2 02"; frequent as usize], "{daily} daily lines");
    }
}

#[tokio::test(start_paused = true)]
async fn lines_edited_while_their_starts_are_in_flight_run_once() {
    let locks = scheduler().await;
    let log = Log::default();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let schedule = Schedule::builder(&elector).jobs(crontab(1, 2, 0, &log)).build().unwrap();
    let _service = schedule.start().unwrap();
    sleep(59_900).await;
    locks.faults.set(|call| if key_of(call).contains("#job#") { crate::support::slow(300, 0) } else { Fault::Deliver });
    sleep(200).await;
    locks.faults.set(|_| Fault::Deliver);
    schedule.replace_jobs(crontab(2, 2, 0, &log)).unwrap();
    sleep(5_000).await;
    assert_eq!(runs(&log), ["2 01", "2 01"]);
}
