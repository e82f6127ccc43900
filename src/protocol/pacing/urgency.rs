//! Classifies requests by urgency, which decides which of a client's requests go first, and how soon they are resent.

use std::time::Duration;

use crate::protocol::holder::{Holder, Phase};
use crate::protocol::types::Moment;

/// The priority class of a request, for when a client can't send all its requests at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Rank {
    /// A request for an election, or for the slot of a member of a group of shards.
    Leader,
    /// A request for a lock, or one that belongs to no lease.
    Lock,
    /// A write for a lock that already has another write in flight.
    SecondWrite,
}

/// How urgently a request needs its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The request renews a lease, which expires after this time unless the response arrives.
    Heartbeat(Rank, Duration),
    /// Any other request of a lease's holder, such as a read or the release. The lease expires after this time.
    Lease(Rank, Duration),
    /// The request reads or claims the record of an election or a slot.
    Candidate,
    Normal,
    /// The request can be repeated later, so one attempt is enough.
    Low,
}

impl Urgency {
    /// The urgency of the next write that `holder` sends.
    pub(crate) fn of_next_write(holder: &Holder, rank: Rank, now: Moment) -> Self {
        // If a write is already in flight, assume that it will renew the lease. The next write then has time until the
        // renewed lease expires.
        let ends = match holder.deadline() {
            Some(deadline) if !holder.has_write_in_flight() => deadline,
            Some(_) | None => holder.deadline_if_applied().unwrap_or(now),
        };
        let rank = if rank == Rank::Lock && holder.has_write_in_flight() { Rank::SecondWrite } else { rank };

        match holder.phase() {
            Phase::Claiming if rank == Rank::Leader => Self::Candidate,
            Phase::Claiming => Self::Normal,
            Phase::Holding | Phase::Draining => Self::Heartbeat(rank, ends.since(now)),
            Phase::Releasing | Phase::Refused | Phase::Lost(_) | Phase::Ended(_) => Self::Lease(rank, ends.since(now)),
        }
    }

    pub(crate) fn rank(self) -> Rank {
        match self {
            Self::Heartbeat(rank, _) | Self::Lease(rank, _) => rank,
            Self::Candidate => Rank::Leader,
            Self::Normal | Self::Low => Rank::Lock,
        }
    }

    /// The time that is left of the lease, if the request serves one.
    pub(crate) fn left(self) -> Option<Duration> {
        match self {
            Self::Heartbeat(_, left) | Self::Lease(_, left) => Some(left),
            Self::Candidate | Self::Normal | Self::Low => None,
        }
    }
}
