//! Learns from a follower's reads when the holder renews its lease, so that the follower can read just afterwards.
//!
//! A renewal lies between the last read that showed the old version and the first that showed the new one. The next
//! renewal is expected one heartbeat later, and further reads within that interval narrow it down.
//!
//! If the rates of the two clocks differ by more than 0.1 %, the follower reads more often than the cost model says, up
//! to once per poll interval.

use std::time::Duration;

use crate::protocol::types::Moment;

/// The first pause after a read that did not find the expected renewal. It grows fourfold up to the poll interval,
/// because all followers of a crashed holder retry at the same time.
const FIRST_RETRY: Duration = Duration::from_millis(20);
/// The search for a renewal's time ends when that time is known to within this margin plus a round trip. Until then,
/// reads are at least this far apart.
const ACCURACY: Duration = Duration::from_millis(80);
/// The maximum number of reads in the search for one renewal. A wide interval is searched in coarser steps, and refined
/// at the next renewal.
const SEARCH_READS: u32 = 8;
/// With each heartbeat the read is moved earlier by at least this much, so that it can't lag behind the renewals
/// unnoticed. Eventually a read comes before the renewal, which costs one extra read and reveals the exact time again.
const MIN_STEP: Duration = Duration::from_millis(2);
/// If this many renewals in a row had already happened at the first read, the clocks drift or the schedule has moved.
/// The read is then moved earlier in growing steps, until it comes before the renewal.
const DRIFT_AFTER: u32 = 10;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct RenewalSchedule {
    token: Option<u64>,
    heartbeat: Duration,
    poll_interval: Duration,
    next: Option<ExpectedRenewal>,
    /// How many reads have looked for the next renewal without finding it.
    early_reads: u32,
    /// How many renewals in a row were found by the first read that looked for them.
    first_read_hits: u32,
}

/// The next renewal is expected between `after` and `by`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ExpectedRenewal {
    after: Moment,
    by: Moment,
    /// When to send the first read that looks for this renewal.
    read_at: Moment,
    /// The pause between further reads, until `by`.
    step: Duration,
}

impl RenewalSchedule {
    pub(super) fn new(token: Option<u64>, heartbeat: Duration, poll_interval: Duration) -> Self {
        Self { token, heartbeat, poll_interval, next: None, early_reads: 0, first_read_hits: 0 }
    }

    /// The fencing token and heartbeat period for which this schedule was learnt. If either changes, the schedule is
    /// invalid.
    pub(super) fn key(&self) -> (Option<u64>, Duration) {
        (self.token, self.heartbeat)
    }

    /// The earliest time at which a newly seen version can have been written, assuming that it was on schedule. `sent`
    /// is the send time of the read that found the version, and `last` that of the read before.
    pub(super) fn last_renewal_after(&self, last: Option<Moment>, sent: Moment) -> Option<Moment> {
        last.max(self.next.map(|next| next.after).filter(|after| *after <= sent))
    }

    /// Records a read, and returns when to read next, if the schedule is known. If the read found a new version,
    /// `written_after` is the earliest time at which that version can have been written.
    pub(super) fn polled(&mut self, written_after: Option<Moment>, sent: Moment, now: Moment) -> Option<Moment> {
        match (self.next, written_after) {
            // The read was sent before the renewal was due, so it says nothing about the schedule.
            (Some(next), _) if sent < next.after => Some(next.read_at),
            (_, Some(after)) => {
                self.next = self.renewed(after, sent, now);
                self.early_reads = 0;
                self.next.map(|next| next.read_at)
            }
            (Some(next), None) if sent < next.by => {
                self.early_reads += 1;
                Some(now.after(next.step.max(FIRST_RETRY).min(self.poll_interval)))
            }
            (Some(_) | None, None) => self.read_again(now),
        }
    }

    /// Returns when to retry after a read that did not find the expected renewal, with exponential backoff. Returns
    /// `None` if no schedule is known yet.
    pub(super) fn read_again(&mut self, now: Moment) -> Option<Moment> {
        self.next?;
        let pause = FIRST_RETRY.saturating_mul(1 << (2 * self.early_reads.min(10)));
        self.early_reads += 1;
        Some(now.after(pause.min(self.poll_interval)))
    }

    /// Predicts the next renewal from one that happened between `after` and `sent`. Returns `None` if that interval is
    /// so wide that it may contain several renewals.
    fn renewed(&mut self, after: Moment, sent: Moment, now: Moment) -> Option<ExpectedRenewal> {
        let is_first_read = self.early_reads == 0;
        // A read that this process sent late must not move the schedule.
        let by = match self.next {
            Some(expected) if is_first_read => expected.by.min(sent),
            Some(_) | None => sent,
        };
        let width = by.since(after);
        if width >= self.heartbeat {
            return None;
        }

        let is_found = width <= ACCURACY + now.since(sent);
        self.first_read_hits = if is_found && is_first_read { self.first_read_hits + 1 } else { 0 };
        let step = match self.next {
            _ if !is_found => (width / SEARCH_READS).max(ACCURACY),
            Some(last) if self.first_read_hits >= DRIFT_AFTER => (last.step * 2).min(self.heartbeat / SEARCH_READS),
            Some(last) if last.step < ACCURACY && is_first_read => last.step / 2,
            Some(last) if last.step < ACCURACY => MIN_STEP,
            // The search has just located the renewal. From now on the step is halved, to find its exact time.
            Some(_) | None => width / 2,
        };
        let step = step.max(MIN_STEP);

        // Choose the best time to have read this renewal, then shift everything by whole heartbeats into the future.
        let after = if is_found { by.before(step) } else { after };
        let read_at = if is_found { after } else { after.after(step) };
        let next_read = read_at.after(self.heartbeat).next_after(now, self.heartbeat);
        let shift = next_read.since(read_at);
        Some(ExpectedRenewal { after: after.after(shift), by: by.after(shift), read_at: next_read, step })
    }
}
