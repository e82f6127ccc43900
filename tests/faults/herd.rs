//! Many followers that wake up at the same moment.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Timing};
use tokio::time::Instant;

use super::pair::{LEASE, VALIDITY};
use crate::fixture::plain;
use crate::support::{Idle, millis, sleep, within};

/// The number of requests and writes at each moment.
#[derive(Clone)]
struct Traffic {
    start: Instant,
    sent: Arc<Mutex<BTreeMap<Duration, (u32, u32)>>>,
}

impl Traffic {
    fn new() -> Self {
        Self { start: Instant::now(), sent: Arc::default() }
    }

    fn script(&self, faults: &Faults, fault: Fault) {
        let traffic = self.clone();
        faults.set(move |call| {
            let mut sent = traffic.sent.lock().unwrap();
            let (requests, writes) = sent.entry(traffic.start.elapsed()).or_default();
            *requests += 1;
            *writes += u32::from(call.operation == "UpdateItem");
            fault.clone()
        });
    }

    /// Requests, and writes among them, in the `length` milliseconds from `from` on.
    fn during(&self, from: Instant, length: u64) -> (u32, u32) {
        let from = from - self.start;
        let sent = self.sent.lock().unwrap();
        let within = sent.range(from..from + millis(length)).map(|(_, counts)| counts);
        within.fold((0, 0), |(requests, writes), (more, of_them)| (requests + more, writes + of_them))
    }

    /// The most requests within any second of this time.
    fn worst_second(&self, from: Instant, length: u64) -> u32 {
        (0..length / 50).map(|step| self.during(from + millis(step * 50), 1_000).0).max().unwrap_or(0)
    }
}

/// Replicas of one election. The first one leads, and all others share one network.
struct Fleet {
    leader: (Faults, Elector),
    others: Faults,
    followers: Vec<Elector>,
    traffic: Traffic,
}

impl Fleet {
    async fn new(size: u64, timing: Timing) -> Self {
        let engine = Embedded::in_memory().unwrap();
        let (own, others) = (Faults::none(), Faults::none());
        let start = async |faults: &Faults, seed| {
            let settings = plain(&engine, faults).create_table().owner(format!("node-{seed}")).simulated(seed);
            let locks = settings.timing(timing).build().await.unwrap();
            let elector = Elector::builder(&locks, "e").build().unwrap();
            drop(elector.start(Idle).unwrap());
            elector
        };
        let leader = start(&own, 1).await;
        within(5_000, leader.wait_for_leadership()).await.unwrap();
        let traffic = Traffic::new();
        traffic.script(&others, Fault::Deliver);
        let mut followers = Vec::new();
        for seed in 0..size {
            // A rollout starts the replicas one after the other.
            sleep(3).await;
            followers.push(start(&others, seed + 2).await);
        }
        sleep(5_000).await;
        Self { leader: (own, leader), others, followers, traffic }
    }

    fn leaders(&self) -> usize {
        let all = self.followers.iter().chain([&self.leader.1]);
        all.filter(|elector| elector.status().latest().is_leader()).count()
    }

    async fn wait_for_leader(&self, bound: u64) -> Instant {
        let start = Instant::now();
        while self.leaders() == 0 {
            sleep(5).await;
            assert!(start.elapsed() <= millis(bound), "no leader after {:?}", start.elapsed());
        }
        Instant::now()
    }
}

const FOLLOWERS: u64 = 200;

/// The record expires for all followers at nearly the same moment. Each claims at most once, one wins, and the others
/// look for its heartbeats.
#[tokio::test(start_paused = true)]
async fn two_hundred_followers_claim_at_most_once_each() {
    fastrand::seed(1);
    let fleet = Fleet::new(FOLLOWERS, Timing::default()).await;
    let (before, writes) = fleet.traffic.during(Instant::now() - millis(4_000), 4_000);
    assert!(writes == 0 && before <= 1_000, "{before} reads in four seconds");
    fleet.leader.0.set(|_| Fault::LoseRequest);
    let died = Instant::now();
    sleep(VALIDITY).await;
    assert_eq!(fleet.leaders(), 0);
    let won = fleet.wait_for_leader(LEASE).await;
    sleep(12_000).await;
    assert_eq!(fleet.leaders(), 1);
    let (_, claims) = fleet.traffic.during(died, 12_000);
    let worst = fleet.traffic.worst_second(died, 20_000);
    println!("{FOLLOWERS} followers, the leader dies: {claims} writes, at most {worst} requests in a second");
    // The winner's renewals are included.
    assert!(claims <= u32::try_from(FOLLOWERS).unwrap() + 3, "{claims} writes");
    assert!(
        worst <= 5 * u32::try_from(FOLLOWERS).unwrap(),
        "{worst} requests in a second: a claim each, reads for a missing heartbeat, and a search for the next leader's heartbeats"
    );
    let (after, writes) = fleet.traffic.during(won + millis(10_000), 2_000);
    assert!(after <= 500 && writes <= 1, "back to the usual rate: {after} requests, {writes} writes");
}

/// All replicas are cut off until the lease has expired and the back-off has reached its maximum. They all reconnect at
/// the same moment.
#[tokio::test(start_paused = true)]
async fn two_hundred_followers_recover_without_request_burst() {
    fastrand::seed(2);
    let fleet = Fleet::new(FOLLOWERS, Timing::default()).await;
    fleet.traffic.script(&fleet.others, Fault::LoseRequest);
    fleet.leader.0.set(|_| Fault::LoseRequest);
    sleep(20_000).await;
    let outage = fleet.traffic.worst_second(Instant::now() - millis(5_000), 4_000);
    assert_eq!(fleet.leaders(), 0);
    fleet.traffic.script(&fleet.others, Fault::Deliver);
    let back = Instant::now();
    fleet.wait_for_leader(2_000).await;
    sleep(12_000).await;
    assert_eq!(fleet.leaders(), 1);
    let (_, writes) = fleet.traffic.during(back, 6_000);
    let worst = fleet.traffic.worst_second(back, 12_000);
    println!(
        "{FOLLOWERS} followers in an outage: at most {outage} requests in a second; after it {writes} writes, at most {worst}"
    );
    // The requests that each replica had in flight, and a search for the next leader's heartbeats.
    assert!(outage <= 250 && worst <= 5 * 200 + 10, "{outage} and {worst} requests in a second");
    assert!(writes <= 10, "replicas read before they claim: {writes} writes");
    let (after, _) = fleet.traffic.during(back + millis(10_000), 2_000);
    assert!(after <= 500, "back to the usual rate: {after} requests in two seconds");
}

/// The store's name cannot be resolved for three hours. The request rate does not grow, and returns to one read per
/// poll or heartbeat afterwards.
#[tokio::test(start_paused = true)]
async fn dns_failure_does_not_increase_request_rate() {
    fastrand::seed(3);
    let (lease, poll) = (millis(100_000), 10_000);
    let timing = Timing::builder().lease(lease).operation_timeout(millis(2_000)).poll(millis(poll)).build().unwrap();
    let fleet = Fleet::new(3, timing).await;
    fleet.traffic.script(&fleet.others, Fault::ConnectError);
    let start = Instant::now();
    sleep(3 * 3_600_000).await;
    let first = fleet.traffic.during(start + millis(600_000), 1_200_000).0;
    let last = fleet.traffic.during(Instant::now() - millis(1_200_000), 1_200_000).0;
    println!(
        "three followers without DNS, a poll every ten seconds: {first} requests in twenty minutes, and {last} three hours later"
    );
    // One request in three quarters of a poll, and no claims, because the record cannot be read.
    assert!(first <= 3 * 160 + 10 && last <= first + first / 10, "{first} and then {last}");
    assert!(fleet.followers.iter().all(|follower| follower.health().is_live), "a restart does not fix DNS");
    assert!(fleet.leader.1.status().latest().is_leader(), "the leader still reaches the store");
    fleet.traffic.script(&fleet.others, Fault::Deliver);
    let back = Instant::now();
    sleep(10 * poll).await;
    let (requests, writes) = fleet.traffic.during(back, 10 * poll);
    // One read per poll, and sometimes a few to find the heartbeats.
    assert!(requests <= 3 * (10 + 8) && writes <= 2 * 3, "{requests} requests, {writes} writes");
    for follower in &fleet.followers {
        assert_eq!(follower.status().latest().last_error, None);
    }
    assert_eq!(fleet.leaders(), 1);
}
