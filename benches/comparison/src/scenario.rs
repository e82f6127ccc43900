//! The benchmark's scenarios. Each scenario is a function that measures one lock client against a fresh embedded
//! database.

pub(crate) mod batches;
mod claims;
pub(crate) mod contention;
pub(crate) mod cost;
pub(crate) mod cut;
pub(crate) mod degraded;
pub(crate) mod failover;
pub(crate) mod growth;
pub(crate) mod handoff;
pub(crate) mod holds;
pub(crate) mod ladder;
pub(crate) mod loss;
pub(crate) mod many;
pub(crate) mod overload;
pub(crate) mod pause;
pub(crate) mod plan;
mod steps;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The scenarios, in the order in which they start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    Loops,
    Crowds,
    Loss,
    Handoff,
    Failover,
    Contention,
    Overload,
    Holds,
    Batches,
    Cost,
    Slow,
    Dead,
    Cut,
    Pause,
    CutBusy,
    Many,
    Ladder,
    Growth,
}

impl Scenario {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Whether the scenario mostly waits, and can therefore run beside other scenarios. The remaining scenarios measure
    /// processor time, saturate the host, or have figures that depend on its load.
    pub(crate) fn measures_waiting(self) -> bool {
        use Scenario::{Cost, Dead, Failover, Handoff, Holds, Loops, Loss, Pause, Slow};

        matches!(self, Loops | Loss | Handoff | Failover | Holds | Cost | Slow | Dead | Pause)
    }

    /// Whether the clients must be measured one at a time. `contention` is such a scenario because the Java client
    /// starts 18 processes there, which would disturb the measurements of the other clients.
    pub(crate) fn runs_clients_alone(self) -> bool {
        matches!(self, Self::Contention | Self::Overload | Self::Many | Self::Ladder)
    }
}
