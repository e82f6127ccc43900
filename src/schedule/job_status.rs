//! What operators see of a job.

use std::fmt;
use std::time::SystemTime;

use jiff::Timestamp;

use super::plan::{
    Backfill, Control, Gap, JobState, LastFailure, MissReason, Occurrence, OpenRun, PastRun, Pause, RequestKind,
    RunOutcome, Timetable,
};
use super::time::system_time;
use crate::error::Error;

/// What the record of a schedule says of all its jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct ScheduleSummary {
    /// The [digest](super::JobSet::digest) of the latest leader's jobs, if they have one.
    pub digest: Option<String>,
    /// The names of these jobs, in order.
    pub jobs: Vec<String>,
    /// The names of all paused jobs, removed ones too.
    pub paused: Vec<String>,
}

/// The status of one job, as stored in its record.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct JobStatus {
    /// The name of the job.
    pub name: String,
    /// Such as `cron 0 2 * * * Europe/Berlin`, `every 300s`, `once 2026-12-01T01:00:00Z` or `on trigger`.
    pub timetable: String,
    /// When it is due next. `None` while it is paused or removed, or has no further time. A time in the past
    /// means that it is overdue.
    pub next: Option<SystemTime>,
    /// Who has paused it, and why.
    pub paused: Option<PauseStatus>,
    /// Runs in progress, and those that wait for their next attempt.
    pub open: Vec<RunStatus>,
    /// The latest runs that have ended, the newest last.
    pub past: Vec<RunStatus>,
    /// The number of consecutive runs that have not succeeded.
    pub failures: u32,
    /// The number of runs that have ended since the job was created.
    pub runs: u64,
    /// The number of occurrences that were missed since the job was created.
    pub missed: u64,
    /// Why the last failed attempt has failed, in up to 160 characters. `None` once a run has succeeded.
    pub last_failure: Option<String>,
    /// When the last successful run ended.
    pub last_success: Option<SystemTime>,
    /// The latest run that has failed or was interrupted, also if others have succeeded since.
    pub last_failed_run: Option<FailureStatus>,
    /// The occurrences that never ran, for each reason that has some.
    pub missed_by_reason: Vec<MissedStatus>,
    /// An occurrence was missed as late or overlapping, and no run has succeeded since.
    pub is_behind: bool,
    /// Until this time the job waits for a draining leader, and is not overdue. That leader extends the time while it
    /// drains.
    pub waits_for_drain: Option<SystemTime>,
    /// Set if the job's record is from the future, because the clock of a leader was ahead. The occurrences until this
    /// time count as done, and do not run.
    pub ahead_until: Option<SystemTime>,
    /// The [candidate name](crate::ElectorBuilder::candidate_name) of the process that has its runs in progress.
    pub host: Option<String>,
    /// Occurrences of backfills that have not started yet.
    pub backfill_left: usize,
    /// Occurrences of those backfills that have started.
    pub backfill_started: usize,
    /// Triggered runs that have not started yet.
    pub triggers_left: usize,
    /// Whether the latest leader lacks this job. Its pending runs wait for a leader that has the job.
    pub is_removed: bool,
    /// Why the record of the job can't be used. Then the job does not run, and the values above are empty.
    pub error: Option<String>,
}

/// A run that has failed or was interrupted.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct FailureStatus {
    /// When it ended.
    pub ended: SystemTime,
    /// The [candidate name](crate::ElectorBuilder::candidate_name) of its process. Earlier releases do not record it.
    pub host: Option<String>,
    /// The start of its error, or `interrupted`.
    pub reason: Option<String>,
}

/// The occurrences of a job that were missed for one reason.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct MissedStatus {
    /// `overlap`, `late`, `paused` or `rescheduled`.
    pub reason: &'static str,
    /// How many were missed since the job was created.
    pub number: u64,
    /// When the latest one was due. Earlier releases do not record it.
    pub latest: Option<SystemTime>,
}

/// Why a job is paused.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct PauseStatus {
    /// Who has paused it.
    pub by: String,
    /// Why.
    pub reason: String,
    /// Since when.
    pub since: SystemTime,
    /// Whether a leader has seen the pause. Until then, the leader may still start runs.
    pub is_confirmed: bool,
    /// The job that was paused, if a leader has only [guessed](super::Job::derived_name) that this one replaces it. Pause
    /// this job to confirm the guess, or resume it.
    pub inherited_from: Option<String>,
    /// Whether the job had a [derived name](super::Job::derived_name) when it was paused, and has since been removed or
    /// given another schedule. The pause may then miss the intended work, or stop other work. Pause the job again, or
    /// resume it.
    pub is_outdated: bool,
}

/// One run of a job.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct RunStatus {
    /// The second part of its id: its time, or the request for it.
    pub run: String,
    /// How often it was started.
    pub attempts: u32,
    /// When its last attempt started, or when the next one may.
    pub started: SystemTime,
    /// When it ended.
    pub ended: Option<SystemTime>,
    /// What has become of it.
    pub state: RunState,
    /// Why the run has [failed](RunState::Failed), in up to 160 characters. It may also say that an operator cancelled
    /// the run, or that its background work was stopped.
    pub reason: Option<String>,
    /// The fencing token of the run's leader, while the run is [running](RunState::Running). If a later term has begun,
    /// the run was interrupted.
    pub fencing_token: Option<u64>,
}

/// What has become of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RunState {
    /// It is in progress, or its leader has crashed and no other one has noticed yet.
    Running,
    /// It waits for its next attempt.
    Retrying,
    /// It has returned `Ok`.
    Succeeded,
    /// It has returned an error, has panicked, or took too long.
    Failed,
    /// A newer run has replaced it, or an operator has cancelled it.
    Cancelled,
    /// Its leader has crashed or lost its lease, or its [background work](super::Run::linger) was stopped. Whether it had
    /// an effect is unknown.
    Interrupted,
}

impl RunState {
    /// The name in lower case, as in the record of the job and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Succeeded => RunOutcome::Succeeded.as_str(),
            Self::Failed => RunOutcome::Failed.as_str(),
            Self::Cancelled => RunOutcome::Cancelled.as_str(),
            Self::Interrupted => RunOutcome::Interrupted.as_str(),
        }
    }
}

impl fmt::Display for RunState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl From<RunOutcome> for RunState {
    fn from(outcome: RunOutcome) -> Self {
        match outcome {
            RunOutcome::Succeeded => Self::Succeeded,
            RunOutcome::Failed => Self::Failed,
            RunOutcome::Cancelled => Self::Cancelled,
            RunOutcome::Interrupted => Self::Interrupted,
        }
    }
}

impl JobStatus {
    pub(super) fn new(name: &str, state: &JobState, control: &Control, now: Timestamp) -> Self {
        let (pause, is_removed, asked) =
            (control.paused.get(name), !control.jobs.contains(name), control.for_job(name));
        let mut ranges = if asked.cancelled > state.served { Vec::new() } else { state.backfills.clone() };
        let mut triggers_left = 0;
        for request in asked.requests.into_iter().filter(|request| request.id > state.served) {
            match request.kind {
                RequestKind::Trigger => triggers_left += 1,
                RequestKind::Backfill(from, until) => ranges.push(Backfill::new(from, until, request.timetable)),
            }
        }
        // The leader may not have seen the end of a pause yet.
        let pauses = asked.pauses.into_iter().map(|(after, until)| Gap { after, until, except: None });
        let gaps: Vec<Gap> = state.gaps.iter().cloned().chain(pauses).collect();
        let timetable = state.timetable.parse::<Timetable>().ok().filter(|_| pause.is_none() && !is_removed);
        let ahead_until = timetable.as_ref().and_then(|timetable| state.ahead_until(timetable, now));
        let totals = state.totals;
        Self {
            name: name.to_owned(),
            timetable: state.timetable.clone(),
            next: timetable
                .and_then(|timetable| timetable.without_gaps(&gaps).next_after(state.decided))
                .map(system_time),
            paused: pause.map(|pause| PauseStatus {
                is_outdated: pause.timetable.as_ref().is_some_and(|then| is_removed || *then != state.timetable),
                ..PauseStatus::new(pause, is_removed || has_seen_pause(name, state, control))
            }),
            open: state.open.iter().map(RunStatus::open).collect(),
            past: state.past_with_reasons().map(RunStatus::past).collect(),
            failures: state.failures,
            runs: state.ended_runs(),
            missed: MissReason::ALL.into_iter().map(|why| totals.missed(why)).sum(),
            last_failure: state.failure.clone(),
            last_success: state.last_success().map(system_time),
            last_failed_run: FailureStatus::last(state),
            missed_by_reason: MissReason::ALL.into_iter().filter_map(|why| MissedStatus::new(state, why)).collect(),
            is_behind: state.is_behind(),
            waits_for_drain: state.drain.map(|(_, until)| system_time(until)),
            ahead_until: ahead_until.map(system_time),
            host: state.host.clone(),
            backfill_left: ranges.iter().filter_map(|range| range.remaining(&state.timetable)).sum(),
            backfill_started: ranges.iter().map(|range| range.started).sum(),
            triggers_left,
            is_removed,
            error: None,
        }
    }

    /// Whether the job was removed and has left nothing behind.
    pub(super) fn is_gone(&self) -> bool {
        self.is_removed && self.paused.is_none() && self.open.len() + self.backfill_left + self.triggers_left == 0
    }

    pub(super) fn unusable(name: &str, pause: Option<&Pause>, error: &Error) -> Self {
        Self {
            name: name.to_owned(),
            paused: pause.map(|pause| PauseStatus::new(pause, true)),
            error: Some(error.to_string()),
            ..Self::default()
        }
    }
}

/// Whether the record of a job shows its present pause, and not an earlier one.
pub(super) fn has_seen_pause(job: &str, state: &JobState, control: &Control) -> bool {
    state.is_paused && control.resumed.get(job).is_none_or(|resumed| *resumed <= state.resumed)
}

impl FailureStatus {
    fn last(state: &JobState) -> Option<Self> {
        if let Some(LastFailure(second, host, reason)) = state.failed.clone() {
            return Some(Self { ended: system_time(Timestamp::from_second(second).ok()?), host, reason });
        }
        // An earlier release has written the record.
        let has_failed = |run: &PastRun| matches!(run.outcome, RunOutcome::Failed | RunOutcome::Interrupted);
        let (run, reason) = state.past_with_reasons().filter(|(run, _)| has_failed(run)).last()?;
        let reason = reason.or((run.outcome == RunOutcome::Interrupted).then_some(run.outcome.as_str()));
        Some(Self { ended: system_time(run.ended), host: None, reason: reason.map(str::to_owned) })
    }
}

impl MissedStatus {
    fn new(state: &JobState, why: MissReason) -> Option<Self> {
        let (number, latest) = (state.totals.missed(why), state.last_missed(why).map(system_time));
        (number > 0).then_some(Self { reason: why.as_str(), number, latest })
    }
}

impl PauseStatus {
    fn new(pause: &Pause, is_confirmed: bool) -> Self {
        let Pause { by, reason, since, inherited, .. } = pause.clone();
        Self { by, reason, since: system_time(since), is_confirmed, inherited_from: inherited, is_outdated: false }
    }
}

impl RunStatus {
    fn open(run: &OpenRun) -> Self {
        Self {
            run: run.occurrence.to_string(),
            attempts: run.attempt,
            started: system_time(run.at),
            ended: None,
            reason: None,
            fencing_token: run.token,
            state: if run.is_in_progress() { RunState::Running } else { RunState::Retrying },
        }
    }

    /// A trigger that was withdrawn before its run began.
    pub(super) fn withdrawn(run: Occurrence, at: Timestamp) -> Self {
        let run = PastRun { occurrence: run, outcome: RunOutcome::Cancelled, attempts: 0, started: at, ended: at };
        Self::past((&run, Some("an operator withdrew its trigger")))
    }

    pub(super) fn past((run, reason): (&PastRun, Option<&str>)) -> Self {
        Self {
            run: run.occurrence.to_string(),
            attempts: run.attempts,
            started: system_time(run.started),
            ended: Some(system_time(run.ended)),
            state: run.outcome.into(),
            reason: reason.map(str::to_owned),
            fencing_token: None,
        }
    }
}
