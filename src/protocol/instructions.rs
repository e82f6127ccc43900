//! What operators write into a record, beside the lease (R15).
//!
//! An instruction is written without a new version, so it moves neither the holder's deadline nor a follower's wait.
//! The next claim removes all instructions but a pause. So if a holder finds a request to step down beside a version of
//! its own, that request was written during its own term.

use std::sync::Arc;
use std::time::Duration;

use super::truncated::Truncated;

/// The longest time for which other candidates let a nominated successor go first. Nothing in the record can extend it.
const MAX_HEAD_START: Duration = Duration::from_secs(2);

/// What an operator has written into a record: a request to step down, a nomination or a pause.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct Instruction {
    /// Identifies the instruction.
    pub id: String,
    /// Who has written the instruction.
    pub by: String,
    /// The reason that the operator has given, if any.
    pub reason: Option<String>,
    /// When the instruction was written, by the wall clock of the operator's machine.
    pub at: String,
    /// The candidate that is to lead next. A nomination has any of that candidate's names. Once the candidate has
    /// accepted, the request to step down has its owner name.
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
    /// A request that the holder step down.
    pub(crate) step_down: Option<Instruction>,
    /// A request that a certain candidate lead next. If that candidate is ready, it writes `step_down` itself.
    pub(crate) nomination: Option<Instruction>,
    /// While a pause is in the record, no candidate can claim the record.
    pub(crate) pause: Option<Instruction>,
    /// How many times the election has been paused.
    pub(crate) pauses: u64,
}

/// The names under which a candidate can be nominated.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct CandidateNames {
    /// The candidate's unique name, which it writes into the record as the owner.
    pub(crate) owner: Arc<str>,
    /// The name that people know, such as that of the candidate's host. Several candidates may share it.
    pub(crate) id: Arc<str>,
}

impl CandidateNames {
    pub(super) fn include(&self, name: &str) -> bool {
        *self.owner == *name || *self.id == *name
    }
}

/// How long a candidate with this poll interval lets a nominated successor go first.
pub(super) fn successor_head_start(poll_interval: Duration) -> Duration {
    poll_interval.saturating_mul(2).min(MAX_HEAD_START)
}
