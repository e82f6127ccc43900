//! The inputs that the test gives to both the holder and the oracle.

use crate::transitions::*;

/// The fencing token of the holder under test.
pub(super) const FENCING_TOKEN: u64 = 3;

/// The length of the lease that a write sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseLength {
    Usual,
    Longer,
    Shorter,
}

impl LeaseLength {
    pub(super) fn timing(self) -> HolderTiming {
        match self {
            Self::Usual => timing(),
            Self::Longer => HolderTiming { lease: ms(2 * L), validity: ms(2 * V), hard_limit: ms(19_000), ..timing() },
            // This hard limit is not exactly half the usual one, so that the test notices a holder that derives the
            // limit from another duration.
            Self::Shorter => HolderTiming { lease: ms(L / 2), validity: ms(V / 2), hard_limit: ms(4_700), ..timing() },
        }
    }
}

/// The record that a refusal or a read shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    /// The last acknowledged version. Until the claim is acknowledged, the version that the claim is to replace.
    Expected,
    /// The version of the write that the holder sent just before its last acknowledged write.
    Overwritten,
    /// The version of the oldest pending write, if several writes are pending.
    FirstPending,
    /// The version of the newest pending write.
    LatestPending,
    ExpectedReleased,
    LatestPendingReleased,
    /// The record of another holder, with a higher fencing token.
    Another,
    AnotherReleased,
    /// A record with a lower fencing token than the holder's, from this kind of writer.
    Earlier(Writer),
    NewerFormat,
    Absent,
    Malformed,
}

pub(super) const SHOWN: [Shown; 14] = [
    Shown::Expected,
    Shown::Overwritten,
    Shown::FirstPending,
    Shown::LatestPending,
    Shown::ExpectedReleased,
    Shown::LatestPendingReleased,
    Shown::Another,
    Shown::AnotherReleased,
    Shown::Earlier(Writer::Ours),
    Shown::Earlier(Writer::ThirdParty),
    Shown::Earlier(Writer::Newer),
    Shown::NewerFormat,
    Shown::Absent,
    Shown::Malformed,
];

/// Which of the writes in flight gets a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Which {
    /// The older of two writes, or the only write.
    Older,
    /// The newer of two writes.
    Newer,
}

/// One input to a holder. Variants without a comment call the [`Holder`] method of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    /// The store has applied a write.
    Applied(Which),
    /// The store has refused a write, and returned this record.
    Refused(Which, Shown),
    /// A write has failed with an unknown outcome.
    Unknown(Which),
    /// A response arrives for a write that the holder does not await.
    StrayResponse,
    BeginRead,
    /// A read returns this record.
    Read(Shown),
    /// A read returns an error.
    ReadFailed,
    /// A write is requested now, and is sent if the holder allows that.
    Send,
    /// This many milliseconds pass, and then the holder takes a step.
    StepAfter(u64),
    /// The holder checks its deadline one nanosecond before that deadline.
    JustBeforeDeadline,
    /// The holder checks its deadline at that deadline.
    AtDeadline,
    Resign,
    WorkEnded,
    Abandon,
    /// All further writes set a lease of this length.
    SetLease(LeaseLength),
    Announce,
    ClockWentBack,
    ReleaseAgain,
    ReleaseLate,
}
