//! Why a campaign has not got its lease, and what it needs to know about the errors of its driver.

/// Why a claim failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ClaimFailure {
    /// The store failed, or did not respond. The backoff grows only to one poll interval, so that a leader is elected
    /// soon after the outage.
    NoResponse,
    /// The store throttles writes. The backoff is long, because the current holder needs the remaining capacity.
    Throttled,
    /// Only an operator can remove the cause, such as a missing permission.
    NeedsOperator,
    /// The claim was applied, but its fencing token could not be sealed. Other candidates then go first.
    NotSealed,
}

/// The driver's error type. A campaign keeps errors for its caller, and needs to know only this about them.
pub(crate) trait RequestError: Clone {
    /// What the error means for the next claim.
    fn class(&self) -> ClaimFailure;
    /// Whether the store has rejected the request, so that it was certainly not applied.
    fn is_rejection(&self) -> bool;
}

/// Why a caller does not get the lock.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Failure<E> {
    /// A request has failed, or has shown something that needs an operator.
    Request(E),
    /// The time to wait is over, and another client holds the lock.
    NotFree,
    /// The time to wait is over because requests were slow, and the lock may be free.
    TooSlow,
    /// There is no record, and the caller wants none to be created.
    NoRecord,
    /// R6: the fencing token in the record, or in its fence record, is so large that no other can follow it.
    Exhausted { in_fence_record: bool },
    /// The client was shut down.
    ShutDown,
}

impl<E: RequestError> Failure<E> {
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Request(error) => error.class() != ClaimFailure::NeedsOperator,
            Self::NotFree | Self::TooSlow => true,
            Self::NoRecord | Self::Exhausted { .. } | Self::ShutDown => false,
        }
    }
}
