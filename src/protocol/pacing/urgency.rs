//! What depends on a request. That decides which requests of a client go first, and how soon they are sent again.

use std::time::Duration;

use crate::protocol::holder::{Holder, Phase};
use crate::protocol::types::Moment;

/// Which requests go first when a client can't send all of them at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Rank {
    /// For an election, or for the slot of a member of a group of shards.
    Leader,
    /// For a lock, or for nothing that is held.
    Lock,
    /// For a lock that has another write in flight.
    SecondWrite,
}

/// What depends on the response to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// It renews a lease, which ends after this time unless the response has come.
    Heartbeat(Rank, Duration),
    /// It reads, seals or releases a lease that ends after this time.
    Lease(Rank, Duration),
    /// It reads or claims the record of an election or a slot.
    Candidate,
    Normal,
    /// The request can be repeated later, so one attempt is enough.
    Low,
}

impl Urgency {
    /// What depends on the next write of a holder.
    pub(crate) fn of_next_write(holder: &Holder, rank: Rank, now: Moment) -> Self {
        // A write in flight has its own attempts, and is expected to renew the lease. The next one is needed only when
        // that renewed lease ends.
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
