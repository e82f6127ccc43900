//! The faults that a replica's requests meet.

use dynamo_elector::testing::Fault;
use tokio::time::Instant;

use crate::support::{millis, refusal};

/// Which faults can still happen. Each stage includes the faults of the stages above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Calm,
    /// No faults that only a person can fix, because a candidate then pauses for ten polls.
    Transient,
    /// No messages that are delivered long after the faults have stopped.
    Prompt,
    Everything,
}

/// The faults of one replica's network.
pub(super) struct NetworkFaults {
    rng: fastrand::Rng,
    cut_off: Option<(Instant, Fault)>,
}

impl NetworkFaults {
    pub(super) fn new(rng: fastrand::Rng) -> Self {
        Self { rng, cut_off: None }
    }

    pub(super) fn next(&mut self, stage: Stage) -> Fault {
        if stage == Stage::Calm {
            return Fault::Deliver;
        }
        if let Some((until, fault)) = &self.cut_off {
            if Instant::now() < *until {
                return fault.clone();
            }
            self.cut_off = None;
        }
        let late = stage == Stage::Everything;
        match self.rng.u32(0..180) {
            0..=3 => Fault::LoseRequest,
            4..=8 => Fault::LoseResponse,
            9..=16 => self.delay(1, 1_500),
            17..=18 if late => self.delay(4_000, 30_000),
            19..=22 if late => Fault::Duplicate { after: millis(self.rng.u64(1..30_000)) },
            23..=28 => Fault::StaleRead,
            29..=31 => Fault::Throttle,
            32..=34 => Fault::ServerError,
            35..=37 => Fault::ConnectError,
            38..=39 if stage > Stage::Transient => Fault::AccessDenied,
            40..=41 => refusal("TransactionConflictException", "Transaction is ongoing for the item"),
            // The network is cut for requests or for responses.
            42..=43 => {
                let fault = if self.rng.bool() { Fault::LoseRequest } else { Fault::LoseResponse };
                let until = Instant::now() + millis(self.rng.u64(1_000..20_000));
                self.cut_off = Some((until, fault.clone()));
                fault
            }
            _ => Fault::Deliver,
        }
    }

    fn delay(&mut self, from: u64, to: u64) -> Fault {
        Fault::Delay { request: millis(self.rng.u64(from..to)), response: millis(self.rng.u64(from..to)) }
    }
}
