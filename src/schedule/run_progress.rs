//! What a job's records say of a run for whose end an operator waits.

use super::job_status::RunStatus;
use super::plan::{JobControl, JobState, Occurrence};
use super::run::run_id;

pub(super) enum RunProgress {
    /// The run is open, or its trigger has yet to start it.
    Pending,
    /// The run's trigger is cancelled, but a leader that has not seen the cancellation may still start the run.
    AwaitsLeader,
    Ended(RunStatus),
    /// The job never had the run, or its record does not keep the result any more.
    Unknown,
}

impl RunProgress {
    pub(super) fn of(job: &str, run: Occurrence, state: &JobState, requested: &JobControl) -> Self {
        // Ids are compared, because a backfilled run has the same id as the scheduled run that it repeats.
        let id = run_id(job, run);
        let has_same_id = |other: Occurrence| run_id(job, other) == id;

        if state.open.iter().any(|open| has_same_id(open.occurrence)) {
            return Self::Pending;
        }
        if let Some(ended) = state.past_with_reasons().filter(|(past, _)| has_same_id(past.occurrence)).last() {
            return Self::Ended(RunStatus::past(ended));
        }

        // The job record does not have the run. A triggered run may not have started yet, or was withdrawn.
        let Occurrence::Triggered(trigger) = run else { return Self::Unknown };
        if state.is_withdrawn(trigger) {
            return Self::Ended(RunStatus::withdrawn(run, requested.abort.id));
        }
        if trigger <= state.served {
            return Self::Unknown;
        }
        if trigger > requested.abort.id {
            let is_requested = requested.requests.iter().any(|request| request.id == trigger);
            return if is_requested { Self::Pending } else { Self::Unknown };
        }

        let awaits_leader =
            requested.requests.iter().any(|request| request.id >= trigger && requested.abort.withdraws(request));
        if awaits_leader { Self::AwaitsLeader } else { Self::Ended(RunStatus::withdrawn(run, requested.abort.id)) }
    }

    pub(super) fn is_final(&self) -> bool {
        matches!(self, Self::Ended(_) | Self::Unknown)
    }

    pub(super) fn into_result(self) -> Option<RunStatus> {
        if let Self::Ended(result) = self { Some(result) } else { None }
    }
}
