//! The requests of many followers that react to the same event. Times that are plain numbers are in milliseconds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Timing};
use tokio::time::Instant;

use crate::checks::{assert_in_range, assert_leads, is_update};
use crate::fixture::plain;
use crate::pair::{LEASE, VALIDITY};
use crate::support::{Idle, cut, millis, sleep, within};

const FOLLOWERS: u64 = 200;

#[derive(Default)]
struct Counts {
    requests: u64,
    /// The writes among the requests.
    writes: u64,
}

/// One network that all followers share. It counts their requests by send time.
struct SharedNetwork {
    faults: Faults,
    sent: Arc<Mutex<BTreeMap<Instant, Counts>>>,
}

impl SharedNetwork {
    fn new() -> Self {
        let network = Self { faults: Faults::none(), sent: Arc::default() };
        network.inject(Fault::Deliver);
        network
    }

    /// Injects `fault` into all later requests.
    fn inject(&self, fault: Fault) {
        let sent = Arc::clone(&self.sent);
        self.faults.set(move |call| {
            let mut sent = sent.lock().unwrap();
            let counts = sent.entry(Instant::now()).or_default();
            counts.requests += 1;
            counts.writes += u64::from(is_update(call));
            fault.clone()
        });
    }

    /// Counts the requests in the period of this `length` that begins at `from`.
    fn sent_during(&self, from: Instant, length: u64) -> Counts {
        let mut total = Counts::default();
        for (_, counts) in self.sent.lock().unwrap().range(from..from + millis(length)) {
            total.requests += counts.requests;
            total.writes += counts.writes;
        }
        total
    }

    /// Returns the most requests in any one-second window that begins within `length` milliseconds after `from`.
    fn busiest_second(&self, from: Instant, length: u64) -> u64 {
        let starts = (0..length / 50).map(|step| from + millis(step * 50));
        starts.map(|start| self.sent_during(start, 1_000).requests).max().unwrap_or(0)
    }
}

/// The replicas of one election.
struct Fleet {
    first_leader: Elector,
    leader_network: Faults,
    followers: Vec<Elector>,
    network: SharedNetwork,
}

impl Fleet {
    async fn new(follower_count: u64, timing: Timing) -> Self {
        let engine = Embedded::in_memory().unwrap();
        let start = async |faults: &Faults, seed| {
            let settings = plain(&engine, faults).create_table().owner(format!("node-{seed}")).simulated(seed);
            let locks = settings.timing(timing).build().await.unwrap();
            let elector = Elector::builder(&locks, "e").build().unwrap();
            drop(elector.start(Idle).unwrap());
            elector
        };

        let leader_network = Faults::none();
        let first_leader = start(&leader_network, 1).await;
        within(5_000, first_leader.wait_for_leadership()).await.unwrap();

        let network = SharedNetwork::new();
        let mut followers = Vec::new();
        for index in 0..follower_count {
            // A rollout starts the replicas one after the other.
            sleep(3).await;
            followers.push(start(&network.faults, index + 2).await);
        }
        sleep(5_000).await;

        Self { first_leader, leader_network, followers, network }
    }

    fn leaders(&self) -> usize {
        let electors = self.followers.iter().chain([&self.first_leader]);
        electors.filter(|elector| elector.status().latest().is_leader()).count()
    }

    async fn wait_for_leader(&self, bound: u64) {
        let start = Instant::now();
        while self.leaders() == 0 {
            sleep(5).await;
            assert_in_range("the time without a leader", start.elapsed(), ..=millis(bound));
        }
    }
}

/// The lease of a dead leader expires for all followers at nearly the same moment. One follower wins, and the others
/// send extra reads to learn when the new leader sends its heartbeats.
#[tokio::test(start_paused = true)]
async fn failover_among_two_hundred_followers_costs_about_two_hundred_writes_at_most() {
    fastrand::seed(1);
    let fleet = Fleet::new(FOLLOWERS, Timing::default()).await;
    let before = fleet.network.sent_during(Instant::now() - millis(4_000), 4_000);
    assert_in_range("the requests in four seconds of steady state", before.requests, ..=1_000);
    assert_eq!(before.writes, 0);

    cut(&fleet.leader_network);
    let died_at = Instant::now();
    sleep(VALIDITY).await;
    assert_eq!(fleet.leaders(), 0);
    fleet.wait_for_leader(LEASE).await;
    let elected_at = Instant::now();
    sleep(12_000).await;
    assert_eq!(fleet.leaders(), 1);

    let writes = fleet.network.sent_during(died_at, 12_000).writes;
    let peak = fleet.network.busiest_second(died_at, 20_000);
    println!("{FOLLOWERS} followers, the leader dies: {writes} writes, at most {peak} requests in a second");
    // The winner's renewals are among the writes.
    assert_in_range("the writes of the failover", writes, ..=FOLLOWERS + 3);
    // Each follower polls for the overdue heartbeat, sends a claim, and then polls to learn when the new leader sends
    // its heartbeats.
    assert_in_range("the requests in the busiest second", peak, ..=5 * FOLLOWERS);

    let after = fleet.network.sent_during(elected_at + millis(10_000), 2_000);
    assert_in_range("the requests in two seconds after the failover", after.requests, ..=500);
    assert_in_range("the writes in two seconds after the failover", after.writes, ..=1);
}

/// All replicas are cut off until the lease has expired and the backoff has reached its maximum. Then all followers
/// reconnect at the same moment.
#[tokio::test(start_paused = true)]
async fn two_hundred_followers_recover_without_request_burst() {
    fastrand::seed(2);
    let fleet = Fleet::new(FOLLOWERS, Timing::default()).await;

    fleet.network.inject(Fault::LoseRequest);
    cut(&fleet.leader_network);
    sleep(20_000).await;
    let outage_peak = fleet.network.busiest_second(Instant::now() - millis(5_000), 4_000);
    assert_eq!(fleet.leaders(), 0);

    fleet.network.inject(Fault::Deliver);
    let recovered_at = Instant::now();
    fleet.wait_for_leader(2_000).await;
    sleep(12_000).await;
    assert_eq!(fleet.leaders(), 1);

    let writes = fleet.network.sent_during(recovered_at, 6_000).writes;
    let recovery_peak = fleet.network.busiest_second(recovered_at, 12_000);
    println!("{FOLLOWERS} followers in an outage: at most {outage_peak} requests in a second");
    println!("after the outage: {writes} writes, at most {recovery_peak} requests in a second");
    assert_in_range("the requests in the outage's busiest second", outage_peak, ..=250);
    // Each follower retries the requests that it had in flight, and then polls to learn when the new leader sends its
    // heartbeats.
    assert_in_range("the requests in the recovery's busiest second", recovery_peak, ..=5 * FOLLOWERS + 10);
    // Few followers send a claim, because each follower reads the record first.
    assert_in_range("the writes of the recovery", writes, ..=10);

    let after = fleet.network.sent_during(recovered_at + millis(10_000), 2_000);
    assert_in_range("the requests in two seconds after the recovery", after.requests, ..=500);
}

/// The followers can't resolve the store's name for three hours. Their request rate does not grow, and returns to one
/// read per poll or heartbeat afterwards.
#[tokio::test(start_paused = true)]
async fn dns_failure_does_not_increase_request_rate() {
    const FOLLOWERS: u64 = 3;
    const POLL: u64 = 10_000;
    const MINUTE: u64 = 60_000;
    fastrand::seed(3);
    let timing = Timing::builder().lease(millis(100_000)).operation_timeout(millis(2_000)).poll(millis(POLL));
    let fleet = Fleet::new(FOLLOWERS, timing.build().unwrap()).await;

    fleet.network.inject(Fault::ConnectError);
    let failed_at = Instant::now();
    sleep(180 * MINUTE).await;

    let early = fleet.network.sent_during(failed_at + millis(10 * MINUTE), 20 * MINUTE).requests;
    let late = fleet.network.sent_during(Instant::now() - millis(20 * MINUTE), 20 * MINUTE).requests;
    println!("three followers without DNS: {early} requests in twenty minutes, and {late} three hours later");
    // A follower's requests are three quarters of a poll interval apart on average. The follower sends no claims,
    // because it can't read the record.
    let per_follower = 20 * MINUTE / (POLL * 3 / 4);
    assert_in_range("the requests in twenty early minutes", early, ..=FOLLOWERS * per_follower + 10);
    assert_in_range("the requests in the last twenty minutes", late, ..=early + early / 10);
    for follower in &fleet.followers {
        assert!(follower.health().is_live, "a restart does not fix DNS: {:?}", follower.health());
    }
    assert_leads(&fleet.first_leader);

    fleet.network.inject(Fault::Deliver);
    let recovered_at = Instant::now();
    sleep(10 * POLL).await;

    // A follower reads once per poll interval, and up to eight more times to learn when the leader sends its
    // heartbeats.
    let after = fleet.network.sent_during(recovered_at, 10 * POLL);
    assert_in_range("the requests in ten polls", after.requests, ..=FOLLOWERS * (10 + 8));
    assert_in_range("the writes in ten polls", after.writes, ..=FOLLOWERS * 2);
    for follower in &fleet.followers {
        assert_eq!(follower.status().latest().last_error, None);
    }
    assert_eq!(fleet.leaders(), 1);
}
