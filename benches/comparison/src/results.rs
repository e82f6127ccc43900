//! The latest results of each scenario, as stored in `results.json`.

use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::host::HostUsage;
use crate::scenario::{
    Scenario, batches, contention, cost, cut, degraded, failover, growth, handoff, holds, ladder, loss, many, overload,
    pause,
};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) setup: Setup,
    pub(crate) scenarios: Vec<ScenarioRun>,
    pub(crate) clients: Vec<Client>,
}

/// What all scenarios of one report have in common.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) host: String,
    /// The Cargo profile of the build.
    pub(crate) profile: String,
    pub(crate) quick: bool,
    /// The factor by which the counts and durations of a full run were multiplied.
    pub(crate) scale: f64,
    pub(crate) round_trip_ms: u64,
}

/// How one scenario was run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ScenarioRun {
    pub(crate) name: Scenario,
    pub(crate) date: String,
    pub(crate) revision: String,
    /// The names and versions of the lock clients with which this library is compared.
    pub(crate) peers: Vec<String>,
    /// How many clients ran side by side. With 1, they ran one after the other.
    pub(crate) clients_at_once: usize,
    pub(crate) host_usage: HostUsage,
    /// One error for each client with which the scenario failed.
    pub(crate) failures: Vec<String>,
}

/// The measurements of one client. A scenario that was not run, or that failed, is `None`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Client {
    pub(crate) name: String,
    pub(crate) loops: Option<Vec<contention::Loop>>,
    /// The scenario `loops` with 80 workers.
    pub(crate) crowds: Option<Vec<contention::Loop>>,
    pub(crate) contention: Option<contention::Measurement>,
    pub(crate) overload: Option<Vec<overload::Load>>,
    pub(crate) holds: Option<holds::Measurement>,
    pub(crate) batches: Option<batches::Measurement>,
    pub(crate) cost: Option<cost::Measurement>,
    pub(crate) failover: Option<failover::Measurement>,
    pub(crate) handoff: Option<handoff::Measurement>,
    pub(crate) loss: Option<loss::Measurement>,
    pub(crate) slow: Option<degraded::Measurement>,
    pub(crate) dead: Option<degraded::Measurement>,
    pub(crate) cut: Option<cut::Measurement>,
    /// The scenario `cut` with all processors busy.
    pub(crate) cut_busy: Option<cut::Measurement>,
    pub(crate) pause: Option<pause::Measurement>,
    pub(crate) many: Option<many::Measurement>,
    pub(crate) ladder: Option<ladder::Measurement>,
    pub(crate) growth: Option<growth::Measurement>,
}

impl Client {
    pub(crate) fn named(name: &str) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Takes the measurement of one scenario from `new`.
    fn replace(&mut self, scenario: Scenario, new: Self) {
        match scenario {
            Scenario::Loops => self.loops = new.loops,
            Scenario::Crowds => self.crowds = new.crowds,
            Scenario::Contention => self.contention = new.contention,
            Scenario::Overload => self.overload = new.overload,
            Scenario::Holds => self.holds = new.holds,
            Scenario::Batches => self.batches = new.batches,
            Scenario::Cost => self.cost = new.cost,
            Scenario::Failover => self.failover = new.failover,
            Scenario::Handoff => self.handoff = new.handoff,
            Scenario::Loss => self.loss = new.loss,
            Scenario::Slow => self.slow = new.slow,
            Scenario::Dead => self.dead = new.dead,
            Scenario::Cut => self.cut = new.cut,
            Scenario::CutBusy => self.cut_busy = new.cut_busy,
            Scenario::Pause => self.pause = new.pause,
            Scenario::Many => self.many = new.many,
            Scenario::Ladder => self.ladder = new.ladder,
            Scenario::Growth => self.growth = new.growth,
        }
    }
}

impl Results {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let read = || anyhow::Ok(serde_json::from_str(&std::fs::read_to_string(path)?)?);
        read().with_context(|| path.display().to_string())
    }

    /// Replaces all measurements of one scenario. A client that is not in `measured` loses its old measurement, so that
    /// the report never compares numbers from different runs.
    pub(crate) fn replace(&mut self, run: ScenarioRun, mut measured: Vec<Client>) {
        for client in &mut self.clients {
            let new = measured.extract_if(.., |new| new.name == client.name).next();
            client.replace(run.name, new.unwrap_or_default());
        }
        self.clients.extend(measured);

        self.scenarios.retain(|old| old.name != run.name);
        self.scenarios.push(run);
        self.scenarios.sort_by_key(|run| run.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(name: Scenario, revision: &str) -> ScenarioRun {
        ScenarioRun {
            name,
            date: String::new(),
            revision: revision.into(),
            peers: Vec::new(),
            clients_at_once: 1,
            host_usage: HostUsage { minutes: 1.0, load_mean: 0.0, load_max: 0.0, cpus_percent: 0.0 },
            failures: Vec::new(),
        }
    }

    #[test]
    fn run_replaces_its_scenario_for_all_clients_and_keeps_the_others() {
        // The number of lost locks identifies a measurement.
        let measurement = |lost| Some(degraded::Measurement { locks: 9, lost, writes_per_heartbeat: 1.0 });
        let slow = |name, lost| Client { slow: measurement(lost), ..Client::named(name) };
        let dead = |name, lost| Client { dead: measurement(lost), ..Client::named(name) };
        let mut results = Results::default();
        results.replace(run(Scenario::Slow, "old"), vec![slow("a", 1), slow("b", 2)]);
        results.replace(run(Scenario::Dead, "old"), vec![dead("a", 3)]);

        results.replace(run(Scenario::Slow, "new"), vec![slow("c", 5), slow("a", 4)]);

        let lost = |measurement: &Option<degraded::Measurement>| measurement.as_ref().map(|found| found.lost);
        let lost_when_slow: Vec<_> = results.clients.iter().map(|client| lost(&client.slow)).collect();
        assert_eq!(lost_when_slow, [Some(4), None, Some(5)]);
        let lost_when_dead: Vec<_> = results.clients.iter().map(|client| lost(&client.dead)).collect();
        assert_eq!(lost_when_dead, [Some(3), None, None]);
        let revisions: Vec<_> = results.scenarios.iter().map(|run| &run.revision).collect();
        assert_eq!(revisions, ["new", "old"]);
    }
}
