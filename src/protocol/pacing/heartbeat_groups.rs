//! Sends the heartbeats of a client's many leases in groups, so that the keeper thread wakes up less often.
//!
//! Grouping only chooses the jitter of each lease's first heartbeat, within the range that the protocol allows anyway.

use std::time::Duration;

use crate::protocol::types::Moment;

/// So many heartbeats leave together. They share the keeper's wake-up, and find the SDK's code in the processor's cache.
const GROUP: u32 = 20;
/// The time between two groups. It is longer than a round trip, so that they use the same connections.
const TICK: Duration = Duration::from_millis(40);
/// The heartbeats a second at which groups are formed. Fewer cost little. With more, the groups of one tick would need
/// more connections than a client keeps open.
const RATE: std::ops::RangeInclusive<f64> = 50.0..=1_000.0;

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
