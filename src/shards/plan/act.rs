//! What a member asks of its driver, and the times that it follows.

use std::sync::Arc;
use std::time::Duration;

use super::map::{Map, ShardId, SlotTerm};
use crate::protocol::{Consistency, EndReason, Moment};

/// What the driver has to do now.
#[derive(Debug, Clone)]
pub(crate) enum Act {
    Read(Consistency),
    /// Replace the map of the latest response, and no other (G1).
    Write(Arc<Map>),
    Start {
        shard: ShardId,
        token: u64,
    },
    /// Cancel the token of the work. Its handles are valid until then at most (G10).
    Stop {
        shard: ShardId,
        reason: EndReason,
        until: Moment,
    },
    /// Drop the future of the work.
    Drop(ShardId),
    /// From now on wait for the slots of these terms, and for no others.
    Watch(Vec<SlotTerm>),
}

/// Why a membership ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    ShutDown,
    LeaseEnded(EndReason),
    /// All its shards fail (G9).
    Failing,
    /// The map has taken its entry or a running shard away, or has another count.
    Displaced,
    /// The map was deleted, or restored from a backup.
    Regressed,
}

impl Exit {
    pub(crate) fn reason(self) -> EndReason {
        match self {
            Self::ShutDown => EndReason::ShutDown,
            Self::LeaseEnded(reason) => reason,
            Self::Failing => EndReason::WorkFailed,
            Self::Displaced => EndReason::TakenOver,
            Self::Regressed => EndReason::TokenRegressed,
        }
    }
}

/// The durations of a member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) lease: Duration,
    pub(crate) poll: Duration,
    pub(crate) drain: Duration,
    pub(crate) rebalance_delay: Duration,
}

pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// G9: the pause after this many failures in a row.
pub(super) fn backoff(failures: u32) -> Duration {
    Duration::from_secs(1 << failures.saturating_sub(1).min(6)).min(MAX_BACKOFF)
}

/// How long a process waits between two memberships.
#[derive(Debug, Default)]
pub(crate) struct Rejoin {
    /// Short memberships in a row that ended because all shards failed.
    failures: u32,
}

impl Rejoin {
    pub(crate) fn pause(&mut self, exit: Exit, lasted: Duration, pace: Pace) -> Duration {
        if lasted > pace.rebalance_delay.saturating_add(MAX_BACKOFF) {
            self.failures = 0;
        }
        match exit {
            Exit::ShutDown | Exit::LeaseEnded(_) => Duration::ZERO,
            Exit::Failing => {
                self.failures = self.failures.saturating_add(1);
                // From 16 s: each return takes shards from members on which they work.
                backoff(self.failures.saturating_add(4))
            }
            // The map no longer shows who runs what, so the other members get time to notice and to stop.
            Exit::Displaced | Exit::Regressed => pace.lease,
        }
    }
}
