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
pub(crate) struct RecentLatencies {
    latest: [Duration; 4],
    /// Until when losses are likely, because a further attempt had its response before the first one.
    loses_until: Moment,
}

impl RecentLatencies {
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
pub(crate) struct ResendSchedule {
    period: Duration,
    /// The end of the lease that a heartbeat renews.
    lease_ends: Option<Moment>,
    /// The next of the attempts that follow each other once the response is overdue.
    next: Moment,
    /// Attempts for the case that the first one is lost, and an overdue response shows that too late.
    spare: [Moment; 2],
}

impl ResendSchedule {
    /// `period` is `p`, the time after which the response of a quick store is overdue. `lease_ends`: for a heartbeat.
    ///
    /// For example, with `p` = 0.8 s, a store that always takes 3 s, and 5.5 s left of the lease: a read is sent again
    /// after 3.75 s. For a heartbeat that would be too late, so it is also sent again after 2.4 s.
    pub(crate) fn new(
        urgency: Urgency,
        sent: Moment,
        lease_ends: Moment,
        period: Duration,
        delays: &RecentLatencies,
    ) -> Self {
        let lease_ends = matches!(urgency, Urgency::Heartbeat(..)).then_some(lease_ends);
        let after_period = Self { period, lease_ends, next: sent.after(period), spare: [Moment::NEVER; 2] };
        if urgency == Urgency::Low {
            return Self { next: Moment::NEVER, ..after_period };
        }
        // While delays differ much, an early attempt may well overtake the first one.
        let Some(usual) = delays.steady() else { return after_period };
        let overdue = usual.saturating_add(usual / 4);
        let when_overdue = Self { next: sent.after(overdue.max(period)), ..after_period };
        // Only a lease is worth more attempts than that, and only if a response at the usual speed would save it.
        let Some(left) = lease_ends.map(|ends| ends.since(sent)).filter(|left| usual < *left) else {
            return when_overdue;
        };

        // The last moment at which an attempt can save the lease if the store stays as slow as it is.
        let shortest_gap = period / 8;
        let spread = usual - delays.shortest();
        let last_chance = (left - usual).saturating_sub(spread.saturating_add(shortest_gap)).max(shortest_gap);
        let is_store_slow = usual >= period;
        if !is_store_slow && last_chance < period {
            // On a quick store, no attempt follows the first one sooner than a period.
            return when_overdue;
        }
        let mut spare = [Moment::NEVER, sent.after(last_chance)];
        let overdue_comes_too_late = is_store_slow && last_chance < overdue;
        if !overdue_comes_too_late {
            return Self { spare, ..when_overdue };
        }

        // The attempt at the last chance is then the only one that counts. If attempts get lost, it needs a second.
        if sent < delays.loses_until {
            spare[0] = sent.after(last_chance / 2);
        }
        // Later attempts help only if the store is quick again after a silence. For that the last one is best.
        let just_before_end = left.saturating_sub(period / 16).max(usual.saturating_add(left) / 2);
        Self { spare, next: sent.after(just_before_end.max(period)), ..after_period }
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
