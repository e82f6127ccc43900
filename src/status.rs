//! The state of an election as this process sees it, as plain data.

mod role;
#[cfg(feature = "serde")]
pub(crate) mod serial;
mod transition;

use std::sync::Arc;
use std::time::Duration;

use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::lease::LeaseState;
use crate::protocol::{EndReason, Instruction, Moment, ReleaseOutcome, Truncated};
pub use role::{Role, StopReason};
pub use transition::Transition;

/// The leader, as this process last observed it in the record.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderInfo {
    /// Its owner name.
    pub owner: String,
    /// Its [candidate name](crate::ElectorBuilder::candidate_name). `None` if the holder takes part in no election, so that
    /// operators can't ask it to hand off: it has a plain lock, or it is a third-party client.
    pub candidate_name: Option<String>,
    /// The data that it advertises, such as its address.
    pub advertised: Option<Vec<u8>>,
    /// Its fencing token, if the leader's client writes one.
    pub fencing_token: Option<u64>,
    /// When it acquired the lease, by its wall clock, which DynamoDB's time corrects. For people: never compare it.
    pub acquired_at: Option<String>,
}

impl LeaderInfo {
    /// The advertised data as text. `None` if it is not UTF-8.
    pub fn advertised_text(&self) -> Option<&str> {
        self.advertised.as_deref().and_then(|data| std::str::from_utf8(data).ok())
    }
}

impl std::fmt::Debug for LeaderInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Advertised data may contain secrets, so only its length is shown.
        f.debug_struct("LeaderInfo")
            .field("owner", &Truncated(&self.owner))
            .field("candidate_name", &self.candidate_name.as_deref().map(Truncated))
            .field("advertised_bytes", &self.advertised.as_ref().map(Vec::len))
            .field("fencing_token", &self.fencing_token)
            .field("acquired_at", &self.acquired_at.as_deref().map(Truncated))
            .finish()
    }
}

/// The latest error of the store, the table or the record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreError {
    /// The kind of the error.
    pub kind: ErrorKind,
    /// What happened, and what to do.
    pub message: String,
}

impl StoreError {
    pub(crate) fn of(error: &Error) -> Self {
        Self { kind: error.kind(), message: error.to_string() }
    }
}

/// A snapshot of an election, from a [`StatusWatch`](crate::StatusWatch). Its fields never change.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Status {
    /// The role of this process.
    pub role: Role,
    /// The number of transitions so far. A reader that sees it rise by more than one has missed some.
    pub epoch: u64,
    /// The leader, as last observed. `None`: no process leads, or it is unknown.
    pub leader: Option<Arc<LeaderInfo>>,
    /// Why the last term of this process ended.
    pub last_end: Option<EndReason>,
    /// The result of its last release.
    pub last_release: Option<ReleaseOutcome>,
    /// The current error of the store. `None` while it responds and the record is usable. A successful read does not
    /// clear the error of a write.
    pub last_error: Option<StoreError>,
    /// Whether this candidate is paused: it follows, but does not claim the lease.
    pub is_paused: bool,
    /// Who has paused the whole election, and why: no candidate claims the lease. `None` unless an operator has. A leader
    /// that was allowed to stay does not notice the pause before its term ends.
    pub election_pause: Option<Arc<Instruction>>,
    /// Counts the changes that wake watchers. A watch compares this number with that of the last status that it has
    /// seen.
    pub(crate) change: u64,
    /// When this process got its current role.
    pub(crate) since: Moment,
    /// When the store last responded.
    pub(crate) contact: Option<Moment>,
    /// When this process first saw the current leader's term.
    pub(crate) leader_since: Option<Moment>,
    /// On a follower, when the leader's lease expires unless it is renewed.
    pub(crate) leader_until: Option<Moment>,
    /// Whether this follower has seen a lease begin, end or be renewed. Until then, the leader may be a process that had
    /// crashed before this one started.
    #[cfg_attr(not(feature = "axum"), allow(dead_code, reason = "only redirects need it"))]
    pub(crate) has_seen_lease_change: bool,
    pub(crate) clock: Clock,
    /// The lease of this process, from its election until its release is over.
    pub(crate) term: Option<Arc<LeaseState>>,
    /// [`is_leader`](Self::is_leader) as the keeper has last reported it. That method reads the clock instead, but only an
    /// event can wake watchers.
    pub(crate) was_leader: bool,
}

impl Status {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            role: Role::Idle,
            epoch: 0,
            leader: None,
            last_end: None,
            last_release: None,
            last_error: None,
            is_paused: false,
            election_pause: None,
            change: 0,
            since: clock.now(),
            contact: None,
            leader_since: None,
            leader_until: None,
            has_seen_lease_change: false,
            clock,
            term: None,
            was_leader: false,
        }
    }

    /// Whether a watcher can read a value that differs from `before`. Durations don't count, because they change all the
    /// time.
    pub(crate) fn differs_from(&self, before: &Self) -> bool {
        // The pattern lists every field, so that a new field can't be forgotten here.
        let Self {
            role,
            epoch,
            leader,
            last_end,
            last_release,
            last_error,
            is_paused,
            election_pause,
            was_leader,
            change: _,
            since: _,
            contact: _,
            leader_since: _,
            leader_until: _,
            has_seen_lease_change: _,
            clock: _,
            term: _,
        } = before;

        self.role != *role
            || self.epoch != *epoch
            || self.leader != *leader
            || self.last_end != *last_end
            || self.last_release != *last_release
            || self.last_error != *last_error
            || self.is_paused != *is_paused
            || self.election_pause != *election_pause
            || self.was_leader != *was_leader
    }

    /// Whether this process leads *now*.
    ///
    /// It reads the clock, so the result is right even if the process was frozen after it took the snapshot.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader && self.term.as_ref().is_some_and(|term| term.is_valid())
    }

    /// The fencing token of this process' current term. `None` unless its role is leader.
    pub fn fencing_token(&self) -> Option<u64> {
        if self.role != Role::Leader {
            return None;
        }
        self.term.as_ref().map(|term| term.fencing_token())
    }

    /// How long this process has had its role.
    pub fn in_role_for(&self) -> Duration {
        self.clock.now().since(self.since)
    }

    /// The leader, if it is another process. Use it to forward requests that only the leader serves.
    ///
    /// It is `None` while this process drains its own term, and while the record still shows that term, so that no
    /// redirect returns to this process.
    ///
    /// A restarted process may find itself here: its data from before the crash stays in the record until that lease
    /// expires. If that matters, compare [`advertised_text`](LeaderInfo::advertised_text) with your own address.
    pub fn leader_elsewhere(&self) -> Option<&LeaderInfo> {
        if self.role == Role::Leader { None } else { self.leader.as_deref() }
    }

    /// How long this process has observed the current [leader](Self::leader).
    pub fn leader_seen_for(&self) -> Option<Duration> {
        self.leader_since.map(|since| self.clock.now().since(since))
    }

    /// The time until the leader's lease is over, if no further heartbeat succeeds. Zero: it is over.
    ///
    /// For a follower that is when a failover would begin, for the leader when it stops itself.
    pub fn leader_expires_in(&self) -> Option<Duration> {
        match (&self.term, self.role) {
            (Some(term), Role::Leader) => Some(term.remaining()),
            _ => self.leader_until.map(|until| until.since(self.clock.now())),
        }
    }

    /// The time since the store last responded. `None` if it never has.
    pub fn last_contact(&self) -> Option<Duration> {
        self.contact.map(|contact| self.clock.now().since(contact))
    }
}
