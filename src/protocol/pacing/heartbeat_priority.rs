//! Leaves the write capacity of the table to the heartbeats of a client while DynamoDB throttles them.
//!
//! DynamoDB throttles whatever comes while a partition has no capacity left. So a client's own claims could cost it its
//! leases, and the heartbeats of its locks could cost it an election. Those writes are therefore held back for a
//! moment. Then they may pass for a while, because they may be for another partition.

use std::time::Duration;

use super::urgency::{Rank, Urgency};
use crate::protocol::types::Moment;

/// A heartbeat is in trouble when so many of its writes in a row were throttled.
const THROTTLED_IN_A_ROW: u32 = 2;
/// The longest time for which writes are held back at once.
const LONGEST_HOLD: Duration = Duration::from_millis(400);

#[derive(Debug, Default)]
pub(crate) struct HeartbeatPriority {
    claims_from: Moment,
    locks_from: Moment,
}

impl HeartbeatPriority {
    /// DynamoDB has throttled a heartbeat, which has now missed so many writes.
    pub(crate) fn throttled(&mut self, rank: Rank, misses: u32, heartbeat: Duration, now: Moment) {
        let length = (heartbeat / 6).min(LONGEST_HOLD);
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

    /// From when a write of a lease may be sent. Its claim is the one that is [`Urgency::Normal`].
    pub(crate) fn allows_from(&self, urgency: Urgency) -> Moment {
        match (urgency.rank(), urgency.left()) {
            (Rank::Leader, _) => Moment::default(),
            (Rank::Lock | Rank::SecondWrite, Some(_)) => self.locks_from,
            (Rank::Lock | Rank::SecondWrite, None) => self.claims_from.max(self.locks_from),
        }
    }
}
