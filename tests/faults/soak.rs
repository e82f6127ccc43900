//! Fifty elections run on three replicas for two minutes, while replicas crash and are replaced. No election ever has
//! two leaders, each election has a leader at the end, and the metrics agree with the transitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use dynamo_elector::{ElectionTransition, ElectorSet, Transition};
use futures::StreamExt;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::Instant;

use crate::checks::assert_in_range;
use crate::roles::CANDIDATE;
use crate::support::{Idle, seconds, sleep, snapshot, within};
use crate::world::{Replica, World};

const ELECTIONS: usize = 50;
const REPLICAS: usize = 3;
const RUN_SECONDS: u64 = 120;
/// The times at which a replica crashes, in seconds since the start of the run.
const CRASH_SECONDS: [u64; 4] = [20, 45, 70, 95];

/// How many transitions of each kind the test has received. The key is the name of the metric series for that kind.
type TransitionCounts = Arc<Mutex<BTreeMap<String, f64>>>;

/// A replica that campaigns in all elections.
struct Candidate {
    replica: Replica,
    electors: ElectorSet,
}

impl Candidate {
    async fn start(world: &mut World, index: usize, counts: &TransitionCounts) -> Self {
        let mut replica = world.start(index, |settings| settings.election_labels(false)).await;
        let electors = ElectorSet::new(&replica.locks);

        let mut transitions = electors.transitions();
        let counts = Arc::clone(counts);
        tokio::spawn(async move {
            while let Some(ElectionTransition { transition, .. }) = transitions.next().await {
                if let Some(series) = series_of(&transition) {
                    *counts.lock().unwrap().entry(series).or_default() += 1.0;
                }
            }
        });

        for election in 0..ELECTIONS {
            let elector = electors.elector(format!("e-{election}")).build().unwrap();
            replica.add_elector(&elector);
            drop(elector.start(Idle).unwrap());
        }
        Self { replica, electors }
    }

    fn crash(&self) {
        let electors = self.electors.clone();
        self.replica.crash(15_000, async move { _ = electors.shutdown().await });
    }
}

/// Returns the name of the metric series that counts this transition, if there is one.
fn series_of(transition: &Transition) -> Option<String> {
    match transition {
        Transition::Elected { .. } => Some("leader_election_transitions_total{to=leader}".to_owned()),
        Transition::Demoted { reason, .. } => Some(format!("leader_election_terms_ended_total{{reason={reason}}}")),
        Transition::Released { outcome, .. } => {
            Some(format!("leader_election_release_total{{outcome={}}}", outcome.as_str()))
        }
        Transition::Missed(missed) => panic!("{missed} transitions were missed"),
        _ => None,
    }
}

#[test]
fn fifty_elections_survive_replica_crashes() {
    World::run(7, workload);
}

async fn workload(world: &mut World) {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let counts = TransitionCounts::default();
    let mut running = VecDeque::new();
    for index in 0..REPLICAS {
        running.push_back(Candidate::start(world, index, &counts).await);
    }

    // At each crash, a new replica takes the place of the oldest one.
    let start = Instant::now();
    let mut crashed = Vec::new();
    while start.elapsed() < seconds(RUN_SECONDS) {
        world.step(100).await;
        if CRASH_SECONDS.get(crashed.len()).is_some_and(|second| start.elapsed() >= seconds(*second)) {
            let oldest = running.pop_front().unwrap();
            oldest.crash();
            running.push_back(Candidate::start(world, REPLICAS + crashed.len(), &counts).await);
            crashed.push(oldest);
        }
    }

    let led: BTreeSet<&str> = running.iter().flat_map(|candidate| candidate.replica.elections_led()).collect();
    assert_eq!(led.len(), ELECTIONS, "each election must have a leader: {led:?}");
    for Candidate { replica, .. } in &running {
        for election in replica.elections_led() {
            let record = replica.locks.get(election).await.unwrap().unwrap();
            assert_eq!(record.owner(), replica.locks.owner(), "the owner in the record of {election}");
        }
    }

    // Metrics are recorded with a short delay.
    sleep(1).await;
    let metrics = snapshot(&recorder);
    assert_eq!(metrics["leader_election_master_status{}"], ELECTIONS as f64);
    assert_eq!(transition_counters(&metrics), *counts.lock().unwrap());
    let expired_terms = metrics["leader_election_terms_ended_total{reason=deadline}"];
    assert_in_range("the terms that crashes have ended", expired_terms, 21.0..);

    for candidate in &running {
        within(60_000, candidate.electors.shutdown()).await;
    }
    sleep(60_000).await;
    assert_eq!(snapshot(&recorder)["leader_election_master_status{}"], 0.0);
    world.check_role(&CANDIDATE);
}

/// Returns the nonzero counters in `metrics` whose names [`series_of`] can return.
fn transition_counters(metrics: &BTreeMap<String, f64>) -> BTreeMap<String, f64> {
    let families = ["_transitions_total{to=leader}", "_terms_ended_total{", "_release_total{"];
    let mut counters = metrics.clone();
    counters.retain(|series, value| *value > 0.0 && families.iter().any(|family| series.contains(family)));
    counters
}
