//! The bounds of a check: how often each fault may happen, and for how long the election runs.

use std::fmt;
use std::time::Duration;

use crate::timing::{Timing, TimingError};

/// The initial state of the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// There is no record and no holder.
    Cold,
    /// One node holds a lease whose claim was just acknowledged. The others have not read the record yet.
    Held,
    /// Like `Held`, but the holder's lease is twice as long as the lease that the other nodes are configured with.
    HeldLong,
}

/// The kind of caller that runs on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Callers {
    /// Electors, which wait for the lease without a limit.
    Electors,
    /// Callers that try for a lock again and again. A try waits only while the holder may be dead.
    Tries,
}

/// For how long a holder trusts an acknowledged write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Validity {
    /// As long as is safe, to the nanosecond: `V + g = L (1 - rho) / (1 + rho)`.
    Longest,
    /// The usual share of the lease.
    Usual,
}

/// How often each fault, or other optional action, may happen on one path through the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Faults {
    /// A node gives up on a request, because the request or its response is lost or late. An undelivered write may
    /// still arrive at any later time.
    pub(crate) losses: u8,
    /// A write reaches the store again: at once, like a retry inside the SDK, or at any later time.
    pub(crate) duplicates: u8,
    /// An eventually consistent read returns an earlier record.
    pub(crate) stale_reads: u8,
    /// A process ends, loses its memory, and is started again.
    pub(crate) crashes: u8,
    /// A leader resigns without notice, or a candidate takes its claim back. If the bounds allow this, leases that
    /// have expired under running work are also released late.
    pub(crate) resigns: u8,
    /// A leader resigns while its work runs on a blocking thread.
    pub(crate) threads: u8,
    /// A held lease is set back to its usual length.
    pub(crate) shortenings: u8,
    /// A valid leader sends an effect with its fencing token to a resource, where it arrives at any later time.
    pub(crate) effects: u8,
    /// An operator asks the holder to step down, pauses the record or resumes it.
    pub(crate) instructions: u8,
}

/// The limits within which one check explores every state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The number of candidates. The first has a slow clock, the others have fast ones.
    pub(crate) nodes: usize,
    pub(crate) callers: Callers,
    pub(crate) start: Start,
    pub(crate) validity: Validity,
    pub(crate) lease: Duration,
    /// How far the rate of each clock is off, in parts per million.
    pub(crate) drift: u32,
    /// The `max_drift` of the nodes' timing, in parts per million.
    pub(crate) assumed_drift: u32,
    /// For how much true time the election runs.
    pub(crate) horizon: Duration,
    /// How many acquisitions may begin.
    pub(crate) claims: u8,
    pub(crate) faults: Faults,
}

/// The lease for clocks that are off by 1 %. It is chosen so that timers fall on round instants of true time.
const LEASE: Duration = Duration::from_millis(5_050);
/// The true time in which a clock that is 1 % fast counts [`LEASE`].
const LEASE_ON_A_FAST_CLOCK: Duration = Duration::from_secs(5);
/// The lease for clocks that are off by 200 parts per million. A fast clock counts it in ten seconds of true time, and a
/// slow clock needs 4 ms more.
#[cfg(any(all(test, feature = "slow"), feature = "mutants"))]
const LEASE_OF_QUARTZ: Duration = Duration::from_millis(10_002);

const PER_MILLION: u64 = 1_000_000;

impl Default for Bounds {
    /// Three nodes for the duration of one lease, with one lost or late message and one duplicated write.
    fn default() -> Self {
        Self {
            nodes: 3,
            callers: Callers::Electors,
            start: Start::Held,
            validity: Validity::Longest,
            lease: LEASE,
            drift: 10_000,
            assumed_drift: 10_000,
            horizon: LEASE_ON_A_FAST_CLOCK,
            claims: 3,
            faults: Faults { losses: 1, duplicates: 1, ..Faults::default() },
        }
    }
}

impl Bounds {
    /// Clocks that are off by 200 parts per million, as quartz clocks may be, and a timing that assumes `assumed_drift`.
    #[cfg(any(all(test, feature = "slow"), feature = "mutants"))]
    pub(crate) fn quartz(assumed_drift: u32) -> Self {
        let horizon = Duration::from_secs(10);
        let common = Self { nodes: 2, claims: 2, faults: Faults::default(), ..Self::default() };
        Self { lease: LEASE_OF_QUARTZ, drift: 200, assumed_drift, horizon, ..common }
    }

    /// Two nodes race to create the record, and one of them may take its claim back.
    #[cfg(any(all(test, feature = "slow"), feature = "mutants"))]
    pub(crate) fn withdrawals() -> Self {
        let faults = Faults { resigns: 1, losses: 1, ..Faults::default() };
        Self { nodes: 2, claims: 2, start: Start::Cold, horizon: LEASE_ON_A_FAST_CLOCK / 5, faults, ..Self::default() }
    }

    /// The bounds of the subcommand `model`. Each has some millions of states.
    pub(crate) fn thorough() -> [Self; 8] {
        let none = Faults::default();
        let base = Self::default();
        let pair = Self { nodes: 2, claims: 2, faults: none, ..base };
        let half_lease = LEASE_ON_A_FAST_CLOCK / 2;

        [
            base,
            Self { horizon: half_lease * 3, faults: none, ..base },
            Self { horizon: half_lease, start: Start::Cold, faults: none, ..base },
            Self { horizon: half_lease * 3, faults: Faults { losses: 1, duplicates: 1, ..none }, ..pair },
            Self { validity: Validity::Usual, faults: Faults { losses: 2, duplicates: 1, ..none }, ..pair },
            Self { claims: 3, faults: Faults { losses: 1, duplicates: 1, stale_reads: 1, crashes: 1, ..none }, ..pair },
            Self { faults: Faults { losses: 1, instructions: 2, ..none }, ..pair },
            Self { callers: Callers::Tries, faults: Faults { losses: 1, duplicates: 1, crashes: 1, ..none }, ..pair },
        ]
    }

    /// How much a slow clock counts while a fast clock counts the whole lease: `L (1 - rho) / (1 + rho)`.
    fn safe_lease(&self) -> Duration {
        let drift = u128::from(self.assumed_drift);
        let million = u128::from(PER_MILLION);
        let nanos = self.lease.as_nanos() * (million - drift) / (million + drift);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// The timing of every node. The heartbeats of the slow node and the polls of the fast nodes fall on the same two
    /// instants of each lease. That makes few states, and many races.
    pub(crate) fn timing(&self) -> Result<Timing, TimingError> {
        let usual = Timing::builder()
            .lease(self.lease)
            .heartbeat(self.safe_lease() / 2)
            .operation_timeout(self.lease / 10)
            .poll(self.lease / 2)
            .max_drift(f64::from(self.assumed_drift) / 1e6)
            .build()?;

        match self.validity {
            Validity::Usual => Ok(usual),
            Validity::Longest => usual.to_builder().validity(self.safe_lease() - usual.guard()).build(),
        }
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let validity = match self.validity {
            Validity::Longest => "as long as it is safe",
            Validity::Usual => "for the usual share of it",
        };
        let start = match self.start {
            Start::Cold => "no record yet",
            Start::Held => "one holds",
            Start::HeldLong => "one holds, for twice the usual lease",
        };
        let callers = match self.callers {
            Callers::Electors => "electors",
            Callers::Tries => "clients that try for a lock",
        };
        write!(
            f,
            "{} {callers}, {start}, lease {:?}, believed in {validity}, clocks off by ±{} ppm ({} assumed), {:?} of true time; at most {} claims",
            self.nodes, self.lease, self.drift, self.assumed_drift, self.horizon, self.claims
        )?;

        let Faults { losses, duplicates, stale_reads, crashes, resigns, threads, shortenings, effects, instructions } =
            self.faults;
        let faults = [
            (losses, "lost"),
            (duplicates, "duplicated"),
            (stale_reads, "read from the past"),
            (crashes, "crashed"),
            (resigns, "resigned"),
            (threads, "resigned beside a blocking thread"),
            (shortenings, "shortened"),
            (effects, "effects"),
            (instructions, "instructions"),
        ];
        for (count, label) in faults {
            if count > 0 {
                write!(f, ", {count} {label}")?;
            }
        }
        Ok(())
    }
}
