//! The longest of the latest durations, without storing them all.

use std::time::Duration;

/// The longest duration of at least the latest so many counts, and of twice as many at most.
const COUNT: u8 = 32;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct WindowedMax {
    earlier: Duration,
    latest: Duration,
    count: u8,
}

impl WindowedMax {
    pub(super) fn add(&mut self, duration: Duration) {
        if self.count == COUNT {
            *self = Self { earlier: self.latest, ..Self::default() };
        }
        (self.latest, self.count) = (self.latest.max(duration), self.count + 1);
    }

    pub(super) fn get(self) -> Duration {
        self.earlier.max(self.latest)
    }

    /// The next duration is hardly longer than this.
    pub(super) fn limit(self) -> Duration {
        self.get().saturating_add(self.get() / 4)
    }
}
