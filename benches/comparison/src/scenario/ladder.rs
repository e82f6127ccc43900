//! Doubles the number of locks in one process until it no longer keeps up, and finds the resource that limited it.

use serde::{Deserialize, Serialize};

use super::many::{Round, round};
use super::plan::Plan;
use crate::host::cpus;
use crate::peer::{Kind, LeaseSettings};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) steps: Vec<Step>,
    /// The step that could not be measured, and its error.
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
    /// Client and harness use all processors of the host.
    Host,
    /// Another process uses the processors, so the step is not a measurement of the client.
    Disturbed,
    /// The harness uses a whole processor.
    Harness,
    /// No processor: requests of the client wait for each other.
    Waiting,
}

impl Limit {
    fn of(round: &Round, cpus: usize) -> Self {
        let exhausted = 90.0;
        let client_and_harness = (round.cpu_percent + round.harness_cpu_percent) / cpus as f64;
        if client_and_harness >= exhausted {
            Self::Host
        } else if round.busiest_thread_percent >= exhausted {
            Self::Thread
        } else if round.harness_cpu_percent >= exhausted {
            Self::Harness
        } else if round.host_cpus_percent >= exhausted {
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
    let time = plan.seconds(10, 10);
    let (first, most) = if plan.quick { (100, 200) } else { (1_000, 64_000) };
    let mut measurement = Measurement { steps: Vec::new(), stopped: None };
    let counts = std::iter::successors(Some(first), |count| Some(count * 2)).take_while(|count| *count <= most);
    for locks in counts {
        let round = match round(kind, plan, locks, (locks / 4_000).max(1), LeaseSettings::default(), time).await {
            Ok(round) => round,
            Err(error) => {
                measurement.stopped = Some(format!("{locks} locks: {error:#}"));
                break;
            }
        };
        let limit = (!round.keeps_up()).then_some(Limit::of(&round, cpus()?));
        measurement.steps.push(Step { round, limit });
        if limit.is_some() {
            break;
        }
    }
    Ok(measurement)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_the_exhausted_resource() {
        let limit = |cpu_percent, busiest_thread_percent, harness_cpu_percent, host_cpus_percent| {
            let percents = Round { cpu_percent, busiest_thread_percent, ..Round::default() };
            Limit::of(&Round { harness_cpu_percent, host_cpus_percent, ..percents }, 2)
        };
        assert_eq!(limit(110.0, 97.0, 50.0, 80.0), Limit::Thread);
        assert_eq!(limit(110.0, 97.0, 75.0, 97.0), Limit::Host);
        assert_eq!(limit(40.0, 30.0, 95.0, 70.0), Limit::Harness);
        assert_eq!(limit(60.0, 50.0, 20.0, 45.0), Limit::Waiting);
        assert_eq!(limit(60.0, 50.0, 20.0, 95.0), Limit::Disturbed);
    }
}
