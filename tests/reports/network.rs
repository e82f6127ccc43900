//! What happens to the requests of one process.

use dynamo_elector::testing::{Call, Fault};
use fastrand::Rng;

use crate::support::{key_of, slow};

/// Which requests a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requests {
    All,
    Reads,
    Writes,
    /// The requests for all records except the election's own, such as a schedule, the term history or a shard map.
    SideRecords,
    /// A third of all requests, at random.
    RandomThird,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Network {
    Working,
    Failing(Requests, Fault),
}

impl Network {
    pub(crate) fn random_failure(rng: &mut Rng) -> Self {
        use Fault::{AccessDenied, ConnectError, LoseRequest, LoseResponse, ServerError, Throttle};
        use Requests::{All, RandomThird, Reads, SideRecords, Writes};

        // Repeated entries are drawn more often.
        let requests = rng.choice([All, All, Reads, Reads, Writes, Writes, Writes, SideRecords, RandomThird]);
        let fault = rng.choice([
            AccessDenied,
            AccessDenied,
            AccessDenied,
            LoseRequest,
            LoseResponse,
            ServerError,
            Throttle,
            ConnectError,
        ]);
        Self::Failing(requests.unwrap(), fault.unwrap())
    }

    /// What happens to one request. A request without a fault takes 10 ms.
    pub(crate) fn fault_of(&self, call: &Call, rng: &mut Rng) -> Fault {
        let Self::Failing(requests, fault) = self else { return slow(5, 5) };

        let is_affected = match requests {
            Requests::All => true,
            Requests::Reads => !is_write(call),
            Requests::Writes => is_write(call),
            Requests::SideRecords => is_for_side_record(call),
            Requests::RandomThird => rng.u32(0..3) == 0,
        };
        if is_affected { fault.clone() } else { slow(5, 5) }
    }

    /// Whether every read of the election's record fails.
    pub(crate) fn fails_election_reads(&self) -> bool {
        matches!(self, Self::Failing(Requests::All | Requests::Reads, _))
    }

    /// Whether every read of the election's record succeeds.
    pub(crate) fn serves_election_reads(&self) -> bool {
        matches!(self, Self::Working | Self::Failing(Requests::Writes | Requests::SideRecords, _))
    }

    /// Whether every read of a schedule or a shard map fails.
    pub(crate) fn fails_side_reads(&self) -> bool {
        matches!(self, Self::Failing(Requests::All | Requests::Reads | Requests::SideRecords, _))
    }

    /// Whether every read of a schedule or a shard map succeeds.
    pub(crate) fn serves_side_reads(&self) -> bool {
        matches!(self, Self::Working | Self::Failing(Requests::Writes, _))
    }

    /// Whether every write of the election's record is denied.
    pub(crate) fn denies_election_writes(&self) -> bool {
        matches!(self, Self::Failing(Requests::All | Requests::Writes, Fault::AccessDenied))
    }
}

/// Whether the request is for a record other than the election's own. Such keys have a suffix, such as `#terms`.
pub(crate) fn is_for_side_record(call: &Call) -> bool {
    key_of(call).contains('#')
}

pub(crate) fn is_write(call: &Call) -> bool {
    matches!(call.operation.as_str(), "UpdateItem" | "DeleteItem" | "TransactWriteItems")
}
