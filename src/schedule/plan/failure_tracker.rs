//! Which leader tells users of work that was not done, and when (S10).
//!
//! The leader whose write records a failure tells of it, so no two tell the same. If the term ends before that leader
//! knows whether its write was applied, the next one may find the failure recorded, and take it for told. So the first
//! leader tells of it all the same, unless the record shows that the write was not applied. In doubt, users hear of a
//! failure twice rather than never.

use jiff::Timestamp;

use super::control_record::JobControl;
use super::job_state::{Background, JobState, MissReason, RunOutcome};
use super::job_term::{JobStep, JobTerm};
use super::occurrence::Occurrence;
use super::state_diff::StateDiff;

/// Work that was not done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailureReport {
    /// The run, or the latest of the missed occurrences.
    pub(crate) occurrence: Occurrence,
    pub(crate) cause: FailureCause,
    pub(crate) attempts: u32,
    pub(crate) host: Option<String>,
    /// The latest reason that the record has.
    pub(crate) reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureCause {
    /// The last attempt has failed.
    Failed,
    /// The run was interrupted, which its record dates at this time.
    Interrupted(Timestamp),
    /// The run has succeeded, but its background work was stopped.
    Background,
    /// The job was removed, and no leader makes the attempt that the run needs.
    Removed { has_failed: bool },
    /// So many occurrences were missed, which makes `total` for this reason.
    Missed { why: MissReason, number: u64, total: u64 },
}

impl FailureReport {
    /// What a write from `before` to `after` records.
    pub(crate) fn between(before: &JobState, after: &JobState) -> Vec<Self> {
        let StateDiff { ended, stopped, missed, .. } = StateDiff::between(before, after);
        let of_run = |occurrence, attempts, cause| {
            let host = after.failed.as_ref().and_then(|failed| failed.1.clone());
            Self { occurrence, cause, attempts, host, reason: after.failure.clone() }
        };
        let ended = ended.into_iter().filter_map(|run| match run.outcome {
            RunOutcome::Failed => Some(of_run(run.occurrence, run.attempts, FailureCause::Failed)),
            RunOutcome::Interrupted => Some(of_run(run.occurrence, run.attempts, FailureCause::Interrupted(run.ended))),
            RunOutcome::Succeeded | RunOutcome::Cancelled => None,
        });
        let stopped =
            stopped.into_iter().map(|Background(run, attempts, _)| of_run(run, attempts, FailureCause::Background));
        // Operators and deployments cause the other reasons on purpose.
        let missed = missed.into_iter().filter(|(why, _)| matches!(why, MissReason::Late | MissReason::Overlap));
        let missed = missed.map(|(why, number)| Self {
            occurrence: Occurrence::Scheduled(after.last_missed(why).unwrap_or(after.decided)),
            cause: FailureCause::Missed { why, number, total: after.totals.missed(why) },
            attempts: 0,
            host: None,
            reason: None,
        });
        ended.chain(stopped).chain(missed).collect()
    }

    /// What a removed job leaves undone, once none of its work is in progress. Its record stays as it is, because the
    /// job goes on if it returns.
    pub(crate) fn of_removed(state: &JobState) -> Vec<Self> {
        let of_run = |occurrence, attempts, cause, reason| Self {
            occurrence,
            cause,
            attempts,
            host: state.host.clone(),
            reason,
        };
        let open = state.open.iter().map(|run| {
            let has_failed = state.has_failed(run);
            of_run(run.occurrence, run.attempt, FailureCause::Removed { has_failed }, state.failure.clone())
        });
        let background = state.background.iter().map(|work| of_run(work.0, work.1, FailureCause::Background, None));
        open.chain(background).collect()
    }

    /// Whether both are about the same run, or about occurrences that are missed for the same reason.
    fn is_same(&self, other: &Self) -> bool {
        match (self.cause, other.cause) {
            (FailureCause::Missed { why, .. }, FailureCause::Missed { why: other, .. }) => why == other,
            (FailureCause::Missed { .. }, _) | (_, FailureCause::Missed { .. }) => false,
            _ => self.occurrence == other.occurrence,
        }
    }

    /// Whether the record of a later leader shows that no write of this one has recorded it.
    fn is_disproved_by(&self, later: &JobState) -> bool {
        match self.cause {
            // Its history is under another name now.
            _ if later.has_moved => false,
            FailureCause::Interrupted(at) => {
                let is_open = later.open_run(self.occurrence).is_some();
                is_open || later.past.iter().any(|run| run.occurrence == self.occurrence && run.ended != at)
            }
            FailureCause::Background => later.has_background(self.occurrence),
            FailureCause::Missed { why, total, .. } => later.totals.missed(why) < total,
            // No later leader knows of these.
            FailureCause::Failed | FailureCause::Removed { .. } => false,
        }
    }
}

/// Follows the requests of one leader for one job, and returns what it has to tell.
#[derive(Debug, Clone)]
pub(crate) struct FailureTracker {
    token: u64,
    /// The latest record that no later leader has written.
    known: Option<JobState>,
    /// Whether a write may still replace `known`.
    is_in_doubt: bool,
    /// What such writes record.
    unconfirmed: Vec<FailureReport>,
    /// What was told before the record showed it.
    told: Vec<FailureReport>,
}

/// What is left to do when a term is over.
#[derive(Debug, Default)]
pub(crate) struct TermSummary {
    pub(crate) failures: Vec<FailureReport>,
    /// The runs that have succeeded, which the record may not show.
    pub(crate) successes: Vec<Occurrence>,
    /// The record may lack something that only this process knows, so the job should go on with its steps.
    pub(crate) has_unrecorded_results: bool,
}

impl FailureTracker {
    pub(crate) fn new(token: u64) -> Self {
        Self { token, known: None, is_in_doubt: false, unconfirmed: Vec::new(), told: Vec::new() }
    }

    pub(crate) fn last_record(&self) -> Option<&JobState> {
        self.known.as_ref()
    }

    /// This write is about to be sent.
    pub(crate) fn on_write(&mut self, next: &JobState) {
        self.is_in_doubt = true;
        for report in self.known.iter().flat_map(|known| FailureReport::between(known, next)) {
            self.unconfirmed.retain(|earlier| !earlier.is_same(&report));
            self.unconfirmed.push(report);
        }
    }

    /// The record was read or written.
    pub(crate) fn on_record(&mut self, state: &JobState) -> Vec<FailureReport> {
        if state.token > self.token {
            self.unconfirmed.retain(|report| !report.is_disproved_by(state));
            return self.give_up();
        }
        if self.known.as_ref() == Some(state) {
            // A write that is on its way can still be applied.
            return Vec::new();
        }
        self.is_in_doubt = false;
        self.unconfirmed.clear();
        let before = self.known.replace(state.clone()).filter(|_| state.token == self.token);
        self.once(before.map(|before| FailureReport::between(&before, state)).unwrap_or_default())
    }

    /// The job was removed, and has retired.
    pub(crate) fn on_retirement(&self) -> Vec<FailureReport> {
        self.known.as_ref().map(FailureReport::of_removed).unwrap_or_default()
    }

    /// The term is over, and `job` is [closed](JobTerm::on_term_over).
    ///
    /// What only this process knows is told at once, since the table may be unreachable for long. An interruption can
    /// wait until the record shows who has to tell of it, unless `is_leaving` says that the process may end before that.
    pub(crate) fn on_term_end(
        &mut self,
        job: &JobTerm,
        control: &JobControl,
        is_leaving: bool,
        now: Timestamp,
    ) -> TermSummary {
        let Some(mut state) = self.known.clone() else { return TermSummary::default() };
        let mut summary = TermSummary { has_unrecorded_results: self.is_in_doubt, ..TermSummary::default() };
        // What the record would get if the table answered.
        let mut job = job.clone();
        job.on_record(Some(state.clone()), now);
        loop {
            let next = match job.next(control, now) {
                JobStep::Write(next) => *next,
                JobStep::Abort(_) => continue,
                _ => break,
            };
            let successes =
                StateDiff::between(&state, &next).ended.into_iter().filter(|run| run.outcome == RunOutcome::Succeeded);
            summary.successes.extend(successes.map(|run| run.occurrence));
            let can_wait = |report: &FailureReport| matches!(report.cause, FailureCause::Interrupted(_)) && !is_leaving;
            summary
                .failures
                .extend(FailureReport::between(&state, &next).into_iter().filter(|report| !can_wait(report)));
            summary.has_unrecorded_results = true;
            job.on_record(Some(next.clone()), now);
            state = next;
        }
        if job.is_removed() {
            summary.failures.extend(FailureReport::of_removed(&state));
        }
        summary.failures = self.once(summary.failures);
        self.told.extend(summary.failures.iter().cloned());
        if is_leaving {
            summary.failures.extend(self.give_up());
        }
        summary
    }

    /// This process will not learn what has become of its writes.
    pub(crate) fn give_up(&mut self) -> Vec<FailureReport> {
        self.is_in_doubt = false;
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        let failures = self.once(unconfirmed);
        self.told.extend(failures.iter().cloned());
        failures
    }

    fn once(&self, mut failures: Vec<FailureReport>) -> Vec<FailureReport> {
        failures.retain(|report| !self.told.iter().any(|told| told.is_same(report)));
        failures
    }
}
