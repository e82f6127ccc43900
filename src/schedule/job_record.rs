//! The record of one job in the hands of one leader: its requests, and whom it tells of what they show.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::failure::FailureCallback;
use super::job_clock::JobClock;
use super::job_telemetry::JobTelemetry;
use super::plan::{FailureReport, FailureTracker, JobState, JobTerm, Occurrence, Timetable};
use crate::error::Error;
use crate::lock::Document;
use crate::protocol::{Consistency, Version};
use crate::store::Versioned;
use crate::work::Outcome;

pub(super) struct JobRecord {
    pub(super) name: String,
    /// The fencing token of the leader.
    pub(super) token: u64,
    pub(super) timetable: Timetable,
    pub(super) record: Document<JobState>,
    /// The version of the record that `job` knows.
    pub(super) version: Option<Version>,
    pub(super) job: JobTerm,
    pub(super) failure_tracker: FailureTracker,
    /// How attempts and background work have ended, until the record shows it.
    pub(super) outcomes: BTreeMap<Occurrence, Outcome>,
    pub(super) clock: JobClock,
    pub(super) reporter: JobTelemetry,
    pub(super) on_failure: FailureCallback,
}

impl JobRecord {
    /// Moves the contents to a value that can outlive the term.
    pub(super) fn take(&mut self) -> Self {
        Self {
            name: self.name.clone(),
            token: self.token,
            timetable: self.timetable.clone(),
            record: self.record.clone(),
            version: self.version.clone(),
            job: self.job.clone(),
            failure_tracker: self.failure_tracker.clone(),
            outcomes: std::mem::take(&mut self.outcomes),
            clock: self.clock.clone(),
            reporter: self.reporter.clone(),
            on_failure: self.on_failure.clone(),
        }
    }

    pub(super) async fn read(&mut self) -> Result<(), Error> {
        let stored = self.record.read(Consistency::Strong).await?;
        self.known(stored);
        Ok(())
    }

    pub(super) async fn write(&mut self, state: JobState) -> Result<(), Error> {
        self.failure_tracker.on_write(&state);
        let written = self.record.replace(self.version.clone(), state).await?;
        self.known(written.map_or_else(|other| other, Some));
        Ok(())
    }

    fn known(&mut self, stored: Option<Versioned<JobState>>) {
        let (version, state) = stored.map(|stored| (stored.version, stored.content)).unzip();
        self.version = version;
        if let Some(state) = &state {
            // What the next leader has written is its own news.
            if state.token <= self.token {
                self.report(state);
            }
            let failures = self.failure_tracker.on_record(state);
            self.tell(failures);
            let is_running = |run| state.open.iter().any(|open| open.occurrence == run && open.is_in_progress());
            self.outcomes.retain(|run, _| is_running(*run) || state.background.iter().any(|work| work.0 == *run));
        }
        self.job.on_record(state, self.clock.now());
    }

    /// Gives this record to metrics and traces.
    pub(super) fn report(&self, state: &JobState) {
        let next = match &state.gaps[..] {
            [] => self.timetable.next_after(state.decided),
            gaps => self.timetable.without_gaps(gaps).next_after(state.decided),
        };
        self.reporter.changed(self.failure_tracker.last_record(), state, next, self.ahead_until(state));
    }

    pub(super) fn ahead_until(&self, state: &JobState) -> Option<Timestamp> {
        state.ahead_until(&self.timetable, self.clock.now())
    }

    pub(super) fn tell(&mut self, failures: Vec<FailureReport>) {
        for report in failures {
            // Missed occurrences have had no attempt.
            let attempt = if report.attempts > 0 { self.outcomes.remove(&report.occurrence) } else { None };
            self.on_failure.tell(&self.name, report, attempt);
        }
    }
}
