//! R11: a store that responds late, now and then or always. A response that arrives before the deadline is never ignored.

use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Embedded, Timing};
use tokio::time::Instant;

use super::pair::Replica;
use crate::fixture::lock_user;
use crate::support::{millis, sleep};

fn profiles() -> [(&'static str, Timing); 5] {
    let short = Timing::builder().lease(millis(4_000)).heartbeat(millis(1_000)).build().unwrap();
    [
        ("economy", Timing::economy()),
        ("default", Timing::default()),
        ("fast", Timing::fast()),
        ("aggressive", Timing::aggressive()),
        ("4 s / 1 s", short),
    ]
}

/// Replicas of one election that all have the same kind of network.
struct Fleet {
    engine: Embedded,
    replicas: Vec<Replica>,
}

impl Fleet {
    async fn start(size: u64, timing: Timing, network: impl Fn(u64) -> Box<dyn FnMut() -> Fault + Send>) -> Self {
        let engine = Embedded::in_memory().unwrap();
        let mut replicas = Vec::new();
        for seed in 1..=size {
            let replica = Replica::with(&engine, seed, |builder| builder.timing(timing)).await;
            let mut network = network(seed);
            replica.faults.set(move |_| network());
            replicas.push(replica);
        }
        Self { engine, replicas }
    }

    fn leaders(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.leads()).count()
    }

    /// Waits for a leader. Then samples every 50 ms whether there is one, and counts lost leaderships.
    async fn watch(&self, elected_within: Duration, observation: Duration) -> Observation {
        let start = Instant::now();
        while self.leaders() == 0 {
            if start.elapsed() > elected_within {
                return Observation { elected: false, samples: 0, samples_with_leader: 0, losses: 0 };
            }
            sleep(50).await;
        }
        let (start, mut samples, mut samples_with_leader) = (Instant::now(), 0, 0);
        let first: u64 = self.replicas.iter().filter_map(Replica::token).max().unwrap();
        while start.elapsed() < observation {
            let leaders = self.leaders();
            assert!(leaders <= 1, "{leaders} replicas lead");
            samples += 1;
            samples_with_leader += leaders;
            sleep(50).await;
        }
        let last = self.replicas.iter().filter_map(Replica::token).max().unwrap_or(first);
        let ended = self.replicas.iter().filter(|replica| replica.last_end().is_some()).count();
        Observation {
            elected: true,
            samples,
            samples_with_leader,
            losses: usize::try_from(last - first).unwrap().max(ended),
        }
    }

    async fn close(self) {
        for replica in &self.replicas {
            replica.faults.set(|_| Fault::Deliver);
        }
        for replica in &self.replicas {
            replica.elector.shutdown().await;
        }
        drop(self.engine);
    }
}

#[derive(Debug, PartialEq)]
struct Observation {
    elected: bool,
    samples: usize,
    samples_with_leader: usize,
    losses: usize,
}

impl Observation {
    /// A leader was elected, was never lost, and there was one all the time.
    fn is_unharmed(&self) -> bool {
        self.elected && self.losses == 0 && self.samples_with_leader == self.samples
    }
}

fn late(response: Duration) -> Fault {
    Fault::Delay { request: Duration::ZERO, response }
}

/// The limit is `min(V - H, (V + H) / 2)`. Latencies up to it, in ten steps, must not end a leadership. Well above it,
/// leadership cannot be kept.
async fn assert_tolerated_latency(timing: Timing) {
    let (bound, mut tolerated) = (timing.max_latency(), Vec::new());
    for tenth in 1..=10_u32 {
        // Slightly below the limit, because the engine and the timers take some time.
        let latency = bound * tenth / 10 - millis(if tenth == 10 { 20 } else { 0 });
        let fleet = Fleet::start(2, timing, |_| Box::new(move || late(latency))).await;
        let observation = fleet.watch(timing.lease() * 4 + latency * 8, timing.heartbeat() * 15).await;
        assert!(observation.is_unharmed(), "with a latency of {latency:?}: {observation:?}");
        tolerated.push(latency.as_millis());
        fleet.close().await;
    }
    let fleet = Fleet::start(1, timing, |_| Box::new(move || late(bound * 13 / 10))).await;
    let observation = fleet.watch(timing.lease() * 8, timing.heartbeat() * 30).await;
    assert!(!observation.is_unharmed(), "a higher latency must end leadership: {timing:?}");
    fleet.close().await;
    println!("tolerated: {tolerated:?} ms of {bound:?}, {timing:?}");
}

#[tokio::test(start_paused = true)]
async fn economy_profile_tolerates_latency_up_to_limit() {
    assert_tolerated_latency(Timing::economy()).await;
}

#[tokio::test(start_paused = true)]
async fn default_profile_tolerates_latency_up_to_limit() {
    assert!(Timing::default().max_latency() >= millis(3_900));
    assert_tolerated_latency(Timing::default()).await;
}

#[tokio::test(start_paused = true)]
async fn fast_profile_tolerates_latency_up_to_limit() {
    assert_tolerated_latency(Timing::fast()).await;
}

#[tokio::test(start_paused = true)]
async fn aggressive_profile_tolerates_latency_up_to_limit() {
    assert_tolerated_latency(Timing::aggressive()).await;
}

#[tokio::test(start_paused = true)]
async fn four_second_lease_tolerates_latency_up_to_limit() {
    let [.., (_, short)] = profiles();
    assert!(short.max_latency() >= millis(1_500));
    assert_tolerated_latency(short).await;
}

/// Ten elections of three processes for a minute each, with responses that are late by random amounts. In a second round,
/// each process also loses one request every five seconds, as on a broken connection.
#[tokio::test(start_paused = true)]
async fn jitter_below_limit_does_not_end_leadership() {
    let [_, (_, default), _, _, (_, short)] = profiles();
    for (name, timing, max_delay) in [("default", default, 5_000), ("4 s / 1 s", short, 2_000)] {
        for losing in [false, true] {
            let (mut unharmed, mut worst) = (0, Vec::new());
            for election in 0..10 {
                let network = |seed: u64| -> Box<dyn FnMut() -> Fault + Send> {
                    let mut rng = fastrand::Rng::with_seed(election * 100 + seed);
                    let mut next_loss = Instant::now() + millis(rng.u64(0..5_000));
                    Box::new(move || {
                        if losing && Instant::now() >= next_loss {
                            next_loss = Instant::now() + millis(5_000);
                            return Fault::LoseRequest;
                        }
                        late(Duration::from_millis(rng.u64(0..max_delay)))
                    })
                };
                let fleet = Fleet::start(3, timing, network).await;
                let watched = fleet.watch(millis(120_000), millis(60_000)).await;
                if watched.is_unharmed() {
                    unharmed += 1;
                } else {
                    worst.push((election, watched));
                }
                fleet.close().await;
            }
            println!(
                "{name}, responses late by 0 to {max_delay} ms, with lost requests: {losing}: {unharmed} of 10 unharmed {worst:?}"
            );
            assert_eq!(unharmed, 10, "{name}, with lost requests: {losing}: {worst:?}");
        }
    }
}

/// The store does not respond for `V - H`, less a round trip and the shortest retry delay. Whenever this begins, the next
/// heartbeat after it succeeds in time.
#[tokio::test(start_paused = true)]
async fn outage_shorter_than_limit_does_not_end_leadership() {
    for (name, timing) in profiles() {
        let round_trip = millis(10);
        let outage = timing.validity() - timing.heartbeat() - timing.attempt_timeout() / 8 - round_trip * 2;
        let fleet = Fleet::start(2, timing, |_| Box::new(|| late(millis(10)))).await;
        for step in 0..20_u32 {
            assert!(
                fleet
                    .watch(timing.lease() * 2, timing.heartbeat() * 2 + timing.heartbeat() * step / 20)
                    .await
                    .is_unharmed()
            );
            let until = Instant::now() + outage;
            for replica in &fleet.replicas {
                replica.faults.set(move |_| if Instant::now() < until { Fault::LoseRequest } else { late(millis(10)) });
            }
            let watched = fleet.watch(millis(1), outage + timing.validity()).await;
            assert!(watched.is_unharmed(), "{name}, no responses for {outage:?} in step {step}: {watched:?}");
        }
        fleet.close().await;
        println!("{name}: no responses for {outage:?}, 20 times, leadership kept");
    }
}

/// Two writes are in flight. Each is retried on further connections until the lease ends, and not longer.
#[tokio::test(start_paused = true)]
async fn unanswered_writes_are_retried_two_at_a_time() {
    let timing = Timing::default();
    let fleet = Fleet::start(1, timing, |_| Box::new(|| late(millis(5)))).await;
    assert!(fleet.watch(timing.lease(), timing.heartbeat() * 4).await.is_unharmed());
    let replica = &fleet.replicas[0];
    let from = replica.faults.calls().len();
    replica.faults.set(|_| Fault::LoseRequest);
    let start = Instant::now();
    while replica.leads() {
        sleep(10).await;
    }
    let (outage, calls) = (start.elapsed(), replica.faults.calls().split_off(from));
    let version = |call: &dynamo_elector::testing::Call| {
        crate::support::value(call, ":version").map(|version| version.to_string())
    };
    let versions: std::collections::BTreeSet<String> = calls.iter().filter_map(|(call, _)| version(call)).collect();
    // Both writes have an attempt every half second, and some more before the end.
    let max_requests = 4 * outage.as_secs() + 8;
    println!("no responses for {outage:?}: {} requests, {} writes", calls.len(), versions.len());
    assert!(calls.len() as u64 >= 2 * outage.as_secs(), "{} requests in {outage:?}", calls.len());
    assert!(calls.len() as u64 <= max_requests, "{} requests in {outage:?}", calls.len());
    assert_eq!(versions.len(), 2, "two writes in flight, each retried: {versions:?}");
    fleet.close().await;
}

/// Three candidates send fewer requests in the busiest second of an outage or a brown-out without responses than
/// `benches/results.md` publishes for an outage with errors.
#[tokio::test(start_paused = true)]
async fn silent_outages_cost_no_more_requests_than_errors() {
    // The profile, and the published numbers for the first 20 s and for the time after them.
    for (name, timing, first, rest) in [
        ("economy", Timing::economy(), 7.83, 7.81),
        ("default", Timing::default(), 15.57, 10.40),
        ("fast", Timing::fast(), 25.76, 10.50),
        ("aggressive", Timing::aggressive(), 27.69, 7.84),
    ] {
        for brown_out in [false, true] {
            let requests = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
            let request_log = std::sync::Arc::clone(&requests);
            let fleet = Fleet::start(3, timing, |_| Box::new(|| late(millis(10)))).await;
            assert!(fleet.watch(timing.lease(), timing.heartbeat() * 8).await.is_unharmed());
            let start = Instant::now();
            for replica in &fleet.replicas {
                let (request_log, mut count) = (std::sync::Arc::clone(&request_log), 0_u32);
                replica.faults.set(move |_| {
                    request_log.lock().unwrap().push(start.elapsed());
                    count += 1;
                    if brown_out && count.is_multiple_of(2) { late(millis(10)) } else { Fault::LoseRequest }
                });
            }
            sleep(60_000).await;
            let all = requests.lock().unwrap().clone();
            // Per second, averaged over five seconds, because a single election has too few requests in one.
            let busiest = |from: u64, to: u64| {
                let count = |second: u64| {
                    let span = Duration::from_secs(second)..Duration::from_secs(second + 5);
                    all.iter().filter(|at| span.contains(*at)).count()
                };
                #[allow(clippy::cast_precision_loss, reason = "some dozens")]
                let rate = (from..to - 5).map(count).max().unwrap() as f64 / 5.0;
                rate
            };
            let (onset, later) = (busiest(0, 20), busiest(20, 60));
            println!("{name}, brown-out: {brown_out}: {onset:.1} a second in the first 20 s, then {later:.1}");
            // In a brown-out there is always a leader, as in the first seconds of an outage. So the first number
            // applies.
            let rest = if brown_out { first } else { rest };
            assert!(onset <= first && later <= rest, "{name}, {brown_out}: {onset} and {later} a second");
            fleet.close().await;
        }
    }
}

/// R7: an expired lease is not renewed again, and its last heartbeat is not retried, while its holder still winds down.
#[tokio::test(start_paused = true)]
async fn lost_lease_is_not_renewed_again() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    lock.cancelled().await;
    let from = locks.faults.calls().len();
    sleep(7_000).await;
    assert_eq!(locks.faults.calls().len(), from, "nothing is sent while a handle exists");
    drop(lock);
}

/// A lost request is noticed within seconds, however long the lease is.
#[tokio::test(start_paused = true)]
async fn lost_requests_are_noticed_quickly_despite_long_lease() {
    let timing = Timing::builder().lease(millis(3_600_000)).heartbeat(millis(5_000)).build().unwrap();
    let locks = lock_user().with(|settings| settings.timing(timing)).await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| Fault::LoseRequest);
    let start = Instant::now();
    crate::support::within(30_000, lock.at_risk()).await;
    assert!(start.elapsed() <= millis(10_000), "at risk after {:?}", start.elapsed());
    let (start, result) = (Instant::now(), locks.try_acquire("other").await);
    assert!(result.is_err() && start.elapsed() <= millis(5_001), "a try took {:?}", start.elapsed());
    // A single lost response costs only a short delay.
    let mut lost = false;
    locks.faults.set(move |_| if std::mem::replace(&mut lost, true) { Fault::Deliver } else { Fault::LoseResponse });
    let start = Instant::now();
    assert!(locks.try_acquire("third").await.unwrap().is_some());
    assert!(start.elapsed() <= millis(3_000), "{:?}", start.elapsed());
}

/// Every response is 1.5 s late. Then requests are lost too: single ones, and two in a row.
#[tokio::test(start_paused = true)]
async fn steadily_slow_store_is_not_flooded() {
    let [.., (_, timing)] = profiles();
    let locks = lock_user().with(|settings| settings.timing(timing)).await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|_| late(millis(1_500)));
    sleep(10_900).await;
    for (lost, limit) in [(0, 2), (1, 3), (2, 3)] {
        let from = locks.faults.calls().len();
        locks.faults.set(move |call| if call.number % 11 < lost { Fault::LoseRequest } else { late(millis(1_500)) });
        sleep(60_000).await;
        let writes = locks.faults.calls().len() - from;
        println!("{lost} of 11 requests lost: {writes} writes in 60 heartbeats");
        assert!(lock.is_valid(), "the lease has ended: {:?}", lock.end_reason());
        assert!(writes <= 60 * limit, "{writes} writes in 60 heartbeats, at most {limit} in each");
    }
}
