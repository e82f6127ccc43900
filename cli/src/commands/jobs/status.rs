//! `jobs list`: each job, as its record has it.

use std::time::{Duration, SystemTime};

use dynamo_elector::LockClient;
use dynamo_elector::schedule::{JobStatus, RunState, RunStatus};
use serde::Serialize;

use crate::exit;
use crate::output::{Output, ago, millis, span, time_until};

/// A job that has been due for longer is overdue.
const PUNCTUAL: Duration = Duration::from_secs(5);
/// How long, and how often, a holder is watched for a sign of life.
const MAX_WATCH: Duration = Duration::from_secs(20);
const WATCH_PERIOD: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct Jobs<'a> {
    name: &'a str,
    /// `None` if that is unknown.
    has_leader: Option<bool>,
    jobs: Vec<Job<'a>>,
}

#[derive(Serialize)]
struct Job<'a> {
    name: &'a str,
    timetable: &'a str,
    /// 0 if it is due now. `None` while it is paused.
    next_in_ms: Option<u64>,
    paused: Option<Pause<'a>>,
    running: Vec<Run<'a>>,
    /// The newest one last.
    ended: Vec<Run<'a>>,
    failures_in_a_row: u32,
    runs: u64,
    missed: u64,
    overdue_ms: Option<u64>,
    last_failure: Option<&'a str>,
    backfill_left: usize,
    triggers_left: usize,
    is_removed: bool,
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct Pause<'a> {
    by: &'a str,
    reason: &'a str,
    since_ms: u64,
}

#[derive(Serialize)]
struct Run<'a> {
    run: &'a str,
    state: &'static str,
    attempts: u32,
    started_ms_ago: u64,
    ended_ms_ago: Option<u64>,
}

/// `None` if the record of the election can't be read, as under the policy of a schedule's operator, or does not tell in
/// time. A dead holder shows only by its silence, so it is watched if a job is overdue.
pub(super) async fn has_leader(locks: &LockClient, name: &str, jobs: &[JobStatus]) -> Option<bool> {
    let is_in_doubt = jobs.iter().any(|job| overdue(job).is_some());
    let mut first = None;
    loop {
        let held = locks.get(name).await.ok()?.filter(|record| !record.is_released() && !record.is_expired());
        let Some(record) = held else { return Some(false) };
        if !is_in_doubt || first.get_or_insert_with(|| record.version().to_owned()) != record.version() {
            return Some(true);
        }
        if record.lease().max(record.unchanged_for()) > MAX_WATCH {
            return None;
        }
        tokio::time::sleep(WATCH_PERIOD).await;
    }
}

fn overdue(job: &JobStatus) -> Option<Duration> {
    job.next.map(since).filter(|late| *late > PUNCTUAL)
}

pub(super) fn list(output: Output, name: &str, jobs: &[JobStatus], has_leader: Option<bool>) -> anyhow::Result<u8> {
    if output.json {
        output.document(&Jobs { name, has_leader, jobs: jobs.iter().map(Job::new).collect() })?;
    } else if jobs.is_empty() {
        output.note(&format!("no leader of {name} has run scheduled jobs"));
    } else {
        let header = ["JOB", "TIMETABLE", "NEXT", "LAST RUN", "RUNS", "MISSED", "DETAILS"];
        output.table(header, jobs.iter().map(|job| row(job, has_leader == Some(false))).collect())?;
    }
    Ok(if jobs.iter().any(|job| job.error.is_some()) { exit::FINDINGS } else { 0 })
}

fn row(job: &JobStatus, is_deserted: bool) -> [String; 7] {
    let next = match job.next {
        Some(next) if since(next).is_zero() => format!("in {}", span(until(next))),
        Some(_) => overdue(job).map_or_else(|| "now".to_owned(), |late| format!("overdue by {}", span(late))),
        None => "-".to_owned(),
    };
    let last = job.open.last().or(job.past.last());
    let state = |run: &RunStatus| match run.state {
        RunState::Running if is_deserted || job.is_removed => RunState::Interrupted,
        state => state,
    };
    let last = last.map(|run| format!("{}, {}", state(run), ago(since(run.ended.unwrap_or(run.started)))));
    let paused = job.paused.as_ref();
    let paused = paused.map(|pause| format!("paused by {} {}: {}", pause.by, ago(since(pause.since)), pause.reason));
    let failures = (job.failures > 0).then(|| format!("{} failures in a row", job.failures));
    let details = [
        job.error.clone(),
        is_deserted.then(|| "no leader".to_owned()),
        job.is_removed.then(|| "removed".to_owned()),
        paused,
        (job.backfill_left > 0).then(|| format!("{} left to backfill", job.backfill_left)),
        (job.triggers_left > 0).then(|| format!("{} triggered", job.triggers_left)),
        failures,
        job.last_failure.clone(),
    ];
    [
        job.name.clone(),
        job.timetable.clone(),
        next,
        last.unwrap_or_else(|| "-".to_owned()),
        job.runs.to_string(),
        job.missed.to_string(),
        details.into_iter().flatten().collect::<Vec<_>>().join("; "),
    ]
}

/// Zero for a time in the future.
fn since(time: SystemTime) -> Duration {
    (-time_until(time)).try_into().unwrap_or_default()
}

/// Zero for a time in the past.
fn until(time: SystemTime) -> Duration {
    time_until(time).try_into().unwrap_or_default()
}

impl<'a> Job<'a> {
    fn new(job: &'a JobStatus) -> Self {
        Self {
            name: &job.name,
            timetable: &job.timetable,
            next_in_ms: job.next.map(|next| millis(until(next))),
            paused: job.paused.as_ref().map(|pause| Pause {
                by: &pause.by,
                reason: &pause.reason,
                since_ms: millis(since(pause.since)),
            }),
            running: job.open.iter().map(Run::new).collect(),
            ended: job.past.iter().map(Run::new).collect(),
            failures_in_a_row: job.failures,
            runs: job.runs,
            missed: job.missed,
            overdue_ms: overdue(job).map(millis),
            last_failure: job.last_failure.as_deref(),
            backfill_left: job.backfill_left,
            triggers_left: job.triggers_left,
            is_removed: job.is_removed,
            error: job.error.as_deref(),
        }
    }
}

impl<'a> Run<'a> {
    fn new(run: &'a RunStatus) -> Self {
        Self {
            run: &run.run,
            state: run.state.as_str(),
            attempts: run.attempts,
            started_ms_ago: millis(since(run.started)),
            ended_ms_ago: run.ended.map(|ended| millis(since(ended))),
        }
    }
}
