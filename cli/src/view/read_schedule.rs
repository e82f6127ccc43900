//! When `ui` and `top` read a record: once per heartbeat of its holder, just after that heartbeat.
//!
//! The record contains the time of its last write and the heartbeat period, so no read is spent on finding the rhythm. A
//! wrong clock shifts the reads, but does not change their number.

use std::time::Duration;

use dynamo_elector::LockRecord;
use jiff::SignedDuration;
use tokio::time::Instant;

use super::liveness::{PAUSE, RecordRead};

/// The period for a record without a live holder. It is the heartbeat period of the default timing.
pub(super) const VACANT_PERIOD: Duration = Duration::from_millis(2_500);
/// How long a heartbeat may take to reach the table, and still be found by the read that is meant for it.
const WRITE_TIME: Duration = Duration::from_millis(250);

/// The holder's heartbeat period. Other lock clients don't announce theirs, so the usual share of the lease is assumed.
pub(super) fn period(record: &LockRecord) -> Duration {
    record.heartbeat().unwrap_or(record.lease() / 4).clamp(PAUSE, Duration::from_secs(3_600))
}

/// When to send the read after this one.
pub(super) fn next_read(look: &RecordRead) -> Instant {
    let Some(record) = look.held().filter(|_| !look.liveness().is_vacant()) else {
        return look.sent + VACANT_PERIOD;
    };
    if !look.is_active() {
        return look.sent + period(record).min(VACANT_PERIOD);
    }

    let pause = pause_until_next_heartbeat(period(record), look.sent_after_write);
    // Only a read at the end of the lease can show that the lease has expired.
    let lease_left = record.lease().checked_sub(look.unchanged_for()).unwrap_or(pause);
    look.sent + pause.min(lease_left)
}

/// `since_write`: from the time in the record to the last read. It is negative if the holder's clock is ahead.
fn pause_until_next_heartbeat(period: Duration, since_write: Option<SignedDuration>) -> Duration {
    let Some(since_write) = since_write else { return period };
    let lag = WRITE_TIME.min(period / 4);
    let seconds = (lag.as_secs_f64() - since_write.as_secs_f64()).rem_euclid(period.as_secs_f64());
    let pause = Duration::from_secs_f64(seconds);
    // A read that came a little early counts for its heartbeat.
    if pause < period / 2 { pause + period } else { pause }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of 100 reads in milliseconds, for heartbeats at 0, 2,500, 5,000 and so on.
    fn reads(first: i64, clock_offset: i64) -> Vec<i64> {
        let mut times = vec![first];
        for index in 0..99 {
            let since_write = SignedDuration::from_millis(times[index] % 2_500 - clock_offset);
            let pause = pause_until_next_heartbeat(Duration::from_millis(2_500), Some(since_write));
            // Timers fire late.
            times.push(times[index] + i64::try_from(pause.as_millis()).unwrap() + 5);
        }
        times
    }

    #[test]
    fn one_read_per_heartbeat_with_any_clock_offset() {
        for clock_offset in (-300_000..300_000).step_by(997) {
            let times = reads(1_000, clock_offset);
            assert!((times[99] - times[1]).abs_diff(98 * 2_500) < 10, "{clock_offset}: {times:?}");
        }
    }

    #[test]
    fn reads_follow_heartbeats_closely_with_right_clocks() {
        for first in (0..2_500).step_by(50) {
            let times = reads(first, 0);
            assert!(times[1..].iter().all(|time| (250..260).contains(&(time % 2_500))), "{times:?}");
        }
    }
}
