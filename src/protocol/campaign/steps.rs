//! What a campaign and its driver tell each other.

use std::time::Duration;

use crate::protocol::failure::Failure;
use crate::protocol::holder::Holder;
use crate::protocol::types::{Consistency, Moment, Version};

/// What the driver knows besides the record, for [`Campaign::step`](super::Campaign::step).
#[derive(Debug, Clone)]
pub(crate) struct Conditions<E> {
    /// Whether the candidate is paused in this process, so that it reads but claims nothing.
    pub(crate) is_paused: bool,
    pub(crate) write_access: WriteAccess,
    /// Whether the caller has a claim of another lock in progress, so that this campaign reads but claims nothing
    /// (I13).
    pub(crate) is_held_back: bool,
    /// Whether the client holds the lock, and the caller could get another handle of it.
    pub(crate) can_reenter: bool,
    /// Whether the campaign must first read the latest version's attributes, because the claim has to list those that
    /// it removes.
    pub(crate) lacks_attributes: bool,
    pub(crate) table: Table<E>,
    /// The error to report if the item under this key is a side record of another election.
    pub(crate) collision: Option<E>,
    /// The error to report if a claim of the latest version would get no fencing token.
    pub(crate) no_fencing_token: Option<E>,
    /// The wall clock, as the time since 1970. It decides only how long a caller waits, never a takeover.
    pub(crate) wall: Duration,
}

impl<E> Conditions<E> {
    /// The conditions under which nothing prevents a claim.
    #[allow(dead_code, reason = "the simulator starts from it")]
    pub(crate) const CLEAR: Self = Self {
        is_paused: false,
        write_access: WriteAccess::Working,
        is_held_back: false,
        can_reenter: false,
        lacks_attributes: false,
        table: Table::Usable,
        collision: None,
        no_fencing_token: None,
        wall: Duration::ZERO,
    };
}

/// What a candidate reports about its own writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteAccess {
    Working,
    /// A write has failed, and the table is not known to have applied one since.
    Failing,
    /// A request was denied, and no write or probe of this candidate has got through since.
    Denied,
}

/// R14: whether the table guarantees mutual exclusion.
#[derive(Debug, Clone)]
pub(crate) enum Table<E> {
    Unchecked,
    Usable,
    Unusable(E),
}

/// What the driver does next while there is no claim.
///
/// The driver abandons a wait or a request at [`Campaign::deadline`](super::Campaign::deadline), and when the client is
/// shut down. It then steps again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CampaignStep<E> {
    /// Step again at this moment, or earlier when the [ticket](super::Campaign::ticket) is woken or the [`Conditions`]
    /// change.
    Wait(Option<Moment>),
    /// Read the record, pass the result to the key's observation, and call
    /// [`read_succeeded`](super::Campaign::read_succeeded) or [`read_failed`](super::Campaign::read_failed). The read
    /// has failed if it takes longer than `within`.
    Read { consistency: Consistency, within: Option<Duration> },
    /// Check the table. Call [`preparation_failed`](super::Campaign::preparation_failed) if the claim must wait for
    /// another check.
    CheckTable { is_try: bool },
    /// Read the fence record, and call [`fence_read_succeeded`](super::Campaign::fence_read_succeeded) or
    /// [`preparation_failed`](super::Campaign::preparation_failed).
    ReadFence,
    /// Wait until this moment. Meanwhile test the permission to claim, with a claim whose condition cannot hold. Call
    /// [`probe_succeeded`](super::Campaign::probe_succeeded) if the store refuses that claim by its condition.
    Probe(Moment),
    /// Report that only an operator can make a claim possible, and step again.
    Obstructed(Failure<E>),
    /// Drive this holder, and continue with [`Campaign::step_claim`](super::Campaign::step_claim).
    Claim { expected: Option<Version>, holder: Box<Holder> },
    /// Give the caller another handle of the lock that the client holds. The campaign is over.
    Reenter,
    /// Tell the caller that another client holds the lock. The campaign is over.
    Held,
    /// Give the caller this error. The campaign is over.
    Fail(Failure<E>),
}

/// What the driver does next with a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClaimStep<E> {
    /// Drive the holder until it has advanced. Stop early at the [`deadline`](super::Campaign::deadline), at a
    /// shutdown, or to [`withdraw`](super::Campaign::withdraw). Pass the holder's errors to
    /// [`claim_failed`](super::Campaign::claim_failed).
    Drive,
    /// Drive the holder until it has ended, whatever the caller's deadline is, and even during a shutdown.
    Finish,
    /// Seal a fencing token above `seen`, and call [`sealed`](super::Campaign::sealed). Stop early for the same reasons
    /// as in `Drive`.
    Seal { seen: Option<u64> },
    /// The holder has begun to take its claim back. Step again.
    TakeBack(TakeBackReason),
    /// Give the caller this error, and step again: the claim is still being taken back.
    Fail(Failure<E>),
    /// Give the caller the lease. The campaign is over.
    HandOut,
    /// Another client was faster. Drop the holder, and continue with [`Campaign::step`](super::Campaign::step).
    Refused,
    /// The claim was taken back. Drop the holder, and continue with [`Campaign::step`](super::Campaign::step).
    TryAgain,
    /// The claim was taken back, and the caller waits no longer. The campaign is over.
    Over,
}

/// Why a claim is taken back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum TakeBackReason {
    /// The writes of the claim have failed.
    Failed,
    /// The claim was applied, but its fencing token could not be sealed.
    NotSealed,
    /// The claim's validity was over when its response came, or the clock went back.
    Outdated,
    /// There is no time left for the claim: the caller has gone or is out of time, or the client is shut down.
    CutShort,
}
