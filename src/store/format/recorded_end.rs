//! Why and when a lease ended, as its holder records it with the release.

use crate::protocol::EndReason;

/// The `endReason` of a record whose claim was taken back.
pub(super) const WITHDRAWN: &str = "withdrawn";

/// The `endReason` of a record that was released after the death of its holder.
pub(super) const CRASHED: &str = "crashed";

/// Why and when a lease ended.
#[derive(Debug, Clone)]
pub(crate) struct RecordedEnd {
    /// `None` if the claim was taken back, so that its caller never had the lock.
    pub(crate) reason: Option<EndReason>,
    /// The time of the end, by the holder's wall clock.
    pub(crate) at: String,
}

impl RecordedEnd {
    pub(super) fn reason_text(&self) -> &'static str {
        self.reason.map_or(WITHDRAWN, EndReason::as_str)
    }
}

/// Parses an `endReason`. `None` if the text names no [`EndReason`], for example because a newer release wrote it.
pub(in crate::store) fn end_reason(text: &str) -> Option<EndReason> {
    EndReason::ALL.iter().copied().find(|reason| reason.as_str() == text)
}
