//! What a campaign and its driver tell each other.

use std::time::Duration;

use crate::protocol::failure::Failure;
use crate::protocol::holder::Holder;
use crate::protocol::types::{Consistency, Moment, Version};

/// What the driver knows besides the record, for [`Campaign::step`](super::Campaign::step).
#[derive(Debug, Clone)]
pub(crate) struct Conditions<E> {
    /// The candidate is paused in this process: it reads, and claims nothing.
    pub(crate) is_paused: bool,
    /// The caller's campaign for another lock has a claim in progress (I13): this one reads, and claims nothing.
    pub(crate) is_held_back: bool,
    /// The client holds the lock, and the caller could get another handle of it.
    pub(crate) can_reenter: bool,
    /// The claim must name the attributes that it removes, and this campaign has not read those of the latest version.
    pub(crate) lacks_attributes: bool,
    pub(crate) table: Table<E>,
    /// The item under this key is a side record of another election.
    pub(crate) collision: Option<E>,
    /// A claim on the latest version would get no fencing token.
    pub(crate) no_fencing_token: Option<E>,
    /// The wall clock, as the time since 1970. It decides only for how long a caller waits.
    pub(crate) wall: Duration,
}

impl<E> Conditions<E> {
    /// Nothing stands in the way of a claim.
    #[allow(dead_code, reason = "the simulator starts from it")]
    pub(crate) const CLEAR: Self = Self {
        is_paused: false,
        is_held_back: false,
        can_reenter: false,
        lacks_attributes: false,
        table: Table::Usable,
        collision: None,
        no_fencing_token: None,
        wall: Duration::ZERO,
    };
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
/// Waits and requests are given up at [`Campaign::deadline`](super::Campaign::deadline), and when the client is shut down. The driver then steps
/// again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CampaignStep<E> {
    /// Step again at this moment, or earlier when the [ticket](super::Campaign::ticket) is woken or a condition changes.
    Wait(Option<Moment>),
    /// Read the record, observe it, and call [`Campaign::read_succeeded`](super::Campaign::read_succeeded) or [`Campaign::read_failed`](super::Campaign::read_failed). The read has
    /// failed if it takes longer than `within`.
    Read { consistency: Consistency, within: Option<Duration> },
    /// Check the table. Call [`Campaign::preparation_failed`](super::Campaign::preparation_failed) if the claim must wait for another check.
    CheckTable { is_try: bool },
    /// Read the fence record, and call [`Campaign::fence_read_succeeded`](super::Campaign::fence_read_succeeded) or [`Campaign::preparation_failed`](super::Campaign::preparation_failed).
    ReadFence,
    /// Wait until this moment. Meanwhile send a claim that cannot succeed, and call [`Campaign::probe_succeeded`](super::Campaign::probe_succeeded).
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
    /// Drive the holder until it has advanced, or until [`Campaign::deadline`](super::Campaign::deadline), a shutdown or [`Campaign::withdraw`](super::Campaign::withdraw). Give its
    /// errors to [`Campaign::claim_failed`](super::Campaign::claim_failed).
    Drive,
    /// Drive the holder until it is over. Nothing interrupts that.
    Finish,
    /// Seal the token above `seen`, and call [`Campaign::sealed`](super::Campaign::sealed). It is interrupted as `Drive` is.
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
    /// The claim was taken back, and nobody waits. The campaign is over.
    Over,
}

/// Why a claim is taken back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum TakeBackReason {
    /// Its writes have failed.
    Failed,
    /// It was applied, but its token could not be sealed.
    NotSealed,
    /// Its answer came when its validity was over, or the clock went back.
    Outdated,
    /// There is no time left for it: the caller has gone or is out of time, or the client is shut down.
    CutShort,
}
