//! Why and when a lease ended, as its holder records it with the release.

use crate::protocol::EndReason;

/// The reason in a record whose claim was taken back.
pub(super) const WITHDRAWN: &str = "withdrawn";

/// The reason in a record that was released after the death of its holder.
pub(super) const CRASHED: &str = "crashed";

/// The end of a lease, by the clock of its holder.
#[derive(Debug, Clone)]
pub(crate) struct RecordedEnd {
    /// `None`: the claim was taken back, and its caller never had the lock.
    pub(crate) reason: Option<EndReason>,
    pub(crate) at: String,
}

impl RecordedEnd {
    pub(super) fn reason_text(&self) -> &'static str {
        self.reason.map_or(WITHDRAWN, EndReason::as_str)
    }
}

/// The reason with this name. `None` also for the reason of a newer version.
pub(in crate::store) fn end_reason(text: &str) -> Option<EndReason> {
    EndReason::ALL.iter().copied().find(|reason| reason.as_str() == text)
}
