//! A clock that never goes back, built on a time source that may go back.
//!
//! The parent module supplies the atomics, so that the simulator can include this file and check every interleaving.

use super::atomic::{AtomicU64, Ordering};
use crate::protocol::Moment;

/// A step back of at most this many nanoseconds counts as an inaccuracy of the source, and ends no lease. The clock
/// then almost stands still until the source has caught up, and the guard time covers that error.
const TOLERANCE: u64 = 50_000_000;

/// Corrects a time source that goes back, as it may in a container that is restored on another machine.
///
/// Without the correction, moments that were recorded earlier would lie in the future, and waits for them would take
/// too long. So the time continues from the latest reading. The time that has really passed is unknown, so all leases
/// end (R9).
#[derive(Debug)]
pub(super) struct Steady {
    /// The latest time that [`now`](Self::now) has returned, in nanoseconds.
    pub(super) latest: AtomicU64,
    /// By how many nanoseconds the source has gone back in total. This offset is added to every reading of the source.
    pub(super) set_back: AtomicU64,
}

/// One reading of the source, with the values that the fields of [`Steady`] had just before.
struct Reading {
    latest: u64,
    set_back: u64,
    /// The time of the source, corrected by `set_back`.
    now: u64,
}

impl Steady {
    pub(super) fn now(&self, source: impl Fn() -> Moment) -> Moment {
        loop {
            let reading = self.read(&source);
            let Reading { latest, set_back, now } = reading;

            if reading.has_gone_back() {
                // The exchange fails if another thread has corrected the offset meanwhile. Either way, read again.
                let corrected = set_back + (latest - now);
                let _ = self.set_back.compare_exchange(set_back, corrected, Ordering::AcqRel, Ordering::Acquire);
                continue;
            }

            // While the source catches up after a small step back, each call adds a nanosecond. So a later event still
            // gets a later time.
            let now = if now < latest { latest + 1 } else { now };
            let latest_of_all_threads = self.latest.fetch_max(now, Ordering::AcqRel);
            return Moment::from_nanos(now.max(latest_of_all_threads));
        }
    }

    /// Reads the time without writing shared memory. Returns `None` if the source has gone back since the caller got
    /// `known_set_back` from [`total_set_back`](Self::total_set_back).
    #[inline]
    pub(super) fn glance(&self, known_set_back: u64, source: impl Fn() -> Moment) -> Option<Moment> {
        let reading = self.read(source);
        if reading.set_back != known_set_back || reading.has_gone_back() {
            return None;
        }
        Some(Moment::from_nanos(reading.now))
    }

    /// By how many nanoseconds the source has gone back, in total.
    #[inline]
    pub(super) fn total_set_back(&self) -> u64 {
        self.set_back.load(Ordering::Acquire)
    }

    #[inline]
    fn read(&self, source: impl Fn() -> Moment) -> Reading {
        // `latest` is loaded before the source is read. Otherwise another thread could store a later time in between,
        // and the source would seem to have gone back.
        let latest = self.latest.load(Ordering::Acquire);
        let set_back = self.total_set_back();
        let now = source().nanos().saturating_add(set_back);
        Reading { latest, set_back, now }
    }
}

impl Reading {
    /// Whether the source has gone back by more than [`TOLERANCE`] since the latest reading.
    #[inline]
    fn has_gone_back(&self) -> bool {
        self.latest > self.now.saturating_add(TOLERANCE)
    }
}
