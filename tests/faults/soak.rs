//! Fifty elections on three replicas for two minutes. Replicas crash and are replaced. No election ever has two
//! leaders, each has one at the end, and the metrics agree with the transitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use dynamo_elector::{ElectionTransition, ElectorSet, Transition};
use futures::StreamExt;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::Instant;

use crate::roles::CANDIDATE;
use crate::support::{Idle, sleep, snapshot, within};
use crate::world::{Replica, World};

const ELECTIONS: usize = 50;
const MINUTES: u64 = 2;
/// When a replica crashes, in milliseconds.
const CRASHES: [u64; 4] = [20_000, 45_000, 70_000, 95_000];

/// How often each transition was received, by the name of its metric.
type TransitionCounts = Arc<Mutex<BTreeMap<String, f64>>>;

/// Starts a replica that campaigns in all elections.
async fn start(world: &mut World, index: usize, counts: &TransitionCounts) -> (Replica, ElectorSet) {
    let mut replica = world.start(index, |settings| settings.election_labels(false)).await;
    let group = ElectorSet::new(&replica.locks);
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
        replica.join(&elector);
        drop(elector.start(Idle).unwrap());
    }
    (replica, group)
}

#[test]
fn fifty_elections_survive_replica_crashes() {
    World::run(7, workload);
}

async fn workload(world: &mut World) {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let counts = TransitionCounts::default();
    let mut replicas = Vec::new();
    for index in 0..3 {
        replicas.push(start(world, index, &counts).await);
    }
    let began = Instant::now();
    let mut crashes = CRASHES.into_iter().peekable();
    let mut crashed = 0;
    while began.elapsed().as_millis() < u128::from(MINUTES * 60_000) {
        world.step(100).await;
        if crashes.next_if(|at| began.elapsed().as_millis() >= u128::from(*at)).is_some() {
            // The oldest running replica crashes, and a new one starts in its place.
            let (oldest, group) = replicas[crashed].clone();
            oldest.crash(15_000, async move { _ = group.shutdown().await });
            crashed += 1;
            replicas.push(start(world, replicas.len(), &counts).await);
        }
    }
    let running = &replicas[crashed..];
    assert_eq!(running.len(), 3);
    let led: BTreeSet<&str> = running.iter().flat_map(|(replica, _)| replica.led()).collect();
    assert_eq!(led.len(), ELECTIONS, "each election has a leader: {led:?}");
    for (replica, _) in running {
        for name in replica.led() {
            let record = replica.locks.get(name).await.unwrap().unwrap();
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

    for (_, group) in running {
        within(60_000, group.shutdown()).await;
    }
    sleep(60_000).await;
    let metrics = snapshot(&recorder);
    assert!(metrics["leader_election_master_status{}"].abs() < 1e-9, "{metrics:#?}");
    world.check_role(&CANDIDATE);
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
