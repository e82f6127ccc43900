//! When a follower reads a record next: just after each heartbeat of the holder.
//!
//! The record contains the heartbeat period, and the holder renews on an absolute schedule. So a follower that has
//! found one renewal can predict the next one and read just after it. It notices a crash early, with one read per
//! heartbeat instead of one per poll. Where no schedule is known, the record is polled. Only the moments of reads are
//! decided here, so this cannot harm safety (R13).

use std::time::Duration;

use super::renewal_schedule::RenewalSchedule;
use crate::protocol::types::{Moment, ObservedRecord, Plan, SentAt};

/// The longest pause between two reads, or a poll period if that is longer, however rarely the holder renews. Followers
/// read an announced release within this time.
pub(crate) const MOST_PAUSE: Duration = Duration::from_secs(5);
/// How many reads may come earlier than polls would, to search for a renewal. In the long run there are no more reads
/// than polls.
const BURST: u32 = 8;
/// Urgent polling begins this long before the announced release, because the record is written later than the end is
/// counted from.
const URGENT_LEAD: Duration = Duration::from_millis(50);
/// The shortest pause between urgent reads, while a holder that has announced its release drains.
const URGENT_PAUSE: Duration = Duration::from_millis(15);
/// The longer the drain takes, the rarer the reads: a release is noticed after this share of the drain at most.
const URGENT_SHARE: u32 = 10;
/// Maximum extra reads while the announced release time is uncertain.
const URGENT_READS: u32 = 32;

/// A holder whose heartbeat is overdue by this time has crashed with its machine. No release will follow, so followers
/// wait for the end of the lease and read no more often than usual.
const CLOSE_POLLS_AFTER: Duration = Duration::from_secs(1);

/// All followers of a holder with this heartbeat read the record at least once within this time.
pub(crate) fn all_poll_within(poll: Duration, heartbeat: Duration) -> Duration {
    poll.max(heartbeat.min(MOST_PAUSE))
}

/// When a follower reads next.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct PollSchedule {
    poll: Duration,
    /// `None` where the record is polled at a fixed period.
    read_budget: Option<ReadBudget>,
    schedule: Option<RenewalSchedule>,
    release: Option<AnnouncedRelease>,
    /// The next read is early, or for an announced release. Such reads have their own limit and leave the budget for
    /// finding the next leader's schedule.
    urgent: bool,
}

/// Limits the reads to as many as polling would need.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ReadBudget {
    last: Option<Moment>,
    /// Time that was not used for reads yet. Each read uses a poll period.
    unused: Duration,
}

/// An announced release, as far as its time is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct AnnouncedRelease {
    by: Moment,
    /// The release may come this much sooner. It was announced between two reads, and this is the time between them.
    sooner: Duration,
}

impl PollSchedule {
    pub(crate) fn new(poll: Duration, phase_locked: bool) -> Self {
        Self {
            poll,
            read_budget: phase_locked.then(|| ReadBudget::new(poll)),
            schedule: None,
            release: None,
            urgent: false,
        }
    }

    pub(crate) fn poll(&self) -> Duration {
        self.poll
    }

    pub(crate) fn next_is_early(&mut self) {
        self.urgent = true;
    }

    pub(crate) fn is_early(&self) -> bool {
        self.urgent
    }

    /// A read was answered; returns when to read next. `held`: the record, if this crate holds it, and since when its
    /// version is known. `is_new`: the version had not been seen before.
    pub(crate) fn polled(
        &mut self,
        sent: SentAt,
        now: Moment,
        held: Option<(&ObservedRecord, Moment)>,
        is_new: bool,
    ) -> Moment {
        let SentAt(sent) = sent;
        let used = if self.urgent { Duration::ZERO } else { self.poll };
        let last = self.read_budget.as_mut().and_then(|budget| budget.polled(sent, used, self.poll));
        // A heartbeat as long as the lease would let the lease expire, so it is no schedule.
        let usable = |found: &ObservedRecord| found.plan.heartbeat.filter(|heartbeat| *heartbeat < found.lease);
        let of = held.filter(|_| self.read_budget.is_some()).and_then(|(found, _)| Some((found.token, usable(found)?)));
        let is_another = self.schedule.as_ref().map(RenewalSchedule::of) != of;
        if is_another {
            self.schedule = of.map(|(token, heartbeat)| RenewalSchedule::new(token, heartbeat, self.poll));
        }
        // A new version was written since the last read, and mostly on schedule. What the first read shows may be
        // older.
        let after = self.schedule.as_ref().map_or(last, |schedule| schedule.last_renewal_after(last, sent));
        let release = held.and_then(|(found, since)| AnnouncedRelease::new(found.plan, since, after));
        let is_announced = release.is_some() && self.release.is_none();
        self.release = release.map(|release| self.release.map_or(release, |before| before.sooner_of(release)));

        let scheduled = match &mut self.schedule {
            // The schedule of a new holder begins after its claim.
            Some(_) if is_another => None,
            // The write that carries the announcement is off the schedule, and the renewal may be still to come.
            Some(schedule) if is_announced => schedule.read_again(now),
            Some(schedule) => schedule.polled(after.filter(|_| is_new), sent, now),
            None => None,
        };
        // A search that has used up its budget goes on at the poll period.
        let polled = now.after(self.poll);
        let next = match scheduled {
            Some(at) if self.read_budget.as_ref().is_some_and(|budget| budget.unused < self.poll) => at.max(polled),
            Some(at) => at,
            None => polled,
        };
        let next = next.min(now.after(MOST_PAUSE.max(self.poll)));
        // Reads that are more frequent than polls see each renewal soon enough, and need no search for it.
        let next = match held.filter(|_| self.read_budget.is_some()).and_then(|held| close_poll(held, now)) {
            Some(pause) if pause < self.poll => now.after(pause),
            Some(pause) => next.min(now.after(pause)),
            None => next,
        };
        let urgent = self.release.map_or(Moment::NEVER, |release| release.poll_at(now, self.poll));
        self.urgent = urgent < next.min(polled);
        next.min(urgent)
    }

    /// When to read a record again that has been free since `since`, while others may claim it first. Usually one of them
    /// does so at once. The longer nobody does, the rarer the reads.
    pub(crate) fn free(&self, since: Moment, now: Moment) -> Moment {
        if self.read_budget.is_some() { now.after(now.since(since).max(Plan::MIN_POLL)) } else { Moment::NEVER }
    }
}

/// How often to read, if the holder has asked for that and still renews.
fn close_poll((found, since): (&ObservedRecord, Moment), now: Moment) -> Option<Duration> {
    let overdue = since.after(found.plan.heartbeat?).after(CLOSE_POLLS_AFTER);
    found.plan.poll.filter(|_| now < overdue).map(|poll| poll.max(Plan::MIN_POLL))
}

impl ReadBudget {
    fn new(poll: Duration) -> Self {
        Self { last: None, unused: poll.saturating_mul(BURST) }
    }

    /// A read was sent that uses this much of the budget. Returns when the read before it was sent.
    fn polled(&mut self, sent: Moment, used: Duration, poll: Duration) -> Option<Moment> {
        let last = self.last.replace(sent);
        let since_last = last.map_or(Duration::ZERO, |last| sent.since(last));
        self.unused = (self.unused + since_last).min(poll.saturating_mul(BURST)).saturating_sub(used);
        last
    }
}

impl AnnouncedRelease {
    /// The announcement in a record that was written after `after`, and at `by` at the latest.
    fn new(plan: Plan, by: Moment, after: Option<Moment>) -> Option<Self> {
        let heartbeat = plan.heartbeat.unwrap_or(Duration::MAX);
        let sooner = after.map_or(heartbeat, |after| by.since(after).min(heartbeat));
        plan.ending.map(|ending| Self { by: by.after(ending), sooner })
    }

    /// The earlier of two announcements. Renewals go on during the drain, and the first announcement counts.
    fn sooner_of(self, other: Self) -> Self {
        if other.by < self.by { other } else { self }
    }

    /// When to read next while the holder is about to step down, or drains.
    fn poll_at(self, now: Moment, poll: Duration) -> Moment {
        let drained = now.since(self.by) / URGENT_SHARE;
        let pause = drained.max(self.sooner / URGENT_READS).clamp(URGENT_PAUSE.min(poll), poll);
        self.by.before(self.sooner).before(URGENT_LEAD).max(now.after(pause))
    }
}
