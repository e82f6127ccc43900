//! Gives a client's heartbeats priority over its other writes while DynamoDB throttles them.
//!
//! A partition without capacity throttles all writes alike. A client's own claims could therefore make it lose its
//! leases, and the heartbeats of its locks could make it lose an election. So the less important writes are delayed
//! briefly. Between two delays they are let through, because they may be for a partition that has capacity.

use std::time::Duration;

use super::urgency::{Rank, Urgency};
use crate::protocol::types::Moment;

/// Other writes are delayed once a throttled heartbeat has failed this many times in a row.
const THROTTLED_IN_A_ROW: u32 = 2;
/// The maximum length of one delay.
const MAX_DELAY: Duration = Duration::from_millis(400);

#[derive(Debug, Default)]
pub(crate) struct HeartbeatPriority {
    /// Claims of locks are delayed until this moment.
    claims_from: Moment,
    /// All writes for locks, including their heartbeats, are delayed until this moment.
    locks_from: Moment,
}

impl HeartbeatPriority {
    /// Records that DynamoDB has throttled a heartbeat. `misses` is the number of consecutive failed writes of that
    /// lease.
    pub(crate) fn throttled(&mut self, rank: Rank, misses: u32, heartbeat: Duration, now: Moment) {
        let length = (heartbeat / 6).min(MAX_DELAY);
        let hold_back = |from: &mut Moment| {
            if misses >= THROTTLED_IN_A_ROW && now >= from.after(length / 4) {
                *from = now.after(length);
            }
        };

        hold_back(&mut self.claims_from);
        if rank == Rank::Leader {
            hold_back(&mut self.locks_from);
        }
    }

    /// The earliest time at which a write with this urgency may be sent. Writes for elections are never delayed.
    pub(crate) fn allows_from(&self, urgency: Urgency) -> Moment {
        match (urgency.rank(), urgency.left()) {
            (Rank::Leader, _) => Moment::default(),
            (Rank::Lock | Rank::SecondWrite, Some(_)) => self.locks_from,
            (Rank::Lock | Rank::SecondWrite, None) => self.claims_from.max(self.locks_from),
        }
    }
}
