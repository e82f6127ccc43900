//! A store that responds late, now and then or always. A client never ignores a response that arrives before its
//! deadline (R11).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Embedded, Timing};
use tokio::time::Instant;

use crate::checks::{Requests, assert_acquired, assert_in_range, assert_valid, case, poll_for};
use crate::fixture::lock_user;
use crate::pair::Replica;
use crate::support::{cut, millis, seconds, sleep, value, within};

fn four_second_lease() -> Timing {
    Timing::builder().lease(seconds(4)).heartbeat(seconds(1)).build().unwrap()
}

/// A fault that delivers the request immediately, and its response after this delay.
fn late(response: Duration) -> Fault {
    Fault::Delay { request: Duration::ZERO, response }
}

/// What [`Fleet::watch`] has seen.
#[derive(Debug, PartialEq, Eq)]
enum Leadership {
    /// One term has lasted throughout the watch, and no earlier term has ended.
    Uninterrupted,
    NeverElected,
    Interrupted {
        samples_without_leader: usize,
        new_terms: u64,
        replicas_with_ended_term: usize,
    },
}

/// The replicas of one election, which all have the same kind of network.
struct Fleet {
    replicas: Vec<Replica>,
    _engine: Embedded,
}

impl Fleet {
    /// `network` returns the source of faults for the replica with this seed.
    async fn start<N>(size: u64, timing: Timing, network: impl Fn(u64) -> N) -> Self
    where
        N: FnMut() -> Fault + Send + 'static,
    {
        let engine = Embedded::in_memory().unwrap();
        let mut replicas = Vec::new();
        for seed in 1..=size {
            let replica = Replica::with(&engine, seed, |settings| settings.timing(timing)).await;
            let mut next_fault = network(seed);
            replica.faults.set(move |_| next_fault());
            replicas.push(replica);
        }
        Self { replicas, _engine: engine }
    }

    /// Starts replicas whose responses all have the same latency.
    async fn with_latency(size: u64, timing: Timing, latency: Duration) -> Self {
        Self::start(size, timing, |_seed| move || late(latency)).await
    }

    fn leaders(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.leads()).count()
    }

    fn fencing_token(&self) -> Option<u64> {
        self.replicas.iter().filter_map(Replica::fencing_token).max()
    }

    /// Waits up to `max_wait` for a leader. Then checks every 50 ms for `length` whether a replica leads.
    async fn watch(&self, max_wait: Duration, length: Duration) -> Leadership {
        let start = Instant::now();
        while self.leaders() == 0 {
            if start.elapsed() > max_wait {
                return Leadership::NeverElected;
            }
            sleep(50).await;
        }

        let start = Instant::now();
        let first_token = self.fencing_token().unwrap();
        let mut samples_without_leader = 0;
        while start.elapsed() < length {
            let leaders = self.leaders();
            assert_in_range("the number of leaders", leaders, ..=1);
            if leaders == 0 {
                samples_without_leader += 1;
            }
            sleep(50).await;
        }

        let new_terms = self.fencing_token().unwrap_or(first_token) - first_token;
        let replicas_with_ended_term = self.replicas.iter().filter(|replica| replica.last_end().is_some()).count();
        if samples_without_leader == 0 && new_terms == 0 && replicas_with_ended_term == 0 {
            return Leadership::Uninterrupted;
        }
        Leadership::Interrupted { samples_without_leader, new_terms, replicas_with_ended_term }
    }

    async fn close(self) {
        for replica in &self.replicas {
            replica.restore_network();
        }
        for replica in &self.replicas {
            replica.elector.shutdown().await;
        }
    }
}

/// Checks that a leader keeps its term at ten latencies up to `Timing::max_latency`, but not at 130 % of that limit.
async fn assert_tolerated_latency(timing: Timing) {
    let limit = timing.max_latency();

    for tenths in 1..=10 {
        // The last latency stays slightly below the limit, because the engine and the timers take some time.
        let latency = if tenths == 10 { limit - millis(20) } else { limit * tenths / 10 };
        let _case = case!(latency);
        let fleet = Fleet::with_latency(2, timing, latency).await;

        let leadership = fleet.watch(timing.lease() * 4 + latency * 8, timing.heartbeat() * 15).await;

        assert_eq!(leadership, Leadership::Uninterrupted);
        fleet.close().await;
    }

    let fleet = Fleet::with_latency(1, timing, limit * 13 / 10).await;
    let leadership = fleet.watch(timing.lease() * 8, timing.heartbeat() * 30).await;
    assert_ne!(leadership, Leadership::Uninterrupted, "a latency well above {limit:?} must end a leadership");
    fleet.close().await;
    println!("latencies up to {limit:?} are tolerated with {timing:?}");
}

#[tokio::test(start_paused = true)]
async fn economy_profile_tolerates_latency_up_to_limit() {
    assert_tolerated_latency(Timing::economy()).await;
}

#[tokio::test(start_paused = true)]
async fn default_profile_tolerates_latency_up_to_limit() {
    assert_in_range("the limit", Timing::default().max_latency(), millis(3_900)..);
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
    assert_in_range("the limit", four_second_lease().max_latency(), millis(1_500)..);
    assert_tolerated_latency(four_second_lease()).await;
}

/// A network whose responses are late by random amounts.
#[derive(Debug, Clone, Copy)]
struct Jitter {
    max_latency_ms: u64,
    /// Whether one request is also lost every five seconds, as on a broken connection.
    loses_requests: bool,
}

impl Jitter {
    fn faults(self, seed: u64) -> impl FnMut() -> Fault + Send + 'static {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut next_loss_at = Instant::now() + millis(rng.u64(0..5_000));
        move || {
            if self.loses_requests && Instant::now() >= next_loss_at {
                next_loss_at = Instant::now() + millis(5_000);
                return Fault::LoseRequest;
            }
            late(millis(rng.u64(0..self.max_latency_ms)))
        }
    }
}

/// Each case runs ten elections of three replicas, for a minute each.
#[tokio::test(start_paused = true)]
async fn jitter_below_limit_does_not_end_leadership() {
    for (timing, jitter) in [
        (Timing::default(), Jitter { max_latency_ms: 5_000, loses_requests: false }),
        (Timing::default(), Jitter { max_latency_ms: 5_000, loses_requests: true }),
        (four_second_lease(), Jitter { max_latency_ms: 2_000, loses_requests: false }),
        (four_second_lease(), Jitter { max_latency_ms: 2_000, loses_requests: true }),
    ] {
        for election in 0..10 {
            let _case = case!(timing, jitter, election);
            let fleet = Fleet::start(3, timing, |seed| jitter.faults(election * 100 + seed)).await;

            let leadership = fleet.watch(seconds(120), seconds(60)).await;

            assert_eq!(leadership, Leadership::Uninterrupted);
            fleet.close().await;
        }
    }
}

/// The outage is just short enough to survive: it leaves time for the shortest retry delay and two round trips before
/// the leader's deadline. Wherever in the heartbeat interval the outage begins, the first heartbeat after it must
/// succeed in time.
#[tokio::test(start_paused = true)]
async fn outage_shorter_than_limit_does_not_end_leadership() {
    const PHASES: u32 = 20;
    let round_trip = millis(10);

    for timing in [Timing::economy(), Timing::default(), Timing::fast(), Timing::aggressive(), four_second_lease()] {
        let shortest_retry_delay = timing.attempt_timeout() / 8;
        let outage = timing.validity() - timing.heartbeat() - shortest_retry_delay - round_trip * 2;
        let fleet = Fleet::with_latency(2, timing, round_trip).await;

        for phase in 0..PHASES {
            let _case = case!(timing, outage, phase);
            let calm = timing.heartbeat() * 2 + timing.heartbeat() * phase / PHASES;
            assert_eq!(fleet.watch(timing.lease() * 2, calm).await, Leadership::Uninterrupted);

            let ends_at = Instant::now() + outage;
            for replica in &fleet.replicas {
                replica
                    .faults
                    .set(move |_| if Instant::now() < ends_at { Fault::LoseRequest } else { late(round_trip) });
            }

            assert_eq!(fleet.watch(millis(1), outage + timing.validity()).await, Leadership::Uninterrupted);
        }

        fleet.close().await;
        println!("a lease of {:?} survives {PHASES} outages of {outage:?}", timing.lease());
    }
}

/// A leader that gets no responses keeps two writes in flight. It retries both on other connections until its lease
/// ends.
#[tokio::test(start_paused = true)]
async fn unanswered_writes_are_retried_two_at_a_time() {
    let timing = Timing::default();
    let fleet = Fleet::with_latency(1, timing, millis(5)).await;
    assert_eq!(fleet.watch(timing.lease(), timing.heartbeat() * 4).await, Leadership::Uninterrupted);
    let leader = &fleet.replicas[0];
    let requests = Requests::from_now(&leader.faults);

    cut(&leader.faults);
    let cut_at = Instant::now();
    poll_for("the end of the term", 10, || !leader.leads()).await;

    let outage = cut_at.elapsed();
    let calls = requests.all();
    let versions: BTreeSet<String> =
        calls.iter().filter_map(|call| value(call, ":version")).map(|version| version.to_string()).collect();
    println!("no responses for {outage:?}: {} requests, {} writes", calls.len(), versions.len());
    // The leader keeps two heartbeats in flight. It resends each every half second, and a few more times just before
    // the lease's deadline.
    assert_in_range("the requests", calls.len() as u64, 2 * outage.as_secs()..=4 * outage.as_secs() + 8);
    assert_eq!(versions.len(), 2, "the versions of the writes: {versions:?}");
    fleet.close().await;
}

/// A failure of the store in which requests get no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Silence {
    Outage,
    /// Every second request is lost.
    BrownOut,
}

/// Runs three candidates through a minute of `silence`. Returns the send times of their requests, relative to the start
/// of that minute.
async fn send_times_during(silence: Silence, timing: Timing) -> Vec<Duration> {
    let fleet = Fleet::with_latency(3, timing, millis(10)).await;
    assert_eq!(fleet.watch(timing.lease(), timing.heartbeat() * 8).await, Leadership::Uninterrupted);

    let send_times = Arc::new(Mutex::new(Vec::new()));
    let start = Instant::now();
    for replica in &fleet.replicas {
        let send_times = Arc::clone(&send_times);
        let mut requests = 0_u32;
        replica.faults.set(move |_| {
            send_times.lock().unwrap().push(start.elapsed());
            requests += 1;
            let gets_response = silence == Silence::BrownOut && requests.is_multiple_of(2);
            if gets_response { late(millis(10)) } else { Fault::LoseRequest }
        });
    }
    sleep(60_000).await;

    let send_times = send_times.lock().unwrap().clone();
    fleet.close().await;
    send_times
}

/// The highest rate of requests per second within this range of seconds. A rate is the mean of five seconds, because a
/// single election has too few requests in one second.
fn peak_rate(send_times: &[Duration], range: Range<u64>) -> f64 {
    const WINDOW: u64 = 5;
    let count_from = |second: u64| {
        let window = seconds(second)..seconds(second + WINDOW);
        send_times.iter().filter(|sent_at| window.contains(*sent_at)).count()
    };

    let peak = (range.start..range.end - WINDOW).map(count_from).max().unwrap();
    peak as f64 / WINDOW as f64
}

/// The limits are the requests per second that `benches/results.md` publishes for an outage with error responses.
#[tokio::test(start_paused = true)]
async fn silent_outages_cost_no_more_requests_than_errors() {
    struct Published {
        first_20_seconds: f64,
        afterwards: f64,
    }

    for (timing, published) in [
        (Timing::economy(), Published { first_20_seconds: 7.83, afterwards: 7.81 }),
        (Timing::default(), Published { first_20_seconds: 15.57, afterwards: 10.40 }),
        (Timing::fast(), Published { first_20_seconds: 25.76, afterwards: 10.50 }),
        (Timing::aggressive(), Published { first_20_seconds: 27.69, afterwards: 7.84 }),
    ] {
        for silence in [Silence::Outage, Silence::BrownOut] {
            let lease = timing.lease();
            let _case = case!(lease, silence);

            let send_times = send_times_during(silence, timing).await;

            let early_rate = peak_rate(&send_times, 0..20);
            let later_rate = peak_rate(&send_times, 20..60);
            println!(
                "lease of {lease:?}, {silence:?}: {early_rate:.1} a second in the first 20 s, then {later_rate:.1}"
            );
            assert_in_range("the peak rate in the first 20 s", early_rate, ..=published.first_20_seconds);
            let later_limit = match silence {
                Silence::Outage => published.afterwards,
                // A leader keeps sending heartbeats throughout a brown-out, as it does at the start of a full outage.
                // So the limit for the first 20 s applies.
                Silence::BrownOut => published.first_20_seconds,
            };
            assert_in_range("the peak rate after 20 s", later_rate, ..=later_limit);
        }
    }
}

/// While the handle of an expired lease still exists, the client neither renews the lease nor retries its last
/// heartbeat (R7).
#[tokio::test(start_paused = true)]
async fn lost_lease_is_not_renewed_again() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    cut(&locks.faults);
    lock.cancelled().await;

    let requests = Requests::from_now(&locks.faults);
    sleep(7_000).await;

    requests.assert_none();
    drop(lock);
}

#[tokio::test(start_paused = true)]
async fn lost_requests_are_noticed_quickly_despite_long_lease() {
    let timing = Timing::builder().lease(seconds(3_600)).heartbeat(seconds(5)).build().unwrap();
    let locks = lock_user().with(|settings| settings.timing(timing)).await;
    let lock = locks.acquire("job").await.unwrap();

    cut(&locks.faults);
    let start = Instant::now();
    within(30_000, lock.at_risk()).await;
    assert_in_range("the time until the lock is at risk", start.elapsed(), ..=millis(10_000));

    let start = Instant::now();
    locks.try_acquire("other").await.unwrap_err();
    assert_in_range("the time until a try fails", start.elapsed(), ..=millis(5_001));

    let mut first_fault = Some(Fault::LoseResponse);
    locks.faults.set(move |_| first_fault.take().unwrap_or(Fault::Deliver));
    let start = Instant::now();
    assert_acquired(locks.try_acquire("third").await);
    assert_in_range("the time of a try with one lost response", start.elapsed(), ..=millis(3_000));
}

/// Every response is 1.5 s late. Later, requests are lost too: first single requests, and then two in a row.
#[tokio::test(start_paused = true)]
async fn steadily_slow_store_is_not_flooded() {
    const HEARTBEATS: u32 = 60;
    let latency = millis(1_500);
    let timing = four_second_lease();
    let locks = lock_user().with(|settings| settings.timing(timing)).await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(move |_| late(latency));
    sleep(10_900).await;

    for lost_of_eleven in [0, 1, 2] {
        let _case = case!(lost_of_eleven);
        let requests = Requests::from_now(&locks.faults);

        locks
            .faults
            .set(move |call| if call.number % 11 < lost_of_eleven { Fault::LoseRequest } else { late(latency) });
        tokio::time::sleep(timing.heartbeat() * HEARTBEATS).await;

        println!("{lost_of_eleven} of 11 requests lost: {} writes in {HEARTBEATS} heartbeats", requests.count());
        assert_valid(&lock);
        let max_per_heartbeat = if lost_of_eleven == 0 { 2 } else { 3 };
        assert_in_range("the writes", requests.count(), ..=HEARTBEATS as usize * max_per_heartbeat);
    }
}
