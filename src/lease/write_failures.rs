//! Tracks whether the writes of a lease fail. DynamoDB throttles and denies writes apart from reads, so a successful
//! read proves no recovery.

use super::event::{FailedRequest, LeaseEvent};
use crate::error::ErrorKind;
use crate::protocol::Moment;

#[derive(Debug, Default)]
pub(crate) struct WriteFailures {
    /// When the first write failed after the last sign that writes work.
    since: Option<Moment>,
}

impl WriteFailures {
    pub(crate) fn since(&self) -> Option<Moment> {
        self.since
    }

    /// Forgets the failures. Call this when the table has applied a write of another process.
    pub(crate) fn end(&mut self) {
        self.since = None;
    }

    /// Updates the state from an event. `now` is called only for a failure.
    pub(crate) fn note(&mut self, event: &LeaseEvent<'_>, now: impl FnOnce() -> Moment) {
        match event {
            LeaseEvent::Failed { request: FailedRequest::Heartbeat | FailedRequest::ClaimOrRelease, .. } => {
                self.since.get_or_insert_with(now);
            }
            // Reads fail too, so this is a general outage, and any response shows its end.
            LeaseEvent::Failed { error, request: FailedRequest::Read } if error.kind() == ErrorKind::Unavailable => {
                self.since = None;
            }
            // The table has applied a write, or has checked the condition of a probe.
            LeaseEvent::StoreResponded { has_written: true } | LeaseEvent::MayClaim(None) => self.since = None,
            _ => {}
        }
    }
}
