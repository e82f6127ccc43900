//! The callers of one client that wait for the same lock.
//!
//! One of them is the *head*, and only that one reads and claims. The queue grants nothing: each caller gets the lock
//! by a claim of its own in the store.
//!
//! The earliest caller is the head, until callers give up. If more of them come than the lock can serve, the
//! earliest one is always about to give up, so each request would be for a caller that has gone when it is answered. The
//! latest caller then goes first. A caller may drop its future at any time, so how long callers wait is learnt from those
//! that have given up. One that has waited longer than they did keeps its place.
//!
//! The head also changes in two cases in which a free lock would stay unused. A caller that is claiming another lock
//! *steps aside* meanwhile. And a head that has not noticed the release, or holds back for other clients, leaves the lock
//! to a caller that has just come with little time, which would have got it by a try.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::windowed_max::WindowedMax;
use crate::protocol::types::Moment;

/// A queue is overloaded once so many callers have given up.
pub(crate) const OVERLOADED_AFTER: u8 = 3;
/// It stays so until it is empty, or so many callers in a row have got the lock.
const RELIEVED_AFTER: u8 = 64;

/// Names one waiting caller within its client. Earlier callers have smaller tickets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ticket(u64);

/// The tickets of one client, over all its keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Tickets {
    issued: u64,
    woken: Vec<Ticket>,
}

impl Tickets {
    /// The campaigns whose wait has ended early. The driver calls this after each input, and lets them step again.
    pub(crate) fn woken(&mut self) -> impl Iterator<Item = Ticket> {
        self.woken.drain(..)
    }
}

/// How the latest request of a waiter has ended. It tells the others why their time was not enough.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum RequestOutcome<F> {
    Answered(Moment),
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
    /// The head has got that role for its lack of time, and keeps it until its request has ended.
    is_head_urgent: bool,
    /// Those that the next news wake. All others sleep until they are the head, so a long queue costs no time.
    listening: BTreeSet<Ticket>,
    last_outcome: Option<RequestOutcome<F>>,
    gave_up: u8,
    /// How long those have waited that gave up.
    abandoned_waits: WindowedMax,
    served_in_a_row: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct QueueEntry {
    arrived: Moment,
    /// When its caller gives up. [`Moment::NEVER`] if it has set no limit.
    end: Moment,
    /// Its caller is claiming another lock.
    is_aside: bool,
}

impl<F> Queue<F> {
    pub(crate) const EMPTY: Self = Self(None);

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// `end`: when the caller gives up.
    pub(crate) fn join(&mut self, tickets: &mut Tickets, end: Moment, now: Moment) -> Ticket {
        tickets.issued = tickets.issued.saturating_add(1);
        let ticket = Ticket(tickets.issued);
        let empty = || Waiters {
            all: BTreeMap::new(),
            head: ticket,
            is_head_urgent: false,
            listening: BTreeSet::new(),
            last_outcome: None,
            gave_up: 0,
            abandoned_waits: WindowedMax::default(),
            served_in_a_row: 0,
        };
        self.0
            .get_or_insert_with(|| Box::new(empty()))
            .all
            .insert(ticket, QueueEntry { arrived: now, end, is_aside: false });
        ticket
    }

    /// If this waiter was the head, the earliest one takes its place and is woken.
    pub(crate) fn leave(&mut self, ticket: Ticket, is_served: bool, tickets: &mut Tickets, now: Moment) {
        let Some(waiters) = &mut self.0 else { return };
        let Some(QueueEntry { arrived, .. }) = waiters.all.remove(&ticket) else { return };
        waiters.listening.remove(&ticket);
        if !is_served {
            waiters.gave_up = waiters.gave_up.saturating_add(1);
            waiters.served_in_a_row = 0;
            waiters.abandoned_waits.add(now.since(arrived));
        } else if waiters.served_in_a_row < RELIEVED_AFTER {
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

    /// The head is about to send a request. Returns whether another waiter has become the head instead, because this one is
    /// likely to give up soon.
    pub(crate) fn replace_head(&mut self, tickets: &mut Tickets, now: Moment) -> bool {
        let Some(waiters) = self.0.as_mut().filter(|waiters| waiters.gave_up >= OVERLOADED_AFTER) else { return false };
        let Some(next) = waiters.better_head(now).filter(|_| !waiters.is_head_urgent) else { return false };
        waiters.make_head(next, tickets);
        true
    }

    /// The waiter with the earliest limit among the latest arrivals, and that limit.
    pub(crate) fn most_urgent(&self, is_recent: impl Fn(Moment) -> bool) -> Option<(Ticket, Moment)> {
        let recent = self.0.as_ref()?.available().rev().take_while(|(_, entry)| is_recent(entry.arrived));
        let limits = recent.filter(|(_, entry)| entry.end != Moment::NEVER).map(|(ticket, entry)| (ticket, entry.end));
        limits.min_by_key(|(ticket, end)| (*end, *ticket))
    }

    /// The head leaves a free lock to this waiter.
    pub(crate) fn promote_urgent(&mut self, ticket: Ticket, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.make_head(ticket, tickets);
            waiters.is_head_urgent = true;
        }
    }

    /// The head can't claim at present. Returns whether another waiter has taken its role.
    pub(crate) fn step_aside(&mut self, tickets: &mut Tickets) -> bool {
        let Some(waiters) = &mut self.0 else { return false };
        waiters.all.entry(waiters.head).and_modify(|entry| entry.is_aside = true);
        let Some((next, _)) = waiters.available().next() else { return false };
        waiters.make_head(next, tickets);
        true
    }

    /// This waiter can claim. It has kept its place, but does not interrupt a head that can claim too.
    pub(crate) fn come_back(&mut self, ticket: Ticket) {
        let Some(waiters) = &mut self.0 else { return };
        waiters.all.entry(ticket).and_modify(|entry| entry.is_aside = false);
        if waiters.all.get(&waiters.head).is_some_and(|head| head.is_aside) {
            waiters.head = ticket;
        }
    }

    /// The head has something to do.
    pub(crate) fn wake_head(&self, tickets: &mut Tickets) {
        tickets.woken.extend(self.0.as_ref().map(|waiters| waiters.head));
    }

    /// The next news wake this waiter.
    pub(crate) fn listen(&mut self, ticket: Ticket) {
        if let Some(waiters) = &mut self.0 {
            waiters.listening.insert(ticket);
        }
    }

    pub(crate) fn last_outcome(&self) -> Option<&RequestOutcome<F>> {
        self.0.as_ref()?.last_outcome.as_ref()
    }

    /// News from the head.
    pub(crate) fn report(&mut self, last_outcome: RequestOutcome<F>, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.last_outcome = Some(last_outcome);
            waiters.is_head_urgent = false;
            tickets.woken.extend(std::mem::take(&mut waiters.listening));
        }
    }

    /// News for the head too: the client has acquired the lock, or holds it no longer.
    pub(crate) fn wake(&mut self, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.listening.insert(waiters.head);
            tickets.woken.extend(std::mem::take(&mut waiters.listening));
        }
    }
}

impl<F> Waiters<F> {
    /// Those that have not stepped aside, in the order of their arrival.
    fn available(&self) -> impl DoubleEndedIterator<Item = (Ticket, QueueEntry)> {
        self.all.iter().filter(|(_, entry)| !entry.is_aside).map(|(ticket, entry)| (*ticket, *entry))
    }

    /// In an overloaded queue: a waiter that is more likely than the head to be there when a response comes.
    fn better_head(&self, now: Moment) -> Option<Ticket> {
        let head_waited = now.since(self.all.get(&self.head)?.arrived);
        let (earliest, QueueEntry { arrived: earliest_arrived, .. }) = self.available().next()?;
        let (latest, QueueEntry { arrived: latest_arrived, .. }) = self.available().next_back()?;
        // A caller that has outwaited all who gave up is of another kind, and is not about to leave.
        let is_patient = |waited: Duration| waited > self.abandoned_waits.limit();
        let has_time_left = head_waited < self.abandoned_waits.get() / 4;
        if is_patient(head_waited) || has_time_left {
            None
        } else if is_patient(now.since(earliest_arrived)) {
            Some(earliest)
        } else {
            // A change of the head costs a wake-up, so it must gain much.
            (now.since(latest_arrived) < head_waited / 2).then_some(latest)
        }
    }

    fn make_head(&mut self, ticket: Ticket, tickets: &mut Tickets) {
        self.head = ticket;
        self.is_head_urgent = false;
        tickets.woken.push(ticket);
    }
}
