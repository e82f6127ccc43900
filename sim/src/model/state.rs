//! A state of the model: the real state machines of each node, the record, the messages in flight, and the faults that
//! may still happen.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use super::bounds::Faults;
use crate::client::{Failed, Memory};
use crate::protocol::{
    Campaign, Consistency, EndReason, Holder, Moment, ObservedRecord, ReadResult, Response, SentAt, Term, Version,
    Work, Write,
};

/// The number of an acquisition. The acquisitions of all nodes are numbered from 1, in the order in which they began.
pub(super) type Acquisition = u8;

/// The content of a version in the model. Real versions are random; these tell the checks which write made them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WriteId {
    pub(super) acquisition: Acquisition,
    /// The writes of each acquisition are numbered from 1.
    pub(super) number: u8,
}

impl WriteId {
    pub(super) fn of(version: &Version) -> Self {
        Self::parse(version.as_str()).unwrap_or_default()
    }

    fn parse(version: &str) -> Option<Self> {
        let (acquisition, number) = version.split_once('.')?;
        Some(Self { acquisition: acquisition.parse().ok()?, number: number.parse().ok()? })
    }

    pub(super) fn version(self) -> Version {
        Version::new(format!("{}.{}", self.acquisition, self.number))
    }
}

/// The acquisition that has written `version`.
pub(super) fn author(version: &Version) -> Acquisition {
    WriteId::of(version).acquisition
}

/// A broken rule or invariant. `properties.rs` states each of them, with its number in `docs/internals/rules.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Violation {
    Overlap,
    FencingTokenNotRaised,
    VersionRecurred,
    EarlierTermAccepted,
    ReleasedDuringWork,
    RefusedByOwnWrite,
    GaveUpOwnRecord,
    DrainOverdue,
    ThreadAbandoned,
    ClaimLeftBehind,
    LeaseRevived,
    ExpiryHidden,
    SteppedDownUnasked,
    ClaimedWhilePaused,
}

/// An interesting case that a transition has reached. Tests require these events, so that a check can't pass merely
/// because its bounds are too small. Each value is one bit of [`State::events`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u16)]
pub(super) enum Event {
    TakenOver = 1,
    /// A write has replaced the version of an unconfirmed write of the same acquisition (R3).
    UnconfirmedWriteReplaced = 2,
    /// A refusal or a read has shown a holder a version of its own (R4).
    OwnVersionSeen = 4,
    LateRefused = 8,
    ClaimedAfterRelease = 16,
    HandedOut = 32,
    FencedOff = 64,
    LateApplied = 128,
    LostByDeadline = 256,
    SteppedDown = 512,
    Resumed = 1024,
    TryFailed = 2048,
    PassedOn = 4096,
    OvertimeBegun = 8192,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Request {
    Read(Consistency),
    Write(Box<Write>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum StoreResponse {
    Read(ReadResult),
    Write(Response),
}

/// A request whose response a node awaits (R11).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct InFlight {
    pub(super) sent: SentAt,
    pub(super) request: Request,
    /// The response that is on its way back to the node. `None` until the request has reached the store.
    pub(super) response: Option<StoreResponse>,
}

impl InFlight {
    pub(super) fn write(&self) -> Option<&Write> {
        match &self.request {
            Request::Write(write) => Some(write),
            Request::Read(_) => None,
        }
    }

    /// The request, if it is a write that has not reached the store yet.
    pub(super) fn undelivered_write(&self) -> Option<&Write> {
        if self.response.is_some() { None } else { self.write() }
    }
}

/// A lease that was handed out: the real [`Term`], and the lease as user code sees it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Held {
    pub(super) term: Term,
    /// The published deadline, which `is_valid()` compares with the clock.
    pub(super) valid_until: Option<Moment>,
    /// Whether the validity has ended for good (R8).
    pub(super) is_over: bool,
    /// The first reason for which the cancellation token has fired.
    pub(super) end_reason: Option<EndReason>,
    pub(super) is_working: bool,
    /// Whether the work runs on a blocking thread.
    pub(super) is_blocking: bool,
    /// When the drain must end (R7). The model calculates this moment itself, so that it can check the term.
    pub(super) drain_until: Option<Moment>,
    /// Until when R7 requires renewals for a blocking thread, as long as that thread runs.
    pub(super) overtime_ends: Option<Moment>,
}

impl Held {
    pub(super) fn work(&self) -> Work {
        Work { in_progress: self.is_working, has_blocking_thread: self.is_working && self.is_blocking, ..Work::NONE }
    }
}

/// One acquisition, from its claim to its release.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Leasing {
    pub(super) holder: Holder,
    pub(super) acquisition: Acquisition,
    /// The campaign that has made the claim. `None` once the lease was handed out.
    pub(super) campaign: Option<Campaign<Failed>>,
    /// `None` until the lease is handed out.
    pub(super) held: Option<Held>,
    /// How many writes this acquisition has sent.
    pub(super) writes: u8,
}

impl Leasing {
    /// Whether user code works under this lease.
    pub(super) fn is_working(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.is_working)
    }

    /// The version for the next write of this acquisition.
    pub(super) fn next_version(&self) -> Version {
        WriteId { acquisition: self.acquisition, number: self.writes + 1 }.version()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[allow(clippy::large_enum_variant, reason = "one per node")]
pub(super) enum Activity {
    Following(Campaign<Failed>),
    Leasing(Box<Leasing>),
}

/// One process that competes for the lease.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) memory: Memory,
    pub(super) activity: Activity,
    /// The requests whose responses the node awaits, in the order in which it sent them.
    pub(super) in_flight: Vec<InFlight>,
}

impl Node {
    pub(super) fn leasing(&self) -> Option<&Leasing> {
        match &self.activity {
            Activity::Leasing(leasing) => Some(leasing),
            Activity::Following(_) => None,
        }
    }

    pub(super) fn leasing_mut(&mut self) -> Option<&mut Leasing> {
        match &mut self.activity {
            Activity::Leasing(leasing) => Some(leasing),
            Activity::Following(_) => None,
        }
    }

    pub(super) fn held(&self) -> Option<&Held> {
        self.leasing()?.held.as_ref()
    }

    pub(super) fn held_mut(&mut self) -> Option<&mut Held> {
        self.leasing_mut()?.held.as_mut()
    }

    /// Whether `is_valid()` would return `true` at `now`. A paused process counts too, because it may resume at once.
    pub(super) fn is_valid(&self, now: Moment) -> bool {
        let valid_until = self.held().and_then(|held| held.valid_until);
        valid_until.is_some_and(|until| now < until)
    }

    pub(super) fn hash_code(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// A leader's write to an external resource, which checks fencing tokens (I4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub(super) struct Effect {
    pub(super) fencing_token: u64,
    pub(super) author: Acquisition,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct State {
    /// True time, in nanoseconds.
    pub(super) now: u64,
    pub(super) record: Option<ObservedRecord>,
    /// The earlier records that an eventually consistent read may still return, oldest first.
    pub(super) past_records: Vec<Option<ObservedRecord>>,
    /// Overwritten versions, which must not recur (I3). A version is listed only while its write may still arrive.
    pub(super) overwritten: Vec<Version>,
    pub(super) nodes: Vec<Arc<Node>>,
    /// The hash of each node, cached because most transitions change only one node.
    pub(super) node_hashes: Vec<u64>,
    /// Writes that may still reach the store, although no node awaits their responses.
    pub(super) late_writes: Vec<Write>,
    /// Effects that are on their way to the resource.
    pub(super) effects: Vec<Effect>,
    /// The last effect that the resource has accepted. No earlier effect had a higher fencing token.
    pub(super) accepted_effect: Effect,
    /// How many acquisitions have begun.
    pub(super) claims: Acquisition,
    /// The fencing token of the last lease that was handed out.
    pub(super) last_fencing_token: Option<u64>,
    /// The last acquisition that an operator has asked to step down.
    pub(super) asked_to_step_down: Acquisition,
    pub(super) faults_left: Faults,
    pub(super) has_leader_crashed: bool,
    /// The [`Event`]s of the transition that led to this state, as a bit set.
    pub(super) events: u16,
    /// The first violation in the transition that led to this state. A state with a violation has no successors.
    pub(super) violation: Option<Violation>,
}

impl State {
    pub(super) fn shows(&self, event: Event) -> bool {
        self.events & event as u16 != 0
    }

    /// The writes that may still reach the store, for the first time or as duplicates.
    pub(super) fn deliverable_writes(&self) -> impl Iterator<Item = &Write> {
        let may_duplicate = self.faults_left.duplicates > 0;
        let in_flight = self.nodes.iter().flat_map(|node| &node.in_flight);
        let deliverable = in_flight.filter(move |flight| flight.response.is_none() || may_duplicate);
        deliverable.filter_map(InFlight::write).chain(&self.late_writes)
    }
}

/// The checker identifies states by their hashes, so this hash is also a symmetry reduction. All nodes but the first
/// have the same clock, and no state contains a node's index. Two states that differ only in the order of those nodes
/// therefore count as one.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.now.hash(hasher);
        self.record.hash(hasher);
        self.past_records.hash(hasher);
        self.overwritten.hash(hasher);
        self.late_writes.hash(hasher);
        self.effects.hash(hasher);
        self.accepted_effect.hash(hasher);
        self.claims.hash(hasher);
        self.asked_to_step_down.hash(hasher);
        self.last_fencing_token.hash(hasher);
        self.faults_left.hash(hasher);
        self.has_leader_crashed.hash(hasher);
        self.events.hash(hasher);
        self.violation.hash(hasher);

        let mut node_hashes = self.node_hashes.clone();
        node_hashes[1..].sort_unstable();
        node_hashes.hash(hasher);
    }
}
