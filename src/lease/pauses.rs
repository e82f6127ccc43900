//! Detects when this process was last paused, as far as the keeper can tell.
//!
//! No lease depends on this. It only keeps work from being blamed for stopping late when the whole process stood still.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::clock::Clock;
use crate::protocol::Moment;

/// The keeper checks its clock every 250 ms. A longer time between two checks than this counts as a pause.
const MAX_GAP: Duration = Duration::from_millis(500);

/// Notices SIGSTOP, a suspend, a frozen container and a starved keeper, by a gap between the keeper's checks of its
/// clock.
#[derive(Debug)]
pub(crate) struct PauseDetector {
    clock: Clock,
    last_check: AtomicU64,
    /// When the latest pause ended; 0 if there was none.
    last_pause_end: AtomicU64,
}

impl PauseDetector {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, last_check: AtomicU64::new(clock.now().nanos()), last_pause_end: AtomicU64::new(0) }
    }

    /// Notes that the keeper has checked its clock. `has_jumped` says whether the machine was suspended, or the clock
    /// went back.
    pub(super) fn note_check(&self, has_jumped: bool) {
        let now = self.clock.now();
        if has_jumped || self.is_check_overdue(now) {
            self.last_pause_end.store(now.nanos(), Ordering::Release);
        }
        self.last_check.store(now.nanos(), Ordering::Release);
    }

    /// Whether a pause has ended just before `moment`, or at any time since.
    pub(crate) fn has_paused_since(&self, moment: Moment) -> bool {
        // Right after a pause, the keeper may not have checked its clock yet. `last_check` is read before
        // `last_pause_end`, which the keeper writes first, so that a concurrent check can't hide the pause.
        if self.is_check_overdue(self.clock.now()) {
            return true;
        }
        let last_pause_end = self.last_pause_end.load(Ordering::Acquire);
        last_pause_end > 0 && Moment::from_nanos(last_pause_end).after(MAX_GAP) >= moment
    }

    fn is_check_overdue(&self, now: Moment) -> bool {
        now.since(Moment::from_nanos(self.last_check.load(Ordering::Acquire))) > MAX_GAP
    }
}
