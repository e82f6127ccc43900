//! The deadline of a lease: one atomic number, read without a lock (R8, R9).
//!
//! The parent module chooses the atomics, so that a model checker can replace them and try every interleaving.

use super::atomic::{AtomicU64, Ordering};
use crate::protocol::Moment;

/// The deadline of a lease that is over for good (R8).
const OVER: u64 = 0;

/// Until when a lease is valid.
///
/// [`OVER`] is final. Every other value is stored only by compare-exchange, because otherwise the keeper could publish
/// a renewal over [`OVER`], and so revive a lease that another thread has just ended (R8).
#[derive(Debug)]
pub(crate) struct Deadline(AtomicU64);

impl Deadline {
    pub(crate) fn new(until: Moment) -> Self {
        Self(AtomicU64::new(until.nanos()))
    }

    /// The deadline. Once the lease is over, this is the clock's origin, which is long past.
    pub(crate) fn until(&self) -> Moment {
        Moment::from_nanos(self.0.load(Ordering::Acquire))
    }

    /// Sets the deadline; `None` ends the lease for good. Returns whether the deadline moved to an earlier moment, as
    /// it does for a shorter lease.
    pub(crate) fn publish(&self, until: Option<Moment>) -> bool {
        let Some(until) = until else {
            self.end();
            return false;
        };

        let mut current = self.0.load(Ordering::Acquire);
        // R8: [`OVER`] is never replaced.
        while current != OVER && current != until.nanos() {
            match self.0.compare_exchange(current, until.nanos(), Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => return until.nanos() < current,
                Err(actual) => current = actual,
            }
        }
        false
    }

    /// Ends the lease for good.
    ///
    /// This is a swap although the old value is not needed. Every change then reads the value that it replaces, which
    /// puts all changes in one order. A plain store would have that order too, but the model checker does not know
    /// that.
    pub(crate) fn end(&self) {
        self.0.swap(OVER, Ordering::AcqRel);
    }
}
