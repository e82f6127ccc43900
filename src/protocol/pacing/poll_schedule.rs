//! When a follower reads a record next: just after each heartbeat of the holder.
//!
//! The record contains the heartbeat period, and the holder renews on an absolute schedule. So a follower that has
//! found one renewal can predict the next one and read just after it. It notices a crash early, with one read per
//! heartbeat instead of one per poll. Where no schedule is known, the record is polled. Only the moments of reads are
//! decided here, so this cannot harm safety (R13).

use std::time::Duration;

use super::renewal_schedule::RenewalSchedule;
use crate::protocol::types::{Moment, ObservedRecord, Plan, SentAt};

/// The maximum pause between a follower's reads, however rarely the holder renews, unless the poll interval is longer.
/// It bounds how long followers need to see an announced release.
pub(crate) const MOST_PAUSE: Duration = Duration::from_secs(5);
/// The size of the read budget: how many reads a search for a renewal may send ahead of the regular poll rate.
const BURST: u32 = 8;
/// Fast polling begins this long before an announced release, because the holder's countdown starts before its
/// announcement reaches the table.
const URGENT_LEAD: Duration = Duration::from_millis(50);
/// The shortest pause between urgent reads, while a holder that has announced its release drains.
const URGENT_PAUSE: Duration = Duration::from_millis(15);
/// While the holder drains, the pause between reads is the drain time so far divided by this. Long drains thus cost few
/// reads.
const DRAIN_DIVISOR: u32 = 10;
/// Maximum extra reads while the announced release time is uncertain.
const URGENT_READS: u32 = 32;

/// If a heartbeat is this late, the holder's machine has probably crashed and no release will come. Followers then
/// ignore the holder's request for faster polling.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// All followers of a holder with this heartbeat read the record at least once within this time.
pub(crate) fn all_poll_within(poll_interval: Duration, heartbeat: Duration) -> Duration {
    poll_interval.max(heartbeat.min(MOST_PAUSE))
}

/// When a follower reads next.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct PollSchedule {
    poll_interval: Duration,
    /// `None` if the follower polls at a fixed period, instead of following the holder's heartbeats.
    read_budget: Option<ReadBudget>,
    schedule: Option<RenewalSchedule>,
    release: Option<AnnouncedRelease>,
    /// Whether the next read is an extra one, for a contended lock or an announced release. Such reads have their own
    /// limits, and are not charged to `read_budget`.
    urgent: bool,
}

/// A token bucket that limits the reads to one per poll interval on average.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ReadBudget {
    last: Option<Moment>,
    /// The balance of the bucket. It grows with elapsed time, and each read costs one poll interval.
    unused: Duration,
}

/// The estimated time of a release that the holder has announced in its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct AnnouncedRelease {
    by: Moment,
    /// How much earlier than `by` the release may come. The follower only knows that it was announced between two
    /// reads.
    uncertainty: Duration,
}

impl PollSchedule {
    pub(crate) fn new(poll_interval: Duration, phase_locked: bool) -> Self {
        Self {
            poll_interval,
            read_budget: if phase_locked { Some(ReadBudget::new(poll_interval)) } else { None },
            schedule: None,
            release: None,
            urgent: false,
        }
    }

    pub(crate) fn poll(&self) -> Duration {
        self.poll_interval
    }

    pub(crate) fn next_is_early(&mut self) {
        self.urgent = true;
    }

    pub(crate) fn is_early(&self) -> bool {
        self.urgent
    }

    /// Records a read that got a response, and returns when to read next.
    ///
    /// If a client of this crate holds the lease, `held` has the record, and when its version was first seen. `is_new`
    /// says whether this read is the first to show that version.
    pub(crate) fn polled(
        &mut self,
        sent: SentAt,
        now: Moment,
        held: Option<(&ObservedRecord, Moment)>,
        is_new: bool,
    ) -> Moment {
        let SentAt(sent) = sent;
        let cost = if self.urgent { Duration::ZERO } else { self.poll_interval };
        let previous_sent = self.read_budget.as_mut().and_then(|budget| budget.polled(sent, cost, self.poll_interval));
        let tracked = if self.read_budget.is_some() { held } else { None };

        // Start learning anew if the holder or its heartbeat period has changed.
        let schedule_key = tracked.and_then(|(record, _)| schedule_key(record));
        let is_new_schedule = self.schedule.as_ref().map(RenewalSchedule::key) != schedule_key;
        if is_new_schedule {
            self.schedule =
                schedule_key.map(|(token, heartbeat)| RenewalSchedule::new(token, heartbeat, self.poll_interval));
        }

        // A new version was written after the previous read, and a known schedule narrows that down. The first read
        // gives no such bound.
        let written_after = match &self.schedule {
            Some(schedule) => schedule.last_renewal_after(previous_sent, sent),
            None => previous_sent,
        };
        let release = held.and_then(|(record, since)| AnnouncedRelease::new(record.plan, since, written_after));
        let is_newly_announced = release.is_some() && self.release.is_none();
        self.release = match (self.release, release) {
            (Some(known), Some(release)) => Some(known.earlier_of(release)),
            _ => release,
        };

        let scheduled = match &mut self.schedule {
            // The new version may be a claim, whose time says nothing about the holder's renewals.
            Some(_) if is_new_schedule => None,
            // An announcement is an extra write between heartbeats, so the expected renewal may still be to come.
            Some(schedule) if is_newly_announced => schedule.read_again(now),
            Some(schedule) if is_new => schedule.polled(written_after, sent, now),
            Some(schedule) => schedule.polled(None, sent, now),
            None => None,
        };

        // Once the read budget is used up, the search for the renewal continues at the regular poll interval.
        let regular = now.after(self.poll_interval);
        let is_budget_spent = self.read_budget.as_ref().is_some_and(|budget| budget.unused < self.poll_interval);
        let next = match scheduled {
            Some(at) if is_budget_spent => at.max(regular),
            Some(at) => at,
            None => regular,
        };
        let next = next.min(now.after(MOST_PAUSE.max(self.poll_interval)));

        // If the holder has asked for faster polling, those reads see each renewal soon enough, and replace the search.
        let next = match tracked.and_then(|held| requested_period(held, now)) {
            Some(pause) if pause < self.poll_interval => now.after(pause),
            Some(pause) => next.min(now.after(pause)),
            None => next,
        };

        let urgent = self.release.map_or(Moment::NEVER, |release| release.poll_at(now, self.poll_interval));
        self.urgent = urgent < next.min(regular);
        next.min(urgent)
    }

    /// When to reread a record that has been free since `since`, while this candidate lets others claim first. Another
    /// candidate usually claims immediately, so the first read comes soon, and the pauses then double.
    pub(crate) fn free(&self, since: Moment, now: Moment) -> Moment {
        if self.read_budget.is_some() {
            now.after(now.since(since).max(Plan::MIN_POLL_INTERVAL))
        } else {
            Moment::NEVER
        }
    }
}

/// The poll interval that the holder has asked for in its record, unless its heartbeat is overdue.
fn requested_period((found, since): (&ObservedRecord, Moment), now: Moment) -> Option<Duration> {
    let overdue_at = since.after(found.plan.heartbeat?).after(OVERDUE_AFTER);
    if now >= overdue_at {
        return None;
    }
    found.plan.poll_interval.map(|poll_interval| poll_interval.max(Plan::MIN_POLL_INTERVAL))
}

/// The fencing token and heartbeat period of the record's holder, if it renews on a schedule.
fn schedule_key(record: &ObservedRecord) -> Option<(Option<u64>, Duration)> {
    let heartbeat = record.plan.heartbeat?;
    // A period as long as the lease would let the lease expire, so it can't be the holder's real schedule.
    if heartbeat >= record.lease {
        return None;
    }
    Some((record.fencing_token, heartbeat))
}

impl ReadBudget {
    fn new(poll_interval: Duration) -> Self {
        Self { last: None, unused: poll_interval.saturating_mul(BURST) }
    }

    /// Refills the budget for the elapsed time, and charges `used` for a read. Returns when the previous read was sent.
    fn polled(&mut self, sent: Moment, used: Duration, poll_interval: Duration) -> Option<Moment> {
        let last = self.last.replace(sent);
        let since_last = last.map_or(Duration::ZERO, |last| sent.since(last));
        self.unused = (self.unused + since_last).min(poll_interval.saturating_mul(BURST)).saturating_sub(used);
        last
    }
}

impl AnnouncedRelease {
    /// Returns the release that `plan` announces, if any. The record was written between `after` and `by`.
    fn new(plan: Plan, by: Moment, after: Option<Moment>) -> Option<Self> {
        let heartbeat = plan.heartbeat.unwrap_or(Duration::MAX);
        let uncertainty = after.map_or(heartbeat, |after| by.since(after).min(heartbeat));
        plan.ending.map(|ending| Self { by: by.after(ending), uncertainty })
    }

    /// The earlier of two estimates. Heartbeats during the drain repeat the announcement, which must not postpone the
    /// estimate.
    fn earlier_of(self, other: Self) -> Self {
        if other.by < self.by { other } else { self }
    }

    /// When to read next while the holder is about to step down, or drains.
    fn poll_at(self, now: Moment, poll_interval: Duration) -> Moment {
        let drained = now.since(self.by) / DRAIN_DIVISOR;
        let pause = drained.max(self.uncertainty / URGENT_READS).clamp(URGENT_PAUSE.min(poll_interval), poll_interval);
        self.by.before(self.uncertainty).before(URGENT_LEAD).max(now.after(pause))
    }
}
