//! One caller that waits for a lock: behind other callers of its client, and beside other clients.
//!
//! The campaign of such a caller asks its [`Waiter`] whether it may send a request, and tells it how each request has
//! ended. The waiter passes that on to the [queue](super::queue) and to [`Contention`](super::Contention). Tries,
//! elections and the slots of shards have no waiter.

use std::time::Duration;

use super::contention::read_pause_factor;
use super::poll_schedule::MOST_PAUSE;
use super::queue::{RequestOutcome, Ticket};
use crate::protocol::client::{Client, KnownKey};
use crate::protocol::failure::{Failure, RequestError};
use crate::protocol::releases::Offer;
use crate::protocol::types::{HolderTiming, Moment};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Waiter {
    ticket: Ticket,
    arrived: Moment,
    /// Its latest read was not on its own schedule, but a [look](super::FreshReads) for a later caller.
    has_read_for_other: bool,
    /// The lock was not to be had at once.
    has_waited: bool,
    /// The caller has got what it waited for, so its leaving is no sign of overload.
    is_served: bool,
    /// How many releases of this client were over when the waiter last looked.
    releases_over: u32,
}

/// Where a waiter stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueuePosition {
    /// It reads and claims for the queue.
    Head,
    /// Another caller of this client does that.
    Behind,
    /// It is the head, but this client holds the lock. There is nothing to read before this moment.
    BehindOwnHolder(Moment),
}

impl Waiter {
    /// `end`: when the caller gives up, if it has set a limit.
    pub(crate) fn join<E>(end: Option<Moment>, client: &mut Client<'_, E>) -> Self {
        if end.is_some() {
            client.request_fresh_read(client.now);
        }
        Self {
            ticket: client.key.queue.join(&mut client.all_keys.tickets, end.unwrap_or(Moment::NEVER), client.now),
            arrived: client.now,
            has_read_for_other: false,
            has_waited: false,
            is_served: false,
            releases_over: client.key.releases.over,
        }
    }

    /// Whether the lock is known to have been held during the call. Only a caller with a limit finds that out.
    pub(crate) fn has_seen_held<E>(&self, client: &Client<'_, E>) -> bool {
        client.was_held_since(self.arrived)
    }

    /// The head has nothing to send by its own schedule. Returns whether it reads all the same, for a later caller.
    pub(crate) fn reads_for_other<E>(&mut self, client: &Client<'_, E>) -> bool {
        self.has_read_for_other = client.key.fresh_reads.is_due();
        self.has_read_for_other
    }

    /// The lock is free. Returns whether the head has left it to a caller that has come since the lock was last seen held,
    /// and that would run out of time in the queue. `end`: the head's own limit.
    ///
    /// That caller would have got the lock by a try, if the head knows of the release only through that caller, or means to
    /// hold back for longer than that caller can. A caller that can outwait the longest pause between two reads of the head
    /// keeps its place, and so does one that has as much time as the head.
    pub(crate) fn yields_free_lock<E>(&mut self, end: Moment, client: &mut Client<'_, E>) -> bool {
        let has_read_for_other = std::mem::take(&mut self.has_read_for_other);
        let KnownKey { queue, fresh_reads, contention, .. } = client.key;
        let holds_back_until = contention.yields_until(end);
        if !has_read_for_other && holds_back_until <= client.now {
            return false;
        }
        let hurried = queue.most_urgent(|arrived| !fresh_reads.was_held_since(arrived));
        let Some((other, its_end)) = hurried.filter(|(other, _)| *other != self.ticket) else { return false };
        let is_short_of_time = its_end < end && its_end.since(client.now) <= MOST_PAUSE;
        let is_left = is_short_of_time && (has_read_for_other || contention.yields_until(its_end) < holds_back_until);
        if is_left {
            queue.promote_urgent(other, &mut client.all_keys.tickets);
        }
        is_left
    }

    /// The head has found the lock free, but its caller is claiming another one. Returns whether another waiter has become
    /// the head.
    pub(crate) fn steps_aside<E>(&self, client: &mut Client<'_, E>) -> bool {
        client.key.queue.step_aside(&mut client.all_keys.tickets)
    }

    /// Its caller has no claim of another lock in progress.
    pub(crate) fn may_claim<E>(&self, client: &mut Client<'_, E>) {
        client.key.queue.come_back(self.ticket);
    }

    /// The next caller of the queue goes on. If there is none, a lock that waited for this one is released.
    pub(crate) fn leave<E>(self, client: &mut Client<'_, E>) {
        client.key.queue.leave(self.ticket, self.is_served, &mut client.all_keys.tickets, client.now);
        if client.key.queue.is_empty() {
            client.key.releases.decline();
        }
    }

    pub(crate) fn ticket(&self) -> Ticket {
        self.ticket
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Returns whether this is its first wait.
    pub(crate) fn begin_wait(&mut self) -> bool {
        !std::mem::replace(&mut self.has_waited, true)
    }

    pub(crate) fn served(&mut self) {
        self.is_served = true;
    }

    /// `period`: the caller's time between two reads. `wants_outcomes`: it may get its answer from a request of the head, so
    /// it is woken after each one. All others sleep until they are the head.
    pub(crate) fn position<E>(
        &self,
        period: Duration,
        wants_outcomes: bool,
        client: &mut Client<'_, E>,
    ) -> QueuePosition {
        let queue = &mut client.key.queue;
        if !queue.is_head(self.ticket) {
            if wants_outcomes {
                queue.listen(self.ticket);
            }
            return QueuePosition::Behind;
        }
        let is_passed_on = client.key.releases.offer() == Some(Offer::Open);
        let Some(held_since) = client.held_since.filter(|_| !is_passed_on) else { return QueuePosition::Head };
        // The release of the own holder wakes this waiter, so a read would show nothing new. But that holder may also lose
        // its lease, so the waiter does read during a hold that is longer than a period.
        let reads_from = held_since.after(period);
        if client.now >= reads_from {
            return QueuePosition::Head;
        }
        // The holder's claim was answered, which shows those behind that the store works and the lock is held.
        let is_reported = matches!(queue.last_outcome(), Some(RequestOutcome::Answered(at)) if *at >= held_since);
        if !is_reported {
            queue.report(RequestOutcome::Answered(held_since), &mut client.all_keys.tickets);
        }
        QueuePosition::BehindOwnHolder(reads_from)
    }

    /// The head is about to send a request. Returns whether another caller has become the head instead.
    pub(crate) fn gives_way<E>(&self, client: &mut Client<'_, E>) -> bool {
        client.key.queue.replace_head(&mut client.all_keys.tickets, client.now)
    }

    /// Whether this client has released the lock since the last call, or is passing it on.
    pub(crate) fn take_own_release<E>(&mut self, client: &Client<'_, E>) -> bool {
        let releases = &client.key.releases;
        let has_released = std::mem::replace(&mut self.releases_over, releases.over) != releases.over;
        has_released || releases.offer() == Some(Offer::Open)
    }

    /// The releases so far are no news, because the last one has taken back a claim of this very caller.
    pub(crate) fn ignore_releases<E>(&mut self, client: &Client<'_, E>) {
        self.releases_over = client.key.releases.over;
    }

    /// A response has shown the record, which this client does not hold. Returns when to read it early. `choices`: for how
    /// many locks the caller waits.
    pub(crate) fn observed<E>(&mut self, poll: Duration, choices: u8, client: &mut Client<'_, E>) -> Moment {
        let KnownKey { observation, contention, .. } = client.key;
        self.has_read_for_other &= observation.held_until().is_none_or(|until| until <= client.now);
        let wanted = contention.observed(observation, client.now, poll, client.random.contention());
        client.now.after(wanted.since(client.now) * read_pause_factor(choices))
    }

    /// Tells the waiters behind this one that the store has answered.
    pub(crate) fn report_answer<E>(&self, client: &mut Client<'_, E>) {
        client.key.queue.report(RequestOutcome::Answered(client.now), &mut client.all_keys.tickets);
    }

    /// Tells the waiters behind this one why the store is of no use at present.
    pub(crate) fn report_failure<E: RequestError>(&self, failure: &Failure<E>, client: &mut Client<'_, E>) {
        // Other failures may be about the settings of this caller. The next one finds out for itself.
        if failure.is_transient() && !matches!(failure, Failure::NotFree) {
            client.key.queue.report(RequestOutcome::Failed(failure.clone()), &mut client.all_keys.tickets);
        }
    }

    /// When the store has shown the record to a waiter of this queue, unless a request has failed since.
    pub(crate) fn answered_at<E>(&self, client: &Client<'_, E>) -> Option<Moment> {
        if let Some(RequestOutcome::Answered(at)) = client.key.queue.last_outcome() { Some(*at) } else { None }
    }

    /// `None` if the store has lately shown the record to a waiter of this queue, or else why not.
    pub(crate) fn failure_ahead<E: Clone>(&self, timing: HolderTiming, client: &Client<'_, E>) -> Option<Failure<E>> {
        // No waiter pauses for longer between two reads.
        let lately = MOST_PAUSE.max(timing.lease).saturating_add(timing.late);
        match client.key.queue.last_outcome() {
            Some(RequestOutcome::Answered(at)) if client.now.since(*at) <= lately => None,
            Some(RequestOutcome::Failed(failure)) => Some(failure.clone()),
            Some(RequestOutcome::Answered(_)) | None => Some(Failure::TooSlow),
        }
    }
}
