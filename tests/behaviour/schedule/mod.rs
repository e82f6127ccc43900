//! Jobs that run on the leader, in simulated time, which begins in 1970.

mod alerts;
mod cancelled_triggers;
mod catch_up;
mod client_shutdown;
mod drains;
mod failures;
mod forgotten_jobs;
mod full_records;
mod hard_limit;
mod input;
mod kept_results;
mod lacking_jobs;
mod logged_runs;
mod losses;
mod operators;
mod permissions;
mod progress;
mod random_runs;
mod records;
mod reloads;
mod renames;
mod repeated_requests;
mod replaced_runs;
mod restored;
mod seen_state;
mod short_leases;
mod stepping_in;
mod stop_checks;
mod stopped_runs;
mod terms;
mod threads;

use std::future::{Ready, ready};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{CatchUp, Job, JobStatus, Overlap, Run, Schedule, ScheduleAdmin, ScheduleBuilder};
use dynamo_elector::testing::{Call, Fault, WallClock};
use dynamo_elector::{Elector, ErrorKind, LockClient, ServiceHandle, WorkResult};

use crate::checks::{assert_contains, assert_in_range, case, is_update};
use crate::fixture::{TestClient, scheduler};
use crate::support::{key_of, kind, raw, sleep, within};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);
/// An hour in milliseconds, for `sleep`.
const HOUR: u64 = 3_600_000;
const CATCH_UP_ALL: CatchUp = CatchUp::All { within: Duration::MAX, at_most: 100 };

/// The ids of all runs in the order of their starts, with their attempts.
#[derive(Debug, Clone, Default)]
pub(super) struct Log(Arc<Mutex<Vec<(String, u32)>>>);

impl Log {
    pub(super) fn add(&self, run: &Run) {
        self.0.lock().unwrap().push((run.id().to_owned(), run.attempt()));
    }

    /// Work that only logs its runs.
    pub(super) fn work(&self) -> impl Fn(Run) -> Ready<WorkResult> + Send + Sync + use<> {
        self.before(|_| ready(Ok(())))
    }

    /// Work that logs each run and then calls `work`.
    fn before<F: Fn(Run) -> Fut, Fut>(&self, work: F) -> impl Fn(Run) -> Fut + use<F, Fut> {
        let log = self.clone();
        move |run| {
            log.add(&run);
            work(run)
        }
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.0.lock().unwrap().iter().map(|(id, _)| id.clone()).collect()
    }

    pub(super) fn attempts(&self) -> Vec<u32> {
        self.0.lock().unwrap().iter().map(|(_, attempt)| *attempt).collect()
    }
}

fn new_elector(locks: &LockClient) -> Elector {
    Elector::builder(locks, "e").build().unwrap()
}

#[track_caller]
fn start_schedule(builder: ScheduleBuilder) -> (Schedule, ServiceHandle) {
    let schedule = builder.build().unwrap();
    let service = schedule.start().unwrap();
    (schedule, service)
}

/// Runs one job in the election `e`.
pub(crate) fn run_job<F, Fut>(locks: &LockClient, job: Job, work: F) -> (Schedule, ServiceHandle)
where
    F: Fn(Run) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    start_schedule(Schedule::builder(&new_elector(locks)).job(job, work))
}

/// Runs one job in the election `e`, and adds each run to `log` before it calls `work`.
pub(super) fn start<F, Fut>(locks: &TestClient, job: Job, log: &Log, work: F) -> (Schedule, ServiceHandle)
where
    F: Fn(Run) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    run_job(locks, job, log.before(work))
}

/// The first replica on a new table. It starts with one job, whose runs it logs.
struct Replica {
    log: Log,
    schedule: Schedule,
    admin: ScheduleAdmin,
    service: ServiceHandle,
    locks: TestClient,
}

impl Replica {
    async fn start<Fut>(job: Job, work: impl Fn(Run) -> Fut + Send + Sync + 'static) -> Self
    where
        Fut: Future<Output = WorkResult> + Send + 'static,
    {
        let locks = scheduler().await;
        let log = Log::default();
        let (schedule, service) = start(&locks, job, &log, work);
        Self { log, admin: schedule.admin(), schedule, service, locks }
    }
}

#[track_caller]
fn shut_down(service: ServiceHandle) -> impl Future<Output = Result<(), dynamo_elector::Error>> {
    within(60_000, service.shutdown())
}

fn every_minute(name: &str) -> Job {
    Job::every(name, MINUTE).at_most_once()
}

fn every_five_seconds(name: &str) -> Job {
    Job::every(name, SECOND * 5).at_most_once()
}

pub(super) async fn quick(_: Run) -> WorkResult {
    Ok(())
}

async fn work_for(millis: u64) -> WorkResult {
    sleep(millis).await;
    Ok(())
}

async fn fail_when_cancelled(run: Run) -> WorkResult {
    run.cancelled().await;
    Err("stopped".into())
}

/// Succeeds after `length`, or fails if the run is cancelled earlier.
async fn cancellable_work(run: Run, length: Duration) -> WorkResult {
    tokio::time::timeout(length, fail_when_cancelled(run)).await.unwrap_or(Ok(()))
}

/// The status of the job whose name sorts first.
pub(super) async fn status(schedule: &Schedule) -> JobStatus {
    schedule.admin().jobs().await.unwrap().remove(0)
}

async fn past_states(schedule: &Schedule) -> Vec<&'static str> {
    status(schedule).await.past.iter().map(|run| run.state.as_str()).collect()
}

/// The JSON that the record of a job or of a schedule holds.
async fn stored_state(locks: &TestClient, key: &str) -> String {
    raw(&locks.engine, key).await.unwrap()["scheduleState"].as_s().unwrap().clone()
}

fn at_second(second: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(second)
}

/// The time for which each logged run was scheduled, in seconds since 1970.
fn scheduled_seconds(log: &Log) -> Vec<i64> {
    log.ids().iter().map(|id| id.split_once('@').unwrap().1.parse::<jiff::Timestamp>().unwrap().as_second()).collect()
}

/// The minute of the hour for which each logged run was scheduled.
fn scheduled_minutes(log: &Log) -> Vec<i64> {
    scheduled_seconds(log).iter().map(|second| second / 60 % 60).collect()
}

fn writes_job(call: &Call) -> bool {
    is_update(call) && key_of(call).contains("#job#")
}

/// Delivers the first `delivered` writes to keys that contain `key_part`, and loses all later writes to those keys.
fn lose_writes_after(locks: &TestClient, delivered: u32, key_part: &'static str) {
    let mut writes = 0;
    locks.faults.set(move |call| {
        if !is_update(call) || !key_of(call).contains(key_part) {
            return Fault::Deliver;
        }
        writes += 1;
        if writes <= delivered { Fault::Deliver } else { Fault::LoseRequest }
    });
}

#[tokio::test(start_paused = true)]
async fn each_occurrence_runs_once_across_leaders() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let job = Job::every("tick", SECOND).at_most_once().catch_up(CATCH_UP_ALL);
    let (_, first) = start(&one, job.clone(), &log, |_| work_for(100));
    let (_, second) = start(&two, job, &log, |_| work_for(100));

    for _ in 0..3 {
        sleep(10_500).await;
        first.elector().hand_off().await;
        second.elector().hand_off().await;
    }
    sleep(10_000).await;
    shut_down(first).await.unwrap();
    shut_down(second).await.unwrap();

    let seconds = scheduled_seconds(&log);
    assert_in_range("the number of runs", seconds.len(), 31..);
    let consecutive: Vec<_> = (seconds[0]..).take(seconds.len()).collect();
    assert_eq!(seconds, consecutive);
}

/// Crashes the leader during a run of an hourly job. Returns the job's attempts and its status after the failover.
async fn crash_during_run(job: Job) -> (Vec<u32>, JobStatus) {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let (_, first) = start(&one, job.clone(), &log, |_| work_for(30_000));
    first.elector().wait_for_leadership().await.unwrap();
    let (schedule, second) = start(&two, job, &log, |_| work_for(30_000));
    sleep(HOUR + 5_000).await;
    assert_eq!(log.attempts(), [1]);

    one.fail_keeper();
    sleep(120_000).await;

    let status = status(&schedule).await;
    shut_down(second).await.unwrap();
    (log.attempts(), status)
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn interrupted_run_is_reported_under_at_most_once() {
    let (attempts, status) = crash_during_run(Job::every("hourly", MINUTE * 60).at_most_once()).await;

    assert_eq!(attempts, [1]);
    assert_eq!(status.past[0].state.as_str(), "interrupted");
    assert_eq!(status.failures, 1);
    assert_eq!(status.runs, 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn interrupted_run_is_repeated_under_at_least_once() {
    let (attempts, status) = crash_during_run(Job::every("hourly", MINUTE * 60).at_least_once()).await;

    assert_eq!(attempts, [1, 2]);
    assert_eq!(status.past[0].state.as_str(), "succeeded");
    assert_eq!(status.past[0].attempts, 2);
    assert_eq!(status.runs, 1);
}

#[tokio::test(start_paused = true)]
async fn occurrences_missed_in_outage_run_as_catch_up_allows() {
    let last_ten = CatchUp::All { within: Duration::MAX, at_most: 10 };
    for (catch_up, late_runs, missed) in [(CatchUp::Skip, 0, 358), (CatchUp::default(), 1, 357), (last_ten, 10, 348)] {
        let _case = case!(catch_up);
        let locks = scheduler().await;
        let elector = new_elector(&locks);
        let clock = WallClock::stopped_at(at_second(1));
        let log = Log::default();
        let job = Job::cron("minutely", "* * * * *").at_most_once().catch_up(catch_up);
        let (schedule, service) = start_schedule(Schedule::builder(&elector).wall_clock(&clock).job(job, log.work()));
        elector.wait_for_leadership().await.unwrap();
        clock.advance(MINUTE + SECOND * 28).await;

        // After the job's first run, the election has no leader until 05:59:29.
        elector.pause().await;
        clock.advance(MINUTE * 358).await;
        elector.resume();
        elector.wait_for_leadership().await.unwrap();
        clock.advance(SECOND * 5).await;

        let expected = (60 - late_runs..60).map(|minute| format!("minutely@1970-01-01T05:{minute}:00Z"));
        assert_eq!(log.ids()[1..], expected.collect::<Vec<_>>());
        assert_eq!(status(&schedule).await.missed, missed);

        clock.advance(MINUTE).await;
        assert_eq!(log.ids().len(), 1 + late_runs + 1, "the next occurrence must run on time");
        shut_down(service).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn failed_runs_are_retried_with_backoff() {
    let job = Job::every("hourly", MINUTE * 60).at_most_once().retry(3, SECOND * 10).timeout(SECOND * 5);
    let work = async |run: Run| match run.attempt() {
        1 => Err("a failure".into()),
        2 => panic!("another one"),
        3 => std::future::pending().await,
        _ => Ok(()),
    };
    let replica = Replica::start(job, work).await;

    for (wait, attempts) in [(HOUR + 1_000, 1), (10_000, 2), (20_000, 3), (50_000, 4)] {
        sleep(wait).await;
        assert_eq!(replica.log.attempts().len(), attempts);
    }
    sleep(10_000).await;

    let status = status(&replica.schedule).await;
    assert_eq!(status.past[0].state.as_str(), "succeeded");
    assert_eq!(status.past[0].attempts, 4);
    assert_eq!(status.failures, 0);
    shut_down(replica.service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn newer_occurrence_cancels_run_under_overlap_cancel() {
    let replica = Replica::start(every_minute("minutely").overlap(Overlap::Cancel), fail_when_cancelled).await;

    sleep(190_000).await;

    assert_eq!(replica.log.ids().len(), 3);
    assert_eq!(past_states(&replica.schedule).await, ["cancelled", "cancelled"]);
    shut_down(replica.service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn run_in_progress_finishes_during_handoff() {
    let [one, two] = scheduler().pair().await;
    let log = Log::default();
    let (_, first) = start(&one, every_minute("minutely"), &log, |_| work_for(8_000));
    first.elector().wait_for_leadership().await.unwrap();
    let (schedule, second) = start(&two, every_minute("minutely"), &log, |_| work_for(8_000));
    sleep(62_000).await;

    first.elector().hand_off().await;
    sleep(20_000).await;

    assert_eq!(past_states(&schedule).await, ["succeeded"]);
    assert_eq!(log.attempts(), [1]);
    shut_down(first).await.unwrap();
    shut_down(second).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn invalid_jobs_are_typed_errors() {
    let locks = scheduler().await;
    let elector = new_elector(&locks);
    let schedule_with = |job| Schedule::builder(&elector).job(job, quick);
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
        let _case = case!(job);
        assert_eq!(kind(schedule_with(job).build()), ErrorKind::InvalidInput);
    }

    let valid = Job::every("j", SECOND).at_most_once();
    let with_duplicate = schedule_with(valid.clone()).job(valid.clone(), quick);
    assert_eq!(kind(with_duplicate.build()), ErrorKind::InvalidInput);
    schedule_with(valid).build().unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn stopped_clock_runs_year_of_jobs_in_order() {
    let locks = scheduler().await;
    let elector = Elector::builder(&locks, "billing").build().unwrap();
    let clock = WallClock::stopped_at("2026-01-01T00:00:00Z".parse::<jiff::Timestamp>().unwrap().try_into().unwrap());
    let log = Log::default();
    let invoices = Job::cron("invoices", "0 8 * * MON-FRI").time_zone("Europe/Berlin").at_most_once();
    let report = Job::cron("report", "0 7 1 * *").at_most_once();
    let builder = Schedule::builder(&elector).wall_clock(&clock).job(invoices, log.work()).job(report, log.work());
    let (_, service) = start_schedule(builder);
    elector.wait_for_leadership().await.unwrap();

    clock.advance(DAY * 365).await;

    let runs_of = |job: &str| log.ids().into_iter().filter(|id| id.starts_with(job)).collect::<Vec<_>>();
    assert_eq!(runs_of("invoices").len(), 261);
    assert_eq!(runs_of("report").len(), 12);
    assert_eq!(runs_of("invoices")[0], "invoices@2026-01-01T07:00:00Z");
    // With daylight saving time, 08:00 in Berlin is 06:00 UTC.
    assert_eq!(runs_of("invoices@2026-07-02"), ["invoices@2026-07-02T06:00:00Z"]);
    shut_down(service).await.unwrap();
}
