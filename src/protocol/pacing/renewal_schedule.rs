//! The schedule of one holder's renewals, as a follower learns it from its reads.
//!
//! If the rates of the two clocks differ by more than 0.1 %, the follower reads more often than the cost model says, up
//! to once per poll period.

use std::time::Duration;

use crate::protocol::types::Moment;

/// The pause after a read that came too early. It grows fourfold up to the poll period, because all followers of a
/// crashed holder retry at the same time.
const FIRST_RETRY: Duration = Duration::from_millis(20);
/// The time of a renewal counts as found when it is known to within this time and a round trip. Otherwise it is
/// searched for in steps of this length.
const ACCURACY: Duration = Duration::from_millis(80);
/// The most reads of one search. Where more would be needed, the first search is coarser and another one follows.
const SEARCH_READS: u32 = 8;
/// The shortest step by which the next read comes earlier than the last renewal was found. After some heartbeats that
/// read comes too early. It shows the exact time again, and costs one more read.
const MIN_STEP: Duration = Duration::from_millis(2);
/// After this many renewals found by the first read, clocks drift or the schedule has moved. Steps grow until a read
/// comes too early.
const STREAK: u32 = 10;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct RenewalSchedule {
    token: Option<u64>,
    heartbeat: Duration,
    poll: Duration,
    next: Option<ExpectedRenewal>,
    /// Reads that came too early since the last renewal.
    early: u32,
    /// Renewals in a row that the first read found.
    streak: u32,
}

/// The next renewal comes between these two moments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ExpectedRenewal {
    after: Moment,
    by: Moment,
    /// When the first read for it is sent, and how much later the next one is while the renewal may still be on time.
    read_at: Moment,
    step: Duration,
}

impl RenewalSchedule {
    pub(super) fn new(token: Option<u64>, heartbeat: Duration, poll: Duration) -> Self {
        Self { token, heartbeat, poll, next: None, early: 0, streak: 0 }
    }

    /// The term and the period that it is known for. Nothing of it holds for another one.
    pub(super) fn of(&self) -> (Option<u64>, Duration) {
        (self.token, self.heartbeat)
    }

    /// When a version that a read shows for the first time was written at the earliest, if it was written on schedule.
    pub(super) fn last_renewal_after(&self, last: Option<Moment>, sent: Moment) -> Option<Moment> {
        last.max(self.next.map(|next| next.after).filter(|after| *after <= sent))
    }

    /// A read was answered; returns when to read next, if that is known. `written_after`: set if the version is new.
    pub(super) fn polled(&mut self, written_after: Option<Moment>, sent: Moment, now: Moment) -> Option<Moment> {
        match (self.next, written_after) {
            // Between renewals a read shows nothing about the schedule.
            (Some(next), _) if sent < next.after => Some(next.read_at),
            (_, Some(after)) => {
                self.next = self.renewed(after, sent, now);
                self.early = 0;
                self.next.map(|next| next.read_at)
            }
            (Some(next), None) if sent < next.by => {
                self.early += 1;
                Some(now.after(next.step.max(FIRST_RETRY).min(self.poll)))
            }
            (Some(_) | None, None) => self.read_again(now),
        }
    }

    /// A read showed nothing about the schedule. If one is known, the next read comes soon, and later reads less and
    /// less often.
    pub(super) fn read_again(&mut self, now: Moment) -> Option<Moment> {
        self.next?;
        let pause = FIRST_RETRY.saturating_mul(1 << (2 * self.early.min(10)));
        self.early += 1;
        Some(now.after(pause.min(self.poll)))
    }

    /// A renewal came between `after` and `sent`; returns when the next one comes, unless several may have come.
    fn renewed(&mut self, after: Moment, sent: Moment, now: Moment) -> Option<ExpectedRenewal> {
        let at_first = self.early == 0;
        // A read that this process sent late must not move the schedule.
        let by = self.next.filter(|_| at_first).map_or(sent, |next| next.by.min(sent));
        let width = by.since(after);
        if width >= self.heartbeat {
            return None;
        }
        let is_found = width <= ACCURACY + now.since(sent);
        self.streak = if is_found && at_first { self.streak + 1 } else { 0 };
        let step = match self.next {
            _ if !is_found => (width / SEARCH_READS).max(ACCURACY),
            Some(last) if self.streak >= STREAK => (last.step * 2).min(self.heartbeat / SEARCH_READS),
            Some(last) if last.step < ACCURACY && at_first => last.step / 2,
            Some(last) if last.step < ACCURACY => MIN_STEP,
            // Found by a search. From here on the step is halved until the time is known exactly.
            Some(_) | None => width / 2,
        };
        let step = step.max(MIN_STEP);
        let (after, read_at) = if is_found { (by.before(step), by.before(step)) } else { (after, after.after(step)) };
        let next_read = read_at.after(self.heartbeat).next_after(now, self.heartbeat);
        let later = next_read.since(read_at);
        Some(ExpectedRenewal { after: after.after(later), by: by.after(later), read_at: next_read, step })
    }
}
