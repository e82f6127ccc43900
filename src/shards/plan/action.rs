//! What a member asks of its driver, and the times that it follows.

use std::sync::Arc;
use std::time::Duration;

use super::map::{GroupMap, ShardId, SlotTerm};
use crate::protocol::{Consistency, EndReason, Moment};

/// What the driver has to do now.
#[derive(Debug, Clone)]
pub(crate) enum Action {
    Read(Consistency),
    /// Replace the map of the latest response, and no other (G1).
    Write(Arc<GroupMap>),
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
pub(crate) enum ExitReason {
    ShutDown,
    LeaseEnded(EndReason),
    /// The map has taken its entry or a running shard away, or has another count.
    Displaced,
    /// The map was deleted, or restored from a backup.
    Regressed,
}

impl ExitReason {
    pub(crate) fn reason(self) -> EndReason {
        match self {
            Self::ShutDown => EndReason::ShutDown,
            Self::LeaseEnded(reason) => reason,
            Self::Displaced => EndReason::TakenOver,
            Self::Regressed => EndReason::TokenRegressed,
        }
    }

    /// How long the process waits before it joins again.
    pub(crate) fn pause(self, timing: MemberTiming) -> Duration {
        match self {
            Self::ShutDown | Self::LeaseEnded(_) => Duration::ZERO,
            // The map no longer shows who runs what, so the other members get time to notice and to stop.
            Self::Displaced | Self::Regressed => timing.lease,
        }
    }
}

/// The durations of a member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberTiming {
    pub(crate) lease: Duration,
    pub(crate) poll: Duration,
    pub(crate) drain: Duration,
    pub(crate) rebalance_delay: Duration,
}
