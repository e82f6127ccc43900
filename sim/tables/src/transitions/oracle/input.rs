//! What can happen to a holder.

use crate::transitions::*;

/// The token of the holder.
pub(super) const TOKEN: u64 = 3;

/// What each write promises, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    Usual,
    Longer,
    Shorter,
}

impl Promise {
    /// Lease, validity, hard limit. That of a shorter lease is not in proportion, so that the limits can't be confused.
    pub(super) fn limits(self) -> (u64, u64, u64) {
        match self {
            Self::Usual => (L, V, 9_500),
            Self::Longer => (2 * L, 2 * V, 19_000),
            Self::Shorter => (L / 2, V / 2, 4_700),
        }
    }

    pub(super) fn timing(self) -> HolderTiming {
        let (lease, validity, hard_limit) = self.limits();
        HolderTiming { lease: ms(lease), validity: ms(validity), hard_limit: ms(hard_limit), ..timing() }
    }
}

/// What a refusal or a read shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    /// The version that was settled last, or the one that the claim expects.
    Expected,
    /// The version before it.
    Overwritten,
    /// The first open write, or the latest.
    First,
    Latest,
    ExpectedReleased,
    LatestReleased,
    Another,
    AnotherReleased,
    /// With a lower token: written by this crate, by a third-party client, by a newer format.
    Earlier(Writer),
    NewerFormat,
    Absent,
    Malformed,
}

pub(super) const SHOWN: [Shown; 14] = [
    Shown::Expected,
    Shown::Overwritten,
    Shown::First,
    Shown::Latest,
    Shown::ExpectedReleased,
    Shown::LatestReleased,
    Shown::Another,
    Shown::AnotherReleased,
    Shown::Earlier(Writer::Ours),
    Shown::Earlier(Writer::ThirdParty),
    Shown::Earlier(Writer::Newer),
    Shown::NewerFormat,
    Shown::Absent,
    Shown::Malformed,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Which {
    Older,
    Newer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    Applied(Which),
    Refused(Which, Shown),
    Unknown(Which),
    /// An answer to a write that is not awaited.
    Stray,
    /// A read is sent.
    BeginRead,
    Read(Shown),
    ReadFailed,
    Send,
    /// Time passes, and the holder is polled.
    Poll(u64),
    /// Time passes until a nanosecond before the deadline, or until the deadline.
    JustBefore,
    Expire,
    Resign,
    WorkEnded,
    Abandon,
    Promise(Promise),
    Announce,
    ClockWentBack,
    ReleaseAgain,
    ReleaseLate,
}
