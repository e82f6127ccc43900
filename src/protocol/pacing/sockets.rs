//! Which requests of a client are in flight, when it can't send all of them at once (R11).
//!
//! Each attempt needs a socket until its response comes, so a slow store needs many, and a process has few. When they
//! are used up, the lease that ends first gets the next one, and elections and slots go before all locks. A first
//! attempt keeps its socket for as long as its response is likely, and a further attempt never takes it.
//!
//! This only delays requests and drops them, as the network may. So it cannot harm safety.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::resends::RecentLatencies;
use super::urgency::{Rank, Urgency};
use super::windowed_max::WindowedMax;
use crate::protocol::invariant::invariant;
use crate::protocol::types::Moment;

/// How many attempts may be in flight.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SocketLimits {
    /// First attempts of the rank [`Rank::Lock`]. What they leave is there for the other ranks.
    locks: usize,
    firsts: usize,
    further: usize,
    /// More than `firsts`: when all of those are lost, only a further attempt can show that the store is back.
    all: usize,
}

impl SocketLimits {
    /// For the requests of held leases. `docs/guarantees.md` derives from them how slow a store may be.
    pub(crate) const LEASES: Self = Self { locks: 512, firsts: 768, further: 256, all: 800 };
    /// For all other requests. They have their own sockets, so that reads that hang delay no heartbeat.
    pub(crate) const OTHERS: Self = Self { locks: 256, firsts: 288, further: 256, all: 320 };
}

/// Leaders may have so many first attempts beyond the limit, so that a few of them never take the socket of a lock.
const LEADERS_RESERVE: usize = 8;

/// Names one attempt. The smallest of a rank is the most urgent one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Socket {
    rank: Rank,
    lease_ends: Moment,
    number: u64,
}

impl Socket {
    /// [`Moment::NEVER`] if the request serves no lease.
    pub(crate) fn lease_ends(self) -> Moment {
        self.lease_ends
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SocketState {
    Waiting,
    /// The attempt may be sent, and may wait for its response.
    Open,
    /// Another attempt has got the socket. This one must be dropped.
    Closed,
}

#[derive(Debug, Clone, Copy)]
struct FirstAttempt {
    sent: Moment,
    /// Its response will come after the end of its lease, unless the store becomes quicker.
    is_doomed: bool,
}

#[derive(Debug)]
pub(crate) struct Sockets {
    limits: SocketLimits,
    /// `p`: no attempt counts as lost before this time.
    period: Duration,
    issued: u64,
    waiting: BTreeSet<Socket>,
    firsts: BTreeMap<Socket, FirstAttempt>,
    /// How many of `firsts` have the rank [`Rank::Lock`].
    locks: usize,
    /// With the moments of their sends.
    further: BTreeMap<Socket, Moment>,
    delays: RecentLatencies,
    longest: WindowedMax,
    /// The latest send of an attempt that has had its response.
    answered_send: Moment,
    /// When a further attempt may next replace one that is not known to be lost.
    next_probe: Moment,
    changed: Vec<Socket>,
}

impl Sockets {
    pub(crate) fn new(limits: SocketLimits, period: Duration) -> Self {
        Self {
            limits,
            period,
            issued: 0,
            waiting: BTreeSet::new(),
            firsts: BTreeMap::new(),
            locks: 0,
            further: BTreeMap::new(),
            delays: RecentLatencies::default(),
            longest: WindowedMax::default(),
            answered_send: Moment::default(),
            next_probe: Moment::default(),
            changed: Vec::new(),
        }
    }

    pub(crate) fn delays(&self) -> &RecentLatencies {
        &self.delays
    }

    pub(crate) fn state(&self, socket: Socket) -> SocketState {
        if self.firsts.contains_key(&socket) || self.further.contains_key(&socket) {
            SocketState::Open
        } else if self.waiting.contains(&socket) {
            SocketState::Waiting
        } else {
            SocketState::Closed
        }
    }

    /// The sockets whose state an input has changed. The driver calls this after each input.
    pub(crate) fn changed(&mut self) -> impl Iterator<Item = Socket> {
        self.changed.drain(..)
    }

    /// Asks for the socket of a first attempt. The driver must [`close`](Self::close) it, whatever its state.
    pub(crate) fn request(&mut self, urgency: Urgency, now: Moment) -> Socket {
        let socket = self.issue(urgency.rank(), urgency.left().map_or(Moment::NEVER, |left| now.after(left)));
        if self.waiting.is_empty() && self.has_room(socket.rank) {
            self.open(socket, now);
        } else {
            self.waiting.insert(socket);
            self.serve(now);
        }
        self.check(socket);
        socket
    }

    /// The socket for a further attempt beside `first`, if there is one now.
    ///
    /// While no response comes, each socket may be waiting for one that is slow, or for one that is lost. A few
    /// attempts a second then replace older ones, to find out. More would spend the processor on new connections.
    pub(crate) fn request_further(&mut self, first: Socket, now: Moment) -> Option<Socket> {
        // Time has passed, so a first attempt may count as lost by now.
        self.serve(now);
        if self.further.len() >= self.limits.further || self.firsts.len() + self.further.len() >= self.limits.all {
            let (oldest, sent) = self.oldest_further()?;
            if !self.is_lost(sent, now) && (first.rank != Rank::Leader || oldest.rank == Rank::Leader) {
                if now < self.next_probe {
                    return None;
                }
                self.next_probe = now.after(self.period / 16);
            }
            self.displace(oldest);
        }
        let socket = self.issue(first.rank, first.lease_ends);
        self.further.insert(socket, now);
        self.check(socket);
        Some(socket)
    }

    /// The store has responded to this attempt.
    pub(crate) fn answered(&mut self, socket: Socket, now: Moment) {
        let first = self.firsts.get(&socket).map(|first| first.sent);
        let Some(sent) = first.or_else(|| self.further.get(&socket).copied()) else { return };
        self.delays.answered(now.since(sent), first.is_some(), now);
        self.longest.add(now.since(sent));
        self.answered_send = self.answered_send.max(sent);
    }

    /// The attempt is over, or is not wanted any more.
    pub(crate) fn close(&mut self, socket: Socket, now: Moment) {
        if !self.waiting.remove(&socket) {
            self.remove(socket);
            self.serve(now);
        }
        invariant!(self.state(socket) == SocketState::Closed, "a closed socket takes no room");
        self.check(socket);
    }

    /// What is true after each input. It looks at no other socket than that of the input, since there may be thousands.
    fn check(&self, socket: Socket) {
        if !cfg!(debug_assertions) {
            return;
        }
        let (firsts, further) = (self.firsts.len(), self.further.len());
        invariant!(self.locks <= self.limits.locks, "R11: locks leave sockets for leaders");
        invariant!(firsts <= self.limits.firsts + LEADERS_RESERVE, "R11: first attempts stay within their limit");
        invariant!(further <= self.limits.further, "R11: further attempts stay within their limit");
        invariant!(firsts + further <= self.limits.all, "R11: a client opens no more sockets than it promises");
        invariant!(self.locks <= firsts, "only first attempts count as those of locks");
        let places =
            [self.waiting.contains(&socket), self.firsts.contains_key(&socket), self.further.contains_key(&socket)];
        invariant!(places.into_iter().filter(|is_there| *is_there).count() <= 1, "a socket has one state");
    }

    fn issue(&mut self, rank: Rank, lease_ends: Moment) -> Socket {
        self.issued += 1;
        Socket { rank, lease_ends, number: self.issued }
    }

    fn has_room(&self, rank: Rank) -> bool {
        let firsts = self.limits.firsts + if rank == Rank::Leader { LEADERS_RESERVE } else { 0 };
        self.firsts.len() < firsts && (rank != Rank::Lock || self.locks < self.limits.locks)
    }

    fn open(&mut self, socket: Socket, now: Moment) {
        let is_doomed = socket.lease_ends < now.after(self.delays.shortest());
        self.firsts.insert(socket, FirstAttempt { sent: now, is_doomed });
        self.locks += usize::from(socket.rank == Rank::Lock);
        if self.firsts.len() + self.further.len() > self.limits.all
            && let Some((oldest, _)) = self.oldest_further()
        {
            self.displace(oldest);
        }
    }

    fn remove(&mut self, socket: Socket) {
        if self.firsts.remove(&socket).is_some() {
            self.locks -= usize::from(socket.rank == Rank::Lock);
        } else {
            self.further.remove(&socket);
        }
    }

    fn displace(&mut self, socket: Socket) {
        self.remove(socket);
        self.changed.push(socket);
    }

    /// Those of locks go first.
    fn oldest_further(&self) -> Option<(Socket, Moment)> {
        let all = self.further.iter().map(|(socket, sent)| (*socket, *sent));
        all.min_by_key(|(socket, sent)| (socket.rank == Rank::Leader, *sent))
    }

    /// An attempt that was sent later has had its response, and no response has lately taken so long.
    fn is_lost(&self, sent: Moment, now: Moment) -> bool {
        sent < self.answered_send && now.since(sent) > self.longest.limit().max(self.period)
    }

    /// Opens sockets for the requests that wait, while there is room or room can be made.
    fn serve(&mut self, now: Moment) {
        while !self.waiting.is_empty() {
            let Some(next) = self.next_to_open(now) else { return };
            self.waiting.remove(&next);
            self.open(next, now);
            self.changed.push(next);
        }
    }

    /// The waiting request that gets a socket now, if any does. It may displace an attempt in flight for that.
    ///
    /// For example, if responses take 2 s, a lock with 3 s left goes before one with 1 s left, and a leader before both.
    fn next_to_open(&mut self, now: Moment) -> Option<Socket> {
        // Serving a lease that can't be saved any more would make the next one late too, and so on until all are.
        let earliest_response = now.after(self.delays.shortest());
        let [leader, lock, second_write] = self.most_urgent(earliest_response);
        let can_save_any = leader.is_some() || lock.is_some() || second_write.is_some();
        if !can_save_any {
            // The store may have become quicker, so late requests get sockets that are free. They displace nothing.
            let late = self.most_urgent(Moment::default());
            return late.into_iter().flatten().find(|late| self.has_room(late.rank));
        }
        // A leader goes first, because a whole process depends on it. Between locks, the end of the lease decides.
        let is_lock_first = lock.map(Socket::lease_ends) <= second_write.map(Socket::lease_ends);
        let in_order = if is_lock_first { [leader, lock, second_write] } else { [leader, second_write, lock] };
        // The ranks have different limits, so a later one may find room where an earlier one does not.
        in_order.into_iter().flatten().find(|socket| self.makes_room(socket.rank, now))
    }

    /// For each rank, the waiting request whose lease ends first, at `from` or later.
    fn most_urgent(&self, from: Moment) -> [Option<Socket>; 3] {
        [Rank::Leader, Rank::Lock, Rank::SecondWrite].map(|rank| {
            let first = self.waiting.range(Socket { rank, lease_ends: from, number: 0 }..).next();
            first.copied().filter(|socket| socket.rank == rank)
        })
    }

    /// Whether there is room for a first attempt, if necessary in place of one that is lost or doomed. On a slow store a
    /// leader also takes the socket of a lock, the one that has waited least for its response.
    fn makes_room(&mut self, rank: Rank, now: Moment) -> bool {
        if self.has_room(rank) {
            return true;
        }
        let needs_lock = rank == Rank::Lock && self.locks >= self.limits.locks;
        let of_use = || self.firsts.iter().filter(|(socket, _)| !needs_lock || socket.rank == Rank::Lock);
        let mut given_up = of_use().find(|(_, first)| first.is_doomed || self.is_lost(first.sent, now));
        if rank == Rank::Leader && of_use().any(|(_, first)| now.since(first.sent) > self.period / 8) {
            let of_locks = of_use().filter(|(socket, _)| socket.rank != Rank::Leader);
            given_up = given_up.or(of_locks.max_by_key(|(_, first)| first.sent));
        }
        let Some((&given_up, _)) = given_up else { return false };
        self.displace(given_up);
        true
    }
}
