//! One job while one process leads: compares the record with the runs in progress, and returns the next step.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use super::control_record::JobControl;
use super::job_state::{JobState, OpenRun, RunOutcome};
use super::occurrence::Occurrence;
use super::planner::{JobPlan, Planner};
use super::policy::{Overlap, Policy};
use super::timetable::Timetable;
use crate::protocol::invariant;

/// What the leader has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum JobStep {
    /// Read the record, and report it to [`JobTerm::on_record`].
    Read,
    /// Replace the record that was reported last. Report the new one, or the one that another write has left.
    Write(Box<JobState>),
    Start(OpenRun),
    /// Tell this run to stop, because a newer one is due.
    Cancel(Occurrence),
    /// Tell this run to stop, because an operator asks for that. Drop it if it does not.
    Abort(Occurrence),
    /// Nothing before this time, before a run ends, or before the control record changes.
    Wait(Option<Timestamp>),
    /// The term ends, and nothing is left to do.
    Done,
    /// The job was removed, and the record shows the end of all its runs. If it returns, a new `JobTerm` may lead it.
    Retire,
}

/// How an attempt has ended, with the reason of a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RunEnd {
    Succeeded,
    /// It has succeeded, and work of it goes on until [`JobTerm::on_background_end`].
    LeftBackgroundWork,
    /// Without success, and perhaps only because it was told to stop.
    Stopped(Option<String>),
    /// With an error, and without having heard of any end of the term. The shutdown of its process may still be the cause.
    AmbiguousError(String),
    /// For a reason of its own, whatever becomes of the term.
    Failed(String),
}

/// A run that this process has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LocalRun {
    InProgress,
    /// It was told to stop because of a newer occurrence.
    Cancelled,
    /// It was told to stop because of an operator.
    Aborted,
    /// It was told to stop because the term ends.
    Draining,
    /// The record does not show its end yet. The time is known from the next step on.
    Ended(RunOutcome, Option<Timestamp>),
    /// It stopped because the term ended. The next leader repeats it.
    Interrupted,
}

/// The work that a successful run of this process has left in the background.
#[derive(Debug, Clone, PartialEq, Eq)]
enum LocalBackground {
    InProgress,
    Finished,
    Stopped(String),
}

#[derive(Debug, Clone)]
pub(crate) struct JobTerm {
    planner: Planner,
    /// `None`: unknown, or a write may or may not have been applied.
    record: Option<JobState>,
    runs: BTreeMap<Occurrence, LocalRun>,
    /// Until the record shows its end.
    background: BTreeMap<Occurrence, LocalBackground>,
    /// The name of this process for people.
    host: Option<String>,
    is_ending: bool,
    /// Since when the term has been ending in order, while runs of any job keep other processes from leading.
    draining_since: Option<Timestamp>,
    /// The time in which new runs may finish although the term ends.
    overtime: Option<Duration>,
    /// The longest time that an attempt is given.
    timeout: Option<Duration>,
    /// Why the latest attempts have failed, until the record shows it.
    failures: BTreeMap<Occurrence, String>,
    /// Whether it has ever seen the record. Until then it has written nothing.
    has_read: bool,
    is_removed: bool,
    /// When the job was added to the term, until the record shows that as the end of its backlog.
    added: Option<Timestamp>,
    /// Since when it waits for the runs of removed jobs, and until when at most.
    standing_by: Option<(Timestamp, Timestamp)>,
    /// When that wait began and ended, until the record shows it.
    stood_by: Option<(Timestamp, Timestamp)>,
}

impl JobTerm {
    pub(crate) fn new(planner: Planner) -> Self {
        Self {
            planner,
            record: None,
            runs: BTreeMap::new(),
            background: BTreeMap::new(),
            host: None,
            is_ending: false,
            draining_since: None,
            overtime: None,
            timeout: None,
            failures: BTreeMap::new(),
            has_read: false,
            is_removed: false,
            added: None,
            standing_by: None,
            stood_by: None,
        }
    }

    /// The job had no leader until this time, even if its record is of this term.
    pub(crate) fn added_at(self, now: Timestamp) -> Self {
        Self { added: Some(now), ..self }
    }

    /// The record names this host as that of the runs.
    pub(crate) fn on_host(self, host: String) -> Self {
        Self { host: Some(host), ..self }
    }

    /// Whether the term ends in order, and waits for the run of some job.
    pub(crate) fn set_draining(&mut self, is_draining: bool, now: Timestamp) {
        self.draining_since = is_draining.then(|| self.draining_since.unwrap_or(now));
    }

    /// No run starts before `until`, because a removed job still runs that may be this one before an edit. `None`: there
    /// is no such run any more. The wait makes no occurrence late (S6).
    pub(crate) fn wait_for_removed_jobs(&mut self, until: Option<Timestamp>, now: Timestamp) {
        let since = self.standing_by.map(|(since, _)| since);
        self.standing_by = until.filter(|until| *until > now).map(|until| (since.unwrap_or(now), until));
        if let (Some(since), None) = (since, self.standing_by) {
            self.stood_by = Some((since, now));
            self.added = Some(now);
            self.record = None;
        }
    }

    /// The job has these settings from now on, and runs in progress go on. If it was removed, it reads its record again.
    pub(crate) fn set_definition(&mut self, timetable: Timetable, policy: Policy, timeout: Option<Duration>) {
        (self.planner.timetable, self.planner.policy, self.timeout) = (timetable, policy, timeout);
        if std::mem::take(&mut self.is_removed) {
            self.record = None;
        }
    }

    /// Nothing is planned any more. Runs that the record shows as started go on, and their results are recorded.
    pub(crate) fn remove(&mut self) {
        self.is_removed = true;
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    fn may_retire(&self) -> bool {
        self.has_stopped() && self.background.is_empty()
    }

    /// Whether the job was removed, has no run in progress, and starts none any more.
    ///
    /// S2: a later `JobTerm` would start each run again that the record shows under this fencing token.
    pub(crate) fn has_stopped(&self) -> bool {
        let is_settled = |state: &JobState| state.open.iter().all(|run| run.token != Some(self.planner.token));
        self.is_removed && self.runs.is_empty() && self.record.as_ref().map_or(!self.has_read, is_settled)
    }

    /// S2, S4: whether this start was decided under a policy that allowed more, or promised something else.
    fn is_outdated(&self, run: &OpenRun) -> bool {
        let in_progress = self.runs.values().filter(|run| !matches!(run, LocalRun::Ended(..))).count();
        if run.is_last_attempt || self.standing_by.is_some() {
            // It was decided for the job that this one has replaced.
            return true;
        }
        run.is_repeatable != self.planner.repeats() || in_progress >= self.planner.policy.most_runs()
    }

    /// The next step. Call it again after each step, until it returns [`JobStep::Done`] or [`JobStep::Retire`].
    pub(crate) fn next(&mut self, control: &JobControl, now: Timestamp) -> JobStep {
        let step = self.next_step(control, now);
        self.check(&step);
        step
    }

    /// What is true of each step.
    fn check(&self, step: &JobStep) {
        let token = self.planner.token;
        match step {
            JobStep::Start(run) => {
                let is_recorded = |state: &JobState| state.token <= token && state.open.contains(run);
                invariant!(
                    self.record.as_ref().is_some_and(is_recorded),
                    "S1: the record shows a run before it starts"
                );
                invariant!(run.token == Some(token), "S1: a leader starts only its own runs");
                invariant!(!self.is_ending || self.overtime.is_some(), "S5: no run starts while the term ends");
            }
            JobStep::Write(next) => {
                invariant!(next.token == token, "S1: a write carries this leader's token");
                invariant!(
                    self.record.as_ref().is_some_and(|state| state.token <= token),
                    "S1: a deposed leader is silent"
                );
            }
            JobStep::Cancel(occurrence) | JobStep::Abort(occurrence) => {
                invariant!(self.runs.contains_key(occurrence), "S8: only a run of this process is told to stop");
            }
            JobStep::Retire => invariant!(self.runs.is_empty(), "S4: a job retires only after its runs"),
            JobStep::Read | JobStep::Wait(_) | JobStep::Done => {}
        }
    }

    fn next_step(&mut self, control: &JobControl, now: Timestamp) -> JobStep {
        if self.may_retire() {
            return JobStep::Retire;
        }
        let token = self.planner.token;
        let Some(state) = &self.record else { return JobStep::Read };
        if state.token > token {
            // Another process leads. The elector of this one notices soon, and drops the runs.
            return JobStep::Done;
        }
        let is_aborted = |occurrence| control.abort.hits(occurrence, state.served);
        let is_ending = self.is_ending && !self.fits_overtime(state, now);
        // S1: the record decides which runs start. So a start whose response was lost begins exactly once.
        let is_own = |run: &&OpenRun| run.token == Some(token);
        if let Some(run) = state.open.iter().filter(is_own).find(|run| !self.runs.contains_key(&run.occurrence)) {
            if is_ending || self.is_outdated(run) || is_aborted(run.occurrence) {
                // It has never begun, so it may start later under either policy.
                let mut state = state.clone();
                state.try_again(run.occurrence, now);
                return self.write(state);
            }
            self.runs.insert(run.occurrence, LocalRun::InProgress);
            return JobStep::Start(run.clone());
        }
        // The store may fail for long, and the record must not show the run as in progress meanwhile.
        let ended = self.runs.iter_mut().filter_map(|(occurrence, run)| match run {
            LocalRun::Ended(outcome, at) => Some((*occurrence, *outcome, *at.get_or_insert(now))),
            _ => None,
        });
        if let Some((occurrence, outcome, at)) = ended.min_by_key(|(.., at)| *at) {
            return self.record_end(state, control, occurrence, outcome, at);
        }
        if let Some(state) = self.with_background_end(state, now) {
            return self.write(state);
        }
        // S8: also while the term ends or the job is removed, since a run that hangs may be the reason for either.
        for run in state.open.iter().filter(|run| is_aborted(run.occurrence)) {
            match self.runs.get_mut(&run.occurrence) {
                Some(local @ (LocalRun::InProgress | LocalRun::Cancelled | LocalRun::Draining)) => {
                    *local = LocalRun::Aborted;
                    return JobStep::Abort(run.occurrence);
                }
                Some(local @ LocalRun::Interrupted) => {
                    *local = LocalRun::Ended(RunOutcome::Cancelled, None);
                    return self.next_step(control, now);
                }
                None if !run.is_in_progress() => {
                    let mut state = state.clone();
                    state.abort(run.occurrence, self.planner.policy.retries, now);
                    return self.write(state);
                }
                Some(LocalRun::Aborted | LocalRun::Ended(..)) | None => {}
            }
        }
        if is_ending {
            return self.while_ending(state, control, now);
        }
        // If somebody has deleted the record, the job begins anew after these runs (S4).
        let is_open = |occurrence| state.open_run(occurrence).is_some();
        if self.is_removed || !self.runs.keys().copied().all(is_open) {
            return JobStep::Wait(None);
        }
        if let Some((_, until)) = self.standing_by {
            let next = self.planner.stand_by(state, control, now);
            return next.map_or(JobStep::Wait(Some(until)), |next| self.write(next));
        }
        match self.planner.plan(state, control, now) {
            JobPlan::Write(state) => self.write(*state),
            JobPlan::Wait(until) => JobStep::Wait(until),
            JobPlan::Cancel(occurrence) => match self.runs.get_mut(&occurrence) {
                Some(run @ LocalRun::InProgress) => {
                    *run = LocalRun::Cancelled;
                    JobStep::Cancel(occurrence)
                }
                _ => JobStep::Wait(None),
            },
        }
    }

    fn record_end(
        &self,
        state: &JobState,
        control: &JobControl,
        occurrence: Occurrence,
        outcome: RunOutcome,
        at: Timestamp,
    ) -> JobStep {
        let mut state = state.clone();
        state.note_held(occurrence, at);
        if state.open_run(occurrence).and_then(|run| self.planner.in_time_until(run)).is_some_and(|until| at <= until) {
            // What has become due during this run has waited only because the run was late.
            state.backlog = state.backlog.max(at);
        }
        if outcome == RunOutcome::Succeeded && self.background.contains_key(&occurrence) {
            state.end_with_background(occurrence, self.planner.policy.retries, at);
            return self.write(state);
        }
        if matches!(outcome, RunOutcome::Succeeded | RunOutcome::Failed) {
            state.note_failure(self.failures.get(&occurrence).cloned());
        }
        if outcome == RunOutcome::Cancelled && control.abort.hits(occurrence, state.served) {
            state.abort(occurrence, self.planner.policy.retries, at);
        } else {
            state.end(occurrence, outcome, self.planner.policy.retries, at);
        }
        self.write(state)
    }

    /// The record with the end of one run's background work, if it lacks any.
    fn with_background_end(&self, state: &JobState, now: Timestamp) -> Option<JobState> {
        let mut ended = self.background.iter().filter(|(_, work)| **work != LocalBackground::InProgress);
        let (occurrence, work) = ended.find(|(occurrence, _)| state.has_background(**occurrence))?;
        let mut state = state.clone();
        match work {
            LocalBackground::Stopped(why) => state.stop_background(*occurrence, why, now),
            LocalBackground::Finished | LocalBackground::InProgress => state.finish_background(*occurrence),
        }
        Some(state)
    }

    /// The next step if no run may start.
    fn while_ending(&self, state: &JobState, control: &JobControl, now: Timestamp) -> JobStep {
        let is_own = |run: &&OpenRun| run.token == Some(self.planner.token);
        // Now, since the runs may be dropped without another step. A first attempt is repeated at once anyway.
        let would_wait = |run: &OpenRun| is_own(&run) && run.is_repeatable && run.attempt > 1 && !run.is_draining;
        if state.open.iter().any(would_wait) {
            let mut state = state.clone();
            state.open.iter_mut().for_each(|run| run.is_draining |= would_wait(run));
            return self.write(state);
        }
        if let Some(since) = self.draining_since.filter(|_| !self.is_removed) {
            match self.planner.hold_back(state, control, since, now) {
                JobPlan::Write(state) => return self.write(*state),
                JobPlan::Wait(until) => return JobStep::Wait(until),
                JobPlan::Cancel(_) => {}
            }
        }
        let is_over = self.runs.values().all(|run| *run == LocalRun::Interrupted) && self.background.is_empty();
        if is_over { JobStep::Done } else { JobStep::Wait(None) }
    }

    fn write(&self, mut state: JobState) -> JobStep {
        let token = self.planner.token;
        // The runs of an earlier leader keep their host until they are settled.
        let of_background = state.background.iter().map(|work| work.2);
        let mut tokens = state.open.iter().filter_map(|run| run.token).chain(of_background).peekable();
        if tokens.peek().is_none() {
            state.host = None;
        } else if tokens.all(|other| other == token) {
            state.host.clone_from(&self.host);
        }
        JobStep::Write(Box::new(JobState { token, ..state }))
    }

    /// The record was read or written. `None`: there is none, so the job is new.
    pub(crate) fn on_record(&mut self, state: Option<JobState>, now: Timestamp) {
        let mut state = state.unwrap_or_else(|| JobState::new(String::new(), now));
        self.has_read = true;
        self.added = self.added.filter(|added| state.backlog < *added && *added <= now);
        self.stood_by = self.stood_by.filter(|_| self.added.is_some());
        state.held = self.stood_by.or(state.held);
        state.backlog = self.added.unwrap_or(state.backlog);
        if state.token != self.planner.token {
            // Nobody could start runs until now.
            state.backlog = now;
        }
        let is_running =
            |occurrence| state.open_run(occurrence).is_some_and(|run| run.token == Some(self.planner.token));
        // Results that the record shows are no longer needed.
        self.runs.retain(|occurrence, run| !matches!(run, LocalRun::Ended(..)) || is_running(*occurrence));
        self.failures.retain(|occurrence, _| self.runs.contains_key(occurrence));
        self.background.retain(|occurrence, work| {
            *work == LocalBackground::InProgress
                || self.runs.contains_key(occurrence)
                || state.has_background(*occurrence)
        });
        self.record = Some(state);
    }

    /// A request had no response: a write may or may not have been applied.
    pub(crate) fn forget_record(&mut self) {
        self.record = None;
    }

    /// A run has returned, or was dropped because of its timeout.
    pub(crate) fn on_run_end(&mut self, occurrence: Occurrence, end: RunEnd) {
        if self.record.as_ref().is_some_and(|state| state.open_run(occurrence).is_none()) {
            // The record was deleted during the run.
            self.runs.remove(&occurrence);
        }
        let Some(run) = self.runs.get_mut(&occurrence) else { return };
        let open = self.record.as_ref().and_then(|state| state.open_run(occurrence));
        // Without the record, the next leader decides.
        let is_repeatable = open.is_none_or(|run| run.is_repeatable);
        let has_retry = open.is_some_and(|run| self.planner.policy.retries.pause_after(run.attempt).is_some());
        let ended = |outcome| LocalRun::Ended(outcome, None);
        if end == RunEnd::LeftBackgroundWork {
            self.background.insert(occurrence, LocalBackground::InProgress);
        }
        *run = match (*run, &end) {
            (_, RunEnd::Succeeded | RunEnd::LeftBackgroundWork) => ended(RunOutcome::Succeeded),
            (LocalRun::Cancelled | LocalRun::Aborted, _) => ended(RunOutcome::Cancelled),
            // If the shutdown has caused the error, a run that must happen at least once would be lost.
            (LocalRun::Draining, RunEnd::AmbiguousError(_)) if is_repeatable && !has_retry => LocalRun::Interrupted,
            (LocalRun::Draining, RunEnd::Stopped(_)) if is_repeatable => LocalRun::Interrupted,
            // Only this process knows what the run has reported, so it does not leave the result to the next leader.
            (LocalRun::Draining, RunEnd::Stopped(_)) => ended(RunOutcome::Interrupted),
            // S7
            _ => ended(RunOutcome::Failed),
        };
        if let RunEnd::Stopped(Some(why)) | RunEnd::AmbiguousError(why) | RunEnd::Failed(why) = end {
            self.failures.insert(occurrence, why);
        }
    }

    /// The background work of a run is over. `stopped`: why it could not finish.
    pub(crate) fn on_background_end(&mut self, occurrence: Occurrence, stopped: Option<String>) {
        let is_recorded = self.record.as_ref().is_none_or(|state| state.has_background(occurrence));
        if !is_recorded && !self.runs.contains_key(&occurrence) {
            // The record was deleted, or had no room for it.
            self.background.remove(&occurrence);
        } else if let Some(work) = self.background.get_mut(&occurrence) {
            *work = stopped.map_or(LocalBackground::Finished, LocalBackground::Stopped);
        }
    }

    /// The term is over. The remaining steps only record what this process knows of its runs.
    pub(crate) fn on_term_over(&mut self) {
        self.on_term_ending();
        self.draining_since = None;
    }

    /// The term ends: no run starts any more, and those in progress may finish.
    pub(crate) fn on_term_ending(&mut self) {
        (self.is_ending, self.overtime) = (true, None);
        let running = self.runs.values_mut().filter(|run| matches!(run, LocalRun::InProgress | LocalRun::Cancelled));
        running.for_each(|run| *run = LocalRun::Draining);
    }

    /// The term ends, but waits for the run of some job, and no other process can lead meanwhile. Until the next
    /// [`end`](Self::on_term_ending), runs start that should finish within `left`.
    pub(crate) fn allow_runs_within(&mut self, left: Duration) {
        if !self.is_ending {
            self.on_term_ending();
        }
        self.overtime = Some(left);
    }

    /// A run that might be cut off is better left to the next leader, and so is a job whose run was told to stop.
    fn fits_overtime(&self, state: &JobState, now: Timestamp) -> bool {
        let Some(left) = self.overtime else { return false };
        let finished = state.past.iter().filter(|run| run.outcome == RunOutcome::Succeeded);
        let usual = finished.map(|run| run.ended.duration_since(run.started).unsigned_abs().saturating_mul(2)).max();
        let period = || {
            let next = self.planner.timetable.next_after(now)?;
            Some(self.planner.timetable.next_after(next)?.duration_since(next).unsigned_abs())
        };
        let needed = usual.or_else(period).into_iter().chain(self.timeout).min();
        let runs_beside = matches!(self.planner.policy.overlap, Overlap::Allow { .. });
        let was_stopped =
            self.runs.values().any(|run| *run == LocalRun::Interrupted || (*run == LocalRun::Draining && !runs_beside));
        !was_stopped && needed.is_some_and(|needed| needed < left)
    }
}
