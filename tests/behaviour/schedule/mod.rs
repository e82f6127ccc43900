//! Jobs that run on the leader, in simulated time, which begins in 1970.

mod drains;
mod failures;
mod input;
mod losses;
mod operators;
mod permissions;
mod records;
mod reloads;
mod renames;
mod restored;
mod stepping_in;
mod terms;

use std::collections::BTreeMap;
use std::future::{Ready, ready};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{CatchUp, Job, JobStatus, Overlap, Run, Schedule};
use dynamo_elector::testing::WallClock;
use dynamo_elector::{Elector, ErrorKind, LockClient, ServiceHandle, WorkResult};

use crate::fixture::{TestClient, scheduler};
use crate::support::{kind, sleep, within};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
const HOUR: u64 = 3_600_000;

/// The ids of all runs in the order of their starts, with their attempts.
#[derive(Debug, Clone, Default)]
pub(super) struct Log(Arc<Mutex<Vec<(String, u32)>>>);

impl Log {
    pub(super) fn add(&self, run: &Run) {
        self.0.lock().unwrap().push((run.id().to_owned(), run.attempt()));
    }

    /// Work that only logs its runs.
    pub(super) fn work(&self) -> impl Fn(Run) -> Ready<WorkResult> + Send + Sync + use<> {
        let log = self.clone();
        move |run| {
            log.add(&run);
            ready(Ok(()))
        }
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.0.lock().unwrap().iter().map(|(id, _)| id.clone()).collect()
    }

    pub(super) fn attempts(&self) -> Vec<u32> {
        self.0.lock().unwrap().iter().map(|(_, attempt)| *attempt).collect()
    }
}

/// Runs one job in the election `e`.
pub(crate) fn run_job<F, Fut>(locks: &LockClient, job: Job, work: F) -> (Schedule, ServiceHandle)
where
    F: Fn(Run) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    let elector = Elector::builder(locks, "e").build().unwrap();
    let schedule = Schedule::builder(&elector).job(job, work).build().unwrap();
    let service = schedule.start().unwrap();
    (schedule, service)
}

/// The same. `work` is what a run does after it was logged.
pub(super) fn start<F, Fut>(locks: &TestClient, job: Job, log: &Log, work: F) -> (Schedule, ServiceHandle)
where
    F: Fn(Run) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    let log = log.clone();
    run_job(locks, job, move |run| {
        log.add(&run);
        work(run)
    })
}

pub(super) async fn quick(_: Run) -> WorkResult {
    Ok(())
}

pub(super) async fn status(schedule: &Schedule) -> JobStatus {
    schedule.admin().jobs().await.unwrap().remove(0)
}

#[tokio::test(start_paused = true)]
async fn each_occurrence_runs_once_across_leaders() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let tick =
        || Job::every("tick", SECOND).at_most_once().catch_up(CatchUp::All { within: Duration::MAX, at_most: 100 });
    let work = |_| async {
        sleep(100).await;
        Ok(())
    };
    let (_, first) = start(&one, tick(), &log, work);
    let (_, second) = start(&two, tick(), &log, work);
    for _ in 0..3 {
        sleep(10_500).await;
        first.elector().hand_off().await;
        second.elector().hand_off().await;
    }
    sleep(10_000).await;
    for service in [first, second] {
        within(60_000, service.shutdown()).await.unwrap();
    }
    let ids = log.ids();
    let mut counts = BTreeMap::new();
    ids.iter().for_each(|id| *counts.entry(id).or_insert(0) += 1);
    assert!(counts.values().all(|count| *count == 1), "{counts:?}");
    assert!(ids.is_sorted_by_key(|id| (id.len(), id.clone())), "{ids:?}");
    // None is missing between the first and the last.
    let second = |id: &String| id.split('@').nth(1).unwrap().parse::<jiff::Timestamp>().unwrap().as_second();
    let (from, to) = (second(&ids[0]), second(ids.last().unwrap()));
    assert_eq!(ids.len() as i64, to - from + 1, "{ids:?}");
    assert!(ids.len() > 30, "{}", ids.len());
}

/// A leader crashes during a run. Returns the attempts that the job saw, and its status.
async fn crash_during_run(job: Job) -> (Vec<u32>, JobStatus) {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let long = |_| async {
        sleep(30_000).await;
        Ok(())
    };
    let (_, first) = start(&one, job.clone(), &log, long);
    first.elector().wait_for_leadership().await.unwrap();
    let (schedule, second) = start(&two, job, &log, long);
    sleep(HOUR + 5_000).await;
    assert_eq!(log.attempts(), [1]);
    one.fail_keeper();
    sleep(120_000).await;
    let status = status(&schedule).await;
    within(60_000, second.shutdown()).await.unwrap();
    (log.attempts(), status)
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn interrupted_run_is_reported_under_at_most_once() {
    let (attempts, status) = crash_during_run(Job::every("hourly", MINUTE * 60).at_most_once()).await;
    assert_eq!(attempts, [1]);
    assert_eq!((status.past[0].state.as_str(), status.failures, status.runs), ("interrupted", 1, 1));
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn interrupted_run_is_repeated_under_at_least_once() {
    let (attempts, status) = crash_during_run(Job::every("hourly", MINUTE * 60).at_least_once()).await;
    assert_eq!(attempts, [1, 2]);
    assert_eq!((status.past[0].state.as_str(), status.past[0].attempts, status.runs), ("succeeded", 2, 1));
}

/// Nobody leads for six hours, with a job each minute. Returns what ran in the five seconds after, and how many
/// occurrences were left out.
async fn outage(catch_up: CatchUp) -> (Vec<String>, u64) {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let clock = WallClock::stopped_at(SystemTime::UNIX_EPOCH + SECOND);
    let log = Log::default();
    let job = Job::cron("minutely", "* * * * *").at_most_once().catch_up(catch_up);
    let schedule = Schedule::builder(&elector).wall_clock(&clock).job(job, log.work()).build().unwrap();
    let service = schedule.start().unwrap();
    elector.wait_for_leadership().await.unwrap();
    clock.advance(MINUTE + SECOND * 28).await;
    elector.pause().await;
    clock.advance(MINUTE * 360 - MINUTE * 2).await;
    elector.resume();
    elector.wait_for_leadership().await.unwrap();
    clock.advance(SECOND * 5).await;
    let (ids, missed) = (log.ids().split_off(1), status(&schedule).await.missed);
    // The next one runs on time.
    clock.advance(MINUTE).await;
    assert_eq!(log.ids().len(), 1 + ids.len() + 1);
    within(60_000, service.shutdown()).await.unwrap();
    (ids, missed)
}

#[tokio::test(start_paused = true)]
async fn occurrences_missed_in_outage_run_as_catch_up_allows() {
    let (ids, missed) = outage(CatchUp::Skip).await;
    assert_eq!((ids.len(), missed), (0, 358));
    let (ids, missed) = outage(CatchUp::default()).await;
    assert_eq!((ids, missed), (vec!["minutely@1970-01-01T05:59:00Z".to_owned()], 357));
    let (ids, missed) = outage(CatchUp::All { within: Duration::MAX, at_most: 10 }).await;
    let expected: Vec<String> = (50..60).map(|minute| format!("minutely@1970-01-01T05:{minute}:00Z")).collect();
    assert_eq!((ids, missed), (expected, 348));
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn failed_runs_are_retried_with_backoff() {
    let locks = scheduler().await;
    let log = Log::default();
    let job = Job::every("hourly", MINUTE * 60).at_most_once().retry(3, SECOND * 10).timeout(SECOND * 5);
    let (schedule, service) = start(&locks, job, &log, |run| async move {
        match run.attempt() {
            1 => Err("a failure".into()),
            2 => panic!("another one"),
            3 => std::future::pending().await,
            _ => Ok(()),
        }
    });
    let mut lengths = Vec::new();
    for at in [HOUR + 1_000, 10_000, 20_000, 50_000] {
        sleep(at).await;
        lengths.push(log.attempts().len());
    }
    assert_eq!(lengths, [1, 2, 3, 4]);
    sleep(10_000).await;
    let status = status(&schedule).await;
    assert_eq!((status.past[0].state.as_str(), status.past[0].attempts, status.failures), ("succeeded", 4, 0));
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn newer_occurrence_cancels_run_if_asked_to() {
    let locks = scheduler().await;
    let log = Log::default();
    let job = Job::every("minutely", MINUTE).at_most_once().overlap(Overlap::Cancel);
    let (schedule, service) = start(&locks, job, &log, |run| async move {
        run.cancelled().await;
        Err("stopped".into())
    });
    sleep(190_000).await;
    assert_eq!(log.ids().len(), 3);
    let outcomes: Vec<&str> = status(&schedule).await.past.iter().map(|run| run.state.as_str()).collect();
    assert_eq!(outcomes, ["cancelled", "cancelled"]);
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn run_in_progress_finishes_during_handoff() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let work = |_| async {
        sleep(8_000).await;
        Ok(())
    };
    let job = || Job::every("minutely", MINUTE).at_most_once();
    let (_, first) = start(&one, job(), &log, work);
    first.elector().wait_for_leadership().await.unwrap();
    let (schedule, second) = start(&two, job(), &log, work);
    sleep(62_000).await;
    first.elector().hand_off().await;
    sleep(20_000).await;
    let status = status(&schedule).await;
    assert_eq!((log.attempts(), status.past[0].state.as_str()), (vec![1], "succeeded"));
    for service in [first, second] {
        within(60_000, service.shutdown()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_jobs_are_typed_errors() {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let build = |jobs: Vec<Job>| {
        let builder = Schedule::builder(&elector);
        jobs.into_iter().fold(builder, |builder, job| builder.job(job, quick)).build()
    };
    let invalid = [
        Job::cron("j", "61 * * * *").at_most_once(),
        Job::cron("j", "a b c").at_most_once(),
        Job::cron("j", "0 0 30 2 *").at_most_once(),
        Job::cron("j", "").at_most_once(),
        Job::cron("j", "* * * * *").time_zone("Europe/Atlantis").at_most_once(),
        Job::every("j", Duration::ZERO).at_most_once(),
        Job::every("j", Duration::from_millis(1_500)).at_most_once(),
        Job::every("j", Duration::MAX).at_most_once(),
        Job::every("", SECOND).at_most_once(),
        Job::every("a#b", SECOND).at_most_once(),
        Job::every("j".repeat(200), SECOND).at_most_once(),
        Job::every("j", SECOND),
    ];
    for job in invalid {
        let text = format!("{job:?}");
        assert_eq!(kind(build(vec![job])), ErrorKind::InvalidInput, "{text}");
    }
    let job = || Job::every("j", SECOND).at_most_once();
    assert_eq!(kind(build(vec![job(), job()])), ErrorKind::InvalidInput);
    build(vec![job()]).unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn stopped_clock_runs_year_of_jobs_in_order() {
    const DAY: Duration = Duration::from_secs(86_400);
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "billing").build().unwrap();
    let clock = WallClock::stopped_at("2026-01-01T00:00:00Z".parse::<jiff::Timestamp>().unwrap().try_into().unwrap());
    let log = Log::default();
    let invoices = Job::cron("invoices", "0 8 * * MON-FRI").time_zone("Europe/Berlin").at_most_once();
    let report = Job::cron("report", "0 7 1 * *").at_most_once();
    let schedule = Schedule::builder(&elector).wall_clock(&clock).job(invoices, log.work()).job(report, log.work());
    let service = schedule.build().unwrap().start().unwrap();
    elector.wait_for_leadership().await.unwrap();
    clock.advance(DAY * 365).await;
    let ids = log.ids();
    let of = |job: &str| ids.iter().filter(|id| id.starts_with(job)).cloned().collect::<Vec<_>>();
    assert_eq!((of("invoices").len(), of("report").len()), (261, 12));
    assert_eq!(of("invoices")[0], "invoices@2026-01-01T07:00:00Z");
    assert!(ids.contains(&"invoices@2026-07-02T06:00:00Z".to_owned()), "the clocks changed in March");
    within(60_000, service.shutdown()).await.unwrap();
}
