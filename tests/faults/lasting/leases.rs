//! One client with an election and many locks, on a store that stays slow, loses messages, or throttles.

use std::future::IntoFuture;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Leadership, Lock, Timing};
use futures::StreamExt;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::network::{Client, Network, Partition};
use crate::fixture::table;
use crate::support::{cut, millis, simulated, sleep, within};

/// The limits in `docs/guarantees.md`: for the first attempts at the heartbeats of locks, and for all attempts at
/// heartbeats.
const LOCK_SOCKETS: u64 = 512;
const LEASE_SOCKETS: usize = 800;
/// So many leases can have two writes in flight.
const PAIRS: u64 = 384;

const VALIDITY: u64 = 8_000;
const HEARTBEAT: u64 = 2_500;

/// The delay that so many leases survive at default timing, as `docs/guarantees.md` states it.
fn stated_bound(leases: u64) -> u64 {
    let rounds = leases.div_ceil(LOCK_SOCKETS);
    if leases <= PAIRS {
        (VALIDITY - HEARTBEAT).min((VALIDITY + HEARTBEAT) / 2)
    } else {
        ((VALIDITY - HEARTBEAT) / rounds).min(VALIDITY / (rounds + 1))
    }
}

struct Holder {
    client: Client,
    leadership: Leadership,
    locks: Vec<Lock>,
    _elector: Elector,
}

impl Holder {
    async fn of(locks: u64, seed: u64) -> Self {
        let client = Client::new(&table().await, seed, |settings| settings).await;
        client.connect(&Network::distant(10));
        let keys = (0..locks).map(|number| client.locks.acquire(format!("job-{number}")).into_future());
        let locks = futures::stream::iter(keys).buffer_unordered(64).map(Result::unwrap).collect().await;
        let elector = Elector::builder(&client.locks, "leader").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        sleep(HEARTBEAT + seed * 131 % HEARTBEAT).await;
        Self { client, leadership, locks, _elector: elector }
    }

    fn kept(&self) -> u64 {
        self.locks.iter().filter(|lock| lock.is_valid()).count() as u64
    }

    fn is_unharmed(&self) -> bool {
        self.leadership.is_valid() && self.kept() == self.locks.len() as u64
    }

    /// How many requests each lease that is kept sends for each heartbeat, during so many of them.
    async fn requests_per_heartbeat(&self, heartbeats: u64) -> f64 {
        let before = self.client.requests();
        sleep(heartbeats * HEARTBEAT).await;
        (self.client.requests() - before) as f64 / (heartbeats * (self.kept() + 1)) as f64
    }

    /// A lease after the end of the trouble, each heartbeat is one request again, and no lock is at risk.
    async fn assert_recovers(&self) {
        self.client.connect(&Network::distant(10));
        let kept = self.kept();
        sleep(10_000).await;
        let requests = self.requests_per_heartbeat(1).await;
        assert!((0.99..=1.01).contains(&requests), "{requests} requests for each heartbeat");
        assert_eq!(self.kept(), kept);
        for lock in self.locks.iter().filter(|lock| lock.is_valid()) {
            assert!(!lock.is_at_risk(), "{lock:?}");
        }
        assert!(self.client.most_sockets() <= LEASE_SOCKETS, "{} sockets", self.client.most_sockets());
    }
}

fn assert_survives(locks: u64, delay: u64) {
    simulated(locks, async |seed| {
        let holder = Holder::of(locks, seed).await;
        holder.client.connect(&Network::distant(delay));
        sleep(12_500).await;
        let requests = holder.requests_per_heartbeat(5).await;
        let (kept, sockets) = (holder.kept(), holder.client.most_sockets());
        println!("{kept} of {locks} locks kept at {delay} ms: {requests:.2} requests a heartbeat, {sockets} sockets");
        assert!(
            holder.is_unharmed(),
            "{kept} of {locks} locks kept, end of the leadership: {:?}",
            holder.leadership.end_reason()
        );
        assert!(requests <= 3.0, "{requests} requests for each heartbeat");
        holder.assert_recovers().await;
    });
}

#[test]
fn no_lease_is_lost_within_the_stated_bound() {
    assert_eq!(millis(stated_bound(1)), Timing::default().max_latency());
    // Timers and the engine take some milliseconds.
    for locks in [1, 50, PAIRS - 1, LOCK_SOCKETS - 1] {
        assert_survives(locks, stated_bound(locks + 1) - 30);
    }
}

#[test]
fn thousand_locks_survive_a_slow_store() {
    for delay in [1_500, stated_bound(1_001) - 30] {
        assert_survives(1_000, delay);
    }
}

/// A lease needs a socket for `delay`, once in `VALIDITY - delay`. That says how many can be kept.
#[test]
fn beyond_the_bound_the_election_is_kept_and_as_many_locks_as_fit() {
    for delay in [3_500, 5_000] {
        simulated(1, async |seed| {
            let holder = Holder::of(1_000, seed).await;
            holder.client.connect(&Network::distant(delay));
            sleep(30_000).await;
            let fit = LOCK_SOCKETS / delay.div_ceil(VALIDITY - delay);
            println!("{} of 1,000 locks kept at {delay} ms, where {fit} fit", holder.kept());
            assert!(holder.leadership.is_valid(), "the lease has ended: {:?}", holder.leadership.end_reason());
            assert!(holder.kept() * 10 >= fit * 8, "{} locks kept, where {fit} fit", holder.kept());
            holder.assert_recovers().await;
        });
    }
}

/// The silence begins at each phase of a heartbeat.
#[test]
fn slow_store_that_falls_silent_costs_no_lease() {
    for (delay, silence, delay_after) in [(3_000, 2_000, 3_000), (1_500, 3_500, 1_500), (4_500, 2_000, 10)] {
        let lost = (0..20).filter(|seed| {
            simulated(*seed, async |seed| {
                let holder = Holder::of(0, seed).await;
                holder.client.connect(&Network::distant(delay));
                sleep(20_000).await;
                cut(&holder.client.faults);
                sleep(silence).await;
                holder.client.connect(&Network::distant(delay_after));
                sleep(10_000).await;
                !holder.is_unharmed()
            })
        });
        assert_eq!(lost.count(), 0, "of 20, with responses after {delay} ms and {silence} ms of silence");
    }
}

/// Requests that were lost keep their sockets, which must not keep the heartbeats after the outage from leaving.
#[test]
fn many_leases_survive_an_outage() {
    for (locks, silence) in [(50, 5_200), (1_000, 5_000)] {
        simulated(1, async |seed| {
            let holder = Holder::of(locks, seed).await;
            cut(&holder.client.faults);
            sleep(silence).await;
            holder.client.connect(&Network::distant(10));
            sleep(VALIDITY).await;
            assert!(holder.is_unharmed(), "{} of {locks} locks kept", holder.kept());
            holder.assert_recovers().await;
        });
    }
}

#[test]
fn steady_loss_costs_no_lease() {
    for (locks, round_trip, loss) in [(1_000, 10, 0.2), (100, 1_200, 0.05)] {
        simulated(1, async |seed| {
            let holder = Holder::of(locks, seed).await;
            holder.client.connect(&Network { round_trip, loss, partition: None });
            let requests = holder.requests_per_heartbeat(8).await;
            println!("{locks} locks, {round_trip} ms, loss of {loss}: {requests:.2} requests a heartbeat");
            assert!(holder.is_unharmed() && requests <= 3.0, "{} of {locks} locks kept", holder.kept());
            holder.assert_recovers().await;
        });
    }
}

/// The heartbeats of a thousand locks fill all sockets, and the release of another lock must still get one.
#[tokio::test(start_paused = true)]
async fn locks_change_hands_beside_many_slow_heartbeats() {
    let holder = Holder::of(1_000, 1).await;
    holder.client.connect(&Network::distant(2_000));
    sleep(5_000).await;
    for _ in 0..2 {
        let lock = within(4_100, holder.client.locks.acquire("other")).await.unwrap();
        within(6_100, lock.release()).await.unwrap();
    }
    assert!(holder.is_unharmed());
}

/// The table takes a tenth of what a partition does, so that the test needs a tenth of the requests.
const WRITES_A_SECOND: u64 = 100;

fn throttling() -> Network {
    Network { round_trip: 10, loss: 0.0, partition: Some(Partition::new(WRITES_A_SECOND as f64)) }
}

/// Heartbeats need 40 writes a second, which leaves 30 turns a second for 300 callers.
#[test]
fn claims_leave_the_capacity_of_a_partition_to_heartbeats() {
    simulated(1, async |seed| {
        let (holder, mut callers) = (Holder::of(99, seed).await, JoinSet::new());
        holder.client.connect(&throttling());
        let start = Instant::now();
        for number in 0..6_000 {
            tokio::time::sleep_until(start + millis(number * 10 / 3)).await;
            let acquire = holder.client.locks.acquire(format!("order-{number}")).wait_up_to(millis(1_000));
            callers.spawn(async move { acquire.await.is_ok() });
        }
        let served = callers.join_all().await.into_iter().filter(|served| *served).count();
        println!("{served} of 600 possible turns, {} of 99 locks kept", holder.kept());
        assert!(
            holder.is_unharmed(),
            "{} locks kept, end of the leadership: {:?}",
            holder.kept(),
            holder.leadership.end_reason()
        );
        assert!(served >= 480, "{served} turns");
    });
}

#[test]
fn election_is_lost_last_when_heartbeats_exceed_a_partition() {
    simulated(1, async |seed| {
        let holder = Holder::of(1_000, seed).await;
        holder.client.connect(&throttling());
        sleep(20_000).await;
        let fit = WRITES_A_SECOND * HEARTBEAT / 1_000;
        println!("{} of 1,000 locks kept, where {fit} fit", holder.kept());
        assert!(holder.leadership.is_valid(), "the lease has ended: {:?}", holder.leadership.end_reason());
        assert!(holder.kept() * 10 >= fit * 8, "{} locks kept, where {fit} fit", holder.kept());
    });
}

/// Only one key is throttled, as in another partition.
#[tokio::test(start_paused = true)]
async fn throttled_election_stops_no_other_lock() {
    let holder = Holder::of(10, 1).await;
    let is_hot = |body: &str| body.contains(r#"{"S":"leader"}"#);
    holder.client.faults.set(move |call| if is_hot(&call.body) { Fault::Throttle } else { Fault::Deliver });
    for _ in 0..100 {
        within(500, holder.client.locks.acquire("other")).await.unwrap().release().await.unwrap();
        sleep(100).await;
    }
    assert!(!holder.leadership.is_valid());
    assert_eq!(holder.kept(), 10);
}
