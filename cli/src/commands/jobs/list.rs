//! `jobs list`: prints the status of each job of an election, from the jobs' records.

use std::time::Duration;

use dynamo_elector::schedule::{RunState, RunStatus, ScheduleAdmin};
use dynamo_elector::{LockClient, LockRecord};
use serde::Serialize;
use tokio::time::Instant;

use crate::exit;
use crate::output::{Output, millis, shell_quote};
use crate::view::failed_terms::{advice_without_leader, restart_or_retire};
use crate::view::job::{JobView, since, until};
use crate::view::latest_term::{LatestTerm, TermState};
use crate::view::liveness::{Liveness, RecordRead, WatchPolicy};
use crate::view::record::{author, is_retired};

/// If the leader's lease is longer than this, the command does not wait for a heartbeat.
const MAX_WATCHED_LEASE: Duration = Duration::from_secs(20);

#[derive(Serialize)]
struct JobListJson<'a> {
    name: &'a str,
    /// `None` if it is unknown whether a process leads.
    has_leader: Option<bool>,
    jobs: Vec<JobJson<'a>>,
}

#[derive(Serialize)]
struct JobJson<'a> {
    name: &'a str,
    timetable: &'a str,
    condition: &'static str,
    is_in_trouble: bool,
    /// The time until the next occurrence: 0 if the job is due now, and `None` while the job is paused.
    next_in_ms: Option<u64>,
    paused: Option<PauseJson<'a>>,
    running: Vec<RunJson<'a>>,
    /// The recently ended runs, oldest first.
    ended: Vec<RunJson<'a>>,
    failures_in_a_row: u32,
    runs: u64,
    missed: u64,
    overdue_ms: Option<u64>,
    last_failure: Option<&'a str>,
    last_success_ms_ago: Option<u64>,
    last_failed_run: Option<FailedRunJson<'a>>,
    missed_by_reason: Vec<MissedRunsJson>,
    /// The host that executes the job's current runs.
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

/// What the election's record says about the leader of the jobs. The default is for a record that can't be read.
#[derive(Default)]
struct ElectionStatus {
    /// `None` if it is unknown whether a process leads.
    has_leader: Option<bool>,
    latest_term: LatestTerm,
    is_retired: bool,
    /// The operator who has paused the whole election.
    paused_by: Option<String>,
    /// What to do if there is no leader.
    advice: String,
}

/// A crashed leader still appears in the record. With `needs_heartbeat`, the leader therefore counts as alive only when
/// it sends a new heartbeat.
async fn read_election(locks: &LockClient, name: &str, needs_heartbeat: bool) -> ElectionStatus {
    let key = name.into();
    let Ok(mut read) = RecordRead::fetch(locks, &key, None).await else { return ElectionStatus::default() };

    let has_long_lease = read.record.as_ref().is_some_and(|record| record.lease() > MAX_WATCHED_LEASE);
    if !has_long_lease {
        let policy = WatchPolicy { needs_heartbeat, ..WatchPolicy::IN_DOUBT };
        let Ok(last_read) = read.watch_further(locks, &key, policy).await else { return ElectionStatus::default() };
        read = last_read;
    }

    let record = read.record.as_deref();
    let liveness = read.liveness();
    let has_leader = match liveness {
        Liveness::Alive => Some(true),
        Liveness::Free | Liveness::Silent => Some(false),
        Liveness::Unknown => None,
    };
    let latest_term = LatestTerm::new(record.and_then(LockRecord::fencing_token), liveness);

    let paused_by = record.and_then(LockRecord::pause).map(|pause| author(pause).to_owned());
    let advice = record.map_or_else(|| restart_or_retire(name), advice_without_leader);
    ElectionStatus { has_leader, latest_term, is_retired: record.is_some_and(is_retired), paused_by, advice }
}

pub(super) async fn run(output: Output, locks: &LockClient, admin: &ScheduleAdmin, name: &str) -> anyhow::Result<u8> {
    let read_start = Instant::now();
    let jobs = admin.jobs().await?;
    let views = jobs.iter().map(|status| JobView::new(status, read_start.elapsed()));

    // An overdue job suggests that the leader has crashed, so require a new heartbeat in that case.
    let is_any_overdue = views.clone().any(|job| job.overdue().is_some());
    let ElectionStatus { has_leader, latest_term, is_retired, paused_by, advice } =
        read_election(locks, name, is_any_overdue).await;
    let has_no_leader = has_leader == Some(false);
    let views = views.map(|job| JobView { has_no_leader, is_retired, latest_term, ..job });
    let is_any_in_trouble = views.clone().any(|job| job.health().is_trouble());

    if output.json {
        let jobs = views.map(JobJson::new).collect();
        output.document(&JobListJson { name, has_leader, jobs })?;
    } else if jobs.is_empty() {
        output.note(&format!("no leader of {name} has run scheduled jobs"));
    } else {
        let header = ["JOB", "SCHEDULE", "NEXT", "LAST RUN", "LAST SUCCESS", "RUNS", "MISSED", "DETAILS"];
        output.table(header, views.map(row).collect())?;
        if has_no_leader && let Some(operator) = paused_by {
            let resume = format!("resume {}", shell_quote(name));
            output.note(&format!("{name} is paused by {operator}, so no job starts until you run `{resume}`."));
        } else if has_no_leader && is_any_in_trouble {
            output.note(&format!("{name} has no leader: see `status`. {advice}"));
        }
    }

    if jobs.is_empty() {
        return Ok(exit::NO_SUCH_NAME);
    }
    Ok(if is_any_in_trouble { exit::FINDINGS } else { 0 })
}

fn row(view: JobView<'_>) -> [String; 8] {
    let job = view.status;
    [
        job.name.clone(),
        job.timetable.clone(),
        view.next(),
        view.last_run(),
        view.last_success(),
        job.runs.to_string(),
        job.missed.to_string(),
        view.report(),
    ]
}

impl<'a> JobJson<'a> {
    fn new(view: JobView<'a>) -> Self {
        let job = view.status;
        Self {
            name: &job.name,
            timetable: &job.timetable,
            condition: view.health().word(),
            is_in_trouble: view.health().is_trouble(),
            next_in_ms: job.next.map(|next| millis(until(next))),
            paused: job.paused.as_ref().map(|pause| PauseJson {
                by: &pause.by,
                reason: &pause.reason,
                since_ms: millis(since(pause.since)),
            }),
            running: job.open.iter().map(|run| RunJson::open(run, view.latest_term)).collect(),
            ended: job.past.iter().map(RunJson::new).collect(),
            failures_in_a_row: job.failures,
            runs: job.runs,
            missed: job.missed,
            overdue_ms: view.overdue().map(millis),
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

    /// Describes a run without a result. A run whose term has merely expired stays `running`, because it may continue.
    fn open(run: &'a RunStatus, latest_term: LatestTerm) -> Self {
        let has_term_ended = latest_term.state_of(run.fencing_token) == TermState::Ended;
        let state = match run.state {
            RunState::Running if has_term_ended => RunState::Interrupted,
            state => state,
        };
        Self { state: state.as_str(), ..Self::new(run) }
    }
}
