//! The kinds of workloads with locks, their keys, and what a run counts.

use dynamo_elector::{FencingTokens, LockClientBuilder};

pub(super) const KEYS: [&str; 16] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    /// The default settings, with fencing tokens.
    Data,
    /// Half of the acquisitions have `delete_on_release`.
    DeleteOnRelease,
    /// The clients have `heartbeats(false)`.
    RequestedHeartbeats,
}

impl Workload {
    pub(super) fn configure(self, settings: LockClientBuilder) -> LockClientBuilder {
        match self {
            Self::Data => settings,
            Self::DeleteOnRelease => settings.fencing_tokens(FencingTokens::Disabled),
            Self::RequestedHeartbeats => settings.heartbeats(false),
        }
    }

    /// The percentage of locks that are held for several seconds. A workload with fewer of them has more claims.
    pub(super) fn long_hold_percentage(self) -> u8 {
        match self {
            Self::Data => 70,
            Self::DeleteOnRelease | Self::RequestedHeartbeats => 4,
        }
    }

    /// How many tasks read records. They need locks that are held for long.
    pub(super) fn readers(self) -> usize {
        match self {
            Self::Data => 8,
            Self::DeleteOnRelease | Self::RequestedHeartbeats => 1,
        }
    }
}

/// What the callers and the reader have done in a run.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) locks: u32,
    pub(super) failed_acquisitions: u32,
    pub(super) heartbeats: u32,
    /// The reads during which one lock stayed valid.
    pub(super) reads_of_valid_locks: u32,
}
