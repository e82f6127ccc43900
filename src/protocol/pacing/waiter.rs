//! One caller that waits for a lock, competing both with other callers of its client and with other clients.
//!
//! The caller's campaign asks its [`Waiter`] whether it may send a request, and reports the outcome of each request.
//! The waiter passes that on to the [queue](super::queue) and to [`Contention`](super::Contention). `try_acquire`,
//! elections and the slots of shards do not use a waiter.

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
    /// Whether this waiter's latest read was an unscheduled [fresh read](super::FreshReads) on behalf of a later
    /// caller.
    has_read_for_other: bool,
    /// Whether the caller had to wait, because the lock was not available immediately.
    has_waited: bool,
    /// Whether the caller has got the lock. A caller that leaves without it counts as a sign of overload.
    is_served: bool,
    /// This client's count of completed releases of the lock, when the waiter last checked it.
    releases_over: u32,
}

/// A waiter's position in its client's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueuePosition {
    /// The waiter is first in the queue, so it reads and claims.
    Head,
    /// Another caller of this client is the head, so the waiter sends nothing.
    Behind,
    /// The waiter is the head, but its own client holds the lock, so it need not read before this moment.
    BehindOwnHolder(Moment),
}

impl Waiter {
    /// Adds a caller to the lock's queue. `end` is the caller's deadline, if it has one.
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

    /// Whether the lock is known to have been held during the call. This is tracked only for calls with a deadline.
    pub(crate) fn has_seen_held<E>(&self, client: &Client<'_, E>) -> bool {
        client.was_held_since(self.arrived)
    }

    /// Called when the head has no request due. If a later caller needs a fresh read, notes that the head's next read
    /// is made for that caller, and returns `true`.
    pub(crate) fn begin_read_for_other<E>(&mut self, client: &Client<'_, E>) -> bool {
        self.has_read_for_other = client.key.fresh_reads.is_due();
        self.has_read_for_other
    }

    /// Called when the head, whose deadline is `end`, finds the lock free. Returns whether it has made way for a new
    /// caller that would time out in the queue.
    ///
    /// A caller with a short deadline must not time out on a free lock just because it is queued behind the head. So
    /// the new caller goes first if the head's read was made for the new caller, or if the head is about to let other
    /// clients go first for longer than the new caller would. In both cases the new caller's deadline must be earlier
    /// than the head's, and at most [`MOST_PAUSE`] away.
    pub(crate) fn yield_to_urgent_caller<E>(&mut self, end: Moment, client: &mut Client<'_, E>) -> bool {
        let has_read_for_other = std::mem::take(&mut self.has_read_for_other);
        let KnownKey { queue, fresh_reads, contention, .. } = client.key;
        let yields_until = contention.yields_until(end);
        if !has_read_for_other && yields_until <= client.now {
            return false;
        }

        let most_urgent = queue.most_urgent(|arrived| !fresh_reads.was_held_since(arrived));
        let Some((other, other_end)) = most_urgent else { return false };
        let is_short_of_time = other_end < end && other_end.since(client.now) <= MOST_PAUSE;
        if other == self.ticket || !is_short_of_time {
            return false;
        }

        let goes_first = has_read_for_other || contention.yields_until(other_end) < yields_until;
        if goes_first {
            queue.promote_urgent(other, &mut client.all_keys.tickets);
        }
        goes_first
    }

    /// Called when the head finds the lock free, but its caller is busy claiming another lock. Returns whether another
    /// waiter has become the head.
    pub(crate) fn step_aside<E>(&self, client: &mut Client<'_, E>) -> bool {
        client.key.queue.step_aside(&mut client.all_keys.tickets)
    }

    /// Marks this waiter as available, because its caller is not claiming any other lock.
    pub(crate) fn may_claim<E>(&self, client: &mut Client<'_, E>) {
        client.key.queue.come_back(self.ticket);
    }

    /// Leaves the queue. If no caller is left, a lock that was about to be passed on to the next caller is released
    /// instead.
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

    /// Records that the caller has to wait. Returns `true` the first time.
    pub(crate) fn begin_wait(&mut self) -> bool {
        let is_first_wait = !self.has_waited;
        self.has_waited = true;
        is_first_wait
    }

    pub(crate) fn served(&mut self) {
        self.is_served = true;
    }

    /// Returns this waiter's position in the queue. `period` is the caller's time between two reads.
    ///
    /// With `wants_outcomes`, a waiter behind the head is woken after the head's next request, because the response may
    /// end its own wait too. Otherwise it sleeps until it becomes the head.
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
        if is_passed_on {
            return QueuePosition::Head;
        }
        let Some(held_since) = client.held_since else { return QueuePosition::Head };

        // This client holds the lock, and its release will wake this waiter, so a short hold needs no polling. Polling
        // resumes after one period, because the holder may also lose its lease.
        let reads_from = held_since.after(period);
        if client.now >= reads_from {
            return QueuePosition::Head;
        }

        // Report the holder's successful claim in place of a read, so that the queued callers know that the store
        // works.
        let is_reported = matches!(queue.last_outcome(), Some(RequestOutcome::Responded(at)) if *at >= held_since);
        if !is_reported {
            queue.report(RequestOutcome::Responded(held_since), &mut client.all_keys.tickets);
        }
        QueuePosition::BehindOwnHolder(reads_from)
    }

    /// Called before the head sends a request. Returns whether overload has made another caller the head instead.
    pub(crate) fn give_way_if_overloaded<E>(&self, client: &mut Client<'_, E>) -> bool {
        client.key.queue.replace_head(&mut client.all_keys.tickets, client.now)
    }

    /// Whether this client has released the lock since the last call, or is passing it on.
    pub(crate) fn take_own_release<E>(&mut self, client: &Client<'_, E>) -> bool {
        let releases = &client.key.releases;
        let has_released = self.releases_over != releases.over;
        self.releases_over = releases.over;
        has_released || releases.offer() == Some(Offer::Open)
    }

    /// Marks all releases so far as seen. Used when the latest release only withdrew this caller's own claim.
    pub(crate) fn ignore_releases<E>(&mut self, client: &Client<'_, E>) {
        self.releases_over = client.key.releases.over;
    }

    /// Records a response that shows the lock free or held by another client, and returns when to read it next.
    /// `choices` is the number of locks of which the caller wants any one.
    pub(crate) fn observed<E>(&mut self, poll_interval: Duration, choices: u8, client: &mut Client<'_, E>) -> Moment {
        let KnownKey { observation, contention, .. } = client.key;
        let is_held = observation.held_until().is_some_and(|until| until > client.now);
        if is_held {
            self.has_read_for_other = false;
        }

        let wanted = contention.observed(observation, client.now, poll_interval, client.random.contention());
        client.now.after(wanted.since(client.now) * read_pause_factor(choices))
    }

    /// Tells the waiters behind this one that the store has responded.
    pub(crate) fn report_response<E>(&self, client: &mut Client<'_, E>) {
        client.key.queue.report(RequestOutcome::Responded(client.now), &mut client.all_keys.tickets);
    }

    /// Tells the waiters behind this one about a transient failure of the store.
    pub(crate) fn report_failure<E: RequestError>(&self, failure: &Failure<E>, client: &mut Client<'_, E>) {
        // A permanent failure is not shared, because it may be caused by this caller's own settings.
        if failure.is_transient() && !matches!(failure, Failure::NotFree) {
            client.key.queue.report(RequestOutcome::Failed(failure.clone()), &mut client.all_keys.tickets);
        }
    }

    /// When the store last responded to a request of this queue. `None` if it never has, or if a request has failed
    /// since.
    pub(crate) fn last_response_at<E>(&self, client: &Client<'_, E>) -> Option<Moment> {
        if let Some(RequestOutcome::Responded(at)) = client.key.queue.last_outcome() { Some(*at) } else { None }
    }

    /// The failure that keeps the head of the queue from reading the lock. `None` if the store has responded recently.
    pub(crate) fn failure_ahead<E: Clone>(&self, timing: HolderTiming, client: &Client<'_, E>) -> Option<Failure<E>> {
        // The head reads at least this often, so an older response means that the store is too slow.
        let max_age = MOST_PAUSE.max(timing.lease).saturating_add(timing.late);
        match client.key.queue.last_outcome() {
            Some(RequestOutcome::Responded(at)) if client.now.since(*at) <= max_age => None,
            Some(RequestOutcome::Failed(failure)) => Some(failure.clone()),
            Some(RequestOutcome::Responded(_)) | None => Some(Failure::TooSlow),
        }
    }
}
