//! Reads and writes one job's record, and reports the changes that the record shows.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::failure::{FailureCallback, LocalResult};
use super::job_clock::JobClock;
use super::job_telemetry::JobTelemetry;
use super::plan::{FailureReport, FailureTracker, JobState, JobTerm, Occurrence, Timetable};
use crate::error::Error;
use crate::lock::Document;
use crate::protocol::{Consistency, EndReason, Version};
use crate::store::Versioned;
use crate::work::Outcome;

/// One leader's access to the record of one job. Each record that a read or write returns is passed to `telemetry`,
/// `failure_tracker` and `job_term`.
pub(super) struct JobRecord {
    pub(super) job_name: String,
    pub(super) fencing_token: u64,
    pub(super) timetable: Timetable,
    pub(super) document: Document<JobState>,
    /// The version of the record that was last passed to `job_term`. The next write is conditional on this version.
    pub(super) version: Option<Version>,
    pub(super) job_term: JobTerm,
    pub(super) failure_tracker: FailureTracker,
    /// The outcomes of attempts and background work whose end the record does not show yet. They are kept so that
    /// `on_failure` gets the original error.
    pub(super) outcomes: BTreeMap<Occurrence, Outcome>,
    /// Why this leader's term has ended, if it has.
    pub(super) end_reason: Option<EndReason>,
    pub(super) clock: JobClock,
    pub(super) telemetry: JobTelemetry,
    pub(super) on_failure: FailureCallback,
}

impl JobRecord {
    /// Returns a copy that can outlive the job's driver. The outcomes can't be cloned, so they move to the copy.
    pub(super) fn take(&mut self) -> Self {
        Self {
            job_name: self.job_name.clone(),
            fencing_token: self.fencing_token,
            timetable: self.timetable.clone(),
            document: self.document.clone(),
            version: self.version.clone(),
            job_term: self.job_term.clone(),
            failure_tracker: self.failure_tracker.clone(),
            outcomes: std::mem::take(&mut self.outcomes),
            end_reason: self.end_reason,
            clock: self.clock.clone(),
            telemetry: self.telemetry.clone(),
            on_failure: self.on_failure.clone(),
        }
    }

    pub(super) async fn read(&mut self) -> Result<(), Error> {
        let stored = self.document.read(Consistency::Strong).await?;
        self.on_record(stored);
        Ok(())
    }

    /// Replaces the record, unless another write came first. Such a conflict is no error: DynamoDB returns the current
    /// record, and `job_term` plans again from that record.
    pub(super) async fn write(&mut self, state: JobState) -> Result<(), Error> {
        self.failure_tracker.on_write(&state);
        let stored = match self.document.replace(self.version.clone(), state).await? {
            Ok(written) => Some(written),
            Err(current) => current,
        };
        self.on_record(stored);
        Ok(())
    }

    fn on_record(&mut self, stored: Option<Versioned<JobState>>) {
        let (version, state) = stored.map(|stored| (stored.version, stored.content)).unzip();
        self.version = version;

        if let Some(state) = &state {
            // Skip telemetry for a record with a larger fencing token, because the later leader reports its own writes.
            let is_replaced = state.token > self.fencing_token;
            if !is_replaced {
                self.update_telemetry(state);
            }

            let failures = self.failure_tracker.on_record(state);
            if is_replaced {
                self.telemetry.failures_unconfirmed(&failures);
            }
            self.call_on_failure(failures);

            self.outcomes.retain(|occurrence, _| {
                let is_running = state.open.iter().any(|run| run.occurrence == *occurrence && run.is_in_progress());
                is_running || state.background.iter().any(|work| work.0 == *occurrence)
            });
        }

        self.job_term.on_record(state, self.clock.now());
    }

    /// Updates the job's gauges from `state`, and logs what has changed since the previous record.
    pub(super) fn update_telemetry(&self, state: &JobState) {
        let next_due = if state.gaps.is_empty() {
            self.timetable.next_after(state.decided)
        } else {
            self.timetable.without_gaps(&state.gaps).next_after(state.decided)
        };
        self.telemetry.record_seen(self.failure_tracker.last_record(), state, next_due, self.ahead_until(state));
    }

    /// If a leader whose clock was ahead has written `state`, returns the time until which the job will not run.
    pub(super) fn ahead_until(&self, state: &JobState) -> Option<Timestamp> {
        state.ahead_until(&self.timetable, self.clock.now())
    }

    /// Logs failures that this process has not seen in the record, and passes them to `on_failure`.
    pub(super) fn report_unconfirmed(&mut self, failures: Vec<FailureReport>) {
        self.telemetry.failures_unconfirmed(&failures);
        self.call_on_failure(failures);
    }

    /// Calls the user's `on_failure` for each report.
    fn call_on_failure(&mut self, failures: Vec<FailureReport>) {
        for report in failures {
            // A missed occurrence had no attempt, and so has no outcome.
            let outcome = if report.attempts > 0 { self.outcomes.remove(&report.occurrence) } else { None };
            let local = outcome.map(|outcome| LocalResult { outcome, end_reason: self.end_reason });
            self.on_failure.call(&self.job_name, report, local);
        }
    }
}
