//! A state: the real state machines of each node, the record, what is in flight, and what may still happen.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use super::bounds::Faults;
use crate::client::{Failed, Memory};
use crate::protocol::{
    Campaign, Consistency, EndReason, Holder, Moment, ObservedRecord, ReadResult, Response, SentAt, Term, Version,
    Work, Write,
};

/// One acquisition of one node, numbered in the order in which they began. Part of every version that it writes.
pub(super) type Acquisition = u8;

/// A version names the acquisition and the number of its write.
pub(super) fn version(author: Acquisition, write: u8) -> Version {
    Version::new(format!("{author}.{write}"))
}

/// The acquisition and the number of a write.
pub(super) fn author(version: &Version) -> (Acquisition, u8) {
    let parts = version.as_str().split_once('.');
    parts.and_then(|(author, write)| Some((author.parse().ok()?, write.parse().ok()?))).unwrap_or_default()
}

/// A rule that was broken in this step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Rule {
    Exclusion,
    Tokens,
    Recurrence,
    Fencing,
    ReleaseUnderWork,
    OwnWrites,
    OwnEvidence,
    Drain,
    Orphan,
    Revival,
    HiddenExpiry,
    NobodyAsked,
    PauseIgnored,
}

/// What happened in the last step. It proves that a check reached the interesting cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u16)]
pub(super) enum Event {
    TakenOver = 1,
    Adopted = 2,
    Settled = 4,
    LateRefused = 8,
    ClaimedAfterRelease = 16,
    HandedOut = 32,
    FencedOff = 64,
    LateApplied = 128,
    LostByDeadline = 256,
    SteppedDown = 512,
    Resumed = 1024,
    TurnedAway = 2048,
    PassedOn = 4096,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Request {
    Read(Consistency),
    Write(Box<Write>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Answer {
    Read(ReadResult),
    Write(Response),
}

/// A request whose answer a node awaits (R11).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct InFlight {
    pub(super) sent: SentAt,
    pub(super) request: Request,
    /// Set once the store has answered. The answer is on its way.
    pub(super) answer: Option<Answer>,
}

/// A lease that was handed out: the real [`Term`], and what its user sees.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Held {
    pub(super) term: Term,
    pub(super) valid_until: Option<Moment>,
    /// Validity has ended for good (R8).
    pub(super) is_over: bool,
    /// Why the token was cancelled first.
    pub(super) cancelled: Option<EndReason>,
    pub(super) working: bool,
    /// R7, derived from the rule and not from the term: until when work may go on.
    pub(super) drain_until: Option<Moment>,
}

impl Held {
    pub(super) fn work(&self) -> Work {
        Work { in_progress: self.working, ..Work::NONE }
    }
}

/// One acquisition, from its claim to its release.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Leasing {
    pub(super) holder: Holder,
    pub(super) acquisition: Acquisition,
    /// Until the lease is handed out.
    pub(super) campaign: Option<Campaign<Failed>>,
    /// Once the lease was handed out.
    pub(super) held: Option<Held>,
    /// How many writes it has made.
    pub(super) writes: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[allow(clippy::large_enum_variant, reason = "one per node")]
pub(super) enum Activity {
    Following(Campaign<Failed>),
    Leasing(Box<Leasing>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) memory: Memory,
    pub(super) activity: Activity,
    /// In the order in which they were sent.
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
        self.leasing().and_then(|leasing| leasing.held.as_ref())
    }

    /// Whether `is_valid()` would return `true`, were the process running or not.
    pub(super) fn is_valid(&self, now: Moment) -> bool {
        self.held().is_some_and(|held| held.valid_until.is_some_and(|until| now < until))
    }

    /// The writes of this node that may reach the store once more, and whether they are unanswered.
    pub(super) fn writes_in_flight(&self) -> impl Iterator<Item = (&Write, bool)> {
        self.in_flight.iter().filter_map(InFlight::write)
    }
}

impl InFlight {
    pub(super) fn write(&self) -> Option<(&Write, bool)> {
        match &self.request {
            Request::Write(write) => Some((write, self.answer.is_none())),
            Request::Read(_) => None,
        }
    }
}

/// What a leader does to a resource outside, with its token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub(super) struct Effect {
    pub(super) token: u64,
    pub(super) by: Acquisition,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct State {
    /// True time, in nanoseconds.
    pub(super) now: u64,
    pub(super) record: Option<ObservedRecord>,
    /// What an eventually consistent read may still show, latest last.
    pub(super) past: Vec<Option<ObservedRecord>>,
    /// Versions that must not recur, as far as a request in flight could bring them back.
    pub(super) overwritten: Vec<Version>,
    pub(super) nodes: Vec<Arc<Node>>,
    /// The hash of each node. It is kept because most steps change only one of them.
    pub(super) hashes: Vec<u64>,
    /// Writes whose answers no node awaits any more, and that may still change something.
    pub(super) late: Vec<Write>,
    pub(super) effects: Vec<Effect>,
    /// The highest that the resource has accepted.
    pub(super) accepted: Effect,
    pub(super) claims: Acquisition,
    pub(super) last_token: Option<u64>,
    /// The last acquisition that an operator has asked to step down.
    pub(super) asked: Acquisition,
    pub(super) left: Faults,
    pub(super) leader_crashed: bool,
    /// Events of the last step.
    pub(super) events: u16,
    pub(super) broken: Option<Rule>,
}

impl State {
    pub(super) fn shows(&self, event: Event) -> bool {
        self.events & event as u16 != 0
    }
}

/// All nodes but the first are alike, and no state contains the name of a node. So states that differ only in which
/// follower did what count as one.
impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { now, record, past, overwritten, late, effects, accepted, claims, last_token, left, .. } = self;
        (now, record, past, overwritten, late, effects, accepted, claims).hash(state);
        self.asked.hash(state);
        (last_token, left, self.leader_crashed, self.events, self.broken).hash(state);
        let mut hashes = self.hashes.clone();
        hashes[1..].sort_unstable();
        hashes.hash(state);
    }
}

impl Node {
    pub(super) fn hash_code(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}
