//! Decides when to look at the background processes of a job, and when only idle programs are left of them.

use std::time::Duration;

const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub(super) struct IdleWatch {
    look_at: Duration,
    /// The time between two looks. It doubles while work goes on.
    pause: Duration,
    was_idle: bool,
}

impl IdleWatch {
    pub(super) fn new(now: Duration) -> Self {
        Self { look_at: now, pause: MIN_PAUSE, was_idle: false }
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.look_at
    }

    /// Takes the result of a look, and returns whether the background work has ended.
    ///
    /// That needs two looks in a row, because one look can miss a daemon that forks while the processes are listed.
    pub(super) fn record(&mut self, is_idle: bool, now: Duration) -> bool {
        let has_ended = is_idle && self.was_idle;
        self.was_idle = is_idle;
        self.pause = if is_idle { MIN_PAUSE } else { (self.pause * 2).min(MAX_PAUSE) };
        self.look_at = now + self.pause;
        has_ended
    }
}
