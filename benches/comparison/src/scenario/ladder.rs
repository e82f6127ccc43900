//! Doubles the number of locks in one process until the client fails to keep up, and finds the exhausted resource.

use serde::{Deserialize, Serialize};

use super::many::{Round, RoundPlan};
use super::plan::{Amount, Plan};
use crate::host::cpus;
use crate::peer::{Kind, LeaseSettings};

const STEP_SECONDS: Amount = Amount { quick: 10, full: 10 };
/// The client's locks are split into batches of this size, and the batches are acquired concurrently.
const LOCKS_PER_BATCH: usize = 4_000;
/// A resource counts as exhausted at or above this utilization.
const EXHAUSTED_PERCENT: f64 = 90.0;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) steps: Vec<Step>,
    /// The number of locks at which an error stopped the measurement, and that error.
    pub(crate) stopped: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) round: Round,
    /// `None` if the client kept up.
    pub(crate) limit: Option<Limit>,
}

/// The exhausted resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Limit {
    /// One thread of the client uses a whole processor.
    Thread,
    /// The client and the benchmark process that serves its requests together use all processors of the host.
    Host,
    /// Another process uses the processors, so the step is not a measurement of the client.
    Disturbed,
    /// The benchmark process that serves the client's requests uses a whole processor.
    Harness,
    /// No processor is exhausted: the client's requests wait for each other.
    Waiting,
}

impl Limit {
    fn of(round: &Round, cpus: usize) -> Self {
        let client_and_harness = (round.cpu_percent + round.harness_cpu_percent) / cpus as f64;
        if client_and_harness >= EXHAUSTED_PERCENT {
            Self::Host
        } else if round.busiest_thread_percent >= EXHAUSTED_PERCENT {
            Self::Thread
        } else if round.harness_cpu_percent >= EXHAUSTED_PERCENT {
            Self::Harness
        } else if round.host_cpus_percent >= EXHAUSTED_PERCENT {
            Self::Disturbed
        } else {
            Self::Waiting
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Thread => "one thread of the client",
            Self::Host => "the host's processors, shared with the harness",
            Self::Disturbed => "another process: not a measurement",
            Self::Harness => "the harness",
            Self::Waiting => "requests that wait for each other",
        }
    }
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let mut locks = if plan.quick { 100 } else { 1_000 };
    let most_locks = if plan.quick { 200 } else { 64_000 };
    let duration = plan.duration(STEP_SECONDS);
    let mut measurement = Measurement { steps: Vec::new(), stopped: None };

    while locks <= most_locks {
        let batches = (locks / LOCKS_PER_BATCH).max(1);
        let round_plan = RoundPlan { locks, batches, settings: LeaseSettings::DEFAULT, duration };
        let round = match Round::measure(plan, kind, round_plan).await {
            Ok(round) => round,
            Err(error) => {
                measurement.stopped = Some(format!("{locks} locks: {error:#}"));
                break;
            }
        };

        let limit = if round.keeps_up() { None } else { Some(Limit::of(&round, cpus()?)) };
        measurement.steps.push(Step { round, limit });
        if limit.is_some() {
            break;
        }
        locks *= 2;
    }
    Ok(measurement)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_the_exhausted_resource() {
        const CPUS: usize = 2;

        let nothing_exhausted = Round {
            cpu_percent: 60.0,
            busiest_thread_percent: 50.0,
            harness_cpu_percent: 20.0,
            host_cpus_percent: 45.0,
            ..Round::default()
        };
        assert_eq!(Limit::of(&nothing_exhausted, CPUS), Limit::Waiting);

        let busy_neighbour = Round { host_cpus_percent: 95.0, ..nothing_exhausted };
        assert_eq!(Limit::of(&busy_neighbour, CPUS), Limit::Disturbed);

        let busy_thread = Round {
            cpu_percent: 110.0,
            busiest_thread_percent: 97.0,
            harness_cpu_percent: 50.0,
            host_cpus_percent: 80.0,
            ..Round::default()
        };
        assert_eq!(Limit::of(&busy_thread, CPUS), Limit::Thread);

        let busy_client_and_harness = Round { harness_cpu_percent: 75.0, host_cpus_percent: 97.0, ..busy_thread };
        assert_eq!(Limit::of(&busy_client_and_harness, CPUS), Limit::Host);

        let busy_harness = Round {
            cpu_percent: 40.0,
            busiest_thread_percent: 30.0,
            harness_cpu_percent: 95.0,
            host_cpus_percent: 70.0,
            ..Round::default()
        };
        assert_eq!(Limit::of(&busy_harness, CPUS), Limit::Harness);
    }
}
