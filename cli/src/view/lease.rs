//! How much of a lease is left, now and at past heartbeats.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub(crate) struct RemainingLease {
    pub(crate) left: Duration,
    /// What is left just after a heartbeat.
    pub(crate) full: Duration,
}

impl RemainingLease {
    /// The age of the last heartbeat.
    pub(crate) fn age(self) -> Duration {
        self.full.saturating_sub(self.left)
    }

    /// What is left, from 0 to 1.
    pub(crate) fn share(self) -> f64 {
        (self.left.as_secs_f64() / self.full.as_secs_f64().max(0.001)).min(1.0)
    }
}

/// A heartbeat that was seen.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Renewal {
    pub(crate) at: Instant,
    /// How much of the lease was left, from 0 to 1. Leaders and followers count it from different times.
    pub(crate) margin: f64,
}
