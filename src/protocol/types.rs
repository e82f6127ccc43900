//! What the state machines exchange: instants, versions, observed records, writes and responses.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::instructions::{Instruction, Instructions};

/// An instant on this process's own monotonic clock, which counts suspended time (R9). A moment is never compared
/// with an instant of another machine or boot.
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

    /// The first instant after `now` that is a whole number of periods after `self`.
    pub(crate) fn next_after(self, now: Self, period: Duration) -> Self {
        if self > now {
            return self;
        }

        let elapsed_periods = now.since(self).as_nanos() / period.as_nanos().max(1);
        let periods = u32::try_from(elapsed_periods).unwrap_or(u32::MAX).saturating_add(1);
        self.after(period.saturating_mul(periods))
    }

    /// The time from `earlier` to `self`, or zero if `earlier` is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// The time read from the clock *before* a request is sent. A holder counts its lease from this moment (R1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SentAt(pub(crate) Moment);

/// The time read from the clock *after* a response has arrived. A follower counts its wait from this moment (R2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReceivedAt(pub(crate) Moment);

/// Until when a holder may rely on a write of its own. This can be made only from a send time (R1), or as a deadline
/// that has already passed.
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

/// When a follower first saw a version. This can be made only from a response time (R2).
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

/// The two deadlines of one lease, both counted from the send of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Deadlines {
    /// Until when the lease is valid.
    pub(super) held: HeldUntil,
    /// Until when work may drain after a forced end.
    pub(super) hard: HeldUntil,
}

impl Deadlines {
    pub(super) fn from_send(sent: SentAt, timing: HolderTiming) -> Self {
        Self { held: HeldUntil::from_send(sent, timing.validity), hard: HeldUntil::from_send(sent, timing.hard_limit) }
    }

    /// Deadlines that have both passed at `now`.
    pub(super) fn passed(now: Moment) -> Self {
        Self { held: HeldUntil(now), hard: HeldUntil(now) }
    }

    pub(super) fn earlier(self, other: Self) -> Self {
        Self { held: self.held.min(other.held), hard: self.hard.min(other.hard) }
    }
}

/// The record's `recordVersionNumber`, which may be any non-empty text. Each write has a new version, which all
/// attempts at that write share.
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

/// Which kind of client wrote the record last, as the record's `stampedVersion` shows.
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
    /// The holder renews on a fixed schedule.
    Scheduled,
    /// The holder renews only when user code asks for it.
    OnDemand,
}

/// The part of the timing that a holder needs. The timing may change from one write to the next (R1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct HolderTiming {
    pub(crate) lease: Duration,
    pub(crate) validity: Duration,
    pub(crate) heartbeat: Duration,
    pub(crate) renewal: Renewal,
    /// How long after the last acknowledged send work may still run, if the end is forced (R7).
    pub(crate) hard_limit: Duration,
    /// The operation timeout: a write without a response within this time is a miss (R5). The write stays in flight,
    /// because a late response counts too (R11).
    pub(crate) late: Duration,
}

/// What a record says about its holder's next writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Plan {
    /// The time from one renewal to the next.
    pub(crate) heartbeat: Option<Duration>,
    /// An announced end: this long after the write, at the earliest, the holder fires its cancellation token and its
    /// work drains.
    pub(crate) ending: Option<Duration>,
    /// How often followers should read at least, because the holder may release without an announcement.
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
    /// The fencing token in the record. If a third-party client wrote last, this is left over from an earlier term, but
    /// the next fencing token must still be above it (R6).
    pub(crate) fencing_token: Option<u64>,
    /// The plan is trusted only if this crate wrote the record.
    pub(crate) plan: Plan,
    /// What operators have written into the record. Most records have no instructions.
    pub(crate) instructions: Option<Arc<Instructions>>,
}

impl ObservedRecord {
    /// Whether an operator has paused the election, so that no candidate claims the record.
    pub(crate) fn is_paused(&self) -> bool {
        self.instructions.as_ref().is_some_and(|instructions| instructions.pause.is_some())
    }

    /// How many times the election has been paused, including a current pause.
    pub(crate) fn pauses(&self) -> u64 {
        self.instructions.as_ref().map_or(0, |instructions| instructions.pauses)
    }

    /// An operator's request that the holder step down. The request stays in the record after the release.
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
    /// The read costs half as much, but may be stale. That can only delay a takeover, because the claim is a
    /// conditional write (R13).
    Eventual,
    /// The read shows what was current at some moment between its send and its response.
    Strong,
}

/// What a conditional write does to the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum WriteKind {
    /// Installs a new holder and its fencing token, and removes `isReleased` and the instructions for earlier terms. A
    /// paused record refuses the claim.
    Claim { fencing_token: u64 },
    /// Installs the next version. A record that is marked released refuses the renewal.
    Renew,
    /// Marks the record released, or deletes it with `delete_on_release`.
    Release,
}

/// The most versions that a condition accepts. If more versions may be current, the holder reads the record first (R3).
pub(super) const MAX_ACCEPTED_VERSIONS: usize = 4;
/// The versions that the condition of a write accepts. They are stored inline, so that a heartbeat does not allocate.
pub(crate) type AcceptedVersions = SmallVec<Version, MAX_ACCEPTED_VERSIONS>;

/// One conditional write, which may be sent in several attempts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Write {
    pub(crate) kind: WriteKind,
    /// The version that the write installs.
    pub(crate) version: Version,
    /// The write is applied only if the record has one of these versions. They include the write's own version, so that
    /// a repeated attempt succeeds too.
    pub(crate) accepted_versions: AcceptedVersions,
    /// Whether the write is also applied if there is no record.
    pub(crate) or_absent: bool,
    /// For a release that may create the record: the fencing token of the claim that the release takes back.
    pub(crate) withdrawn_fencing_token: Option<u64>,
    /// Whether the condition also requires that no operator has asked the holder to step down.
    pub(crate) unless_asked: bool,
    /// The condition of a claim also requires that the record has been paused at most this many times.
    pub(crate) pauses: u64,
    pub(crate) lease: Duration,
    pub(crate) plan: Plan,
}

impl Write {
    /// A release that is sent without a [`Holder`](super::Holder), for example after the holder has crashed.
    pub(crate) fn release(version: Version, accepted_versions: AcceptedVersions, lease: Duration) -> Self {
        Self {
            kind: WriteKind::Release,
            version,
            accepted_versions,
            or_absent: false,
            withdrawn_fencing_token: None,
            unless_asked: false,
            pauses: 0,
            lease,
            plan: Plan::default(),
        }
    }
}

/// The store's response to a write.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Response {
    Applied,
    /// The condition failed. The store has returned the record that refused the write.
    Refused(ReadResult),
    /// There was an error, or no response. The write may have been applied, or may still be, whatever the error says,
    /// because an earlier attempt inside the SDK may have succeeded.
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
    /// The clock went back, so no deadline is reliable.
    ClockWentBack,
}

/// A leader's request that its followers read more often, so that they notice a release without an announcement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PollRequest {
    /// The poll interval that the leader asks for at first.
    pub(crate) every: Duration,
    /// For how long after the claim the leader asks for `every`.
    pub(crate) lasting: Duration,
    /// The poll interval that the leader asks for during the rest of its term, if any.
    pub(crate) afterwards: Option<Duration>,
}

impl PollRequest {
    pub(crate) fn for_the_whole_term(every: Duration) -> Self {
        Self { every, lasting: Duration::MAX, afterwards: None }
    }
}
