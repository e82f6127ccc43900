//! Random faults for the requests of a replica.

use std::ops::Range;

use dynamo_elector::testing::Fault;
use tokio::time::Instant;

use crate::support::{millis, refusal, slow};

/// Which faults can still happen. Each stage includes the faults of the stages that are listed before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// No faults at all.
    Calm,
    /// Only transient faults happen. Access is never denied, because a candidate then backs off for ten poll intervals.
    Transient,
    /// All faults happen except long delays and duplicates, which could arrive long after the faults have stopped.
    Prompt,
    Everything,
}

/// The faults of one replica's network.
pub(super) struct NetworkFaults {
    rng: fastrand::Rng,
    partition: Option<Partition>,
}

/// A period in which all requests, or all responses, are lost.
struct Partition {
    fault: Fault,
    ends_at: Instant,
}

impl NetworkFaults {
    pub(super) fn new(rng: fastrand::Rng) -> Self {
        Self { rng, partition: None }
    }

    pub(super) fn next(&mut self, stage: Stage) -> Fault {
        if stage == Stage::Calm {
            return Fault::Deliver;
        }
        if let Some(partition) = &self.partition {
            if Instant::now() < partition.ends_at {
                return partition.fault.clone();
            }
            self.partition = None;
        }

        let allows_late_messages = stage == Stage::Everything;
        match self.rng.u32(0..180) {
            0..=3 => Fault::LoseRequest,
            4..=8 => Fault::LoseResponse,
            9..=16 => self.delay(1..1_500),
            17..=18 if allows_late_messages => self.delay(4_000..30_000),
            19..=22 if allows_late_messages => Fault::Duplicate { after: millis(self.rng.u64(1..30_000)) },
            23..=28 => Fault::StaleRead,
            29..=31 => Fault::Throttle,
            32..=34 => Fault::ServerError,
            35..=37 => Fault::ConnectError,
            38..=39 if stage > Stage::Transient => Fault::AccessDenied,
            40..=41 => refusal("TransactionConflictException", "Transaction is ongoing for the item"),
            42..=43 => self.begin_partition(),
            _ => Fault::Deliver,
        }
    }

    /// Delays the request and the response, each by a random number of milliseconds from `range`.
    fn delay(&mut self, range: Range<u64>) -> Fault {
        slow(self.rng.u64(range.clone()), self.rng.u64(range))
    }

    fn begin_partition(&mut self) -> Fault {
        let fault = if self.rng.bool() { Fault::LoseRequest } else { Fault::LoseResponse };
        let ends_at = Instant::now() + millis(self.rng.u64(1_000..20_000));
        self.partition = Some(Partition { fault: fault.clone(), ends_at });
        fault
    }
}
