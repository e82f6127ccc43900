//! What the acquisitions of one client share: what it knows about each key, and about all keys together.

use super::failure::Failure;
use super::follower::Observation;
use super::pacing::{Contention, EarlyReadLimiter, FreshReads, ObservedLock, OptimisticClaims, Queue, Tickets};
use super::releases::Releases;
use super::retry::Jitter;
use super::types::Moment;

/// What one client knows about one key. All its campaigns for the key share it (R12).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct KnownKey<E> {
    pub(crate) observation: Observation,
    /// Whether the client is known to have the permission to claim, because a claim or a probe has succeeded.
    pub(crate) may_claim: bool,
    pub(super) contention: Contention,
    pub(super) queue: Queue<Failure<E>>,
    pub(super) releases: Releases,
    pub(super) fresh_reads: FreshReads,
    /// Whether this client's latest claim has failed or was late, so that the key's partition may be unavailable.
    pub(super) has_failed_claim: bool,
}

impl<E> Default for KnownKey<E> {
    fn default() -> Self {
        Self {
            observation: Observation::default(),
            may_claim: false,
            contention: Contention::default(),
            queue: Queue::EMPTY,
            releases: Releases::default(),
            fresh_reads: FreshReads::default(),
            has_failed_claim: false,
        }
    }
}

impl<E> KnownKey<E> {
    /// Wakes the queue, because this client has acquired the lock or holds it no longer.
    pub(crate) fn holder_changed(&mut self, all_keys: &mut AllKeys) {
        self.queue.wake(&mut all_keys.tickets);
    }

    /// Whether a release of this key has ended, or its offer has advanced, since the last call. If so, the driver wakes
    /// the key's [`LockRelease`](super::LockRelease) and the tries that wait for it. The driver asks after each input.
    pub(crate) fn take_release_change(&mut self) -> bool {
        self.releases.take_change()
    }
}

/// What the campaigns of one client share over all keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct AllKeys {
    pub(crate) tickets: Tickets,
    pub(crate) optimistic_claims: OptimisticClaims,
    pub(super) early_reads: EarlyReadLimiter,
}

/// The state of a campaign's client, which the driver lends to the campaign for one input.
pub(crate) struct Client<'a, E> {
    pub(crate) now: Moment,
    pub(crate) key: &'a mut KnownKey<E>,
    pub(crate) all_keys: &'a mut AllKeys,
    /// Since when this client has held the key. `None` if it does not hold the key, and is not releasing it either.
    pub(crate) held_since: Option<Moment>,
    /// Whether the client is being shut down.
    pub(crate) is_closing: bool,
    pub(crate) random: &'a dyn Jitter,
}

impl<E> Client<'_, E> {
    /// Reports that a call with a deadline `began`, and needs to know whether the lock is held. Unless this client
    /// holds the lock itself, the head of the queue then sends a [fresh read](FreshReads).
    pub(crate) fn request_fresh_read(&mut self, began: Moment) {
        self.key.fresh_reads.request(began);
        if self.holds_lock() {
            self.key.fresh_reads.on_result(self.now, ObservedLock::Held);
        } else {
            self.key.queue.wake_head(&mut self.all_keys.tickets);
        }
    }

    /// Whether the lock is known to have been held during the call that `began` at that moment.
    pub(crate) fn was_held_since(&self, began: Moment) -> bool {
        self.key.fresh_reads.was_held_since(began)
    }

    /// Whether this client certainly holds the lock. That is not so during a release, which may have been applied.
    fn holds_lock(&self) -> bool {
        self.held_since.is_some() && self.key.releases.running == 0
    }
}
