//! What a client of many leases does to save round trips and wake-ups.
//!
//! Both choices are among those that the protocol has anyway. A claim without a read is the one that follows a stale
//! read of no record, and the first heartbeat stays within its jitter.

use std::time::Duration;

use crate::protocol::types::Moment;

/// A wrong guess wastes a write, which costs as much as ten reads. So guessing pays if nine keys in ten are new.
const NEW_IN_A_ROW: u32 = 32;

/// So many heartbeats leave together. They share the keeper's wake-up, and find the SDK's code in the processor's cache.
const GROUP: u32 = 20;
/// The time between two groups. It is longer than a round trip, so that they use the same connections.
const TICK: Duration = Duration::from_millis(40);
/// The heartbeats a second at which groups are formed. Fewer cost little. With more, the groups of one tick would need
/// more connections than a client keeps open.
const RATE: std::ops::RangeInclusive<f64> = 50.0..=1_000.0;

/// Whether the keys that a client has not seen before tend to have no record, as with a lock for each order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct NewKeys {
    in_a_row: u32,
}

impl NewKeys {
    pub(crate) fn found(&mut self, no_record: bool) {
        self.in_a_row = if no_record { self.in_a_row.saturating_add(1) } else { 0 };
    }

    /// Whether the next such key is claimed without a read.
    pub(crate) fn are_likely(&self) -> bool {
        self.in_a_row >= NEW_IN_A_ROW
    }
}

/// Places the first heartbeats of a client's leases in groups, on one tick after the other.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatGroups {
    tick: Moment,
    members: u32,
}

impl HeartbeatGroups {
    /// The jitter for the response to a claim, if the client holds enough leases for groups. The first heartbeat is due
    /// a period after `sent`, less this share of half a period.
    pub(crate) fn jitter(&mut self, sent: Moment, heartbeat: Duration, held: usize) -> Option<f64> {
        if !RATE.contains(&(held as f64 / heartbeat.as_secs_f64())) || heartbeat < TICK * 10 {
            return None;
        }
        let (latest, range) = (sent.after(heartbeat), heartbeat / 2);
        if self.members == GROUP {
            self.begin_group_after(self.tick);
        }
        if self.tick > latest {
            self.begin_group_after(latest.before(range));
        } else if self.tick < latest.before(range) {
            // From the middle, claims may come faster or slower than ticks for a while.
            self.begin_group_after(latest.before(range / 2));
        }
        self.members += 1;
        Some(latest.since(self.tick).div_duration_f64(range))
    }

    fn begin_group_after(&mut self, moment: Moment) {
        let last_tick = moment.nanos() - moment.nanos() % u64::from(TICK.subsec_nanos());
        *self = Self { tick: Moment::from_nanos(last_tick).after(TICK), members: 0 };
    }
}
