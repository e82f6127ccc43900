//! The locks that a client holds, and what the handles of each share.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use super::control::ControlSender;
use super::record_content::RecordContent;
use super::state::LeaseState;
use crate::error::{Error, ErrorKind};
use crate::protocol::Moment;
use crate::store::Key;

/// A lock that this client holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldLock {
    /// Its key.
    pub key: Key,
    /// How long it stays valid if no further heartbeat succeeds.
    pub remaining: Duration,
    /// How long it has been held.
    pub held_for: Duration,
    /// Whether the last heartbeat failed.
    pub is_at_risk: bool,
}

#[derive(Debug)]
struct Entry {
    state: Arc<LeaseState>,
    /// The lease, of which a re-entrant acquisition gets another handle. Dangling for leaderships, which are unique.
    shared: Weak<HeldLease>,
}

type Entries = BTreeMap<Key, SmallVec<Entry, 1>>;

/// All acquisitions of a client whose release is not over. A key has several if an older one still drains.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    entries: Mutex<Entries>,
}

impl Registry {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock()
    }

    /// The number of keys.
    pub(super) fn count(&self) -> usize {
        self.entries().len()
    }

    pub(crate) fn add(&self, key: &Key, state: &Arc<LeaseState>, shared: Weak<HeldLease>) {
        self.entries().entry(key.clone()).or_default().push(Entry { state: Arc::clone(state), shared });
    }

    pub(crate) fn remove(&self, key: &Key, state: &Arc<LeaseState>) {
        let mut entries = self.entries();
        if let Some(of_key) = entries.get_mut(key) {
            of_key.retain(|entry| !Arc::ptr_eq(&entry.state, state));
            if of_key.is_empty() {
                entries.remove(key);
            }
        }
    }

    /// Another handle of the lock on `key`, if it is held and not ending.
    pub(crate) fn reenter(&self, key: &Key) -> Option<Arc<HeldLease>> {
        let entries = self.entries();
        let held = entries.get(key)?.iter().find(|entry| is_held(&entry.state))?;
        held.shared.upgrade()
    }

    /// When this client last acquired `key`, counting only acquisitions whose release is not over.
    pub(super) fn since(&self, key: &Key) -> Option<Moment> {
        Some(self.entries().get(key)?.last()?.state.since())
    }

    pub(crate) fn holds(&self, key: &Key) -> bool {
        self.entries().get(key).is_some_and(|of_key| of_key.iter().any(|entry| is_held(&entry.state)))
    }

    pub(crate) fn list(&self) -> Vec<HeldLock> {
        let entries = self.entries();
        let mut held = Vec::new();
        for (key, of_key) in entries.iter() {
            for Entry { state, .. } in of_key {
                if is_held(state) {
                    held.push(HeldLock {
                        key: key.clone(),
                        remaining: state.remaining(),
                        held_for: state.held_for(),
                        is_at_risk: state.is_at_risk(),
                    });
                }
            }
        }
        held
    }
}

fn is_held(state: &LeaseState) -> bool {
    state.lasts(Duration::ZERO)
}

/// What all handles of one acquisition share. Dropping the last handle releases the lock.
pub(crate) struct HeldLease {
    pub(crate) key: Key,
    pub(crate) state: Arc<LeaseState>,
    pub(crate) control: Arc<ControlSender>,
    /// The content of the record. It is swapped and never changed in place, so that users who copy it in a loop do not
    /// block the keeper (R10).
    pub(crate) content: Arc<ArcSwap<RecordContent>>,
    /// Whether the record that was claimed guarantees that the fencing token is new (R6).
    pub(crate) fencing_token_trusted: bool,
}

impl HeldLease {
    /// A copy of the lease for a borrower that may outlive the lock's handles. The copy does not count as a handle, so
    /// the release still begins when the last handle is dropped.
    pub(crate) fn lend(&self) -> Self {
        Self {
            key: self.key.clone(),
            state: Arc::clone(&self.state),
            control: Arc::new(self.control.lend()),
            content: Arc::clone(&self.content),
            fencing_token_trusted: self.fencing_token_trusted,
        }
    }
}

impl std::fmt::Debug for HeldLease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HeldLease").field("key", &self.key).field("state", &self.state).finish_non_exhaustive()
    }
}

pub(crate) fn not_held() -> Error {
    Error::new(ErrorKind::NotHeld, "the lock is not held any more: acquire it again")
}
