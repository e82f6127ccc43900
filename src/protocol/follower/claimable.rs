//! The proof that each claim needs.

use crate::protocol::types::Version;

/// Proof that a record may be claimed (R2), with a fencing token above all that were seen in that record (R6).
///
/// A [`Holder`](crate::protocol::Holder) can be made only from a `Claimable`, which only an
/// [`Observation`](super::Observation) can make. So the code that waits, queues and paces can delay a claim, but cannot
/// claim a version that was not seen released or expired. The proof never becomes outdated, because the claim is
/// conditional on that version.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Claimable {
    expected: Option<Version>,
    fencing_token: u64,
}

impl Claimable {
    /// Visible only in the module `follower`, so that no other code can forge the proof.
    pub(super) fn new(expected: Option<Version>, fencing_token: u64) -> Self {
        Self { expected, fencing_token }
    }

    /// The version that the claim replaces. `None` if the claim creates the record, on the condition that there is
    /// none.
    pub(crate) fn expected(&self) -> Option<&Version> {
        self.expected.as_ref()
    }

    pub(crate) fn fencing_token(&self) -> u64 {
        self.fencing_token
    }

    /// The same claim with a fencing token above `seen`. No method lowers the fencing token.
    pub(crate) fn above(self, seen: u64) -> Self {
        Self { fencing_token: self.fencing_token.max(seen.saturating_add(1)), ..self }
    }
}
