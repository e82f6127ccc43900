//! What the state machines exchange: instants, versions, observed records, writes and responses.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::instructions::{Instruction, Instructions};

/// An instant on this process's own monotonic clock, which counts suspended time (R9). It is never compared with an
/// instant of another machine or boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct Moment(u64);

impl Moment {
    /// An instant that never comes.
    pub(crate) const NEVER: Self = Self(u64::MAX);

    /// Nanoseconds since the clock's origin.
    pub(crate) const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    pub(crate) const fn nanos(self) -> u64 {
        self.0
    }

    /// Saturates at [`NEVER`](Self::NEVER).
    pub(crate) fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Saturates at the clock's origin.
    pub(crate) fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// The first instant after `now` that is a whole number of periods after this one.
    pub(crate) fn next_after(self, now: Self, period: Duration) -> Self {
        if self > now {
            return self;
        }
        let behind = now.since(self).as_nanos() / period.as_nanos().max(1);
        let periods = u32::try_from(behind).unwrap_or(u32::MAX).saturating_add(1);
        self.after(period.saturating_mul(periods))
    }

    /// The time from `earlier` to here, zero if `earlier` is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Read from the clock *before* a request leaves. A holder counts from here (R1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SentAt(pub(crate) Moment);

/// Read from the clock *after* a response arrived. A follower counts from here (R2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReceivedAt(pub(crate) Moment);

/// Until when a holder may believe in a write of its own. Made only from a send time (R1), or when it has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HeldUntil(Moment);

impl HeldUntil {
    pub(crate) fn from_send(sent: SentAt, validity: Duration) -> Self {
        Self(sent.0.after(validity))
    }

    pub(crate) fn moment(self) -> Moment {
        self.0
    }
}

/// Since when a follower knows a version. Made only from a response time (R2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FirstSeen(Moment);

impl FirstSeen {
    pub(crate) fn at_response(received: ReceivedAt) -> Self {
        Self(received.0)
    }

    pub(crate) fn moment(self) -> Moment {
        self.0
    }
}

/// The two ends of one lease, both counted from a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Deadlines {
    /// Until when the holder may believe in the lease.
    pub(super) held: HeldUntil,
    /// Until when work may drain after a forced end.
    pub(super) hard: HeldUntil,
}

impl Deadlines {
    pub(super) fn from_send(sent: SentAt, timing: HolderTiming) -> Self {
        Self { held: HeldUntil::from_send(sent, timing.validity), hard: HeldUntil::from_send(sent, timing.hard_limit) }
    }

    /// Both have passed.
    pub(super) fn passed(now: Moment) -> Self {
        Self { held: HeldUntil(now), hard: HeldUntil(now) }
    }

    pub(super) fn earlier(self, other: Self) -> Self {
        Self { held: self.held.min(other.held), hard: self.hard.min(other.hard) }
    }
}

/// `recordVersionNumber`: new in every logical write, any non-empty text.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Version(Arc<str>);

impl Version {
    pub(crate) fn new(text: impl Into<Arc<str>>) -> Self {
        Self(text.into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Which client wrote the record last, by its `stampedVersion`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Writer {
    /// This crate. Its attributes are trusted, and its holder keeps a safety margin.
    Ours,
    /// Another client, which keeps no safety margin and no fencing tokens.
    ThirdParty,
    /// A newer format of this crate. Such a record is never taken over (R14).
    Newer,
}

/// What decides when a heartbeat is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Renewal {
    /// The absolute schedule of the holder.
    Scheduled,
    /// The caller. Nothing is sent or retried without a request.
    OnDemand,
}

/// The part of the timing that a holder needs. Every write sets the whole of it (R1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct HolderTiming {
    pub(crate) lease: Duration,
    pub(crate) validity: Duration,
    pub(crate) heartbeat: Duration,
    pub(crate) renewal: Renewal,
    /// From the send, how long work may drain after a forced end (R7).
    pub(crate) hard_limit: Duration,
    /// A write that is not answered within this time is a miss (R5). It stays in flight, because a late answer counts
    /// too (R11).
    pub(crate) late: Duration,
}

/// What a record says about its holder's next writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Plan {
    /// The time from one renewal to the next.
    pub(crate) heartbeat: Option<Duration>,
    /// An announced end: the holder's token is cancelled and its work drains this long after the write, at the
    /// earliest.
    pub(crate) ending: Option<Duration>,
    /// The holder may release without an announcement, so followers are to read at least this often.
    pub(crate) poll_interval: Option<Duration>,
}

impl Plan {
    /// Followers do not read more often than this, whatever a record asks for.
    pub(super) const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
}

/// What the protocol needs of a well-formed record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ObservedRecord {
    pub(crate) version: Version,
    pub(crate) lease: Duration,
    pub(crate) released: bool,
    pub(crate) writer: Writer,
    /// The number in the record. Where a third-party client wrote last, it is no new token, but still a lower bound
    /// (R6).
    pub(crate) fencing_token: Option<u64>,
    /// Trusted only where this crate wrote the record.
    pub(crate) plan: Plan,
    /// `None` in most records.
    pub(crate) instructions: Option<Arc<Instructions>>,
}

impl ObservedRecord {
    /// Whether an operator has paused it, so that nobody claims it.
    pub(crate) fn is_paused(&self) -> bool {
        self.instructions.as_ref().is_some_and(|instructions| instructions.pause.is_some())
    }

    /// How many times it was paused, including a current pause.
    pub(crate) fn pauses(&self) -> u64 {
        self.instructions.as_ref().map_or(0, |instructions| instructions.pauses)
    }

    /// The request that its holder steps down, or has stepped down.
    pub(crate) fn step_down(&self) -> Option<&Instruction> {
        self.instructions.as_ref()?.step_down.as_ref()
    }

    /// The name of the candidate that an operator has nominated.
    pub(super) fn nominee(&self) -> Option<&str> {
        self.instructions.as_ref()?.nomination.as_ref()?.candidate.as_deref()
    }
}

/// What a read showed, or the record that refused a write.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum ReadResult {
    Absent,
    Malformed,
    Record(ObservedRecord),
}

/// How up to date a read is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Consistency {
    /// May show the past, at half the price. That can only delay a takeover, because the conditional write decides
    /// (R13).
    Eventual,
    /// Shows what was current at some moment between its send and its response.
    Strong,
}

/// What a conditional write does to the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum WriteKind {
    /// Installs a new holder and its token, removes `isReleased` and the instructions for earlier terms. Refused if the
    /// record is paused.
    Claim { fencing_token: u64 },
    /// Installs the next version. Refused if the record is marked released.
    Renew,
    /// Marks the record released, or deletes it where that is the setting.
    Release,
}

/// The most versions that a condition names. Beyond that, one read finds out which of them is current (R3).
pub(super) const MAX_ACCEPTED_VERSIONS: usize = 4;
/// The versions that a condition names. Stored inline, so that a heartbeat does not allocate.
pub(crate) type AcceptedVersions = SmallVec<[Version; MAX_ACCEPTED_VERSIONS]>;

/// One logical write. Its condition is `version IN names`, where `names` includes the write's own version; or that the
/// record is absent, if `or_absent`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Write {
    pub(crate) kind: WriteKind,
    pub(crate) version: Version,
    pub(crate) accepted_versions: AcceptedVersions,
    pub(crate) or_absent: bool,
    /// Of a release that may create the record: the token of the claim that it takes back.
    pub(crate) withdrawn_fencing_token: Option<u64>,
    /// The condition also requires that nobody has asked the holder to step down.
    pub(crate) unless_asked: bool,
    /// The condition of a claim also requires that the record was paused at most so many times.
    pub(crate) pauses: u64,
    pub(crate) lease: Duration,
    pub(crate) plan: Plan,
}

impl Write {
    /// A release that needs no holder.
    pub(crate) fn release(version: Version, accepted_versions: AcceptedVersions, lease: Duration) -> Self {
        let (kind, plan, pauses) = (WriteKind::Release, Plan::default(), 0);
        Self {
            kind,
            version,
            accepted_versions,
            or_absent: false,
            withdrawn_fencing_token: None,
            unless_asked: false,
            pauses,
            lease,
            plan,
        }
    }
}

/// The store's answer to a write.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Response {
    Applied,
    /// The condition failed; this is the record as it was.
    Refused(ReadResult),
    /// No answer, or an error. The write may have been applied, or may still be, whatever the error says: an earlier
    /// attempt inside the SDK may have succeeded.
    Unknown,
}

/// Why a lease ended by force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Loss {
    /// No heartbeat succeeded in time.
    Deadline,
    /// The record holds another client's version.
    TakenOver,
    /// The record is absent, or no longer a lock record.
    RecordGone,
    /// Another client marked the record released while it was held.
    ReleasedByAnother,
    /// The record shows an earlier term: it was restored from a backup.
    TokenRegressed,
    /// The clock went back, so no deadline counted by it is reliable.
    ClockWentBack,
}

/// A leader's request that its followers read more often, so that they notice a release without an announcement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PollRequest {
    pub(crate) every: Duration,
    /// For how long after the claim the leader asks for it.
    pub(crate) lasting: Duration,
    /// What it asks for during the rest of its term.
    pub(crate) afterwards: Option<Duration>,
}

impl PollRequest {
    pub(crate) fn for_the_whole_term(every: Duration) -> Self {
        Self { every, lasting: Duration::MAX, afterwards: None }
    }
}
