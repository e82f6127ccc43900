//! Decides when `ui` and `top` read a record: once per heartbeat of its holder, just after that heartbeat.
//!
//! The record contains the time of its last write and the heartbeat period, so the next heartbeat can be predicted
//! without extra reads. A wrong clock shifts the reads, but does not change their number.

use std::time::Duration;

use dynamo_elector::LockRecord;
use jiff::SignedDuration;
use tokio::time::Instant;

use super::liveness::{RecordRead, WATCH_POLL_PERIOD};

/// How often a record without a live holder is read. This is the heartbeat period of the default timing.
pub(super) const VACANT_PERIOD: Duration = Duration::from_millis(2_500);
/// A read is sent this long after the predicted heartbeat, so that the heartbeat has time to reach the table.
const WRITE_TIME: Duration = Duration::from_millis(250);

/// The holder's heartbeat period. Third-party clients don't record their period, so a quarter of the lease is assumed.
pub(super) fn heartbeat_period(record: &LockRecord) -> Duration {
    record.heartbeat().unwrap_or(record.lease() / 4).clamp(WATCH_POLL_PERIOD, Duration::from_secs(3_600))
}

/// When to send the read that follows `read`.
pub(super) fn next_read(read: &RecordRead) -> Instant {
    let record = match read.held_record() {
        Some(record) if !read.liveness().is_vacant() => record,
        _ => return read.sent + VACANT_PERIOD,
    };
    if !read.is_active() {
        return read.sent + heartbeat_period(record).min(VACANT_PERIOD);
    }

    let delay = delay_until_next_heartbeat(heartbeat_period(record), read.sent_after_write);
    // Also read at the end of the lease, because no earlier read can show that the lease has expired.
    let lease_left = record.lease().checked_sub(read.unchanged_for()).unwrap_or(delay);
    read.sent + delay.min(lease_left)
}

/// `since_write` is the time from the record's timestamp to the last read. It is negative if the holder's clock is
/// ahead.
fn delay_until_next_heartbeat(period: Duration, since_write: Option<SignedDuration>) -> Duration {
    let Some(since_write) = since_write else { return period };
    let lag = WRITE_TIME.min(period / 4);
    let seconds = (lag.as_secs_f64() - since_write.as_secs_f64()).rem_euclid(period.as_secs_f64());
    let delay = Duration::from_secs_f64(seconds);

    // If the last read came slightly early, skip to the next heartbeat instead of reading twice in one period.
    if delay < period / 2 { delay + period } else { delay }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates 100 reads, and returns their times in milliseconds. The heartbeats are at 0, 2,500, 5,000 and so on.
    fn reads(first: i64, clock_offset: i64) -> Vec<i64> {
        let mut times = vec![first];
        for index in 0..99 {
            let since_write = SignedDuration::from_millis(times[index] % 2_500 - clock_offset);
            let delay = delay_until_next_heartbeat(Duration::from_millis(2_500), Some(since_write));
            // Add 5 ms, because timers fire late.
            times.push(times[index] + i64::try_from(delay.as_millis()).unwrap() + 5);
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
    fn reads_follow_heartbeats_closely_with_correct_clocks() {
        for first in (0..2_500).step_by(50) {
            let times = reads(first, 0);
            assert!(times[1..].iter().all(|time| (250..260).contains(&(time % 2_500))), "{times:?}");
        }
    }
}
