//! Compares two states of a job's record, to find the runs that have ended and the occurrences that were missed.

use super::job_state::{Background, JobState, MissReason, OpenRun, PastRun};

/// The difference between two states of a job's record. It is computed from the states alone, so that a write whose
/// response was lost is reported like any other write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StateDiff {
    pub(crate) ended: Vec<PastRun>,
    /// Runs that had succeeded and left work running in the background, which has now been stopped before it finished.
    pub(crate) stopped: Vec<Background>,
    /// Runs that have ended an attempt and now wait for a retry.
    pub(crate) retried: Vec<OpenRun>,
    /// The number of newly missed occurrences for each reason.
    pub(crate) missed: Vec<(MissReason, u64)>,
}

impl StateDiff {
    pub(crate) fn between(before: &JobState, after: &JobState) -> Self {
        // The key leaves out the outcome, which changes from succeeded to interrupted if work that the run left in the
        // background is stopped later. Such a run must not count as a new run.
        let key = |run: &PastRun| (run.occurrence, run.attempts, run.started, run.ended);
        let is_new = |run: &&PastRun| before.past.iter().all(|old| key(old) != key(run));
        let ended = after.past.iter().filter(is_new).cloned().collect();

        // Background work also leaves the record when it finishes, but only stopped work lowers the count of successes.
        let stopped = if after.totals.succeeded < before.totals.succeeded {
            before.background.iter().filter(|work| !after.background.contains(work)).copied().collect()
        } else {
            Vec::new()
        };

        let was_waiting = |run: &OpenRun| before.open_run(run.occurrence).is_some_and(|old| !old.is_in_progress());
        let retried = after.open.iter().filter(|run| !run.is_in_progress() && !was_waiting(run)).cloned().collect();

        let mut missed = Vec::new();
        for reason in MissReason::ALL {
            let count = after.totals.missed(reason).saturating_sub(before.totals.missed(reason));
            if count > 0 {
                missed.push((reason, count));
            }
        }

        Self { ended, stopped, retried, missed }
    }
}
