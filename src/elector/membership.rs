//! The state of an [`ElectorSet`](crate::ElectorSet), and how a new elector joins the set.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio_util::sync::CancellationToken;

use super::status_publisher::MergedBuffer;
use super::{Elector, Inner};
use crate::lock::LockClient;

/// The state that the clones of an [`ElectorSet`](crate::ElectorSet) share with the builders of its members.
pub(super) struct Group {
    pub(super) locks: LockClient,
    pub(super) transitions: MergedBuffer,
    pub(super) members: Mutex<Vec<Weak<Inner>>>,
    /// Ends the task of `shutdown_on_signal`. Cancelled when the set is shut down or dropped.
    pub(super) closing: CancellationToken,
}

impl Group {
    pub(super) fn members(&self) -> MutexGuard<'_, Vec<Weak<Inner>>> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

/// The set that an `ElectorBuilder` adds its elector to.
pub(super) struct Membership(pub(super) Arc<Group>);

impl Membership {
    pub(super) fn transitions(&self) -> MergedBuffer {
        self.0.transitions.clone()
    }

    pub(super) fn join(self, elector: &Elector) {
        let mut members = self.0.members();
        members.retain(|member| member.strong_count() > 0);
        members.push(Arc::downgrade(&elector.inner));
    }
}
