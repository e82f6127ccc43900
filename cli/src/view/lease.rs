//! The remaining time of a lease, now and at past heartbeats, for the bars and charts of the pages and `top`.

use std::time::Duration;

use tokio::time::Instant;

use super::terms::{Term, TermEnd};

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

/// A heartbeat that this process has observed, or the loss of a lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Renewal {
    pub(crate) at: Instant,
    /// The share of the lease that was left when the heartbeat arrived, from 0 to 1. A leader and a follower get
    /// slightly different values, because they count the lease from different times.
    pub(crate) margin: f64,
    /// Whether no heartbeat arrived in time, or the leader lost its lease in another way. The margin is then 0.
    pub(crate) is_lost: bool,
}

impl Renewal {
    pub(super) fn heartbeat(at: Instant, remaining: RemainingLease) -> Self {
        Self { at, margin: remaining.share(), is_lost: false }
    }
}

/// Adds a point for each of `terms` that has lost its lease since the first of `heartbeats`. The oldest point comes
/// first.
pub(super) fn with_losses(mut heartbeats: Vec<Renewal>, terms: &[Term], lease: Duration) -> Vec<Renewal> {
    let Some(first) = heartbeats.first().map(|heartbeat| heartbeat.at) else { return heartbeats };
    let now = Instant::now();
    for term in terms.iter().filter(|term| term.end().is_some_and(TermEnd::is_forced)) {
        let mut lost_ago = term.ended_ago.unwrap_or_default();
        if term.ends_at_last_heartbeat() {
            // The lease has lasted until it expired, or until a successor took it over.
            lost_ago = lost_ago.saturating_sub(term.gap.unwrap_or_default().min(lease));
        }
        if let Some(at) = now.checked_sub(lost_ago)
            && at > first
        {
            heartbeats.push(Renewal { at, margin: 0.0, is_lost: true });
        }
    }

    heartbeats.sort_by_key(|renewal| renewal.at);
    heartbeats
}
