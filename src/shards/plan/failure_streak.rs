//! Tracks a shard's consecutive unproductive runs, and computes the backoff before its next restart (G9).
//!
//! A run that saves a new checkpoint has made progress. Where checkpoints give no evidence, a long run counts as
//! progress instead. If that guess is wrong, a failing shard stays where it is, or a shard that is down anyway moves.

use std::time::Duration;

use crate::protocol::{Backoff, Moment};

pub(super) const RESTART_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(60) };
/// Work that has run this long counts as healthy. The quarantine of a poison shard has the same length (G13).
pub(super) const HEALTHY_RUN: Duration = Duration::from_secs(60);
/// The number of consecutive failures from which a shard can count as stalled, or be moved to another member.
const STREAK_THRESHOLD: u32 = 3;
/// A shard is reported as stalled if its work repeatedly fails within this time, without saving a new checkpoint.
const QUICK_FAILURE: Duration = Duration::from_secs(10);
/// A streak is recorded in the map only after this time, so that brief failures cost no write.
const PERSISTENT_AFTER: Duration = Duration::from_secs(5);

/// Whether a run has made progress, judging by its checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// The run has saved no checkpoint, although work in this group normally does.
    None,
    /// The group uses no checkpoints, or the run has saved an unchanged value. Idle work saves an unchanged value, but
    /// so does failing work that saves as its last step.
    Unknown,
    /// The run has saved a new value.
    Made,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FailureStreak {
    /// The number of runs since the shard last made progress.
    runs: u32,
    /// When the first run of the streak ended.
    first_ended_at: Moment,
    /// The number of consecutive failures. A run of [`QUICK_FAILURE`] or longer restarts the count.
    quick_failures: u32,
    /// When a run first ended [`PERSISTENT_AFTER`] or more into the streak.
    persistent_since: Option<Moment>,
    /// When the latest run ended.
    pub(super) last_ended_at: Moment,
    /// How long the latest run took.
    run_length: Duration,
    /// How long the work must run without failing to end the streak.
    recovery_length: Duration,
    /// The backoff before the next restart.
    pub(super) pause: Duration,
    /// Whether the member's status lists the shard as failing.
    pub(super) is_reported: bool,
}

impl FailureStreak {
    /// Adds a failed run to the streak. A run that made progress before it failed starts a new streak.
    pub(super) fn after_failure(earlier: Option<Self>, run_length: Duration, progress: Progress, now: Moment) -> Self {
        let earlier = if progress == Progress::Made { Self::default() } else { earlier.unwrap_or_default() };

        // A long run without a save may only have waited for a timeout. So the next run must be clearly longer to count
        // as a recovery.
        let recovery_length = if progress == Progress::None { HEALTHY_RUN.max(run_length * 2) } else { HEALTHY_RUN };
        let quick_failures = if run_length < QUICK_FAILURE { earlier.quick_failures.saturating_add(1) } else { 1 };
        let pause = RESTART_BACKOFF.after_work(earlier.pause, run_length);

        Self { quick_failures, recovery_length, pause, is_reported: true, ..earlier.extended(run_length, now) }
    }

    /// Adds a run that returned `Ok` without saving a checkpoint. Such runs can make the shard move, but they do not
    /// increase the backoff, and the shard is not reported as failing.
    pub(super) fn after_empty_run(earlier: Option<Self>, run_length: Duration, now: Moment) -> Self {
        let extended = earlier.unwrap_or_default().extended(run_length, now);
        Self {
            quick_failures: 0,
            recovery_length: HEALTHY_RUN.max(run_length * 2),
            pause: RESTART_BACKOFF.first,
            is_reported: false,
            ..extended
        }
    }

    fn extended(mut self, run_length: Duration, now: Moment) -> Self {
        if self.runs == 0 {
            self.first_ended_at = now;
        }
        if self.persistent_since.is_none() && now.since(self.first_ended_at) >= PERSISTENT_AFTER {
            self.persistent_since = Some(now);
        }

        self.runs = self.runs.saturating_add(1);
        self.last_ended_at = now;
        self.run_length = run_length;
        self
    }

    /// Clears the streak, because the work has made progress. The status goes on reporting the latest failure.
    pub(super) fn reset(&mut self) {
        *self = Self { recovery_length: HEALTHY_RUN, is_reported: self.is_reported, ..Self::default() };
    }

    /// The uptime at which to call [`after_running`](Self::after_running) next, for work whose uptime is now `ran`.
    pub(super) fn next_review(self, ran: Duration) -> Duration {
        if self.is_stalled() {
            // A run that lasts twice as long as the last failed run has probably got past the cause of the failure.
            (self.run_length * 2).max(RESTART_BACKOFF.first)
        } else if ran < HEALTHY_RUN {
            HEALTHY_RUN
        } else {
            self.recovery_length
        }
    }

    /// Updates the streak for work that has been running for `ran` without failing. Returns `None` if that ends the
    /// streak.
    pub(super) fn after_running(self, ran: Duration) -> Option<Self> {
        if ran >= self.recovery_length {
            return None;
        }

        let is_reported = self.is_reported && ran < HEALTHY_RUN;
        Some(Self { quick_failures: 0, pause: Duration::ZERO, is_reported, ..self })
    }

    pub(super) fn is_stalled(self) -> bool {
        self.quick_failures >= STREAK_THRESHOLD
    }

    pub(super) fn is_persistent(self) -> bool {
        self.persistent_since.is_some()
    }

    pub(super) fn has_persisted_for(self, time: Duration, now: Moment) -> bool {
        self.runs >= STREAK_THRESHOLD && self.persistent_since.is_some_and(|since| now.since(since) >= time)
    }
}
