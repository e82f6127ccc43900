//! Tracks the maximum of recent durations in constant memory.

use std::time::Duration;

/// The number of samples per window. The maximum covers the current window and the previous one.
const WINDOW: u8 = 32;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct WindowedMax {
    previous_window: Duration,
    current_window: Duration,
    count: u8,
}

impl WindowedMax {
    pub(super) fn add(&mut self, duration: Duration) {
        if self.count == WINDOW {
            *self = Self { previous_window: self.current_window, ..Self::default() };
        }
        self.current_window = self.current_window.max(duration);
        self.count += 1;
    }

    pub(super) fn get(self) -> Duration {
        self.previous_window.max(self.current_window)
    }

    /// The recent maximum plus 25 %, which the next sample is unlikely to exceed.
    pub(super) fn limit(self) -> Duration {
        self.get().saturating_add(self.get() / 4)
    }
}
