//! The events of a lease, for its observer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use aws_sdk_dynamodb::types::builders::ConditionCheckBuilder;

use super::control::ControlSender;
use super::state::LeaseState;
use crate::error::Error;
use crate::protocol::{EndReason, Instruction, Moment, ObserveOutcome, ReleaseOutcome, WriteAccess};
use crate::store::StoredItem;

/// Receives the events of one key on the keeper's thread, as they happen. Implementations must not block (R10).
pub(crate) trait LeaseObserver: Send + Sync {
    fn on_event(&self, event: LeaseEvent<'_>);

    /// What the events so far say about this client's writes. A candidate probes until that is `Working` again.
    fn write_access(&self) -> WriteAccess {
        WriteAccess::Working
    }
}

/// Which request has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailedRequest {
    Heartbeat,
    ClaimOrRelease,
    Read,
    /// A request about anything but the lease.
    Other,
}

/// An event of a lease, or of the record that a candidate follows.
pub(crate) enum LeaseEvent<'a> {
    /// The store has responded. `has_written` says whether it has applied a write, because a store may serve reads
    /// while it throttles or denies writes.
    StoreResponded { has_written: bool },
    /// The record as it is now. `held_until`: when its lease expires unless it changes; `None` if it is free.
    Observed { found: &'a StoredItem, outcome: ObserveOutcome, held_until: Option<Moment> },
    /// The lease in the record has expired.
    Expired,
    /// The client was shut down while the record was being followed.
    ShutDown,
    /// Why the record that was just read must not be taken over, for example because it is malformed (R14). `None` if the
    /// record is usable.
    Obstacle(Option<&'a Error>),
    /// Why a free record can't be won: the table is unsuitable, or a request that the claim needs has failed.
    ClaimPrevented(&'a Error),
    /// A request failed, and may have been applied.
    Failed { error: &'a Error, request: FailedRequest },
    /// Whether the store permits claims of this client: `None` if it does, and otherwise its error.
    MayClaim(Option<&'a Error>),
    /// Too many writes have an unknown outcome, so one read settles them (R3).
    ForcedRead,
    /// The response to a write was lost, and the outcome of that write is known now.
    Ambiguous { resolved: &'static str },
    /// A claim has ended.
    Claimed { outcome: &'static str },
    /// A claim is being taken back. If it was applied, the record shows this time as its `acquiredAt`.
    TakingBack { acquired_at: &'a str },
    /// The term before this one is missing in the history of the election.
    TermNotRecorded { error: &'a Error },
    /// The lease was acquired.
    Acquired(&'a Acquired<'a>),
    /// A heartbeat succeeded. `margin`: what was left of the validity.
    Renewed { took: Duration, margin: Duration },
    /// An operator has asked this holder to step down (R15).
    Asked { request: &'a Instruction },
    /// R10: the end reason is set, and the cancellation token is about to fire. Observers must not publish the end yet,
    /// and must not wait.
    Ending { reason: EndReason },
    /// The cancellation token has fired.
    Ended { state: &'a Arc<LeaseState>, reason: EndReason },
    /// The lease has become invalid after a voluntary end, because its work has ended, or it was lost during the drain.
    ValidityEnded,
    /// The release is over.
    Released { outcome: ReleaseOutcome },
    /// Work has not stopped within the drain timeout; the process is about to be aborted.
    Aborting,
    /// The task that reported these events has panicked or ended with the keeper. No event follows.
    TaskFailed,
}

/// A lease that was acquired. This contains no handle, so an observer that keeps these values prevents no release.
pub(crate) struct Acquired<'a> {
    pub(crate) state: &'a Arc<LeaseState>,
    pub(crate) control: Weak<ControlSender>,
    /// The check of the fencing token, where there is a fence record.
    pub(crate) fence_check: Option<ConditionCheckBuilder>,
    /// When the lease was acquired, as wall-clock time for people to read.
    pub(crate) acquired_at: &'a str,
}

/// The observer for operations whose events nobody needs.
pub(crate) struct NoopObserver;

impl LeaseObserver for NoopObserver {
    fn on_event(&self, _: LeaseEvent<'_>) {}
}
