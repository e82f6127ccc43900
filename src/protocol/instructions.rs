//! What operators write into a record, beside the lease (R15).
//!
//! They write it without a new version, so it moves no deadline of the holder and no wait of a follower. The next claim
//! removes all but a pause. So what a holder finds under a version of its own was written during its own term.

use std::sync::Arc;
use std::time::Duration;

use super::truncated::Truncated;

/// For how long the others let the successor of a term go first, at most. The record can't make it longer.
const MAX_YIELD: Duration = Duration::from_secs(2);

/// What an operator has written into a record: a request to step down, a nomination or a pause.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct Instruction {
    /// Identifies the instruction.
    pub id: String,
    /// Who has written it.
    pub by: String,
    /// Why, if they said so.
    pub reason: Option<String>,
    /// When, by the wall clock of their machine.
    pub at: String,
    /// The candidate that is to lead next. In a nomination, it is any name of it; once it has accepted, its owner name.
    pub candidate: Option<String>,
    /// Whether the leader is to step down at once, instead of announcing its end first.
    pub at_once: bool,
}

impl std::fmt::Debug for Instruction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Instruction")
            .field("id", &Truncated(&self.id))
            .field("by", &Truncated(&self.by))
            .field("reason", &self.reason.as_deref().map(Truncated))
            .field("at", &Truncated(&self.at))
            .field("candidate", &self.candidate.as_deref().map(Truncated))
            .field("at_once", &self.at_once)
            .finish()
    }
}

/// The instructions in a record.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct Instructions {
    /// The holder is to step down.
    pub(crate) step_down: Option<Instruction>,
    /// A candidate is to lead next, if it is ready. It then writes `step_down` itself.
    pub(crate) nomination: Option<Instruction>,
    /// Nobody claims the record.
    pub(crate) pause: Option<Instruction>,
    /// How many times it was paused.
    pub(crate) pauses: u64,
}

/// The names under which a candidate can be nominated.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct CandidateNames {
    /// Unique: the owner name in its records.
    pub(crate) owner: Arc<str>,
    /// The one that people know, such as the name of its host. Several candidates may share it.
    pub(crate) id: Arc<str>,
}

impl CandidateNames {
    pub(super) fn include(&self, name: &str) -> bool {
        *self.owner == *name || *self.id == *name
    }
}

/// How long a candidate with this poll period lets a successor go first.
pub(super) fn yields_for(poll_interval: Duration) -> Duration {
    poll_interval.saturating_mul(2).min(MAX_YIELD)
}
