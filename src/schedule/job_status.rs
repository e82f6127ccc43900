//! The status types that [`ScheduleAdmin`](super::ScheduleAdmin) returns, and how they are derived from the records.

use std::fmt;
use std::time::SystemTime;

use jiff::Timestamp;

use super::plan::{
    Backfill, Background, Control, Gap, JobState, LastFailure, MissReason, Occurrence, OpenRun, PastRun, Pause,
    RequestKind, RunOutcome, Timetable,
};
use super::run::{RunCause, run_id};
use super::time::system_time;
use crate::error::Error;

/// An overview of a schedule's jobs, which is read from a single record.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct ScheduleSummary {
    /// The digest of the latest leader's crontab, if the command line runs the jobs.
    pub digest: Option<String>,
    /// The names of the latest leader's jobs, sorted.
    pub jobs: Vec<String>,
    /// The names of all paused jobs, including removed jobs.
    pub paused: Vec<String>,
}

/// The status of one job, as stored in its record.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct JobStatus {
    /// The name of the job.
    pub name: String,
    /// The job's schedule, such as `cron 0 2 * * * Europe/Berlin`, `every 300s`, `once 2026-12-01T01:00:00Z` or
    /// `on trigger`.
    pub timetable: String,
    /// When the job is due next. `None` while the job is paused or removed, or has no further occurrence. A time in the
    /// past means that the job is overdue.
    pub next: Option<SystemTime>,
    /// Who has paused the job, and why. `None` if the job is not paused.
    pub paused: Option<PauseStatus>,
    /// The runs that are in progress or wait for their next attempt.
    pub open: Vec<RunStatus>,
    /// The successful runs of a crontab's job whose background processes have not ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub background: Vec<BackgroundStatus>,
    /// The latest runs that have ended, the newest last.
    pub past: Vec<RunStatus>,
    /// The number of consecutive runs that have not succeeded, without those that an operator has cancelled. A
    /// cancellation hides no failed attempt: the number is then at least 1.
    pub failures: u32,
    /// The number of runs that have ended since the job was created.
    pub runs: u64,
    /// The number of occurrences that were missed since the job was created.
    pub missed: u64,
    /// Why the last failed attempt has failed, in up to 160 characters. `None` once a run has succeeded.
    pub last_failure: Option<String>,
    /// When the last successful run ended.
    pub last_success: Option<SystemTime>,
    /// The latest run that has failed or was interrupted, even if later runs have succeeded.
    pub last_failed_run: Option<FailureStatus>,
    /// The occurrences that never ran, counted by reason. Reasons without any occurrence are left out.
    pub missed_by_reason: Vec<MissedStatus>,
    /// Whether an occurrence was missed as late or overlapping, and no run has succeeded since.
    pub is_behind: bool,
    /// Until this time the job is not overdue, because it can't start while a leader whose term has ended waits for its
    /// last runs (drains). That leader extends the time while it drains.
    pub waits_for_drain: Option<SystemTime>,
    /// Set if the job's record is from the future, because the clock of a leader was ahead. The occurrences until this
    /// time count as done, and do not run.
    pub ahead_until: Option<SystemTime>,
    /// The [candidate name](crate::ElectorBuilder::candidate_name) of the process that executes the job's runs in
    /// progress.
    pub host: Option<String>,
    /// The number of occurrences that pending backfills have not started yet.
    pub backfill_left: usize,
    /// The number of occurrences that pending backfills have already started.
    pub backfill_started: usize,
    /// The number of triggered runs that have not started yet.
    pub triggers_left: usize,
    /// The latest of those runs, named as in [`RunStatus::run`].
    #[serde(skip)]
    pub last_trigger: Option<String>,
    /// Whether the latest leader lacks this job. Its pending runs wait for a leader that has the job.
    pub is_removed: bool,
    /// Why the record of the job can't be used. If this is set, the job does not run, and only `name` and
    /// `paused` are filled in.
    pub error: Option<String>,
}

/// The processes that a successful run has left in the background.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct BackgroundStatus {
    /// The run, as in [`RunStatus::run`].
    pub run: String,
    /// The fencing token of the run's leader. If that term is over, the processes were stopped.
    pub fencing_token: u64,
}

/// A run that has failed or was interrupted.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct FailureStatus {
    /// When the run ended.
    pub ended: SystemTime,
    /// The [candidate name](crate::ElectorBuilder::candidate_name) of the process that executed the run. A record
    /// may lack the name.
    pub host: Option<String>,
    /// The first characters of the run's error, or `interrupted`.
    pub reason: Option<String>,
}

/// The occurrences of a job that were missed for one reason.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct MissedStatus {
    /// Why the occurrences were missed: `overlap`, `late`, `paused` or `rescheduled`.
    pub reason: &'static str,
    /// How many occurrences were missed for this reason since the job was created.
    pub number: u64,
    /// When the latest of these occurrences was due. A record may lack this time.
    pub latest: Option<SystemTime>,
}

/// Why a job is paused.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct PauseStatus {
    /// Who has paused the job.
    pub by: String,
    /// The reason that the operator gave.
    pub reason: String,
    /// When the pause began.
    pub since: SystemTime,
    /// Whether a leader has seen the pause. Until then, the leader may still start runs.
    pub is_confirmed: bool,
    /// The name of the job that the operator paused, if this job has inherited the pause because a leader
    /// guessed that this unnamed line of a crontab is the paused job after an edit. Pause this job to confirm
    /// the guess, or resume it.
    pub inherited_from: Option<String>,
    /// Whether the job was an unnamed line of a crontab when it was paused, and has since
    /// been removed or given another schedule. The pause may then miss the intended work, or stop other work. Pause the
    /// job again, or resume it.
    pub is_outdated: bool,
}

/// The status of one run of a job.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct RunStatus {
    /// The part of the run's id after the `@`, which names the scheduled time or the operator's request.
    pub run: String,
    /// Why the run was started.
    #[serde(skip)]
    pub cause: RunCause,
    /// The number of the run's attempts, including any that could not begin.
    pub attempts: u32,
    /// When the last attempt started. For a run that waits for a retry, when the next attempt may start.
    pub started: SystemTime,
    /// When the run ended.
    pub ended: Option<SystemTime>,
    /// Whether the run is still open, or how it has ended.
    pub state: RunState,
    /// Why the run has [failed](RunState::Failed), in up to 160 characters. It may also say that an operator cancelled
    /// the run, or that work that its command left in the background was stopped.
    pub reason: Option<String>,
    /// The fencing token of the run's leader, while the run is [running](RunState::Running). If a later term has begun,
    /// the run was interrupted.
    pub fencing_token: Option<u64>,
}

/// Whether a run is still open, or how it has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RunState {
    /// The run is in progress, or its leader has crashed and the next leader has not noticed that yet.
    Running,
    /// The run waits for its next attempt.
    Retrying,
    /// The run has returned `Ok`, and has not [stopped early](super::Run#stopping-early).
    Succeeded,
    /// The run has returned an error, has panicked, or has exceeded its timeout.
    Failed,
    /// A newer run has replaced this run, or an operator has cancelled it.
    Cancelled,
    /// The run has [stopped early](super::Run#stopping-early), its leader has crashed or lost its lease, or the
    /// background work of its command was stopped. An outage can also keep a success from being stored. Whether the run
    /// had an effect is unknown.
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
        let pause = control.paused.get(name);
        let is_removed = !control.jobs.contains(name);
        let requested = control.for_job(name);

        // The status includes operators' triggers, backfills and cancellations of backfills that the leader has not
        // applied to the job's record yet.
        let are_backfills_cancelled = requested.cancelled > state.served;
        let mut backfills = if are_backfills_cancelled { Vec::new() } else { state.backfills.clone() };
        let mut triggers = Vec::new();
        for request in requested.requests.into_iter().filter(|request| request.id > state.served) {
            match request.kind {
                RequestKind::Trigger => triggers.push(Occurrence::Triggered(request.id)),
                RequestKind::Backfill(from, until) => backfills.push(Backfill::new(from, until, request.timetable)),
            }
        }

        let mut next = None;
        let mut ahead_until = None;
        let is_scheduled = pause.is_none() && !is_removed;
        if is_scheduled && let Ok(timetable) = state.timetable.parse::<Timetable>() {
            // Also skip the occurrences of ended pauses that the leader has not applied to the record yet.
            let ended_pauses = requested.pauses.into_iter().map(|(after, until)| Gap { after, until, except: None });
            let gaps: Vec<Gap> = state.gaps.iter().cloned().chain(ended_pauses).collect();
            next = timetable.without_gaps(&gaps).next_after(state.decided);
            ahead_until = state.ahead_until(&timetable, now);
        }

        let paused = pause.map(|pause| {
            let is_confirmed = is_removed || has_seen_pause(name, state, control);
            let is_outdated = pause.timetable.as_ref().is_some_and(|paused| is_removed || *paused != state.timetable);
            PauseStatus { is_outdated, ..PauseStatus::new(pause, is_confirmed) }
        });

        Self {
            name: name.to_owned(),
            timetable: state.timetable.clone(),
            next: next.map(system_time),
            paused,
            open: state.open.iter().map(RunStatus::open).collect(),
            background: state.background.iter().copied().map(BackgroundStatus::new).collect(),
            past: state.past_with_reasons().map(RunStatus::past).collect(),
            failures: state.consecutive_failures(),
            runs: state.ended_runs(),
            missed: MissReason::ALL.into_iter().map(|reason| state.totals.missed(reason)).sum(),
            last_failure: state.failure.clone(),
            last_success: state.last_success().map(system_time),
            last_failed_run: FailureStatus::last(state),
            missed_by_reason: MissReason::ALL.into_iter().filter_map(|why| MissedStatus::new(state, why)).collect(),
            is_behind: state.is_behind(),
            waits_for_drain: state.drain.map(|(_, until)| system_time(until)),
            ahead_until: ahead_until.map(system_time),
            host: state.host.clone(),
            backfill_left: backfills.iter().filter_map(|backfill| backfill.remaining(&state.timetable)).sum(),
            backfill_started: backfills.iter().map(|backfill| backfill.started).sum(),
            triggers_left: triggers.len(),
            last_trigger: triggers.last().map(Occurrence::to_string),
            is_removed,
            error: None,
        }
    }

    /// The [id](super::Run::id) of one of the job's runs, with the job's current name. `run` is named as in
    /// [`RunStatus::run`], or is an id, which may have a [former name](super::Job::replaces) of the job.
    pub fn run_id(&self, run: &str) -> String {
        let run = run.split_once('@').map_or(run, |(_job, run)| run);
        match Occurrence::parse(run) {
            Some(occurrence) => run_id(&self.name, occurrence),
            None => format!("{}@{run}", self.name),
        }
    }

    /// Whether the job was removed, and has no pause, open run, backfill or trigger.
    pub(super) fn is_removed_and_idle(&self) -> bool {
        self.is_removed && self.paused.is_none() && self.open.len() + self.backfill_left + self.triggers_left == 0
    }

    /// Whether the job has a pause that an operator should confirm or end, because the job has changed since.
    pub(super) fn has_doubtful_pause(&self) -> bool {
        let Some(pause) = &self.paused else { return false };
        pause.is_outdated || (pause.inherited_from.is_some() && !self.is_removed)
    }

    /// The status of a job whose record can't be used because of `error`.
    pub(super) fn unusable(name: &str, pause: Option<&Pause>, error: &Error) -> Self {
        Self {
            name: name.to_owned(),
            paused: pause.map(|pause| PauseStatus::new(pause, true)),
            error: Some(error.to_string()),
            ..Self::default()
        }
    }
}

/// Whether a leader has seen the job's current pause. `state.is_paused` alone is not enough, because it may stem from
/// an earlier pause whose end the leader has not seen.
pub(super) fn has_seen_pause(job: &str, state: &JobState, control: &Control) -> bool {
    state.is_paused && control.resumed.get(job).is_none_or(|resumed| *resumed <= state.resumed)
}

impl BackgroundStatus {
    fn new(Background(occurrence, _, fencing_token): Background) -> Self {
        Self { run: occurrence.to_string(), fencing_token }
    }
}

impl FailureStatus {
    fn last(state: &JobState) -> Option<Self> {
        if let Some(LastFailure(ended_second, host, reason)) = state.failed.clone() {
            let ended = Timestamp::from_second(ended_second).ok()?;
            return Some(Self { ended: system_time(ended), host, reason });
        }

        // A record may lack `state.failed`, so look for a failure among the past runs.
        let has_failed = |run: &PastRun| matches!(run.outcome, RunOutcome::Failed | RunOutcome::Interrupted);
        let (run, mut reason) = state.past_with_reasons().filter(|(run, _)| has_failed(run)).last()?;
        if reason.is_none() && run.outcome == RunOutcome::Interrupted {
            reason = Some(run.outcome.as_str());
        }
        Some(Self { ended: system_time(run.ended), host: None, reason: reason.map(str::to_owned) })
    }
}

impl MissedStatus {
    /// `None` if no occurrence was missed for this reason.
    fn new(state: &JobState, reason: MissReason) -> Option<Self> {
        let number = state.totals.missed(reason);
        if number == 0 {
            return None;
        }
        Some(Self { reason: reason.as_str(), number, latest: state.last_missed(reason).map(system_time) })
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
            cause: RunCause::of(run.occurrence),
            attempts: run.attempt,
            started: system_time(run.at),
            ended: None,
            reason: None,
            fencing_token: run.token,
            state: if run.is_in_progress() { RunState::Running } else { RunState::Retrying },
        }
    }

    /// The status of a triggered run that an operator withdrew, at the time `at`, before the run started.
    pub(super) fn withdrawn(run: Occurrence, at: Timestamp) -> Self {
        let run = PastRun { occurrence: run, outcome: RunOutcome::Cancelled, attempts: 0, started: at, ended: at };
        Self::past((&run, Some("an operator withdrew its trigger")))
    }

    pub(super) fn past((run, reason): (&PastRun, Option<&str>)) -> Self {
        Self {
            run: run.occurrence.to_string(),
            cause: RunCause::of(run.occurrence),
            attempts: run.attempts,
            started: system_time(run.started),
            ended: Some(system_time(run.ended)),
            state: run.outcome.into(),
            reason: reason.map(str::to_owned),
            fencing_token: None,
        }
    }
}
