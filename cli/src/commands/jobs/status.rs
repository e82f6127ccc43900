//! `jobs list`: each job, as its record has it.

use std::time::{Duration, SystemTime};

use dynamo_elector::schedule::{JobStatus, RunStatus};
use serde::Serialize;

use crate::exit;
use crate::output::{Output, ago, millis, span, time_until};

#[derive(Serialize)]
struct Jobs<'a> {
    name: &'a str,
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

pub(super) fn list(output: Output, name: &str, jobs: &[JobStatus]) -> anyhow::Result<u8> {
    if output.json {
        output.document(&Jobs { name, jobs: jobs.iter().map(Job::new).collect() })?;
    } else if jobs.is_empty() {
        output.note(&format!("no leader of {name} has run scheduled jobs"));
    } else {
        let header = ["JOB", "TIMETABLE", "NEXT", "LAST RUN", "RUNS", "MISSED", "DETAILS"];
        output.table(header, jobs.iter().map(row).collect())?;
    }
    Ok(if jobs.iter().any(|job| job.error.is_some()) { exit::FINDINGS } else { 0 })
}

fn row(job: &JobStatus) -> [String; 7] {
    let next = match job.next {
        Some(next) if since(next).is_zero() => format!("in {}", span(until(next))),
        Some(_) => "now".to_owned(),
        None => "-".to_owned(),
    };
    let last = job.open.last().or(job.past.last());
    let last = last.map(|run| format!("{}, {}", run.state, ago(since(run.ended.unwrap_or(run.started)))));
    let paused = job.paused.as_ref();
    let paused = paused.map(|pause| format!("paused by {} {}: {}", pause.by, ago(since(pause.since)), pause.reason));
    let failures = (job.failures > 0).then(|| format!("{} failures in a row", job.failures));
    [
        job.name.clone(),
        job.timetable.clone(),
        next,
        last.unwrap_or_else(|| "-".to_owned()),
        job.runs.to_string(),
        job.missed.to_string(),
        job.error.clone().or(paused).or(failures).unwrap_or_default(),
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
