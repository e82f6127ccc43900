//! One client with an election and many locks, on a store that stays slow, loses messages, or throttles. Times that are
//! plain numbers are in milliseconds.

use std::future::IntoFuture;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Leadership, Lock, Timing};
use futures::StreamExt;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::network::{Client, Network, Partition};
use crate::checks::{assert_in_range, assert_invalid, assert_valid, case};
use crate::fixture::table;
use crate::pair::{HEARTBEAT, LEASE, VALIDITY};
use crate::support::{cut, key_of, millis, simulated, sleep, within};

// The next three limits are those of `docs/guarantees.md`.
/// How many sockets a client may use for the heartbeats of locks, not counting retries.
const LOCK_SOCKETS: u64 = 512;
/// How many sockets a client may use for all heartbeats, including retries.
const LEASE_SOCKETS: usize = 800;
/// Up to this number of leases, each lease can have two writes in flight.
const MAX_LEASES_WITH_TWO_WRITES: u64 = 384;

/// The round-trip time to the table while no fault is injected, in milliseconds.
const HEALTHY_ROUND_TRIP: u64 = 10;

/// A tenth of a real partition's capacity, so that the tests need a tenth of the requests.
const WRITES_PER_SECOND: u64 = 100;

/// The longest round trip that this many leases survive with the default timing, according to `docs/guarantees.md`.
fn stated_bound(leases: u64) -> u64 {
    if leases <= MAX_LEASES_WITH_TWO_WRITES {
        return (VALIDITY - HEARTBEAT).min((VALIDITY + HEARTBEAT) / 2);
    }

    let rounds = leases.div_ceil(LOCK_SOCKETS);
    ((VALIDITY - HEARTBEAT) / rounds).min(VALIDITY / (rounds + 1))
}

/// A client that leads the election `leader` and holds locks.
struct Holder {
    client: Client,
    leadership: Leadership,
    locks: Vec<Lock>,
    _elector: Elector,
}

impl Holder {
    async fn with_locks(count: u64, seed: u64) -> Self {
        let client = Client::new(&table().await, seed, |settings| settings).await;
        client.connect(&Network::with_round_trip(HEALTHY_ROUND_TRIP));

        let acquisitions = (0..count).map(|number| client.locks.acquire(format!("job-{number}")).into_future());
        let locks = futures::stream::iter(acquisitions).buffer_unordered(64).map(Result::unwrap).collect().await;
        let elector = Elector::builder(&client.locks, "leader").build().unwrap();
        let leadership = elector.campaign().await.unwrap();

        // The seed decides at which phase of the heartbeats the test's fault begins.
        sleep(HEARTBEAT + seed * 131 % HEARTBEAT).await;
        Self { client, leadership, locks, _elector: elector }
    }

    fn set_round_trip(&self, round_trip: u64) {
        self.client.connect(&Network::with_round_trip(round_trip));
    }

    fn limit_writes(&self) {
        let partition = Some(Partition::new(WRITES_PER_SECOND as f64));
        self.client.connect(&Network { round_trip: HEALTHY_ROUND_TRIP, loss: 0.0, partition });
    }

    fn valid_locks(&self) -> u64 {
        self.locks.iter().filter(|lock| lock.is_valid()).count() as u64
    }

    #[track_caller]
    fn assert_keeps_all_leases(&self) {
        assert_valid(&self.leadership);
        assert_eq!(self.valid_locks(), self.locks.len() as u64, "all locks must still be valid");
    }

    /// Checks that the client still leads, and still holds at least 80 % of the locks for which there is capacity.
    #[track_caller]
    fn assert_keeps_election_and_most_of(&self, locks_that_fit: u64) {
        println!("{} of {} locks kept, where {locks_that_fit} fit", self.valid_locks(), self.locks.len());
        assert_valid(&self.leadership);
        assert_in_range("the valid locks", self.valid_locks(), (locks_that_fit * 8).div_ceil(10)..);
    }

    /// Waits for this many heartbeats. Returns the mean number of requests per heartbeat of a valid lease.
    async fn requests_per_heartbeat(&self, heartbeats: u64) -> f64 {
        let requests_before = self.client.requests();
        sleep(heartbeats * HEARTBEAT).await;

        let requests = self.client.requests() - requests_before;
        let locks_and_election = self.valid_locks() + 1;
        requests as f64 / (heartbeats * locks_and_election) as f64
    }

    /// Restores the network and waits for one lease duration. Then checks that each heartbeat takes one request again,
    /// and that no valid lock has a failed or overdue heartbeat. Also checks that the client has never had more than
    /// [`LEASE_SOCKETS`] sockets open.
    async fn assert_recovers(&self) {
        self.set_round_trip(HEALTHY_ROUND_TRIP);
        let valid_locks = self.valid_locks();
        sleep(LEASE).await;

        assert_in_range("the requests per heartbeat", self.requests_per_heartbeat(1).await, 0.99..=1.01);
        assert_eq!(self.valid_locks(), valid_locks);
        for lock in self.locks.iter().filter(|lock| lock.is_valid()) {
            assert!(!lock.is_at_risk(), "{lock:?}");
        }
        assert_in_range("the peak of open sockets", self.client.peak_sockets(), ..=LEASE_SOCKETS);
    }
}

fn assert_locks_survive_round_trip(locks: u64, round_trip: u64) {
    let _case = case!(locks, round_trip);
    simulated(locks, async |seed| {
        let holder = Holder::with_locks(locks, seed).await;

        holder.set_round_trip(round_trip);
        sleep(12_500).await;
        let requests = holder.requests_per_heartbeat(5).await;

        let sockets = holder.client.peak_sockets();
        println!("{locks} locks at {round_trip} ms: {requests:.2} requests a heartbeat, {sockets} sockets");
        holder.assert_keeps_all_leases();
        assert_in_range("the requests per heartbeat", requests, ..=3.0);
        holder.assert_recovers().await;
    });
}

/// Returns a round trip just below [`stated_bound`] for this many locks and one election. The margin allows for delays
/// in timers and in the embedded table.
fn nearly_stated_bound(locks: u64) -> u64 {
    stated_bound(locks + 1) - 30
}

#[test]
fn no_lease_is_lost_within_the_stated_bound() {
    assert_eq!(millis(stated_bound(1)), Timing::default().max_latency());

    for locks in [1, 50, MAX_LEASES_WITH_TWO_WRITES - 1, LOCK_SOCKETS - 1] {
        assert_locks_survive_round_trip(locks, nearly_stated_bound(locks));
    }
}

#[test]
fn thousand_locks_survive_a_slow_store() {
    for round_trip in [1_500, nearly_stated_bound(1_000)] {
        assert_locks_survive_round_trip(1_000, round_trip);
    }
}

#[test]
fn beyond_the_bound_the_election_is_kept_and_as_many_locks_as_fit() {
    for round_trip in [3_500, 5_000] {
        let _case = case!(round_trip);
        simulated(1, async |seed| {
            let holder = Holder::with_locks(1_000, seed).await;

            holder.set_round_trip(round_trip);
            sleep(30_000).await;

            // Each lock needs a heartbeat every `VALIDITY - round_trip`, and each heartbeat occupies a socket for
            // `round_trip`.
            let sockets_per_lock = round_trip.div_ceil(VALIDITY - round_trip);
            holder.assert_keeps_election_and_most_of(LOCK_SOCKETS / sockets_per_lock);
            holder.assert_recovers().await;
        });
    }
}

/// Each of the 20 seeds starts the outage at a different point in the heartbeat interval.
#[test]
fn slow_store_that_falls_silent_costs_no_lease() {
    #[derive(Debug)]
    struct Outage {
        round_trip_before: u64,
        length: u64,
        round_trip_after: u64,
    }

    for outage in [
        Outage { round_trip_before: 3_000, length: 2_000, round_trip_after: 3_000 },
        Outage { round_trip_before: 1_500, length: 3_500, round_trip_after: 1_500 },
        Outage { round_trip_before: 4_500, length: 2_000, round_trip_after: HEALTHY_ROUND_TRIP },
    ] {
        let _case = case!(outage);
        for seed in 0..20 {
            simulated(seed, async |seed| {
                let holder = Holder::with_locks(0, seed).await;
                holder.set_round_trip(outage.round_trip_before);
                sleep(20_000).await;

                cut(&holder.client.faults);
                sleep(outage.length).await;
                holder.set_round_trip(outage.round_trip_after);
                sleep(LEASE).await;

                assert_valid(&holder.leadership);
            });
        }
    }
}

/// Lost requests still occupy their sockets after the outage. The next heartbeats must get sockets nevertheless.
#[test]
fn many_leases_survive_an_outage() {
    for (locks, outage_ms) in [(50, 5_200), (1_000, 5_000)] {
        let _case = case!(locks, outage_ms);
        simulated(1, async |seed| {
            let holder = Holder::with_locks(locks, seed).await;

            cut(&holder.client.faults);
            sleep(outage_ms).await;
            holder.set_round_trip(HEALTHY_ROUND_TRIP);
            sleep(VALIDITY).await;

            holder.assert_keeps_all_leases();
            holder.assert_recovers().await;
        });
    }
}

#[test]
fn steady_loss_costs_no_lease() {
    for (locks, network) in [
        (1_000, Network { round_trip: 10, loss: 0.2, partition: None }),
        (100, Network { round_trip: 1_200, loss: 0.05, partition: None }),
    ] {
        let _case = case!(locks);
        simulated(1, async |seed| {
            let holder = Holder::with_locks(locks, seed).await;

            holder.client.connect(&network);
            let requests = holder.requests_per_heartbeat(8).await;

            let Network { round_trip, loss, .. } = network;
            println!("{locks} locks, {round_trip} ms, loss of {loss}: {requests:.2} requests a heartbeat");
            holder.assert_keeps_all_leases();
            assert_in_range("the requests per heartbeat", requests, ..=3.0);
            holder.assert_recovers().await;
        });
    }
}

/// The heartbeats of a thousand locks fill all sockets. The claim and the release of another lock must still be sent.
#[tokio::test(start_paused = true)]
async fn locks_change_hands_beside_many_slow_heartbeats() {
    const ROUND_TRIP: u64 = 2_000;
    let holder = Holder::with_locks(1_000, 1).await;
    holder.set_round_trip(ROUND_TRIP);
    sleep(5_000).await;

    for _ in 0..2 {
        let lock = within(2 * ROUND_TRIP + 100, holder.client.locks.acquire("other")).await.unwrap();
        within(3 * ROUND_TRIP + 100, lock.release()).await.unwrap();
    }

    holder.assert_keeps_all_leases();
}

/// The heartbeats of 100 leases need 40 of the partition's 100 writes per second. The other 60 are enough to acquire
/// and release 30 locks per second, but callers ask for 300 locks per second, for 20 seconds.
#[test]
fn claims_leave_the_capacity_of_a_partition_to_heartbeats() {
    const POSSIBLE_TURNS: usize = 30 * 20;

    simulated(1, async |seed| {
        let holder = Holder::with_locks(99, seed).await;
        holder.limit_writes();

        let mut callers = JoinSet::new();
        let start = Instant::now();
        for number in 0..300 * 20 {
            tokio::time::sleep_until(start + millis(number * 1_000 / 300)).await;
            let acquire = holder.client.locks.acquire(format!("order-{number}")).wait_up_to(millis(1_000));
            callers.spawn(async move { acquire.await.is_ok() });
        }
        let turns = callers.join_all().await.into_iter().filter(|has_acquired| *has_acquired).count();

        println!("{turns} of {POSSIBLE_TURNS} possible turns, {} of 99 locks kept", holder.valid_locks());
        holder.assert_keeps_all_leases();
        assert_in_range("the turns", turns, POSSIBLE_TURNS * 8 / 10..);
    });
}

#[test]
fn election_is_lost_last_when_heartbeats_exceed_a_partition() {
    simulated(1, async |seed| {
        let holder = Holder::with_locks(1_000, seed).await;

        holder.limit_writes();
        sleep(20_000).await;

        let writes_per_heartbeat = WRITES_PER_SECOND * HEARTBEAT / 1_000;
        holder.assert_keeps_election_and_most_of(writes_per_heartbeat);
    });
}

/// Only the election's key is throttled, as if its record were in another partition than the locks.
#[tokio::test(start_paused = true)]
async fn throttled_election_stops_no_other_lock() {
    let holder = Holder::with_locks(10, 1).await;

    holder.client.faults.set(|call| if key_of(call) == "leader" { Fault::Throttle } else { Fault::Deliver });
    for _ in 0..100 {
        let lock = within(500, holder.client.locks.acquire("other")).await.unwrap();
        lock.release().await.unwrap();
        sleep(100).await;
    }

    assert_invalid(&holder.leadership);
    assert_eq!(holder.valid_locks(), 10);
}
