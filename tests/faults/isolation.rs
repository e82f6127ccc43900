//! A client with many locks. A problem of one lock does not affect the other locks, although all share the client's
//! permits for requests in flight. Times that are plain numbers are in milliseconds.

use std::collections::{BTreeMap, VecDeque};
use std::future::IntoFuture;
use std::sync::{Arc, Mutex};

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, Lock, LockClient};
use futures::StreamExt;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use crate::checks::{Requests, assert_holds_nothing, assert_in_range, assert_invalid, assert_valid, is_read, poll_for};
use crate::fixture::lock_user;
use crate::pair::{HEARTBEAT, LEASE, VALIDITY};
use crate::support::{cut, key_of, millis, raw, seconds, simulated, sleep, slow, value, within};

/// Acquires the locks `job-0`, `job-1` and so on, concurrently.
async fn acquire_many(locks: &LockClient, count: usize) -> Vec<Lock> {
    let acquisitions = (0..count).map(|index| locks.acquire(format!("job-{index}")).into_future());
    futures::stream::iter(acquisitions).buffer_unordered(count).map(Result::unwrap).collect().await
}

#[track_caller]
fn assert_not_at_risk(lock: &Lock) {
    assert!(!lock.is_at_risk(), "{lock:?}");
}

/// One lock's requests are lost for a minute, or arrive a minute late. The other locks renew on schedule.
#[test]
fn hanging_lock_does_not_delay_nine_others() {
    for seed in 0..4 {
        let hang = if seed % 2 == 0 { Fault::LoseRequest } else { slow(60_000, 1) };
        simulated(seed, |seed| assert_nine_renew_while_one_hangs(seed, hang));
    }
}

async fn assert_nine_renew_while_one_hangs(seed: u64, hang: Fault) {
    const HANGING_KEY: &str = "job-4";
    let locks = lock_user().seed(seed).await;
    let held = acquire_many(&locks, 10).await;
    let hanging = held.iter().find(|lock| lock.key().partition() == HANGING_KEY).unwrap();
    sleep(10_000).await;

    let send_times_by_key = Arc::new(Mutex::new(BTreeMap::<String, Vec<Instant>>::new()));
    let shared_send_times = Arc::clone(&send_times_by_key);
    let start = Instant::now();
    locks.faults.set(move |call| {
        let key = key_of(call);
        shared_send_times.lock().unwrap().entry(key.clone()).or_default().push(Instant::now());
        if key != HANGING_KEY {
            slow(10, 10)
        } else if start.elapsed() < millis(60_000) {
            hang.clone()
        } else {
            Fault::Deliver
        }
    });

    hanging.cancelled().await;
    assert_in_range("the time until the hanging lock ended", start.elapsed(), ..=millis(VALIDITY));
    assert_eq!(hanging.end_reason(), Some(EndReason::Deadline));

    for _ in 0..600 {
        sleep(100).await;
        // A lease that has ended never becomes valid again (R8).
        assert_invalid(hanging);
        for lock in held.iter().filter(|lock| lock.key() != hanging.key()) {
            assert_in_range("the validity of another lock", lock.remaining(), millis(VALIDITY - HEARTBEAT - 30)..);
            assert_not_at_risk(lock);
        }
    }

    let send_times_by_key = send_times_by_key.lock().unwrap();
    assert_eq!(send_times_by_key.len(), 10);
    let on_schedule = millis(HEARTBEAT - 2)..=millis(HEARTBEAT + 2);
    for (key, times) in send_times_by_key.iter().filter(|(key, _)| *key != HANGING_KEY) {
        for pair in times.windows(2) {
            assert_in_range(&format!("the time between renewals of {key}"), pair[1] - pair[0], on_schedule.clone());
        }
    }
}

/// A heartbeat that arrives a minute late does not restore a lost lock, even if no other client has taken the lock.
#[tokio::test(start_paused = true)]
async fn lost_lock_stays_lost_after_late_heartbeat() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let stored_version = async || raw(&locks.engine, "job").await.unwrap()["recordVersionNumber"].clone();
    let claimed_version = stored_version().await;

    let delayed_since = Instant::now();
    locks.faults.set(|_| slow(60_000, 1));
    lock.cancelled().await;
    assert_in_range("the time until the lock ended", delayed_since.elapsed(), ..=millis(VALIDITY));

    let mut first_arrival = None;
    while delayed_since.elapsed() < millis(90_000) {
        sleep(100).await;
        assert_invalid(&lock);
        assert_eq!(lock.remaining(), millis(0));
        assert!(!locks.has_lock("job").unwrap());
        if stored_version().await != claimed_version {
            first_arrival.get_or_insert(delayed_since.elapsed());
        }
    }
    let first_arrival = first_arrival.expect("no late heartbeat was applied");
    assert!(first_arrival > millis(LEASE), "a heartbeat arrived within the lease, after {first_arrival:?}");

    locks.faults.set(|_| Fault::Deliver);
    let next = within(15_000, locks.acquire("job")).await.unwrap();
    assert_eq!(next.fencing_token().unwrap(), 2);
    assert_invalid(&lock);
}

/// Another client holds the lock when the late heartbeats arrive. The store refuses them, because the record has a
/// newer version.
#[tokio::test(start_paused = true)]
async fn late_heartbeats_do_not_disturb_next_holder() {
    let [one, two] = lock_user().pair().await;
    let lost = one.acquire("job").await.unwrap();

    one.faults.set(|_| slow(15_000, 1));
    let next = within(15_000, two.acquire("job")).await.unwrap();

    assert_invalid(&lost);
    for _ in 0..600 {
        sleep(100).await;
        assert_valid(&next);
        assert_not_at_risk(&next);
        assert_invalid(&lost);
    }
    assert_eq!(next.end_reason(), None);
}

/// Counts the HTTP requests in flight, assuming that each request takes [`InFlight::ROUND_TRIP`].
#[derive(Default)]
struct InFlight {
    send_times: VecDeque<Instant>,
    peak: usize,
}

impl InFlight {
    /// This round trip is shorter than the attempt timeout, so that the client retries no request.
    const ROUND_TRIP: u64 = 500;

    fn count_request(&mut self) {
        // A request whose response arrives at this very moment does not count as in flight.
        self.send_times.retain(|sent_at| sent_at.elapsed() < millis(Self::ROUND_TRIP));
        self.send_times.push_back(Instant::now());
        self.peak = self.peak.max(self.send_times.len());
    }
}

#[tokio::test(start_paused = true)]
async fn at_most_256_claims_are_in_flight() {
    let locks = lock_user().await;
    let in_flight = Arc::new(Mutex::new(InFlight::default()));
    let shared_in_flight = Arc::clone(&in_flight);
    locks.faults.set(move |_| {
        shared_in_flight.lock().unwrap().count_request();
        slow(300, InFlight::ROUND_TRIP - 300)
    });

    let held = acquire_many(&locks, 300).await;
    sleep(10_000).await;

    assert_eq!(in_flight.lock().unwrap().peak, 256, "the claims must use all permits, and no more");
    assert_eq!(held.len(), 300);
    for lock in &held {
        assert_valid(lock);
    }

    drop(held);
    sleep(5_000).await;
    assert_holds_nothing(&locks);
}

/// The requests of 90 of 300 locks hang until they time out. The client's limit on requests in flight still leaves room
/// for the heartbeats of the other locks.
#[tokio::test(start_paused = true)]
async fn ninety_hanging_locks_leave_permits_for_others() {
    let locks = lock_user().await;
    let held = acquire_many(&locks, 300).await;
    let hangs = |key: &str| key.ends_with(['1', '2', '3']);

    locks.faults.set(move |call| if hangs(&key_of(call)) { Fault::LoseRequest } else { slow(20, 20) });
    sleep(15_000).await;

    for lock in &held {
        if hangs(lock.key().partition()) {
            assert_invalid(lock);
        } else {
            assert_valid(lock);
        }
    }
}

/// Spawns tasks that read `key` repeatedly until they are aborted. Each read must fail.
fn spawn_failing_readers(locks: &LockClient, key: &'static str, count: usize) -> Vec<JoinHandle<()>> {
    let reader = |locks: LockClient| async move {
        loop {
            locks.get(key).await.unwrap_err();
        }
    };
    (0..count).map(|_| tokio::spawn(reader(locks.clone()))).collect()
}

/// Hanging reads exhaust the client's limit on reads in flight. Heartbeats have a separate limit (R11).
#[tokio::test(start_paused = true)]
async fn hanging_reads_do_not_delay_heartbeats() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();

    locks.faults.set(|call| if is_read(call) { Fault::LoseRequest } else { slow(20, 20) });
    let readers = spawn_failing_readers(&locks, "job", 300);

    for _ in 0..120 {
        sleep(100).await;
        assert_in_range("the remaining validity", lock.remaining(), millis(VALIDITY - HEARTBEAT - 50)..);
        assert_not_at_risk(&lock);
    }
    for reader in readers {
        assert!(!reader.is_finished(), "the readers must continue throughout the test");
        reader.abort();
    }
}

/// After several failed writes, a holder reads the record to learn which write was applied (R3). This read takes one of
/// the permits that are reserved for heartbeats (R11).
#[tokio::test(start_paused = true)]
async fn hanging_reads_do_not_delay_holders_read() {
    #[derive(Default, Clone, Copy)]
    struct Times {
        last_refused_write: Option<Instant>,
        holders_read: Option<Instant>,
    }

    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let times = Arc::new(Mutex::new(Times::default()));
    let shared_times = Arc::clone(&times);

    // Reads of other keys hang. Writes are throttled until the holder has read its record.
    locks.faults.set(move |call| {
        let mut times = shared_times.lock().unwrap();
        if is_read(call) {
            if key_of(call) != "job" {
                return Fault::LoseRequest;
            }
            times.holders_read.get_or_insert_with(Instant::now);
        } else if times.holders_read.is_none() {
            times.last_refused_write = Some(Instant::now());
            return Fault::Throttle;
        }
        slow(20, 20)
    });
    let readers = spawn_failing_readers(&locks, "other", 800);
    sleep(30_000).await;

    assert_valid(&lock);
    assert_not_at_risk(&lock);
    let times = *times.lock().unwrap();
    let read_at = times.holders_read.expect("the holder must read the record");
    let delay = read_at - times.last_refused_write.expect("the holder must write before it reads");
    println!("the holder read {delay:?} after the last refusal");
    assert_in_range("the delay of the holder's read", delay, ..millis(400));

    for reader in readers {
        reader.abort();
    }
}

/// More heartbeats are due than the client allows in flight, so some wait until their leases have expired. The client
/// drops those heartbeats, to make room for heartbeats that can still renew a lease (R7).
#[tokio::test(start_paused = true)]
async fn no_heartbeat_begins_after_lease_expiry() {
    const LOCKS: usize = 1_200;
    struct Heartbeat {
        key: String,
        /// When the first attempt was sent. The test ignores retries, because the SDK may retry until its own timeout.
        first_sent_at: Instant,
    }

    let locks = lock_user().await;
    let held = acquire_many(&locks, LOCKS).await;
    sleep(10_000).await;
    let deadlines: BTreeMap<&str, Instant> =
        held.iter().map(|lock| (lock.key().partition(), Instant::now() + lock.remaining())).collect();

    let heartbeats_by_version = Arc::new(Mutex::new(BTreeMap::new()));
    let shared_heartbeats = Arc::clone(&heartbeats_by_version);
    locks.faults.set(move |call| {
        if let Some(version) = value(call, ":version") {
            let heartbeat = Heartbeat { key: key_of(call), first_sent_at: Instant::now() };
            shared_heartbeats.lock().unwrap().entry(version.to_string()).or_insert(heartbeat);
        }
        Fault::LoseRequest
    });
    sleep(30_000).await;

    for lock in &held {
        assert_invalid(lock);
    }
    let heartbeats = heartbeats_by_version.lock().unwrap();
    assert_in_range("the heartbeats", heartbeats.len(), LOCKS..);
    for Heartbeat { key, first_sent_at } in heartbeats.values() {
        let deadline = deadlines[key.as_str()];
        assert!(*first_sent_at < deadline, "a heartbeat of {key} was sent {:?} too late", *first_sent_at - deadline);
    }
}

/// By default, the SDK shares one retry budget among all clients of a process. An outage of one table would then stop
/// the retries for all other tables (R11).
#[tokio::test(start_paused = true)]
async fn clients_do_not_share_a_retry_budget() {
    const READS: usize = 200;
    let [one, two] = lock_user().pair().await;
    let lock = two.acquire("job").await.unwrap();

    // The first client uses up its budget, so most of its reads are not retried.
    one.faults.set(|_| Fault::ServerError);
    let requests = Requests::from_now(&one.faults);
    for _ in 0..READS {
        one.get("job").await.unwrap_err();
    }
    assert_in_range("the first client's retries", requests.count() - READS, 20..150);

    let mut first_fault = Some(Fault::ServerError);
    two.faults.set(move |_| first_fault.take().unwrap_or(Fault::Deliver));
    let requests = Requests::from_now(&two.faults);
    lock.heartbeat().await.unwrap();

    assert_eq!(requests.count(), 2, "the SDK must retry the second client's heartbeat");
}

/// A follower whose read has no response sends further reads concurrently, so 150 followers send many hundreds of
/// reads. The heartbeats of the lock `mine` take 1.5 s each, which alone is far too little to lose that lock.
#[tokio::test(start_paused = true)]
async fn unanswered_follower_reads_do_not_displace_heartbeats() {
    const FOLLOWERS: usize = 150;
    let [locks, rival] = lock_user().pair().await;
    let _rivals_locks = acquire_many(&rival, FOLLOWERS).await;
    let lock = locks.acquire("mine").await.unwrap();

    locks.faults.set(|call| if key_of(call) == "mine" { slow(750, 750) } else { Fault::LoseRequest });
    let mut followers = JoinSet::new();
    for index in 0..FOLLOWERS {
        let locks = locks.clone();
        followers.spawn(async move { locks.acquire(format!("job-{index}")).await.map(drop) });
        sleep(50).await;
    }

    for _ in 0..200 {
        sleep(100).await;
        assert_valid(&lock);
    }
    followers.shutdown().await;
}

/// The task that renews a lease wakes up only after the lease has ended, with a heartbeat still unanswered. A timer in
/// the past must not make the task spin, which would use a whole processor. In this test, a spinning task would keep
/// tokio's paused clock from advancing.
#[test]
fn late_timer_does_not_cause_busy_loop() {
    let (sender, receiver) = std::sync::mpsc::channel();

    std::thread::spawn(move || {
        let is_valid = simulated(1, async |_| {
            let locks = lock_user().await;
            let lock = locks.acquire("job").await.unwrap();
            cut(&locks.faults);
            poll_for("the last 500 ms of the validity", 10, || lock.remaining() <= millis(500)).await;

            tokio::time::advance(millis(700)).await;
            sleep(5_000).await;
            lock.is_valid()
        });
        sender.send(is_valid).unwrap();
    });

    let is_valid = receiver.recv_timeout(seconds(20)).expect("the simulation has not ended, so a task may be spinning");
    assert!(!is_valid, "the lease must have ended");
}
