//! Limits how many requests a client has in flight, and decides which go first (R11).
//!
//! Each attempt occupies a socket until its response arrives, so a slow store could exhaust the process's sockets. At
//! the limit, elections and the slots of shards go before locks, and otherwise the lease that expires first goes first.
//! A resend never takes the socket of a first attempt.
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
    /// The limit for first attempts of [`Rank::Lock`]. The rest of `first_attempts` is reserved for the other ranks.
    locks: usize,
    first_attempts: usize,
    resends: usize,
    /// The total limit. It exceeds `first_attempts`, so that a resend can detect the end of an outage even if all first
    /// attempts hang.
    all: usize,
}

impl SocketLimits {
    /// The limits for requests of held leases. `docs/guarantees.md` derives from them how slow a store may be.
    pub(crate) const LEASES: Self = Self { locks: 512, first_attempts: 768, resends: 256, all: 800 };
    /// The limits for all other requests. Those have their own sockets, so that hanging reads delay no heartbeat.
    pub(crate) const OTHERS: Self = Self { locks: 256, first_attempts: 288, resends: 256, all: 320 };
}

/// Leaders may exceed the limit on first attempts by this many, so that a few elections need not displace any lock's
/// request.
const LEADERS_RESERVE: usize = 8;

/// Identifies one attempt. Within a rank, attempts sort by the end of their lease, so the most urgent comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Socket {
    rank: Rank,
    lease_ends: Moment,
    number: u64,
}

impl Socket {
    /// When the request's lease expires, or [`Moment::NEVER`] if the request belongs to no lease.
    pub(crate) fn lease_ends(self) -> Moment {
        self.lease_ends
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SocketState {
    Waiting,
    /// The attempt may be sent, and may wait for its response.
    Open,
    /// The socket was given to another attempt, so the driver must drop this attempt.
    Closed,
}

#[derive(Debug, Clone, Copy)]
struct FirstAttempt {
    sent: Moment,
    /// Whether, at the recent latency, the response will arrive after the lease has expired.
    is_too_late: bool,
}

#[derive(Debug)]
pub(crate) struct Sockets {
    limits: SocketLimits,
    /// The minimum time without a response before an attempt can count as lost.
    period: Duration,
    issued: u64,
    waiting: BTreeSet<Socket>,
    first_attempts: BTreeMap<Socket, FirstAttempt>,
    /// How many of `first_attempts` have the rank [`Rank::Lock`].
    locks: usize,
    /// The resends in flight, and when each was sent.
    resends: BTreeMap<Socket, Moment>,
    delays: RecentLatencies,
    max_latency: WindowedMax,
    /// The latest send time of any attempt that has got a response.
    latest_responded_send: Moment,
    /// When a resend may next displace an older resend that might still get a response.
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
            first_attempts: BTreeMap::new(),
            locks: 0,
            resends: BTreeMap::new(),
            delays: RecentLatencies::default(),
            max_latency: WindowedMax::default(),
            latest_responded_send: Moment::default(),
            next_probe: Moment::default(),
            changed: Vec::new(),
        }
    }

    pub(crate) fn delays(&self) -> &RecentLatencies {
        &self.delays
    }

    pub(crate) fn state(&self, socket: Socket) -> SocketState {
        if self.first_attempts.contains_key(&socket) || self.resends.contains_key(&socket) {
            SocketState::Open
        } else if self.waiting.contains(&socket) {
            SocketState::Waiting
        } else {
            SocketState::Closed
        }
    }

    /// Drains the list of sockets that were opened after waiting, or displaced. The driver calls this after each input.
    pub(crate) fn changed(&mut self) -> impl Iterator<Item = Socket> {
        self.changed.drain(..)
    }

    /// Asks for the socket of a first attempt. The driver must [`close`](Self::close) it, whatever its state.
    pub(crate) fn request(&mut self, urgency: Urgency, now: Moment) -> Socket {
        let lease_ends = urgency.left().map_or(Moment::NEVER, |left| now.after(left));
        let socket = self.issue(urgency.rank(), lease_ends);

        if self.waiting.is_empty() && self.has_room(socket.rank) {
            self.open(socket, now);
        } else {
            self.waiting.insert(socket);
            self.admit_waiting(now);
        }
        self.check_invariants(socket);
        socket
    }

    /// Returns a socket for resending the request of `first`, if one is available now.
    ///
    /// If all sockets are waiting, the client can't tell a slow store from lost requests. A few resends per second then
    /// replace older ones as probes. More probes would waste CPU time on new connections.
    pub(crate) fn request_further(&mut self, first: Socket, now: Moment) -> Option<Socket> {
        // Waiting first attempts go before resends. They may fit now, if an attempt in flight has come to count as
        // lost.
        self.admit_waiting(now);

        let in_flight = self.first_attempts.len() + self.resends.len();
        if self.resends.len() >= self.limits.resends || in_flight >= self.limits.all {
            let (oldest, sent) = self.oldest_resend()?;
            let outranks_oldest = first.rank == Rank::Leader && oldest.rank != Rank::Leader;
            if !self.is_lost(sent, now) && !outranks_oldest {
                if now < self.next_probe {
                    return None;
                }
                self.next_probe = now.after(self.period / 16);
            }
            self.displace(oldest);
        }

        let socket = self.issue(first.rank, first.lease_ends);
        self.resends.insert(socket, now);
        self.check_invariants(socket);
        Some(socket)
    }

    /// Records the latency of an attempt that got a response.
    pub(crate) fn on_response(&mut self, socket: Socket, now: Moment) {
        let first = self.first_attempts.get(&socket).map(|first| first.sent);
        let Some(sent) = first.or_else(|| self.resends.get(&socket).copied()) else { return };
        self.delays.on_response(now.since(sent), first.is_some(), now);
        self.max_latency.add(now.since(sent));
        self.latest_responded_send = self.latest_responded_send.max(sent);
    }

    /// Frees the socket of an attempt that has ended or was cancelled, and passes it on to a waiting request.
    pub(crate) fn close(&mut self, socket: Socket, now: Moment) {
        if !self.waiting.remove(&socket) {
            self.remove(socket);
            self.admit_waiting(now);
        }
        invariant!(self.state(socket) == SocketState::Closed, "a closed socket takes no room");
        self.check_invariants(socket);
    }

    /// Checks the limits, and the state of `socket`. The other sockets are not checked, because there may be thousands.
    fn check_invariants(&self, socket: Socket) {
        if !cfg!(debug_assertions) {
            return;
        }

        let first_attempts = self.first_attempts.len();
        let resends = self.resends.len();
        invariant!(self.locks <= self.limits.locks, "R11: locks leave sockets for leaders");
        invariant!(
            first_attempts <= self.limits.first_attempts + LEADERS_RESERVE,
            "R11: first attempts stay within their limit"
        );
        invariant!(resends <= self.limits.resends, "R11: further attempts stay within their limit");
        invariant!(first_attempts + resends <= self.limits.all, "R11: a client opens no more sockets than it promises");
        invariant!(self.locks <= first_attempts, "only first attempts count as those of locks");

        let places = [
            self.waiting.contains(&socket),
            self.first_attempts.contains_key(&socket),
            self.resends.contains_key(&socket),
        ];
        invariant!(places.into_iter().filter(|is_there| *is_there).count() <= 1, "a socket has one state");
    }

    fn issue(&mut self, rank: Rank, lease_ends: Moment) -> Socket {
        self.issued += 1;
        Socket { rank, lease_ends, number: self.issued }
    }

    fn has_room(&self, rank: Rank) -> bool {
        let reserve = if rank == Rank::Leader { LEADERS_RESERVE } else { 0 };
        let limit = self.limits.first_attempts + reserve;
        self.first_attempts.len() < limit && (rank != Rank::Lock || self.locks < self.limits.locks)
    }

    fn open(&mut self, socket: Socket, now: Moment) {
        let is_too_late = socket.lease_ends < now.after(self.delays.shortest());
        self.first_attempts.insert(socket, FirstAttempt { sent: now, is_too_late });
        if socket.rank == Rank::Lock {
            self.locks += 1;
        }

        if self.first_attempts.len() + self.resends.len() > self.limits.all
            && let Some((oldest, _)) = self.oldest_resend()
        {
            self.displace(oldest);
        }
    }

    fn remove(&mut self, socket: Socket) {
        if self.first_attempts.remove(&socket).is_some() {
            if socket.rank == Rank::Lock {
                self.locks -= 1;
            }
        } else {
            self.resends.remove(&socket);
        }
    }

    fn displace(&mut self, socket: Socket) {
        self.remove(socket);
        self.changed.push(socket);
    }

    /// The resend to displace next: the oldest resend for a lock or, if there is none, the oldest for a leader.
    fn oldest_resend(&self) -> Option<(Socket, Moment)> {
        let all = self.resends.iter().map(|(socket, sent)| (*socket, *sent));
        all.min_by_key(|(socket, sent)| (socket.rank == Rank::Leader, *sent))
    }

    /// Whether the attempt that was sent at `sent` is probably lost: a later attempt has got a response, and this one
    /// has taken longer than any recent response.
    fn is_lost(&self, sent: Moment, now: Moment) -> bool {
        sent < self.latest_responded_send && now.since(sent) > self.max_latency.limit().max(self.period)
    }

    /// Opens sockets for the requests that wait, while there is room or room can be made.
    fn admit_waiting(&mut self, now: Moment) {
        while !self.waiting.is_empty() {
            let Some(next) = self.next_to_open(now) else { return };
            self.waiting.remove(&next);
            self.open(next, now);
            self.changed.push(next);
        }
    }

    /// The waiting request that gets a socket now, if any does. It may displace an attempt in flight for that.
    ///
    /// For example, if responses take 2 s, a lock with 3 s left goes before one with 1 s left, and a leader before
    /// both.
    fn next_to_open(&mut self, now: Moment) -> Option<Socket> {
        // Skip leases that will expire before a response can arrive. Serving them would make the next leases late too.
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
        // The ranks have different limits, so a less urgent request may fit although a more urgent one does not.
        in_order.into_iter().flatten().find(|socket| self.try_make_room(socket.rank, now))
    }

    /// For each rank, the waiting request whose lease ends first, at `from` or later.
    fn most_urgent(&self, from: Moment) -> [Option<Socket>; 3] {
        [Rank::Leader, Rank::Lock, Rank::SecondWrite].map(|rank| {
            let first = self.waiting.range(Socket { rank, lease_ends: from, number: 0 }..).next();
            first.copied().filter(|socket| socket.rank == rank)
        })
    }

    /// Returns whether a first attempt of this rank can be sent, after displacing a lost or hopelessly late attempt if
    /// necessary. If the store is slow, a leader may also displace the most recently sent attempt of a lock.
    fn try_make_room(&mut self, rank: Rank, now: Moment) -> bool {
        if self.has_room(rank) {
            return true;
        }

        let needs_lock = rank == Rank::Lock && self.locks >= self.limits.locks;
        let candidates = || self.first_attempts.iter().filter(|(socket, _)| !needs_lock || socket.rank == Rank::Lock);
        let mut victim = candidates().find(|(_, first)| first.is_too_late || self.is_lost(first.sent, now));
        if rank == Rank::Leader && candidates().any(|(_, first)| now.since(first.sent) > self.period / 8) {
            let of_locks = candidates().filter(|(socket, _)| socket.rank != Rank::Leader);
            victim = victim.or(of_locks.max_by_key(|(_, first)| first.sent));
        }

        let Some((&victim, _)) = victim else { return false };
        self.displace(victim);
        true
    }
}
