//! The queue of one client's callers that wait for the same lock.
//!
//! Only one of them, the *head*, reads and claims. The queue grants nothing: each caller gets the lock by its own claim
//! in the store.
//!
//! The order is normally FIFO. Under overload, however, the oldest caller is always about to time out, and would be
//! gone before its request gets a response. The queue then switches to LIFO. A caller may drop its future at any time,
//! so the queue estimates timeouts from the callers that have given up. A caller that has waited longer than those
//! keeps its place.
//!
//! The head also changes in two cases in which a free lock would stay unused. A head that is busy claiming another lock
//! *steps aside*. And a head that has not noticed a release, or is yielding to other clients, makes way for a new
//! caller with a short timeout, because `try_acquire` would have given that caller the lock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::windowed_max::WindowedMax;
use crate::protocol::types::Moment;

/// A queue is overloaded once this many callers have given up.
pub(crate) const OVERLOADED_AFTER: u8 = 3;
/// The overload ends when the queue is empty, or after this many callers in a row have got the lock.
const RECOVERED_AFTER: u8 = 64;

/// Identifies one waiting caller within its client. Earlier callers have smaller tickets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ticket(u64);

/// Issues the tickets for all queues of one client, and collects the callers that must be woken.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Tickets {
    issued: u64,
    woken: Vec<Ticket>,
}

impl Tickets {
    /// Drains the list of callers to wake. The driver calls this after each input, and steps their campaigns again.
    pub(crate) fn woken(&mut self) -> impl Iterator<Item = Ticket> {
        self.woken.drain(..)
    }
}

/// The outcome of the head's latest request. A queued caller that times out uses it to report the right error.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum RequestOutcome<F> {
    Responded(Moment),
    Failed(F),
}

/// The queue of one key. `F` describes a failure.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Queue<F>(
    /// `None` while nobody waits, which is the case for nearly all records that a client caches.
    Option<Box<Waiters<F>>>,
);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Waiters<F> {
    all: BTreeMap<Ticket, QueueEntry>,
    head: Ticket,
    /// Whether the head was promoted because its deadline is near. If so, overload does not replace it until its
    /// request ends.
    is_head_urgent: bool,
    /// The waiters to wake after the head's next request. All others sleep until they become the head, so a long queue
    /// costs no CPU time.
    listening: BTreeSet<Ticket>,
    last_outcome: Option<RequestOutcome<F>>,
    gave_up: u8,
    /// How long recent callers waited before they gave up.
    abandoned_waits: WindowedMax,
    served_in_a_row: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct QueueEntry {
    arrived: Moment,
    /// The caller's deadline, or [`Moment::NEVER`] if it has none.
    end: Moment,
    /// Whether the caller has stepped aside, because it is busy claiming another lock.
    is_aside: bool,
}

impl<F> Queue<F> {
    pub(crate) const EMPTY: Self = Self(None);

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Adds a caller with the deadline `end` to the queue.
    pub(crate) fn join(&mut self, tickets: &mut Tickets, end: Moment, now: Moment) -> Ticket {
        tickets.issued = tickets.issued.saturating_add(1);
        let ticket = Ticket(tickets.issued);

        let waiters = self.0.get_or_insert_with(|| {
            Box::new(Waiters {
                all: BTreeMap::new(),
                head: ticket,
                is_head_urgent: false,
                listening: BTreeSet::new(),
                last_outcome: None,
                gave_up: 0,
                abandoned_waits: WindowedMax::default(),
                served_in_a_row: 0,
            })
        });
        waiters.all.insert(ticket, QueueEntry { arrived: now, end, is_aside: false });
        ticket
    }

    /// Removes a waiter. If it was the head, the oldest available waiter becomes the head and is woken.
    pub(crate) fn leave(&mut self, ticket: Ticket, is_served: bool, tickets: &mut Tickets, now: Moment) {
        let Some(waiters) = &mut self.0 else { return };
        let Some(QueueEntry { arrived, .. }) = waiters.all.remove(&ticket) else { return };
        waiters.listening.remove(&ticket);

        if !is_served {
            waiters.gave_up = waiters.gave_up.saturating_add(1);
            waiters.served_in_a_row = 0;
            waiters.abandoned_waits.add(now.since(arrived));
        } else if waiters.served_in_a_row < RECOVERED_AFTER {
            waiters.served_in_a_row += 1;
        } else {
            waiters.gave_up = 0;
            waiters.abandoned_waits = WindowedMax::default();
        }

        match waiters.all.first_key_value() {
            Some((&first, _)) if waiters.head == ticket => {
                let earliest = waiters.available().next().map_or(first, |(earliest, _)| earliest);
                waiters.make_head(earliest, tickets);
            }
            Some(_) => {}
            None => self.0 = None,
        }
    }

    pub(crate) fn contains(&self, ticket: Ticket) -> bool {
        self.0.as_ref().is_some_and(|waiters| waiters.all.contains_key(&ticket))
    }

    pub(crate) fn is_head(&self, ticket: Ticket) -> bool {
        self.0.as_ref().is_some_and(|waiters| waiters.head == ticket)
    }

    /// Called before the head sends a request. In an overloaded queue, replaces a head that is likely to give up soon.
    /// Returns whether the head has changed.
    pub(crate) fn replace_head(&mut self, tickets: &mut Tickets, now: Moment) -> bool {
        let Some(waiters) = &mut self.0 else { return false };
        if waiters.gave_up < OVERLOADED_AFTER || waiters.is_head_urgent {
            return false;
        }

        let Some(next) = waiters.better_head(now) else { return false };
        waiters.make_head(next, tickets);
        true
    }

    /// Among the waiters that have arrived recently, returns the one with the earliest deadline, and that deadline.
    pub(crate) fn most_urgent(&self, is_recent: impl Fn(Moment) -> bool) -> Option<(Ticket, Moment)> {
        let recent = self.0.as_ref()?.available().rev().take_while(|(_, entry)| is_recent(entry.arrived));
        let limits = recent.filter(|(_, entry)| entry.end != Moment::NEVER).map(|(ticket, entry)| (ticket, entry.end));
        limits.min_by_key(|(ticket, end)| (*end, *ticket))
    }

    /// Makes a waiter whose deadline is near the head, so that it can claim the free lock.
    pub(crate) fn promote_urgent(&mut self, ticket: Ticket, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.make_head(ticket, tickets);
            waiters.is_head_urgent = true;
        }
    }

    /// Marks the head as busy with another lock. Returns whether another waiter has become the head.
    pub(crate) fn step_aside(&mut self, tickets: &mut Tickets) -> bool {
        let Some(waiters) = &mut self.0 else { return false };
        if let Some(head) = waiters.all.get_mut(&waiters.head) {
            head.is_aside = true;
        }

        let Some((next, _)) = waiters.available().next() else { return false };
        waiters.make_head(next, tickets);
        true
    }

    /// Marks a waiter as available again, at its old position. It becomes the head only if the current head has stepped
    /// aside.
    pub(crate) fn come_back(&mut self, ticket: Ticket) {
        let Some(waiters) = &mut self.0 else { return };
        if let Some(entry) = waiters.all.get_mut(&ticket) {
            entry.is_aside = false;
        }
        if waiters.all.get(&waiters.head).is_some_and(|head| head.is_aside) {
            waiters.head = ticket;
        }
    }

    pub(crate) fn wake_head(&self, tickets: &mut Tickets) {
        if let Some(waiters) = &self.0 {
            tickets.woken.push(waiters.head);
        }
    }

    /// Registers a waiter to be woken by the next [`report`](Self::report) or [`wake`](Self::wake).
    pub(crate) fn listen(&mut self, ticket: Ticket) {
        if let Some(waiters) = &mut self.0 {
            waiters.listening.insert(ticket);
        }
    }

    pub(crate) fn last_outcome(&self) -> Option<&RequestOutcome<F>> {
        self.0.as_ref()?.last_outcome.as_ref()
    }

    /// Records the outcome of the head's request, and wakes the listening waiters.
    pub(crate) fn report(&mut self, last_outcome: RequestOutcome<F>, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.last_outcome = Some(last_outcome);
            waiters.is_head_urgent = false;
            tickets.woken.extend(std::mem::take(&mut waiters.listening));
        }
    }

    /// Wakes the head and the listening waiters, because this client has acquired the lock or no longer holds it.
    pub(crate) fn wake(&mut self, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.listening.insert(waiters.head);
            tickets.woken.extend(std::mem::take(&mut waiters.listening));
        }
    }
}

impl<F> Waiters<F> {
    /// The waiters that have not stepped aside, oldest first.
    fn available(&self) -> impl DoubleEndedIterator<Item = (Ticket, QueueEntry)> {
        self.all.iter().filter(|(_, entry)| !entry.is_aside).map(|(ticket, entry)| (*ticket, *entry))
    }

    /// Finds a waiter that is more likely than the head to be still waiting when a response arrives.
    fn better_head(&self, now: Moment) -> Option<Ticket> {
        let head_waited = now.since(self.all.get(&self.head)?.arrived);
        let (earliest, QueueEntry { arrived: earliest_arrived, .. }) = self.available().next()?;
        let (latest, QueueEntry { arrived: latest_arrived, .. }) = self.available().next_back()?;

        // A caller that has waited longer than all who gave up must have a longer timeout, so it is not about to leave.
        let is_patient = |waited: Duration| waited > self.abandoned_waits.limit();
        let has_time_left = head_waited < self.abandoned_waits.get() / 4;
        if is_patient(head_waited) || has_time_left {
            return None;
        }
        if is_patient(now.since(earliest_arrived)) {
            return Some(earliest);
        }

        // Changing the head costs a wake-up, so switch only to a caller that has waited less than half as long.
        if now.since(latest_arrived) < head_waited / 2 { Some(latest) } else { None }
    }

    fn make_head(&mut self, ticket: Ticket, tickets: &mut Tickets) {
        self.head = ticket;
        self.is_head_urgent = false;
        tickets.woken.push(ticket);
    }
}
