//! The interface between a member and its driver: actions to execute, reasons to exit, and timing settings.

use std::sync::Arc;
use std::time::Duration;

use super::map::{GroupMap, ShardId, SlotTerm};
use crate::protocol::{Consistency, EndReason, Moment};

/// What the driver has to do now.
#[derive(Debug, Clone)]
pub(crate) enum Action {
    Read(Consistency),
    /// Write this map, on condition that the stored version is still that of the latest response (G1).
    Write(Arc<GroupMap>),
    /// Spawn the shard's work, with this fencing token.
    Start {
        shard: ShardId,
        token: u64,
    },
    /// Fire the cancellation token of the shard's work. Its handles become invalid at `until` at the latest (G10).
    Stop {
        shard: ShardId,
        reason: EndReason,
        until: Moment,
    },
    /// Abort the shard's task, because its drain timeout has passed.
    Drop(ShardId),
    /// Replace the list of members whose slots the driver tries to acquire, in order to detect their crashes.
    Watch(Vec<SlotTerm>),
}

/// Why a membership ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExitReason {
    ShutDown,
    LeaseEnded(EndReason),
    /// The map no longer lists this member, has taken a running shard from it, or has a different shard count.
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
            // The map may no longer show who runs which shard. Wait a lease, so that the other members notice that and
            // stop their work.
            Self::Displaced | Self::Regressed => timing.lease,
        }
    }
}

/// The lease duration, poll period, drain timeout and rebalance delay that a member is configured with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberTiming {
    pub(crate) lease: Duration,
    pub(crate) poll: Duration,
    pub(crate) drain: Duration,
    pub(crate) rebalance_delay: Duration,
}
