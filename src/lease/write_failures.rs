//! Whether the writes of a lease fail. DynamoDB throttles and denies them apart from reads, so a read proves no recovery.

use super::event::{FailedRequest, LeaseEvent};
use crate::error::ErrorKind;
use crate::protocol::Moment;

#[derive(Debug, Default)]
pub(crate) struct WriteFailures {
    /// The first failure since the last sign that writes work.
    since: Option<Moment>,
}

impl WriteFailures {
    pub(crate) fn since(&self) -> Option<Moment> {
        self.since
    }

    /// The table has taken the write of another process.
    pub(crate) fn end(&mut self) {
        self.since = None;
    }

    /// `now` is called only for a failure.
    pub(crate) fn note(&mut self, event: &LeaseEvent<'_>, now: impl FnOnce() -> Moment) {
        match event {
            LeaseEvent::Failed { request: FailedRequest::Heartbeat | FailedRequest::ClaimOrRelease, .. } => {
                self.since.get_or_insert_with(now);
            }
            // Reads fail too, so this is an outage, which ends with the first answer.
            LeaseEvent::Failed { error, request: FailedRequest::Read } if error.kind() == ErrorKind::Unavailable => {
                self.since = None;
            }
            // The table has applied a write, or has checked the condition of a probe.
            LeaseEvent::StoreResponded { has_written: true } | LeaseEvent::MayClaim(None) => self.since = None,
            _ => {}
        }
    }
}
