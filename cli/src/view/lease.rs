//! The remaining time of a lease, now and at past heartbeats, for the bars and charts of the pages and `top`.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub(crate) struct RemainingLease {
    pub(crate) left: Duration,
    /// The time that the lease has left just after a heartbeat.
    pub(crate) full: Duration,
}

impl RemainingLease {
    /// The age of the last heartbeat.
    pub(crate) fn age(self) -> Duration {
        self.full.saturating_sub(self.left)
    }

    /// The share of the lease that is left, from 0 to 1.
    pub(crate) fn share(self) -> f64 {
        (self.left.as_secs_f64() / self.full.as_secs_f64().max(0.001)).min(1.0)
    }
}

/// A heartbeat that this process has observed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Renewal {
    pub(crate) at: Instant,
    /// The share of the lease that was left when the heartbeat arrived, from 0 to 1. A leader and a follower get
    /// slightly different values, because they count the lease from different times.
    pub(crate) margin: f64,
}
