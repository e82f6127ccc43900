//! Limits how many new connections a rule may cause.

use std::time::Duration;

use crate::protocol::invariant::invariant;
use crate::protocol::types::Moment;

/// How many connections a budget allows at once.
pub(super) const BURST: u32 = 16;

/// A token bucket that holds [`BURST`] connections, and gains one per `spacing`.
#[derive(Debug, Clone)]
pub(super) struct Budget {
    spacing: Duration,
    full_at: Moment,
}

impl Budget {
    pub(super) fn new(spacing: Duration) -> Self {
        Self { spacing, full_at: Moment::default() }
    }

    /// Spends one connection. Returns `false` if none is left.
    pub(super) fn try_spend(&mut self, now: Moment) -> bool {
        self.try_spend_within(BURST, now)
    }

    /// Spends one connection, unless the bucket would then lack more than `burst` of them.
    pub(super) fn try_spend_within(&mut self, burst: u32, now: Moment) -> bool {
        let capacity = self.spacing.saturating_mul(BURST);
        invariant!(self.full_at.since(now) <= capacity, "R11: the budget of connections is never overdrawn");

        let usable = self.spacing.saturating_mul(burst).min(capacity);
        let full_at = self.full_at.max(now).after(self.spacing);
        if full_at.since(now) > usable {
            return false;
        }

        self.full_at = full_at;
        true
    }
}
