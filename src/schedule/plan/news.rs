//! What has become of a job's runs between two states of its record.

use super::job_state::{JobState, Missed, PastRun};
use super::occurrence::Occurrence;

/// The difference between two states. It follows from the records alone, so a write whose response was lost is reported
/// like any other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct News {
    pub(crate) ended: Vec<PastRun>,
    /// Runs whose attempt is over, and that wait for the next one.
    pub(crate) retried: Vec<Occurrence>,
    pub(crate) missed: Vec<(Missed, u64)>,
}

impl News {
    pub(crate) fn between(before: &JobState, after: &JobState) -> Self {
        let ended = after.past.iter().filter(|run| !before.past.contains(run)).cloned().collect();
        let waiting = |state: &JobState| -> Vec<Occurrence> {
            state.open.iter().filter(|run| !run.is_in_progress()).map(|run| run.occurrence).collect()
        };
        let waited = waiting(before);
        let retried = waiting(after).into_iter().filter(|run| !waited.contains(run)).collect();
        let number = |why: Missed| after.totals.missed(why).saturating_sub(before.totals.missed(why));
        let missed = Missed::ALL.into_iter().map(|why| (why, number(why))).filter(|(_, number)| *number > 0).collect();
        Self { ended, retried, missed }
    }
}
