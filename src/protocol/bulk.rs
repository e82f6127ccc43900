//! What a client of many leases does to save round trips and wake-ups.
//!
//! Both choices are among those that the protocol has anyway. A claim without a read is the one that follows a stale
//! read of no record, and the first heartbeat stays within its jitter.

use std::time::Duration;

use super::types::Moment;

/// A wrong guess wastes a write, which costs as much as ten reads. So guessing pays if nine keys in ten are new.
const NEW_IN_A_ROW: u32 = 32;

/// Heartbeats that begin at the same tick share the keeper's wake-up.
const TICK: Duration = Duration::from_millis(20);
/// The mean number of heartbeats for each tick. Fewer have nothing to share. More would need more connections at once
/// than a client keeps open.
const PER_TICK: std::ops::RangeInclusive<f64> = 1.0..=20.0;

/// Whether the keys that a client has not seen before tend to have no record, as with a lock for each order.
#[derive(Debug, Default)]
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

/// The jitter for the response to a claim, changed so that the first heartbeat falls on a tick if the client holds many
/// leases. That heartbeat is due a period after `sent`, less this share of half a period.
pub(crate) fn jitter_on_tick(jitter: f64, sent: Moment, heartbeat: Duration, held: usize) -> f64 {
    if !PER_TICK.contains(&(held as f64 * TICK.div_duration_f64(heartbeat))) || heartbeat < TICK * 10 {
        return jitter;
    }
    let (latest, range) = (sent.after(heartbeat), heartbeat / 2);
    let due = latest.before(range.mul_f64(jitter));
    let tick = Moment::from_nanos(due.nanos() - due.nanos() % u64::from(TICK.subsec_nanos())).after(TICK);
    latest.since(tick).div_duration_f64(range)
}
