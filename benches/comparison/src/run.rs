//! One run of the scenarios with all clients.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use dynamo_elector_rig::clock::wall_clock;
use futures::{StreamExt, TryStreamExt, stream};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::busy::BusyThreads;
use crate::host;
use crate::peer::kind::profile;
use crate::peer::{Kind, LeaseSettings, Peer};
use crate::report;
use crate::results::{Client, Results, ScenarioRun, Setup};
use crate::scenario::plan::Plan;
use crate::scenario::{
    Scenario, batches, contention, cost, cut, degraded, failover, growth, handoff, holds, ladder, loss, many, overload,
    pause,
};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Runs a smoke test of some minutes: few repetitions, all clients side by side. Its figures are not for
    /// publication.
    #[arg(long)]
    quick: bool,
    /// Multiplies the counts and durations of a full run by this factor.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Round trip of the simulated network.
    #[arg(long, default_value_t = 20)]
    round_trip_ms: u64,
    /// Runs only these scenarios, and keeps the stored results of the others.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Scenario>,
    /// Measures only these clients.
    #[arg(long, value_delimiter = ',')]
    clients: Vec<String>,
    /// How many clients are measured concurrently. Unless `--quick` is set, the scenarios `contention`, `overload`,
    /// `many` and `ladder` measure one at a time.
    #[arg(long, default_value_t = usize::MAX, hide_default_value = true)]
    side_by_side: usize,
    /// How many of the mostly idle scenarios run concurrently. Each needs up to two processors.
    #[arg(long, default_value_t = 1)]
    scenarios_at_once: usize,
    /// The folder for the report.
    #[arg(long, default_value = "benches")]
    out: PathBuf,
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let Options { quick, scale, round_trip_ms, .. } = *options;
    let plan = Plan { round_trip: Duration::from_millis(round_trip_ms), quick, scale };
    let setup = Setup { host: host::description()?, profile: profile()?, quick, scale, round_trip_ms };
    let revision = revision();
    let kinds = selected_kinds(options)?;

    let mut peers = Vec::new();
    for kind in kinds.iter().filter(|kind| kind.is_other_client_with_defaults()) {
        peers.push(version(&plan, kind).await?);
    }

    // The stored results are read first, so that a run with an incompatible setup fails before it measures anything.
    let run = Run { options, plan, setup, revision, kinds, peers };
    run.stored_results()?;

    let is_selected = |scenario: &Scenario| options.only.is_empty() || options.only.contains(scenario);
    let selected = Scenario::value_variants().iter().copied().filter(is_selected);
    let (waiting, busy): (Vec<_>, Vec<_>) = selected.partition(|scenario| scenario.measures_waiting());
    let mut failures = run.scenarios(waiting, options.scenarios_at_once.max(1)).await?;
    failures.extend(run.scenarios(busy, 1).await?);

    anyhow::ensure!(failures.is_empty(), "some scenarios failed: {failures:#?}");
    Ok(())
}

struct Run<'a> {
    options: &'a Options,
    plan: Plan,
    setup: Setup,
    revision: String,
    kinds: Vec<Kind>,
    /// The names and versions of the third-party lock clients.
    peers: Vec<String>,
}

impl Run<'_> {
    /// The stored results that this run adds to. Only a run of all scenarios may replace results that were measured on
    /// another kind of host or with other settings.
    fn stored_results(&self) -> anyhow::Result<Results> {
        let path = self.options.out.join(report::RESULTS);
        let runs_all_scenarios = self.options.only.is_empty();

        match Results::read(&path) {
            Ok(stored) if stored.setup == self.setup => Ok(stored),
            stored if path.exists() && !runs_all_scenarios => {
                let setup = stored?.setup;
                anyhow::bail!("{} is from {setup:?}: run all scenarios, or choose another --out", path.display())
            }
            _ => Ok(Results { setup: self.setup.clone(), ..Results::default() }),
        }
    }

    /// Runs the scenarios, up to `at_once` of them concurrently. Returns the failures.
    async fn scenarios(&self, scenarios: Vec<Scenario>, at_once: usize) -> anyhow::Result<Vec<String>> {
        let runs = stream::iter(scenarios).map(|scenario| self.scenario(scenario));
        runs.buffer_unordered(at_once).try_concat().await
    }

    /// Runs one scenario and writes the report, so that an aborted run keeps its results. Returns the failures.
    async fn scenario(&self, scenario: Scenario) -> anyhow::Result<Vec<String>> {
        let one_by_one = scenario.runs_clients_alone() && !self.plan.quick;
        let at_once = if one_by_one { 1 } else { self.options.side_by_side.max(1) };
        let mut clients: Vec<_> = self.kinds.iter().map(|kind| Client::named(&kind.name)).collect();
        let participants = self.kinds.iter().zip(&mut clients).filter(|(kind, _)| kind.runs(scenario));
        let measurements: Vec<_> =
            participants.map(|(kind, client)| measure(scenario, &self.plan, kind, client)).collect();

        let _busy = if scenario == Scenario::CutBusy { Some(BusyThreads::start()?) } else { None };
        let all_measurements = stream::iter(measurements).buffer_unordered(at_once).collect::<Vec<_>>();
        let (outcomes, host_usage) = host::measure_usage(all_measurements).await?;

        let clients_at_once = at_once.min(outcomes.len());
        let failures: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
        let mut results = self.stored_results()?;
        let run = ScenarioRun {
            name: scenario,
            date: OffsetDateTime::from(wall_clock()).format(&Rfc3339)?,
            revision: self.revision.clone(),
            peers: self.peers.clone(),
            clients_at_once,
            host_usage,
            failures: failures.clone(),
        };

        results.replace(run, clients);
        report::write(&results, &self.options.out)?;
        Ok(failures)
    }
}

/// Runs one scenario with one client, and prints the progress. The error is a text for the report.
async fn measure(scenario: Scenario, plan: &Plan, kind: &Kind, client: &mut Client) -> Result<(), String> {
    let name = format!("{}: {}", scenario.name(), kind.name);
    eprintln!("{name}");

    if let Err(error) = run_scenario(scenario, plan, kind, client).await {
        let failure = format!("{name}: {error:#}");
        eprintln!("!! {failure}");
        return Err(failure);
    }
    Ok(())
}

async fn run_scenario(scenario: Scenario, plan: &Plan, kind: &Kind, client: &mut Client) -> anyhow::Result<()> {
    match scenario {
        Scenario::Loops => client.loops = Some(contention::run_loops(plan, kind, contention::LOOPS).await?),
        Scenario::Crowds => client.crowds = Some(contention::run_loops(plan, kind, contention::CROWDS).await?),
        Scenario::Contention => client.contention = Some(contention::run(plan, kind).await?),
        Scenario::Overload => client.overload = Some(overload::run(plan, kind).await?),
        Scenario::Holds => client.holds = Some(holds::run(plan, kind).await?),
        Scenario::Batches => client.batches = Some(batches::run(plan, kind).await?),
        Scenario::Slow => client.slow = Some(degraded::run_slow(plan, kind).await?),
        Scenario::Dead => client.dead = Some(degraded::run_dead(plan, kind).await?),
        Scenario::Cost => client.cost = Some(cost::run(plan, kind).await?),
        Scenario::Failover => client.failover = Some(failover::run(plan, kind).await?),
        Scenario::Handoff => client.handoff = Some(handoff::run(plan, kind).await?),
        Scenario::Loss => client.loss = Some(loss::run(plan, kind).await?),
        Scenario::Cut => client.cut = Some(cut::run(plan, kind).await?),
        Scenario::Pause => client.pause = Some(pause::run(plan, kind).await?),
        Scenario::CutBusy => client.cut_busy = Some(cut::run(plan, kind).await?),
        Scenario::Many => client.many = Some(many::run(plan, kind).await?),
        Scenario::Ladder => client.ladder = Some(ladder::run(plan, kind).await?),
        Scenario::Growth => client.growth = Some(growth::run(plan, kind).await?),
    }
    Ok(())
}

/// The lock clients that the options select, except those whose benchmark program is not built.
fn selected_kinds(options: &Options) -> anyhow::Result<Vec<Kind>> {
    let all = Kind::all()?;
    let names: Vec<_> = all.iter().map(|kind| kind.name.as_str()).collect();
    for name in &options.clients {
        anyhow::ensure!(names.contains(&name.as_str()), "there is no client {name}, only {}", names.join(", "));
    }

    let is_selected = |kind: &Kind| options.clients.is_empty() || options.clients.contains(&kind.name);
    let mut built = Vec::new();
    for kind in all.into_iter().filter(is_selected) {
        match kind.missing_build() {
            Some(instructions) => eprintln!("!! {} IS NOT MEASURED: build it first with {instructions}", kind.name),
            None => built.push(kind),
        }
    }

    anyhow::ensure!(!built.is_empty(), "no client to measure");
    Ok(built)
}

/// Starts a lock client's process, and returns the name and the version that the process reports.
async fn version(plan: &Plan, kind: &Kind) -> anyhow::Result<String> {
    let network = plan.network().await?;
    let peer = Peer::start(kind, &network, LeaseSettings::DEFAULT).await?;
    Ok(peer.version)
}

/// The revision of the working tree, or `unknown` if git cannot tell.
fn revision() -> String {
    match std::process::Command::new("git").args(["describe", "--always", "--dirty"]).output() {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        _ => "unknown".into(),
    }
}
