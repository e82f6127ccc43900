//! Decides which leader reports a failed run or a missed occurrence to the user, and when (S10).
//!
//! A failure is reported by the leader whose write records it, so that two leaders do not report the same failure. A
//! term can end before its leader knows whether such a write was applied. The next leader may then find the failure in
//! the record, and assume that it has been reported. So the first leader reports it anyway, unless the record proves
//! that the write was not applied. In doubt, a failure is reported twice rather than never.

use jiff::Timestamp;

use super::control_record::JobControl;
use super::job_state::{JobState, LastFailure, MissReason, RunOutcome};
use super::job_term::{JobStep, JobTerm};
use super::occurrence::Occurrence;
use super::state_diff::StateDiff;

/// A run that has not succeeded, or a series of missed occurrences, to be passed to the user's failure callback.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailureReport {
    /// The occurrence of the run, or the latest of the missed occurrences.
    pub(crate) occurrence: Occurrence,
    /// The [former name](super::OpenRun::former_name) of the job, which the run's id has kept.
    pub(crate) former_name: Option<String>,
    pub(crate) cause: FailureCause,
    pub(crate) attempts: u32,
    pub(crate) host: Option<String>,
    /// The latest error message in the job's record.
    pub(crate) reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureCause {
    /// The run's last attempt has failed.
    Failed,
    /// The run was interrupted. The timestamp is the end time that the record shows for the run.
    Interrupted(Timestamp),
    /// The run has succeeded, but work that it left running in the background was stopped before it finished.
    Background,
    /// The run needs another attempt, but will not get one because its job was removed.
    Removed { has_failed: bool },
    /// `number` occurrences were missed, which raises the job's count for the reason `why` to `total`.
    Missed { why: MissReason, number: u64, total: u64 },
}

impl FailureReport {
    /// Returns the failures that are recorded by a write that replaces `before` with `after`.
    pub(crate) fn between(before: &JobState, after: &JobState) -> Vec<Self> {
        let StateDiff { ended, stopped, missed, .. } = StateDiff::between(before, after);
        let report_run = |occurrence, attempts, cause| {
            let host = after.failed.as_ref().and_then(|LastFailure(_, host, _)| host.clone());
            let former_name = before.open_run(occurrence).and_then(|run| run.former_name.clone());
            Self { occurrence, former_name, cause, attempts, host, reason: after.failure.clone() }
        };

        let mut reports = Vec::new();
        for run in ended {
            let cause = match run.outcome {
                RunOutcome::Failed => FailureCause::Failed,
                RunOutcome::Interrupted => FailureCause::Interrupted(run.ended),
                RunOutcome::Succeeded | RunOutcome::Cancelled => continue,
            };
            reports.push(report_run(run.occurrence, run.attempts, cause));
        }

        for work in stopped {
            reports.push(report_run(work.occurrence(), work.attempts(), FailureCause::Background));
        }

        for (why, number) in missed {
            // Occurrences that a pause or a new timetable drops are missed on purpose, so they are not reported.
            if matches!(why, MissReason::Late | MissReason::Overlap) {
                reports.push(Self {
                    occurrence: Occurrence::Scheduled(after.last_missed(why).unwrap_or(after.decided)),
                    former_name: None,
                    cause: FailureCause::Missed { why, number, total: after.totals.missed(why) },
                    attempts: 0,
                    host: None,
                    reason: None,
                });
            }
        }
        reports
    }

    /// Returns the unfinished runs and background work of a removed job, once none of its work is in progress. The
    /// job's record is not changed, because the job continues from that record if it is added again.
    pub(crate) fn of_removed(state: &JobState) -> Vec<Self> {
        let open_runs = state.open.iter().map(|run| Self {
            occurrence: run.occurrence,
            former_name: run.former_name.clone(),
            cause: FailureCause::Removed { has_failed: state.has_failed(run) },
            attempts: run.attempt,
            host: state.host.clone(),
            reason: state.failure.clone(),
        });
        let background = state.background.iter().map(|work| Self {
            occurrence: work.occurrence(),
            former_name: None,
            cause: FailureCause::Background,
            attempts: work.attempts(),
            host: state.host.clone(),
            reason: None,
        });
        open_runs.chain(background).collect()
    }

    /// Whether both reports are about the same run, or about occurrences that were missed for the same reason.
    fn is_duplicate_of(&self, other: &Self) -> bool {
        match (self.cause, other.cause) {
            (FailureCause::Missed { why, .. }, FailureCause::Missed { why: other, .. }) => why == other,
            (FailureCause::Missed { .. }, _) | (_, FailureCause::Missed { .. }) => false,
            _ => self.occurrence == other.occurrence,
        }
    }

    /// Whether `later`, a record that a later leader has written, proves that this leader's write of the failure was
    /// not applied.
    fn is_disproved_by(&self, later: &JobState) -> bool {
        // The job was renamed, and `later` is only the tombstone under its old name. A tombstone has no history of
        // runs, so it proves nothing.
        if later.has_moved {
            return false;
        }

        match self.cause {
            FailureCause::Interrupted(at) => {
                let is_open = later.open_run(self.occurrence).is_some();
                is_open || later.past.iter().any(|run| run.occurrence == self.occurrence && run.ended != at)
            }
            FailureCause::Background => later.has_background(self.occurrence),
            FailureCause::Missed { why, total, .. } => later.totals.missed(why) < total,
            // A later leader can't find out about these failures by itself, so this leader must report them.
            FailureCause::Failed | FailureCause::Removed { .. } => false,
        }
    }
}

/// Watches one leader's reads and writes of one job's record, and returns the failures that this leader must report.
#[derive(Debug, Clone)]
pub(crate) struct FailureTracker {
    /// The fencing token of this leader.
    token: u64,
    /// The latest known state of the record, ignoring states that later leaders have written.
    last_record: Option<JobState>,
    /// Whether a write has been sent that may still replace `last_record`.
    has_unconfirmed_write: bool,
    /// The failures that the unconfirmed writes would record.
    unconfirmed: Vec<FailureReport>,
    /// The failures that were reported at the end of the term, before the record showed them. They must not be reported
    /// again.
    reported_early: Vec<FailureReport>,
}

/// The results of a job that are still to be reported or recorded when the leader's term is over.
#[derive(Debug, Default)]
pub(crate) struct TermSummary {
    pub(crate) failures: Vec<FailureReport>,
    /// The successful runs that the record may not show yet.
    pub(crate) successes: Vec<Occurrence>,
    /// Whether the record may lack results that only this process knows. The caller should then keep executing the
    /// job's steps after the term, so that the results are written.
    pub(crate) has_unrecorded_results: bool,
}

impl FailureTracker {
    pub(crate) fn new(token: u64) -> Self {
        Self {
            token,
            last_record: None,
            has_unconfirmed_write: false,
            unconfirmed: Vec::new(),
            reported_early: Vec::new(),
        }
    }

    pub(crate) fn last_record(&self) -> Option<&JobState> {
        self.last_record.as_ref()
    }

    /// Remembers the failures that `next` would record. Call this before sending the write.
    pub(crate) fn on_write(&mut self, next: &JobState) {
        self.has_unconfirmed_write = true;

        let Some(last_record) = &self.last_record else { return };
        for report in FailureReport::between(last_record, next) {
            self.unconfirmed.retain(|earlier| !earlier.is_duplicate_of(&report));
            self.unconfirmed.push(report);
        }
    }

    /// Takes the state that a read or a write has returned, and returns the failures to report now.
    pub(crate) fn on_record(&mut self, state: &JobState) -> Vec<FailureReport> {
        if state.token > self.token {
            self.unconfirmed.retain(|report| !report.is_disproved_by(state));
            return self.give_up();
        }
        if self.last_record.as_ref() == Some(state) {
            // The record has not changed, so a write that is still in flight can be applied later.
            return Vec::new();
        }

        self.has_unconfirmed_write = false;
        self.unconfirmed.clear();
        match self.last_record.replace(state.clone()) {
            Some(before) if state.token == self.token => self.without_reported(FailureReport::between(&before, state)),
            _ => Vec::new(),
        }
    }

    /// Returns the unfinished work of a removed job, after the job has [retired](JobStep::Retire): none of its work is
    /// in progress, and all results are recorded.
    pub(crate) fn on_retirement(&self) -> Vec<FailureReport> {
        self.last_record.as_ref().map(FailureReport::of_removed).unwrap_or_default()
    }

    /// Returns the results to report at the end of the term. Call [`JobTerm::on_term_over`] on `job` first.
    ///
    /// Failures that only this process knows are reported immediately, because the table may stay unreachable for a
    /// long time. The next leader can detect an interrupted run too, so that report waits until the record shows which
    /// leader is responsible. It does not wait if `is_leaving` is set, because the process may exit first.
    pub(crate) fn on_term_end(
        &mut self,
        job: &JobTerm,
        control: &JobControl,
        is_leaving: bool,
        now: Timestamp,
    ) -> TermSummary {
        let Some(mut state) = self.last_record.clone() else { return TermSummary::default() };
        let mut summary = TermSummary { has_unrecorded_results: self.has_unconfirmed_write, ..TermSummary::default() };

        // Simulate the remaining writes on a copy of the job, to find out which results they would record.
        let mut job = job.clone();
        job.on_record(Some(state.clone()), now);
        loop {
            let next = match job.next(control, now) {
                JobStep::Write(next) => *next,
                JobStep::Abort(_) => continue,
                _ => break,
            };
            summary.has_unrecorded_results = true;

            for run in StateDiff::between(&state, &next).ended {
                if run.outcome == RunOutcome::Succeeded {
                    summary.successes.push(run.occurrence);
                }
            }
            for report in FailureReport::between(&state, &next) {
                let can_wait = matches!(report.cause, FailureCause::Interrupted(_)) && !is_leaving;
                if !can_wait {
                    summary.failures.push(report);
                }
            }

            job.on_record(Some(next.clone()), now);
            state = next;
        }
        if job.is_removed() {
            summary.failures.extend(FailureReport::of_removed(&state));
        }

        summary.failures = self.without_reported(summary.failures);
        self.reported_early.extend(summary.failures.iter().cloned());
        if is_leaving {
            summary.failures.extend(self.give_up());
        }
        summary
    }

    /// Returns the failures of all unconfirmed writes. Call this when the process can no longer learn whether those
    /// writes were applied.
    pub(crate) fn give_up(&mut self) -> Vec<FailureReport> {
        self.has_unconfirmed_write = false;
        let unconfirmed = std::mem::take(&mut self.unconfirmed);

        let failures = self.without_reported(unconfirmed);
        self.reported_early.extend(failures.iter().cloned());
        failures
    }

    fn without_reported(&self, mut failures: Vec<FailureReport>) -> Vec<FailureReport> {
        failures.retain(|report| !self.reported_early.iter().any(|earlier| earlier.is_duplicate_of(report)));
        failures
    }
}
