//! `jobs list`: each job, as its record has it.

use std::time::Duration;

use dynamo_elector::LockClient;
use dynamo_elector::schedule::{RunStatus, ScheduleAdmin};
use serde::Serialize;
use tokio::time::Instant;

use crate::exit;
use crate::output::{Output, millis};
use crate::view::failed_terms::restart_or_retire;
use crate::view::job::{JobView as Shown, since, until};
use crate::view::liveness::{Liveness, RecordRead, WatchPolicy};
use crate::view::record::read_is_retired;

/// A holder with a longer lease is not watched for a sign of life.
const MAX_WATCH: Duration = Duration::from_secs(20);

#[derive(Serialize)]
struct JobListJson<'a> {
    name: &'a str,
    /// `None` if that is unknown.
    has_leader: Option<bool>,
    jobs: Vec<JobJson<'a>>,
}

#[derive(Serialize)]
struct JobJson<'a> {
    name: &'a str,
    timetable: &'a str,
    condition: &'static str,
    is_in_trouble: bool,
    /// 0 if it is due now. `None` while it is paused.
    next_in_ms: Option<u64>,
    paused: Option<PauseJson<'a>>,
    running: Vec<RunJson<'a>>,
    /// The newest one last.
    ended: Vec<RunJson<'a>>,
    failures_in_a_row: u32,
    runs: u64,
    missed: u64,
    overdue_ms: Option<u64>,
    last_failure: Option<&'a str>,
    last_success_ms_ago: Option<u64>,
    last_failed_run: Option<FailedRunJson<'a>>,
    missed_by_reason: Vec<MissedRunsJson>,
    /// Where its runs in progress are.
    host: Option<&'a str>,
    backfill_left: usize,
    backfill_started: usize,
    triggers_left: usize,
    is_removed: bool,
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct PauseJson<'a> {
    by: &'a str,
    reason: &'a str,
    since_ms: u64,
}

#[derive(Serialize)]
struct FailedRunJson<'a> {
    ended_ms_ago: u64,
    host: Option<&'a str>,
    reason: Option<&'a str>,
}

#[derive(Serialize)]
struct MissedRunsJson {
    reason: &'static str,
    number: u64,
    latest_ms_ago: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct RunJson<'a> {
    run: &'a str,
    state: &'static str,
    attempts: u32,
    started_ms_ago: u64,
    ended_ms_ago: Option<u64>,
    reason: Option<&'a str>,
}

/// Whether a process leads, unless the record does not tell in time, and the latest fencing token. A dead holder shows
/// only by its silence, so it is watched if that is in doubt.
async fn leader(locks: &LockClient, name: &str, is_in_doubt: bool) -> (Option<bool>, Option<u64>) {
    let key = name.into();
    let Ok(first) = RecordRead::fetch(locks, &key, None).await else { return (None, None) };
    let is_long = first.record.as_ref().is_some_and(|record| record.lease() > MAX_WATCH);
    let watch = WatchPolicy { needs_heartbeat: is_in_doubt, ..WatchPolicy::IN_DOUBT };
    let Ok(look) = (if is_long { Ok(first) } else { first.watch_further(locks, &key, watch).await }) else {
        return (None, None);
    };
    let term = look.record.as_ref().and_then(|record| record.fencing_token());
    match look.liveness() {
        Liveness::Alive => (Some(true), term),
        Liveness::Free | Liveness::Silent => (Some(false), None),
        Liveness::Unknown => (None, term),
    }
}

pub(super) async fn run(output: Output, locks: &LockClient, admin: &ScheduleAdmin, name: &str) -> anyhow::Result<u8> {
    let began = Instant::now();
    let jobs = admin.jobs().await?;
    let shown = jobs.iter().map(|status| Shown {
        status,
        age: began.elapsed(),
        has_no_leader: false,
        is_retired: false,
        term: None,
    });
    let is_in_doubt = shown.clone().any(|job| job.overdue().is_some());
    let (has_leader, term) = leader(locks, name, is_in_doubt).await;
    let has_no_leader = has_leader == Some(false);
    let is_retired = has_no_leader && read_is_retired(locks, name).await;
    let shown = shown.map(|job| Shown { has_no_leader, is_retired, term, ..job });
    let is_trouble = shown.clone().any(|job| job.health().is_trouble());
    if output.json {
        output.document(&JobListJson { name, has_leader, jobs: shown.map(JobJson::new).collect() })?;
    } else if jobs.is_empty() {
        output.note(&format!("no leader of {name} has run scheduled jobs"));
    } else {
        let header = ["JOB", "SCHEDULE", "NEXT", "LAST RUN", "LAST SUCCESS", "RUNS", "MISSED", "DETAILS"];
        output.table(header, shown.map(row).collect())?;
        if is_trouble && has_no_leader {
            output.note(&format!("{name} has no leader: see `status`. {}", restart_or_retire(name)));
        }
    }
    if jobs.is_empty() {
        return Ok(exit::NO_SUCH_NAME);
    }
    Ok(if is_trouble { exit::FINDINGS } else { 0 })
}

fn row(shown: Shown<'_>) -> [String; 8] {
    let job = shown.status;
    let (runs, missed) = (job.runs.to_string(), job.missed.to_string());
    [
        job.name.clone(),
        job.timetable.clone(),
        shown.next(),
        shown.last_run(),
        shown.last_success(),
        runs,
        missed,
        shown.report(),
    ]
}

impl<'a> JobJson<'a> {
    fn new(shown: Shown<'a>) -> Self {
        let job = shown.status;
        Self {
            name: &job.name,
            timetable: &job.timetable,
            condition: shown.health().word(),
            is_in_trouble: shown.health().is_trouble(),
            next_in_ms: job.next.map(|next| millis(until(next))),
            paused: job.paused.as_ref().map(|pause| PauseJson {
                by: &pause.by,
                reason: &pause.reason,
                since_ms: millis(since(pause.since)),
            }),
            running: job.open.iter().map(RunJson::new).collect(),
            ended: job.past.iter().map(RunJson::new).collect(),
            failures_in_a_row: job.failures,
            runs: job.runs,
            missed: job.missed,
            overdue_ms: shown.overdue().map(millis),
            last_failure: job.last_failure.as_deref(),
            last_success_ms_ago: job.last_success.map(|at| millis(since(at))),
            last_failed_run: job.last_failed_run.as_ref().map(|run| FailedRunJson {
                ended_ms_ago: millis(since(run.ended)),
                host: run.host.as_deref(),
                reason: run.reason.as_deref(),
            }),
            missed_by_reason: Vec::from_iter(job.missed_by_reason.iter().map(|missed| MissedRunsJson {
                reason: missed.reason,
                number: missed.number,
                latest_ms_ago: missed.latest.map(|at| millis(since(at))),
            })),
            host: job.host.as_deref(),
            backfill_left: job.backfill_left,
            backfill_started: job.backfill_started,
            triggers_left: job.triggers_left,
            is_removed: job.is_removed,
            error: job.error.as_deref(),
        }
    }
}

impl<'a> RunJson<'a> {
    pub(super) fn new(run: &'a RunStatus) -> Self {
        Self {
            run: &run.run,
            state: run.state.as_str(),
            attempts: run.attempts,
            started_ms_ago: millis(since(run.started)),
            ended_ms_ago: run.ended.map(|ended| millis(since(ended))),
            reason: run.reason.as_deref(),
        }
    }
}
