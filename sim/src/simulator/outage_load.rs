//! Measures the requests per second before, during and after an outage of the store, for one election with many
//! followers or for many elections.

use std::time::Duration;

use fastrand::Rng;

use super::{Scenario, World};
use crate::timing::Timing;

/// Requests in the busiest second of each phase of a run. Each attempt of the SDK counts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rates {
    /// In the first 20 s of the run. All candidates start within the first two.
    pub(crate) start: u32,
    /// Before the outage.
    pub(crate) calm: u32,
    /// In the first 20 s of the outage.
    pub(crate) onset: u32,
    /// In the outage, after its first 20 s.
    pub(crate) outage: u32,
    /// In the second half of the outage.
    pub(crate) settled: u32,
    /// After the outage.
    pub(crate) recovery: u32,
}

impl Rates {
    /// The rates of all phases, in chronological order.
    pub(crate) fn all(self) -> [u32; 6] {
        [self.start, self.calm, self.onset, self.outage, self.settled, self.recovery]
    }
}

/// How long a run is calm before the outage, and after it.
const CALM: Duration = Duration::from_secs(120);
/// The length of the phases `start` and `onset`.
const ONSET: Duration = Duration::from_secs(20);

/// The load of an outage of this length that hits all elections at the same time.
pub(crate) fn outage_load(outage: Duration, timing: Timing, candidates: usize, elections: u64) -> Rates {
    let mut rates = Vec::new();
    for seed in 1..=elections {
        let election_rates = one_election(outage, timing, candidates, seed);
        for (second, requests) in election_rates.into_iter().enumerate() {
            if rates.len() <= second {
                rates.resize(second + 1, 0);
            }
            rates[second] += requests;
        }
    }

    let peak = |from: Duration, to: Duration| {
        let second = |at: Duration| usize::try_from(at.as_secs()).unwrap_or(usize::MAX).min(rates.len());
        rates[second(from)..second(to)].iter().copied().max().unwrap_or_default()
    };
    Rates {
        start: peak(Duration::ZERO, ONSET),
        calm: peak(CALM / 2, CALM),
        onset: peak(CALM, CALM + ONSET),
        outage: peak(CALM + ONSET, CALM + outage),
        settled: peak(CALM + outage / 2, CALM + outage),
        recovery: peak(CALM + outage, CALM + outage + CALM),
    }
}

/// The requests of one election in each second.
fn one_election(outage: Duration, timing: Timing, candidates: usize, seed: u64) -> Vec<u32> {
    let mut scenario = Scenario::calm(candidates, timing);
    scenario.quiet = CALM + outage;
    scenario.end = scenario.quiet + CALM;

    let mut world = World::new(scenario, Rng::with_seed(seed), false);
    world.fail_between(CALM, CALM + outage);
    world.rates = Some(Vec::new());

    let ((result, ..), rates) = world.run_counting_requests();
    if let Err(broken) = result {
        panic!("{}", broken.what);
    }
    rates
}
