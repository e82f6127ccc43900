//! What has become of a job's runs between two states of its record.

use super::job_state::{Background, JobState, MissReason, OpenRun, PastRun};

/// The difference between two states. It follows from the records alone, so a write whose response was lost is reported
/// like any other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StateDiff {
    pub(crate) ended: Vec<PastRun>,
    /// Runs that had succeeded, and whose background work was stopped.
    pub(crate) stopped: Vec<Background>,
    /// Runs whose attempt is over, and that wait for the next one.
    pub(crate) retried: Vec<OpenRun>,
    pub(crate) missed: Vec<(MissReason, u64)>,
}

impl StateDiff {
    pub(crate) fn between(before: &JobState, after: &JobState) -> Self {
        // The outcome of a run changes if its background work is stopped.
        let key = |run: &PastRun| (run.occurrence, run.attempts, run.started, run.ended);
        let is_new = |run: &&PastRun| before.past.iter().all(|old| key(old) != key(run));
        let ended = after.past.iter().filter(is_new).cloned().collect();
        let has_lost_success = after.totals.succeeded < before.totals.succeeded;
        let is_stopped = |work: &&Background| has_lost_success && !after.background.contains(work);
        let stopped = before.background.iter().filter(is_stopped).copied().collect();
        let was_waiting = |run: &OpenRun| before.open_run(run.occurrence).is_some_and(|old| !old.is_in_progress());
        let retried = after.open.iter().filter(|run| !run.is_in_progress() && !was_waiting(run)).cloned().collect();
        let number = |why: MissReason| after.totals.missed(why).saturating_sub(before.totals.missed(why));
        let missed =
            MissReason::ALL.into_iter().map(|why| (why, number(why))).filter(|(_, number)| *number > 0).collect();
        Self { ended, stopped, retried, missed }
    }
}
