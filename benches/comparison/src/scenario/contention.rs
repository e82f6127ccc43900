//! Workers want one lock at the same time, once or in a loop. Measures how much of the time the lock is in use, and
//! which workers get their turn.

use std::time::Duration;

use anyhow::Context;
use dynamo_elector_rig::clock::now;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::plan::{Amount, Plan};
use super::steps::ensure_exclusive;
use crate::network::Cost;
use crate::peer::{Event, Kind, LeaseSettings, Peer, Turn};
use crate::statistics::{Summary, seconds};

const HOLD_MS: u64 = 50;
const ROUNDS: Amount = Amount { quick: 1, full: 10 };
const ROUND_TIMEOUT: Duration = Duration::from_secs(120);

/// A measurement with repeated acquisitions ends when the workers have held the lock this many times on average, or
/// after `MAX_LOOP_SECONDS`.
const TURNS_PER_WORKER: Amount = Amount { quick: 2, full: 100 };
const MAX_LOOP_SECONDS: Amount = Amount { quick: 60, full: 900 };

/// The two configurations of the scenario `loops`, each with eight workers.
pub(crate) const LOOPS: [Workers; 2] = [Workers { clients: 1, per_client: 8 }, Workers { clients: 8, per_client: 1 }];
/// The two configurations of the scenario `crowds`, each with eighty workers. They are a separate scenario because they
/// saturate a small host and would slow other scenarios.
pub(crate) const CROWDS: [Workers; 2] =
    [Workers { clients: 8, per_client: 10 }, Workers { clients: 80, per_client: 1 }];

/// How workers are spread over clients.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workers {
    pub(crate) clients: usize,
    pub(crate) per_client: usize,
}

impl Workers {
    pub(crate) fn total(self) -> usize {
        self.clients * self.per_client
    }
}

/// The results of the scenario `contention`, in which eight workers take the lock once each.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) one_client: Once,
    pub(crate) eight_processes: Once,
    /// The two `_nearby` fields are measured without simulated latency.
    pub(crate) one_client_nearby: Once,
    pub(crate) eight_processes_nearby: Once,
}

/// Rounds in which each worker takes the lock once.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Once {
    /// The time from the start of the workers until the last worker has done its work.
    pub(crate) seconds: Summary,
    /// The share of that time in which a worker had the lock.
    pub(crate) in_use_percent: f64,
    /// The price of all requests of a round.
    pub(crate) microdollars: Summary,
}

/// The results of a run in which the workers take the lock repeatedly.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Loop {
    pub(crate) clients: usize,
    /// The workers of all clients together.
    pub(crate) workers: usize,
    /// How many times each worker held the lock.
    pub(crate) turns: Summary,
    pub(crate) in_use_percent: f64,
    pub(crate) microdollars_per_turn: f64,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let (one_client, eight_processes) = in_one_and_in_eight_processes(plan, kind).await?;

    let nearby = Plan { round_trip: Duration::ZERO, ..*plan };
    let (one_client_nearby, eight_processes_nearby) = in_one_and_in_eight_processes(&nearby, kind).await?;

    Ok(Measurement { one_client, eight_processes, one_client_nearby, eight_processes_nearby })
}

async fn in_one_and_in_eight_processes(plan: &Plan, kind: &Kind) -> anyhow::Result<(Once, Once)> {
    tokio::try_join!(
        once(plan, kind, Workers { clients: 1, per_client: 8 }),
        once(plan, kind, Workers { clients: 8, per_client: 1 }),
    )
}

/// Starts a process for each client. In each round, every worker takes a new lock once.
async fn once(plan: &Plan, kind: &Kind, workers: Workers) -> anyhow::Result<Once> {
    let Workers { clients, per_client } = workers;
    let network = plan.network().await?;
    let mut peers = Vec::new();
    for _ in 0..clients {
        let peer = Peer::start(kind, &network, LeaseSettings::DEFAULT.rarely_checked()).await?;
        peer.warm_up().await?;
        peers.push(peer);
    }

    let mut round_seconds = Vec::new();
    let mut prices = Vec::new();
    let mut total_in_use = 0.0;
    for round in 0..plan.count(ROUNDS) {
        let start = now();
        // Each process has one client, and each worker takes the lock once.
        let command = format!("work once-{round} 1 {per_client} {HOLD_MS} 1");
        let work = peers.iter().map(|peer| async {
            let mark = peer.send(&command)?;
            let turns = peer.collect(mark, per_client, ROUND_TIMEOUT, Event::as_turn).await?;
            anyhow::ensure!(turns.len() == per_client, "a worker had no turn");
            Ok(turns)
        });
        let turns = try_join_all(work).await?.concat();

        let end = turns.iter().map(|turn| turn.until).max().context("no turn")?;
        round_seconds.push(seconds(start, end));
        prices.push(peers.iter().map(|peer| microdollars_since(peer, start)).sum());
        total_in_use += seconds_in_use(&turns)?;
    }

    Ok(Once {
        seconds: Summary::of(&round_seconds),
        in_use_percent: total_in_use / round_seconds.iter().sum::<f64>() * 100.0,
        microdollars: Summary::of(&prices),
    })
}

pub(crate) async fn run_loops(plan: &Plan, kind: &Kind, loops: [Workers; 2]) -> anyhow::Result<Vec<Loop>> {
    try_join_all(loops.map(|workers| in_a_loop(plan, kind, workers))).await
}

/// Starts all clients in one process, whose workers take one lock again and again.
async fn in_a_loop(plan: &Plan, kind: &Kind, workers: Workers) -> anyhow::Result<Loop> {
    let Workers { clients, per_client } = workers;
    let network = plan.network().await?;
    let peer = Peer::start(kind, &network, LeaseSettings::DEFAULT.rarely_checked()).await?;

    // Each worker may take the lock as often as all workers together must, so that no worker stops before the
    // measurement ends.
    let total_turns = workers.total() * plan.count(TURNS_PER_WORKER);
    let mark = peer.send(&format!("work loop {clients} {per_client} {HOLD_MS} {total_turns}"))?;
    let turns = peer.collect(mark, total_turns, plan.duration(MAX_LOOP_SECONDS), Event::as_turn).await?;

    let first = turns.first().context("no turn")?;
    let last = turns.last().context("no turn")?;
    Ok(Loop {
        clients,
        workers: workers.total(),
        turns: turns_per_worker(&turns, workers.total()),
        microdollars_per_turn: microdollars_since(&peer, 0) / turns.len() as f64,
        in_use_percent: seconds_in_use(&turns)? / seconds(first.from, last.until) * 100.0,
    })
}

fn microdollars_since(peer: &Peer, from: u64) -> f64 {
    Cost::of(&peer.endpoint.calls_since(from)).microdollars()
}

/// The total time for which a worker held the lock. Fails if two workers held the lock at the same time.
fn seconds_in_use(turns: &[Turn]) -> anyhow::Result<f64> {
    ensure_exclusive(turns)?;
    Ok(turns.iter().map(|turn| seconds(turn.from, turn.until)).sum())
}

fn turns_per_worker(turns: &[Turn], workers: usize) -> Summary {
    let count_turns = |worker| turns.iter().filter(|turn| turn.worker == worker).count() as f64;
    let counts: Vec<f64> = (0..workers).map(count_turns).collect();
    Summary::of(&counts)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn turn(worker: usize, seconds: Range<u64>) -> Turn {
        Turn { worker, from: seconds.start * 1_000_000_000, until: seconds.end * 1_000_000_000 }
    }

    #[test]
    fn worker_without_a_turn_counts() {
        let workers = 3;
        let without_worker_1 = [turn(0, 0..1), turn(2, 1..2), turn(0, 2..3)];

        let turns = turns_per_worker(&without_worker_1, workers);

        assert_eq!(turns.min, 0.0);
        assert_eq!(turns.mean, 1.0);
        assert_eq!(turns.max, 2.0);
    }

    #[test]
    fn overlapping_turns_fail_the_scenario() {
        let separate = [turn(1, 5..7), turn(0, 1..2)];
        assert_eq!(seconds_in_use(&separate).unwrap(), 3.0);

        let overlapping = [turn(1, 5..7), turn(0, 1..6)];
        seconds_in_use(&overlapping).unwrap_err();
    }
}
