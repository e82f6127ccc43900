//! One lock that more callers want than it can serve, and clients with different round trips to the store. Times that
//! are plain numbers are in milliseconds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dynamo_elector::{FencingTokens, LockClient, LockClientBuilder};
use futures::future::join_all;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::network::{Client, Network, Partition};
use crate::checks::{assert_in_range, case};
use crate::fixture::{fence_record, table};
use crate::pair::LEASE;
use crate::support::{drop_after, millis, simulated, sleep, within};

/// How long a caller waits for the lock.
const PATIENCE: u64 = 1_000;

/// The fraction of its ideal throughput that an overloaded lock must reach.
const MIN_SHARE: f64 = 0.8;

/// How a caller gives up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GiveUp {
    /// The caller passes [`PATIENCE`] to `wait_up_to`.
    WaitUpTo,
    /// The caller drops its `acquire` future after [`PATIENCE`].
    Drop,
    /// The caller drops its `acquire` future after a random time, between 0.25 and 2 times [`PATIENCE`].
    DropAtRandom,
    /// The caller is cancelled after [`PATIENCE`] even if it already holds the lock, like a request handler that times
    /// out.
    DropEvenInWork,
}

impl GiveUp {
    const ALL: [Self; 4] = [Self::WaitUpTo, Self::Drop, Self::DropAtRandom, Self::DropEvenInWork];
}

/// How the clients store the lock.
#[derive(Debug, Clone, Copy)]
enum Records {
    KeptAfterRelease,
    DeletedOnRelease,
    WithFenceRecord,
}

impl Records {
    fn configure(self, settings: LockClientBuilder) -> LockClientBuilder {
        match self {
            Self::KeptAfterRelease => settings,
            Self::DeletedOnRelease => settings.fencing_tokens(FencingTokens::Disabled).delete_on_release(true),
            Self::WithFenceRecord => fence_record(settings),
        }
    }
}

/// The critical section, which fails the test if two holders are in it at once.
#[derive(Default)]
struct Resource {
    is_in_use: AtomicBool,
}

/// Frees the resource on drop, so that cancelled work frees the resource too.
struct UseGuard<'a>(&'a Resource);

impl Drop for UseGuard<'_> {
    fn drop(&mut self) {
        self.0.is_in_use.store(false, Ordering::Relaxed);
    }
}

impl Resource {
    async fn work(&self, hold: u64) {
        let was_in_use = self.is_in_use.swap(true, Ordering::Relaxed);
        assert!(!was_in_use, "two callers hold the lock");

        let _guard = UseGuard(self);
        sleep(hold).await;
    }
}

/// Callers that arrive at random moments, at a steady mean rate.
#[derive(Debug, Clone, Copy)]
struct Load {
    clients: u64,
    /// The rate of callers, as a multiple of the rate that the lock can serve.
    demand: f64,
    round_trip: u64,
    /// For how long each caller works with the lock.
    hold: u64,
    give_up: GiveUp,
    records: Records,
    /// Whether each caller stores its own data in the record.
    has_data: bool,
    /// For how long callers arrive.
    length: u64,
}

/// The baseline load. Each test overrides some of its fields.
const OVERLOAD: Load = Load {
    clients: 1,
    demand: 10.0,
    round_trip: 50,
    hold: 5,
    give_up: GiveUp::WaitUpTo,
    records: Records::KeptAfterRelease,
    has_data: false,
    length: 10_000,
};

impl Load {
    /// The shortest time in which one caller can acquire the lock, do its work and release the lock.
    fn turn_time(self) -> u64 {
        let requests = match self.records {
            Records::KeptAfterRelease | Records::DeletedOnRelease => 2,
            // The separate item that stores the fencing token costs a read and a write more.
            Records::WithFenceRecord => 4,
        };
        self.hold + requests * self.round_trip
    }

    /// Starts the clients on a new table. They use `network`, but with the round trip of this load.
    async fn start_clients(self, network: &Network) -> Vec<Client> {
        let engine = table().await;
        let mut clients = Vec::new();
        for seed in 1..=self.clients {
            let client = Client::new(&engine, seed, |settings| self.records.configure(settings)).await;
            client.connect(&Network { round_trip: self.round_trip, ..network.clone() });
            clients.push(client);
        }
        clients
    }

    /// Runs the caller with this `number`. Returns whether the caller has finished its work.
    async fn call(self, locks: LockClient, resource: Arc<Resource>, number: u64, random_patience: u64) -> bool {
        let data = number.to_be_bytes();
        let mut acquire = locks.acquire("job");
        if self.has_data {
            acquire = acquire.data(data);
        }

        let start = Instant::now();
        let lock = match self.give_up {
            GiveUp::WaitUpTo => acquire.wait_up_to(millis(PATIENCE)).await.ok(),
            GiveUp::Drop | GiveUp::DropEvenInWork => drop_after(PATIENCE, acquire).await.map(Result::unwrap),
            GiveUp::DropAtRandom => drop_after(random_patience, acquire).await.map(Result::unwrap),
        };
        let Some(lock) = lock else { return false };
        if self.has_data {
            assert_eq!(lock.data(), Some(data.to_vec()), "the lock has the data of another caller");
        }

        let time_limit = if self.give_up == GiveUp::DropEvenInWork { PATIENCE } else { 60_000 };
        tokio::time::timeout_at(start + millis(time_limit), resource.work(self.hold)).await.is_ok()
    }

    /// Runs the load. Returns how many callers finished their work within `length`, as a fraction of the number that an
    /// ideal lock would have served.
    async fn served_share(self, clients: &[Client], seed: u64) -> f64 {
        let resource = Arc::new(Resource::default());
        let served = Arc::new(AtomicU64::new(0));
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut callers = JoinSet::new();
        let mut arrivals = 0;

        let mut next_arrival = Instant::now();
        let end = next_arrival + millis(self.length);
        while next_arrival < end {
            tokio::time::sleep_until(next_arrival).await;

            let locks = clients[rng.usize(0..clients.len())].locks.clone();
            let random_patience = rng.u64(PATIENCE / 4..2 * PATIENCE);
            let call = self.call(locks, Arc::clone(&resource), arrivals, random_patience);
            let served = Arc::clone(&served);
            callers.spawn(async move {
                if call.await {
                    served.fetch_add(1, Ordering::Relaxed);
                }
            });

            arrivals += 1;
            next_arrival += millis(self.turn_time()).mul_f64(2.0 * rng.f64() / self.demand);
        }
        tokio::time::sleep_until(end).await;

        let served = served.load(Ordering::Relaxed);
        let possible = arrivals.min(self.length / self.turn_time());
        callers.join_all().await;
        println!("{served} of {possible} turns: {self:?}");
        served as f64 / possible as f64
    }

    /// Checks that the lock reaches [`MIN_SHARE`] of its ideal throughput, if no request is lost or throttled.
    fn assert_served(self, seed: u64) {
        self.assert_served_on(Network::default, seed, MIN_SHARE);
    }

    /// Checks that the lock reaches `min_share` of its ideal throughput. Also checks that each client can afterwards
    /// acquire and release the lock promptly, with few requests.
    fn assert_served_on(self, network: fn() -> Network, seed: u64, min_share: f64) {
        let load = self;
        let _case = case!(load);
        simulated(seed, async |seed| {
            let clients = self.start_clients(&network()).await;

            let share = self.served_share(&clients, seed).await;
            assert_in_range("the served share of the possible turns", share, min_share..);

            for client in &clients {
                client.connect(&Network::with_round_trip(self.round_trip));
            }
            sleep(LEASE).await;

            let requests = || clients.iter().map(Client::requests).sum::<u64>();
            let requests_before = requests();
            for client in &clients {
                let lock = within(3 * self.turn_time(), client.locks.acquire("job")).await.unwrap();
                lock.release().await.unwrap();
            }
            sleep(LEASE).await;
            assert_in_range("the requests for one turn per client", requests() - requests_before, ..=7 * self.clients);
        });
    }
}

#[test]
fn overloaded_lock_serves_its_capacity_however_callers_give_up() {
    for clients in [1, 3] {
        for give_up in GiveUp::ALL {
            Load { clients, give_up, hold: 5, has_data: false, ..OVERLOAD }.assert_served(1);
            Load { clients, give_up, hold: 100, has_data: true, ..OVERLOAD }.assert_served(1);
        }
    }
}

#[test]
fn every_load_is_served_up_to_the_capacity() {
    for clients in [1, 3] {
        for demand in [0.5, 1.1, 2.0, 30.0] {
            for records in [Records::KeptAfterRelease, Records::DeletedOnRelease, Records::WithFenceRecord] {
                Load { clients, demand, records, round_trip: 20, ..OVERLOAD }.assert_served(1);
            }
        }
    }
}

#[test]
fn seeded_mixtures_of_load_are_served() {
    for seed in 0..12 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let load = Load {
            clients: rng.u64(1..=3),
            // The demand is between 0.5 and 30, on a logarithmic scale.
            demand: 0.5 * 60_f64.powf(rng.f64()),
            round_trip: rng.u64(4..60),
            hold: rng.u64(0..150),
            give_up: GiveUp::ALL[rng.usize(0..GiveUp::ALL.len())],
            has_data: rng.bool(),
            ..OVERLOAD
        };
        load.assert_served(seed);
    }
}

#[test]
fn throttled_lock_uses_the_capacity_that_is_left() {
    const WRITES_PER_SECOND: f64 = 10.0;
    let network = || Network { partition: Some(Partition::new(WRITES_PER_SECOND)), ..Network::default() };

    for clients in [1, 3] {
        let load = Load { clients, round_trip: 20, length: 20_000, ..OVERLOAD };
        // Each caller needs two writes, so the throttled DynamoDB partition serves 5 callers per second instead of 22.
        let turns_per_second = WRITES_PER_SECOND / 2.0;
        let possible_share = turns_per_second * millis(load.turn_time()).as_secs_f64();

        load.assert_served_on(network, 1, MIN_SHARE * possible_share);
    }
}

#[test]
fn overloaded_lock_works_despite_lost_messages() {
    const LOSS: f64 = 0.02;
    const RESEND_AFTER: f64 = 1_000.0;
    let network = || Network { loss: LOSS, ..Network::default() };

    for clients in [1, 3] {
        let load = Load { clients, length: 30_000, ..OVERLOAD };
        // A request to acquire or release the lock may be lost, which delays the caller until the request is resent.
        let turn_time = load.turn_time() as f64;
        let possible_share = turn_time / (turn_time + 2.0 * LOSS * RESEND_AFTER);

        load.assert_served_on(network, 1, MIN_SHARE * possible_share);
    }
}

#[tokio::test(start_paused = true)]
async fn patient_callers_get_the_lock_during_an_overload() {
    let clients = OVERLOAD.start_clients(&Network::default()).await;
    let patient_callers = (0..8).map(async |number| {
        sleep(3_000 + 100 * number).await;
        let lock = within(2 * PATIENCE, clients[0].locks.acquire("job")).await.unwrap();
        drop(lock);
    });

    let (share, _) = tokio::join!(OVERLOAD.served_share(&clients, 1), join_all(patient_callers));

    assert_in_range("the served share of the possible turns", share, MIN_SHARE..);
}

#[tokio::test(start_paused = true)]
async fn overloaded_client_leaves_turns_to_another() {
    let clients = Load { clients: 2, ..OVERLOAD }.start_clients(&Network::default()).await;
    let overloaded_client = &clients[..1];
    let turns_of_other_client = async {
        for _ in 0..3 {
            sleep(1_500).await;
            let lock = within(3_000, clients[1].locks.acquire("job")).await.unwrap();
            lock.release().await.unwrap();
        }
    };

    let (share, ()) = tokio::join!(OVERLOAD.served_share(overloaded_client, 1), turns_of_other_client);

    assert_in_range("the served share of the possible turns", share, MIN_SHARE..);
}

/// Clients with different round trips, which each take the lock in a loop.
#[derive(Debug)]
struct Race {
    round_trips: &'static [u64],
    hold: u64,
    records: Records,
    length: u64,
}

impl Race {
    async fn turns_of_each_client(&self) -> Vec<u64> {
        let load = Load { clients: self.round_trips.len() as u64, records: self.records, ..OVERLOAD };
        let clients = load.start_clients(&Network::default()).await;
        let resource = Resource::default();
        let end = Instant::now() + millis(self.length);

        let loops = clients.iter().zip(self.round_trips).map(async |(client, round_trip)| {
            client.connect(&Network::with_round_trip(*round_trip));
            let mut turns = 0;
            while let Ok(acquired) = tokio::time::timeout_at(end, client.locks.acquire("job")).await {
                let lock = acquired.unwrap();
                resource.work(self.hold).await;
                lock.release().await.unwrap();
                turns += 1;
            }
            turns
        });
        join_all(loops).await
    }
}

#[test]
fn distant_client_gets_a_fifth_of_an_even_share() {
    for race in [
        Race { round_trips: &[8, 8, 32], hold: 200, records: Records::KeptAfterRelease, length: 60_000 },
        Race { round_trips: &[8, 8, 32], hold: 200, records: Records::DeletedOnRelease, length: 60_000 },
        Race { round_trips: &[20, 20, 20, 80], hold: 50, records: Records::KeptAfterRelease, length: 30_000 },
        Race { round_trips: &[20, 80], hold: 10, records: Records::KeptAfterRelease, length: 30_000 },
    ] {
        let turns = simulated(1, |_| race.turns_of_each_client());

        println!("{race:?}: {turns:?} turns");
        let even_share = turns.iter().sum::<u64>() / turns.len() as u64;
        assert_in_range("the fewest turns of a client", *turns.iter().min().unwrap(), even_share.div_ceil(5)..);
    }
}

/// The rival crashes each time that it has acquired the lock, which blocks the lock for a lease. The healthy client can
/// use the rest of the time.
#[tokio::test(start_paused = true)]
async fn rival_in_a_crash_loop_costs_only_its_leases() {
    let load = Load { round_trip: 20, hold: 100, demand: 3.0, length: 100_000, ..OVERLOAD };
    let engine = table().await;
    let network = Network::with_round_trip(load.round_trip);
    let healthy = Client::new(&engine, 1, |settings| settings).await;
    healthy.connect(&network);

    let mut crashes = 0;
    let crash_loop = async {
        for seed in 2..u64::MAX {
            let rival = Client::new(&engine, seed, |settings| settings).await;
            rival.connect(&network);
            let lock = rival.locks.acquire("job").await.unwrap();

            // Dropping the client stops its background tasks, so the lock is neither renewed nor released.
            crashes += 1;
            drop(rival);
            sleep(15_000).await;
            drop(lock);
        }
    };
    let share = tokio::select! { biased;
        share = load.served_share(std::slice::from_ref(&healthy), 1) => share,
        () = crash_loop => unreachable!("the crash loop has no end"),
    };

    let blocked_share = (crashes * LEASE) as f64 / load.length as f64;
    assert_in_range("the share of the time that the rival has blocked", blocked_share, 0.3..=0.7);
    assert_in_range("the served share of the possible turns", share, MIN_SHARE * (1.0 - blocked_share)..);
}
