//! Limits how often a client replaces connections that fail (R11).
//!
//! A single connection may fail for good, for example because the server behind it is being drained. A new connection
//! then saves the lease. But in an outage every connection fails, and replacing each would add a handshake to each request.

use std::time::Duration;

use crate::protocol::types::Moment;

/// A token bucket: it allows `burst` replacements at once, and one per `spacing` in the long run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReconnectBudget {
    burst: u32,
    spacing: Duration,
    /// When the bucket is full again.
    full_at: Moment,
}

impl ReconnectBudget {
    pub(crate) fn new(burst: u32, spacing: Duration) -> Self {
        Self { burst, spacing, full_at: Moment::default() }
    }

    /// Spends one replacement. Returns `false` if none is left.
    pub(crate) fn try_spend(&mut self, now: Moment) -> bool {
        let full_at = self.full_at.max(now).after(self.spacing);
        if full_at.since(now) > self.spacing.saturating_mul(self.burst) {
            return false;
        }

        self.full_at = full_at;
        true
    }
}
