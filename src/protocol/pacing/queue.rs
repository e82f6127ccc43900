//! The callers of one client that wait for the same lock.
//!
//! One of them is the *head*, and only that one reads and claims. The queue grants nothing: each caller gets the lock
//! by a claim of its own in the store.
//!
//! The earliest caller is the head, until callers give up. If more of them come than the lock can serve, the
//! earliest one is always about to give up, so each request would be for a caller that has gone when it is answered. The
//! latest caller then goes first. A caller may drop its future at any time, so how long callers wait is learnt from those
//! that have given up. One that has waited longer than they did keeps its place.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::recent::Longest;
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
pub(crate) enum Progress<F> {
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
    /// With the moments of their arrivals.
    all: BTreeMap<Ticket, Moment>,
    head: Ticket,
    /// Those that the next news wake. All others sleep until they are the head, so a long queue costs no time.
    listening: BTreeSet<Ticket>,
    progress: Option<Progress<F>>,
    gave_up: u8,
    /// How long those have waited that gave up.
    patience: Longest,
    served_in_a_row: u8,
}

impl<F> Queue<F> {
    pub(crate) const EMPTY: Self = Self(None);

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn join(&mut self, tickets: &mut Tickets, now: Moment) -> Ticket {
        tickets.issued = tickets.issued.saturating_add(1);
        let ticket = Ticket(tickets.issued);
        let empty = || {
            let (all, listening, patience) = Default::default();
            Box::new(Waiters { all, head: ticket, listening, progress: None, gave_up: 0, patience, served_in_a_row: 0 })
        };
        self.0.get_or_insert_with(empty).all.insert(ticket, now);
        ticket
    }

    /// If this waiter was the head, the earliest one takes its place and is woken.
    pub(crate) fn leave(&mut self, ticket: Ticket, is_served: bool, tickets: &mut Tickets, now: Moment) {
        let Some(waiters) = &mut self.0 else { return };
        let Some(arrived) = waiters.all.remove(&ticket) else { return };
        waiters.listening.remove(&ticket);
        if !is_served {
            waiters.gave_up = waiters.gave_up.saturating_add(1);
            waiters.served_in_a_row = 0;
            waiters.patience.add(now.since(arrived));
        } else if waiters.served_in_a_row < RELIEVED_AFTER {
            waiters.served_in_a_row += 1;
        } else {
            waiters.gave_up = 0;
            waiters.patience = Longest::default();
        }
        match waiters.all.first_key_value() {
            Some((&first, _)) if waiters.head == ticket => waiters.make_head(first, tickets),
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
        let Some(next) = waiters.better_head(now) else { return false };
        waiters.make_head(next, tickets);
        true
    }

    /// The next news wake this waiter.
    pub(crate) fn listen(&mut self, ticket: Ticket) {
        if let Some(waiters) = &mut self.0 {
            waiters.listening.insert(ticket);
        }
    }

    pub(crate) fn progress(&self) -> Option<&Progress<F>> {
        self.0.as_ref()?.progress.as_ref()
    }

    /// News from the head.
    pub(crate) fn report(&mut self, progress: Progress<F>, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.progress = Some(progress);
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
    /// In an overloaded queue: a waiter that is more likely than the head to be there when a response comes.
    fn better_head(&self, now: Moment) -> Option<Ticket> {
        let head_waited = now.since(*self.all.get(&self.head)?);
        let (&earliest, &earliest_arrived) = self.all.first_key_value()?;
        let (&latest, &latest_arrived) = self.all.last_key_value()?;
        // A caller that has outwaited all who gave up is of another kind, and is not about to leave.
        let is_patient = |waited: Duration| waited > self.patience.limit();
        let has_time_left = head_waited < self.patience.get() / 4;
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
        tickets.woken.push(ticket);
    }
}
