//! What all handles of one acquisition share.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::control::ControlSender;
use super::record_content::RecordContent;
use super::state::LeaseState;
use crate::error::{Error, ErrorKind};
use crate::store::Key;

/// What all handles of one acquisition share. Dropping the last handle releases the lock.
pub(crate) struct HeldLease {
    pub(crate) key: Key,
    pub(crate) state: Arc<LeaseState>,
    pub(crate) control: Arc<ControlSender>,
    /// Swapped, never changed in place: users that copy it in a loop do not block the keeper (R10).
    pub(crate) content: Arc<ArcSwap<RecordContent>>,
    /// Whether the record that was claimed guarantees that the token is new (R6).
    pub(crate) token_trusted: bool,
}

impl std::fmt::Debug for HeldLease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HeldLease").field("key", &self.key).field("state", &self.state).finish_non_exhaustive()
    }
}

pub(crate) fn not_held() -> Error {
    Error::new(ErrorKind::NotHeld, "the lock is not held any more: acquire it again")
}
