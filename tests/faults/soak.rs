//! Fifty elections on three replicas for two minutes. Replicas crash and are replaced. No election ever has two
//! leaders, each has one at the end, and the metrics agree with the transitions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dynamo_elector::testing::Fault;
use dynamo_elector::{ElectionTransition, ElectorSet, Embedded, Transition};
use futures::StreamExt;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::Instant;

use crate::fixture::{TestClient, candidate};
use crate::support::{Idle, sleep, snapshot, within};

const ELECTIONS: usize = 50;
const MINUTES: u64 = 2;
/// When a replica crashes, in milliseconds.
const CRASHES: [u64; 4] = [20_000, 45_000, 70_000, 95_000];

/// How often each transition was received, by the name of its metric.
type TransitionCounts = Arc<Mutex<BTreeMap<String, f64>>>;

struct Replica {
    locks: TestClient,
    group: ElectorSet,
}

impl Replica {
    async fn start(engine: &Embedded, seed: u64, counts: &TransitionCounts) -> Self {
        let locks = candidate().on(engine).seed(seed).with(|settings| settings.election_labels(false)).await;
        let group = ElectorSet::new(&locks);
        let (mut transitions, counts) = (group.transitions(), Arc::clone(counts));
        tokio::spawn(async move {
            while let Some(ElectionTransition { transition, .. }) = transitions.next().await {
                let name = match transition {
                    Transition::Elected { .. } => "leader_election_transitions_total{to=leader}".to_owned(),
                    Transition::Demoted { reason, .. } => {
                        format!("leader_election_terms_ended_total{{reason={reason}}}")
                    }
                    Transition::Released { outcome, .. } => {
                        format!("leader_election_release_total{{outcome={}}}", outcome.as_str())
                    }
                    Transition::Missed(missed) => panic!("{missed} transitions were missed"),
                    _ => continue,
                };
                *counts.lock().unwrap().entry(name).or_default() += 1.0;
            }
        });
        for election in 0..ELECTIONS {
            let elector = group.elector(format!("e-{election}")).build().unwrap();
            drop(elector.start(Idle).unwrap());
        }
        Self { locks, group }
    }

    /// Cuts the replica off from the store, so its leaderships end by their deadlines. The process is stopped later.
    fn crash(&self) {
        self.locks.faults.set(|_| Fault::LoseRequest);
        let group = self.group.clone();
        tokio::spawn(async move {
            sleep(15_000).await;
            group.shutdown().await;
        });
    }

    fn leads(&self) -> Vec<String> {
        let leaders = self.group.electors().into_iter().filter(|elector| elector.status().latest().is_leader());
        leaders.map(|elector| elector.name().to_owned()).collect()
    }
}

/// The number of leaders of each election on all replicas, including those that were cut off.
fn leaders(replicas: &[Replica]) -> BTreeMap<String, usize> {
    let mut leaders = BTreeMap::new();
    for name in replicas.iter().flat_map(Replica::leads) {
        *leaders.entry(name).or_default() += 1;
    }
    leaders
}

#[tokio::test(start_paused = true)]
async fn fifty_elections_survive_replica_crashes() {
    fastrand::seed(7);
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let engine = Embedded::in_memory().unwrap();
    let counts = TransitionCounts::default();
    let mut replicas = Vec::new();
    for seed in 1..=3 {
        replicas.push(Replica::start(&engine, seed, &counts).await);
    }
    let start = Instant::now();
    let mut crashes = CRASHES.into_iter().peekable();
    let mut crashed = 0;
    while start.elapsed().as_millis() < u128::from(MINUTES * 60_000) {
        sleep(100).await;
        for (name, count) in leaders(&replicas) {
            assert_eq!(count, 1, "{name} has {count} leaders at {:?}", start.elapsed());
        }
        if crashes.next_if(|at| start.elapsed().as_millis() >= u128::from(*at)).is_some() {
            // Cuts off the oldest running replica, and starts a new one in its place.
            replicas[crashed].crash();
            crashed += 1;
            let seed = replicas.len() as u64 + 1;
            replicas.push(Replica::start(&engine, seed, &counts).await);
        }
    }
    let leaders = leaders(&replicas);
    assert_eq!(leaders.len(), ELECTIONS, "each election has one leader: {leaders:?}");
    let running = &replicas[crashed..];
    assert_eq!(running.len(), 3);
    for replica in running {
        for name in replica.leads() {
            let record = replica.locks.get(name.as_str()).await.unwrap().unwrap();
            assert_eq!(record.owner(), replica.locks.owner(), "{name}");
        }
    }
    sleep(1).await;
    let metrics = snapshot(&recorder);
    assert!((metrics["leader_election_master_status{}"] - 50.0).abs() < 1e-9, "{metrics:#?}");
    assert_same_counts(&counts, &metrics);
    assert!(
        counts.lock().unwrap()["leader_election_terms_ended_total{reason=deadline}"] > 20.0,
        "crashed replicas have led some elections: {counts:?}"
    );

    for replica in running {
        within(60_000, replica.group.shutdown()).await;
    }
    sleep(60_000).await;
    let metrics = snapshot(&recorder);
    assert!(metrics["leader_election_master_status{}"].abs() < 1e-9, "{metrics:#?}");
}

/// The counters agree with the transitions.
fn assert_same_counts(counts: &TransitionCounts, metrics: &BTreeMap<String, f64>) {
    let counts = counts.lock().unwrap();
    let counted = metrics.iter().filter(|(name, value)| {
        let family = ["_transitions_total{to=leader}", "_terms_ended_total{", "_release_total{"];
        family.iter().any(|part| name.contains(part)) && **value > 0.0
    });
    let counted: BTreeMap<String, f64> = counted.map(|(name, value)| (name.clone(), *value)).collect();
    assert_eq!(counted, *counts);
}
