//! What the acquisitions of one client share: what it knows about each key, and about all keys together.

use super::failure::Failure;
use super::follower::Observation;
use super::pacing::{Contention, EarlyReads, NewKeys, Queue, Tickets};
use super::releases::Releases;
use super::retry::Jitter;
use super::types::Moment;

/// What one client knows about one key. All its campaigns for the key share it (R12).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct KnownKey<E> {
    pub(crate) observation: Observation,
    /// The store has accepted a claim of this client, or has shown that it would.
    pub(crate) may_claim: bool,
    pub(super) contention: Contention,
    pub(super) queue: Queue<Failure<E>>,
    pub(super) releases: Releases,
}

impl<E> Default for KnownKey<E> {
    fn default() -> Self {
        let (observation, contention, releases) = Default::default();
        Self { observation, may_claim: false, contention, queue: Queue::EMPTY, releases }
    }
}

impl<E> KnownKey<E> {
    /// The client has acquired the lock, or holds it no longer.
    pub(crate) fn holder_changed(&mut self, all_keys: &mut AllKeys) {
        self.queue.wake(&mut all_keys.tickets);
    }

    /// Whether a [`LockRelease`](super::LockRelease) of this key, or a try that waits for one, must step again. The driver asks after each input.
    pub(crate) fn take_news(&mut self) -> bool {
        self.releases.take_news()
    }
}

/// What the campaigns of one client share over all keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct AllKeys {
    pub(crate) tickets: Tickets,
    pub(crate) new_keys: NewKeys,
    pub(super) early_reads: EarlyReads,
}

/// The client of a campaign, at the moment of one input.
pub(crate) struct Client<'a, E> {
    pub(crate) now: Moment,
    pub(crate) key: &'a mut KnownKey<E>,
    pub(crate) all_keys: &'a mut AllKeys,
    /// When this client's latest acquisition of the key began whose release is not over.
    pub(crate) held_since: Option<Moment>,
    /// The client is being shut down.
    pub(crate) is_closing: bool,
    pub(crate) random: &'a dyn Jitter,
}
