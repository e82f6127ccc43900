//! The handshake by which work that begins and a lease that ends cannot miss each other (I5).
//!
//! User code first announces its work or its promise, and then looks for the cancellation. The keeper first cancels,
//! and then looks for work and promises. At least one of them must see what the other has written. With plain loads,
//! both could read old values, and the lease would be released while the work runs. So the keeper reads by
//! read-modify-write: it either gets the announcement, or the later announcement sees the cancellation.
//!
//! The module `lease` chooses the atomics, so that a model checker can replace them and try every interleaving.

use super::super::atomic::{AtomicU64, Ordering};
use crate::protocol::Moment;

/// Whether a lease is cancelled, and what its release must wait for.
#[derive(Debug, Default)]
pub(super) struct Handshake {
    /// When the lease was cancelled; 0 before.
    cancelled_at: AtomicU64,
    /// Until when the lock has been promised to its user; 0 if never.
    ensured_until: AtomicU64,
    work_guards: AtomicU64,
}

impl Handshake {
    /// Notes the cancellation. A second call keeps the moment of the first.
    pub(super) fn cancel(&self, now: Moment) {
        let _ = self.cancelled_at.compare_exchange(0, now.nanos().max(1), Ordering::AcqRel, Ordering::Acquire);
    }

    pub(super) fn cancelled_at(&self) -> Option<Moment> {
        moment_unless_zero(self.cancelled_at.load(Ordering::Acquire))
    }

    /// Announces a promise. It holds only if the caller finds no cancellation afterwards.
    pub(super) fn promise(&self, until: Moment) {
        self.ensured_until.fetch_max(until.nanos(), Ordering::AcqRel);
    }

    pub(super) fn ensured_until(&self) -> Option<Moment> {
        moment_unless_zero(read_for_keeper(&self.ensured_until))
    }

    /// Announces work. It may run only if the caller finds no cancellation afterwards.
    pub(super) fn begin_work(&self) {
        self.work_guards.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns whether that was the last work.
    pub(super) fn end_work(&self) -> bool {
        self.work_guards.fetch_sub(1, Ordering::AcqRel) == 1
    }

    pub(super) fn has_work(&self) -> bool {
        read_for_keeper(&self.work_guards) > 0
    }
}

/// Reads the latest value by a write that changes nothing. Whoever changes the value next sees all that the keeper has
/// done before, including the cancellation.
fn read_for_keeper(announcement: &AtomicU64) -> u64 {
    announcement.fetch_max(0, Ordering::AcqRel)
}

/// Decodes a moment from an atomic in which 0 means that there is none.
fn moment_unless_zero(nanos: u64) -> Option<Moment> {
    if nanos == 0 { None } else { Some(Moment::from_nanos(nanos)) }
}
