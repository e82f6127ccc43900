//! When a request without a response is sent again (R11).
//!
//! The first attempt is not cancelled. Further ones are sent beside it, and the first response counts. So a slow
//! response still counts, and a lost request costs one pause. On a store that is steadily slow, further attempts only
//! add load. They then wait until the response is overdue, unless that would be too late for a lease.

use std::time::Duration;

use super::urgency::Urgency;
use crate::protocol::types::Moment;

/// For how long a lost attempt makes further losses likely.
const LOSS_MEMORY: Duration = Duration::from_secs(60);

/// How long the latest responses took, each from the send of its own attempt.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Delays {
    latest: [Duration; 4],
    /// Until when losses are likely, because a further attempt had its response before the first one.
    loses_until: Moment,
}

impl Delays {
    pub(crate) fn answered(&mut self, took: Duration, is_first_attempt: bool, now: Moment) {
        self.latest.rotate_right(1);
        self.latest[0] = took;
        if !is_first_attempt {
            self.loses_until = now.after(LOSS_MEMORY);
        }
    }

    pub(super) fn shortest(&self) -> Duration {
        self.latest.into_iter().min().unwrap_or_default()
    }

    /// The longest delay, unless the delays differ so much that a further attempt may well be the quicker one.
    fn steady(&self) -> Option<Duration> {
        self.latest.into_iter().max().filter(|longest| *longest <= self.shortest().saturating_mul(3) / 2)
    }
}

/// The further attempts at one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resends {
    period: Duration,
    /// The end of the lease that a heartbeat renews.
    lease_ends: Option<Moment>,
    /// The next of the attempts that follow each other once the response is overdue.
    next: Moment,
    /// Attempts for the case that the first one is lost, and an overdue response shows that too late.
    spare: [Moment; 2],
}

impl Resends {
    /// `period` is `p`, the time after which the response of a quick store is overdue. `lease_ends`: for a heartbeat.
    pub(crate) fn new(urgency: Urgency, sent: Moment, lease_ends: Moment, period: Duration, delays: &Delays) -> Self {
        let lease_ends = matches!(urgency, Urgency::Heartbeat(..)).then_some(lease_ends);
        let mut this = Self { period, lease_ends, next: sent.after(period), spare: [Moment::NEVER; 2] };
        if urgency == Urgency::Low {
            return Self { next: Moment::NEVER, ..this };
        }
        let Some(usual) = delays.steady() else { return this };
        let mut overdue = usual.saturating_add(usual / 4);
        if let Some(left) = lease_ends.map(|ends| ends.since(sent)).filter(|left| usual < *left) {
            // The last moment at which an attempt can save the lease if the store stays as slow as it is.
            let margin = (usual - delays.shortest()).saturating_add(period / 8);
            let last_chance = (left - usual).saturating_sub(margin).max(period / 8);
            if usual >= period || last_chance >= period {
                this.spare[1] = sent.after(last_chance);
            }
            if usual >= period && last_chance < overdue {
                if sent < delays.loses_until {
                    this.spare[0] = sent.after(last_chance / 2);
                }
                // Later attempts help only if the store is quick again after a silence. For that the last one is best.
                overdue = left.saturating_sub(period / 16).max(usual.saturating_add(left) / 2);
            }
        }
        Self { next: sent.after(overdue.max(period)), ..this }
    }

    /// When the next attempt is due.
    pub(crate) fn due(&self) -> Moment {
        self.spare.into_iter().fold(self.next, Moment::min)
    }

    /// The attempt that was due is sent, or is left out because there is no socket for it.
    ///
    /// The attempts at a heartbeat follow each other faster towards the end of its lease, so that one of them leaves
    /// right after an outage.
    pub(crate) fn advance(&mut self, now: Moment) {
        self.spare = self.spare.map(|at| if at <= now { Moment::NEVER } else { at });
        if self.next <= now {
            let pause = |ends: Moment| (ends.since(now) / 4).clamp(self.period / 8, self.period / 2);
            self.next = now.after(self.lease_ends.map_or(self.period, pause));
        }
    }
}
