//! The callers of one client that wait for the same lock, in the order of their arrival.
//!
//! Only the first one reads and claims. The queue grants nothing: each turn is a claim of its own in the store.

use std::collections::BTreeSet;

use super::types::Moment;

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

/// How the latest request of a first waiter has ended. It tells the others why their time was not enough.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Progress<F> {
    Answered(Moment),
    Failed(F),
}

/// The queue of one key. `F` describes a failure.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Queue<F>(
    /// `None` while nobody waits, which is the case for nearly all records that a client caches.
    Option<Box<Waiters<F>>>,
);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Waiters<F> {
    all: BTreeSet<Ticket>,
    /// Those that the next news wake. All others sleep until they are first, so a long queue costs no time.
    listening: BTreeSet<Ticket>,
    progress: Option<Progress<F>>,
}

impl<F> Queue<F> {
    pub(super) const EMPTY: Self = Self(None);

    pub(super) fn join(&mut self, tickets: &mut Tickets) -> Ticket {
        tickets.issued = tickets.issued.saturating_add(1);
        let empty = || Box::new(Waiters { all: BTreeSet::new(), listening: BTreeSet::new(), progress: None });
        self.0.get_or_insert_with(empty).all.insert(Ticket(tickets.issued));
        Ticket(tickets.issued)
    }

    /// Wakes the waiter that becomes the first.
    pub(super) fn leave(&mut self, ticket: Ticket, tickets: &mut Tickets) {
        let was_first = self.is_first(ticket);
        let Some(waiters) = &mut self.0 else { return };
        waiters.all.remove(&ticket);
        waiters.listening.remove(&ticket);
        match waiters.all.first() {
            Some(first) => tickets.woken.extend(was_first.then_some(*first)),
            None => self.0 = None,
        }
    }

    pub(super) fn is_first(&self, ticket: Ticket) -> bool {
        self.0.as_ref().is_some_and(|waiters| waiters.all.first() == Some(&ticket))
    }

    /// The next news wake this waiter.
    pub(super) fn listen(&mut self, ticket: Ticket) {
        if let Some(waiters) = &mut self.0 {
            waiters.listening.insert(ticket);
        }
    }

    pub(super) fn progress(&self) -> Option<&Progress<F>> {
        self.0.as_ref()?.progress.as_ref()
    }

    /// News from the first waiter.
    pub(super) fn report(&mut self, progress: Progress<F>, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.progress = Some(progress);
            tickets.woken.extend(std::mem::take(&mut waiters.listening));
        }
    }

    /// News for the first waiter too: the client has acquired the lock, or holds it no longer.
    pub(super) fn wake(&mut self, tickets: &mut Tickets) {
        if let Some(waiters) = &mut self.0 {
            waiters.listening.extend(waiters.all.first());
            tickets.woken.extend(std::mem::take(&mut waiters.listening));
        }
    }
}
