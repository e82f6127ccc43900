//! A problem of one lock does not affect the others: many locks on one client, and a limit for their requests in
//! flight.

use std::collections::{BTreeMap, VecDeque};
use std::future::IntoFuture;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, Lock, LockClient, Timing};
use futures::StreamExt;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::fixture::lock_user;
use crate::support::{key_of, millis, raw, simulated, sleep, slow, value, within};

async fn hold_all(locks: &LockClient, count: usize) -> Vec<Lock> {
    let keys = futures::stream::iter((0..count).map(|index| locks.acquire(format!("job-{index}")).into_future()));
    keys.buffer_unordered(count).map(Result::unwrap).collect().await
}

/// When the requests for each key were sent.
type SendTimes = Arc<Mutex<BTreeMap<String, Vec<Instant>>>>;

/// One lock's requests are lost for a minute, or arrive a minute late. The other locks renew on schedule to the
/// millisecond.
async fn nine_renew_while_one_hangs(seed: u64) {
    let locks = lock_user().seed(seed).await;
    let held = hold_all(&locks, 10).await;
    sleep(10_000).await;
    let sent = SendTimes::default();
    let sent_log = Arc::clone(&sent);
    let start = Instant::now();
    locks.faults.set(move |call| {
        let key = key_of(call);
        sent_log.lock().unwrap().entry(key.clone()).or_default().push(Instant::now());
        match (key.as_str(), seed.is_multiple_of(2)) {
            ("job-4", _) if start.elapsed() >= millis(60_000) => Fault::Deliver,
            ("job-4", true) => Fault::LoseRequest,
            ("job-4", false) => slow(60_000, 1),
            _ => slow(10, 10),
        }
    });
    let hung = held.iter().find(|lock| lock.key().partition() == "job-4").unwrap();
    hung.cancelled().await;
    assert!(start.elapsed() <= Timing::default().validity(), "seed {seed}: {:?}", start.elapsed());
    assert_eq!(hung.end_reason(), Some(EndReason::Deadline));
    for _ in 0..600 {
        sleep(100).await;
        assert!(!hung.is_valid(), "seed {seed}: R8");
        for lock in held.iter().filter(|lock| lock.key() != hung.key()) {
            assert!(lock.remaining() >= millis(5_470), "seed {seed}: {:?} has {:?}", lock.key(), lock.remaining());
            assert!(!lock.is_at_risk());
        }
    }
    let sent = sent.lock().unwrap();
    assert_eq!(sent.len(), 10);
    for (key, times) in sent.iter().filter(|(key, _)| *key != "job-4") {
        for pair in times.windows(2) {
            let gap = pair[1].duration_since(pair[0]);
            assert!(gap.abs_diff(millis(2_500)) <= millis(2), "seed {seed}: {key} renewed after {gap:?}");
        }
    }
}

#[test]
fn hanging_lock_does_not_delay_nine_others() {
    for seed in 0..4 {
        simulated(seed, nine_renew_while_one_hangs);
    }
}

/// A heartbeat that arrives a minute late does not restore a lost lock, even if no other client has taken it over.
#[tokio::test(start_paused = true)]
async fn lost_lock_stays_lost_after_late_heartbeat() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    let claimed = raw(&locks.engine, "job").await.unwrap()["recordVersionNumber"].clone();
    let (cut_at, lease) = (Instant::now(), Timing::default().lease());
    locks.faults.set(|_| slow(60_000, 1));
    lock.cancelled().await;
    let lost = cut_at.elapsed();
    assert!(lost <= Timing::default().validity());
    let mut arrived = false;
    while cut_at.elapsed() < millis(90_000) {
        sleep(100).await;
        assert!(!lock.is_valid() && lock.remaining().is_zero(), "after {:?}", cut_at.elapsed());
        assert!(!locks.has_lock("job").unwrap());
        let version = raw(&locks.engine, "job").await.unwrap()["recordVersionNumber"].clone();
        arrived |= version != claimed;
        assert!(version == claimed || cut_at.elapsed() > lease, "no heartbeat arrives before the lease ends");
    }
    assert!(arrived, "the late heartbeat was applied, after the lease");
    locks.faults.set(|_| Fault::Deliver);
    let again = within(15_000, locks.acquire("job")).await.unwrap();
    assert_eq!(again.fencing_token().unwrap(), 2, "a new acquisition, with a new token");
    assert!(!lock.is_valid());
}

/// Another client holds the lock when the late heartbeats arrive. They are refused, because the record has a newer
/// version.
#[tokio::test(start_paused = true)]
async fn late_heartbeats_do_not_disturb_next_holder() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    one.faults.set(|_| slow(15_000, 1));
    let next = within(15_000, two.acquire("job")).await.unwrap();
    assert!(!lock.is_valid());
    for _ in 0..600 {
        sleep(100).await;
        assert!(next.is_valid(), "the lease has ended: {:?}", next.end_reason());
        assert!(!next.is_at_risk(), "{next:?}");
        assert!(!lock.is_valid(), "{lock:?}");
    }
    assert_eq!(next.end_reason(), None);
}

/// Counts the requests in flight below the SDK. Each takes 500 ms, which is less than the timeout of an attempt.
#[tokio::test(start_paused = true)]
async fn at_most_256_claims_are_in_flight() {
    let locks = lock_user().await;
    let in_flight = Arc::new(Mutex::new((VecDeque::new(), 0)));
    let counter = Arc::clone(&in_flight);
    locks.faults.set(move |_| {
        let mut in_flight = counter.lock().unwrap();
        let now = Instant::now();
        // A request that ends at this moment has freed its permit.
        while in_flight.0.front().is_some_and(|sent: &Instant| now.duration_since(*sent) >= millis(500)) {
            in_flight.0.pop_front();
        }
        in_flight.0.push_back(now);
        in_flight.1 = in_flight.1.max(in_flight.0.len());
        slow(300, 200)
    });
    let held = hold_all(&locks, 300).await;
    assert_eq!(held.len(), 300, "all locks are acquired");
    sleep(10_000).await;
    let peak = in_flight.lock().unwrap().1;
    assert_eq!(peak, 256, "all permits are used, and not more");
    assert!(held.iter().all(Lock::is_valid));
    drop(held);
    sleep(5_000).await;
    assert!(locks.held().is_empty());
}

/// A hundred locks hang until their requests time out. The remaining permits are enough for the others.
#[tokio::test(start_paused = true)]
async fn hundred_hanging_locks_leave_permits_for_others() {
    let locks = lock_user().await;
    let held = hold_all(&locks, 300).await;
    let hangs = |key: &str| key.ends_with('1') || key.ends_with('2') || key.ends_with('3');
    locks.faults.set(move |call| if hangs(&key_of(call)) { Fault::LoseRequest } else { slow(20, 20) });
    sleep(15_000).await;
    for lock in &held {
        assert_eq!(lock.is_valid(), !hangs(lock.key().partition()), "{:?}", lock.key());
    }
}

/// Tasks that read `key` repeatedly until they are aborted. They never get a response.
fn readers(locks: &LockClient, key: &'static str, count: usize) -> Vec<JoinHandle<()>> {
    let reader = |locks: LockClient| async move {
        loop {
            assert!(locks.get(key).await.is_err());
        }
    };
    (0..count).map(|_| tokio::spawn(reader(locks.clone()))).collect()
}

/// R11: more reads hang than there are permits for them. Heartbeats have their own permits.
#[tokio::test(start_paused = true)]
async fn hanging_reads_do_not_delay_heartbeats() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|call| if call.operation == "GetItem" { Fault::LoseRequest } else { slow(20, 20) });
    let readers = readers(&locks, "job", 300);
    for _ in 0..120 {
        sleep(100).await;
        assert!(lock.remaining() >= millis(5_450) && !lock.is_at_risk(), "{:?} left", lock.remaining());
    }
    assert!(readers.iter().all(|reader| !reader.is_finished()), "the readers continue meanwhile");
    readers.iter().for_each(JoinHandle::abort);
}

/// R11: a holder reads the record to learn which of its writes was applied (R3). This read uses a permit of the
/// heartbeats.
#[tokio::test(start_paused = true)]
async fn hanging_reads_do_not_delay_holders_read() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    // When the last write was refused, and when the holder read the record.
    let times = Arc::new(Mutex::new((None, None)));
    let times_log = Arc::clone(&times);
    locks.faults.set(move |call| {
        let (refused_at, read_at) = &mut *times_log.lock().unwrap();
        match (call.operation == "GetItem", key_of(call) == "job") {
            (true, true) => {
                read_at.get_or_insert_with(Instant::now);
                slow(20, 20)
            }
            (true, false) => Fault::LoseRequest,
            // Writes are refused immediately, three times or more, until the holder has read the record.
            (false, _) if read_at.is_some() => slow(20, 20),
            (false, _) => {
                *refused_at = Some(Instant::now());
                Fault::Throttle
            }
        }
    });
    let readers = readers(&locks, "other", 800);
    sleep(30_000).await;
    assert!(lock.is_valid(), "the lease has ended: {:?}", lock.end_reason());
    assert!(!lock.is_at_risk(), "{lock:?}");
    let (Some(refused_at), Some(read_at)) = *times.lock().unwrap() else { panic!("the holder must read the record") };
    println!("the holder read {:?} after the last refusal", read_at.duration_since(refused_at));
    assert!(read_at.duration_since(refused_at) < millis(400), "{:?}", read_at.duration_since(refused_at));
    readers.iter().for_each(JoinHandle::abort);
}

/// R7: more heartbeats wait than there are permits, until their leases have expired. Those are not sent any more, so
/// that the permits go to heartbeats that can still renew.
#[tokio::test(start_paused = true)]
async fn heartbeat_is_not_sent_after_lease_expiry() {
    const LOCKS: usize = 1_200;
    let locks = lock_user().await;
    let held = hold_all(&locks, LOCKS).await;
    sleep(10_000).await;
    // When each heartbeat was first sent. The SDK may repeat it within the timeout.
    let sent = Arc::new(Mutex::new(BTreeMap::new()));
    let sent_log = Arc::clone(&sent);
    locks.faults.set(move |call| {
        if let Some(version) = value(call, ":version") {
            sent_log.lock().unwrap().entry(version.to_string()).or_insert((key_of(call), Instant::now()));
        }
        Fault::LoseRequest
    });
    let now = Instant::now();
    let deadlines: BTreeMap<_, _> =
        held.iter().map(|lock| (lock.key().partition().to_owned(), now + lock.remaining())).collect();
    sleep(30_000).await;
    let sent = sent.lock().unwrap();
    assert!(sent.len() >= LOCKS && held.iter().all(|lock| !lock.is_valid()), "{} heartbeats", sent.len());
    for (key, at) in sent.values() {
        assert!(*at < deadlines[key], "{key} was sent {:?} too late", at.duration_since(deadlines[key]));
    }
}

/// R11: by default, the SDK shares one retry budget among all clients of a process. An outage of one table would then
/// stop the retries for all other tables.
#[tokio::test(start_paused = true)]
async fn clients_do_not_share_a_retry_budget() {
    let [one, two] = lock_user().pair().await;
    let lock = two.acquire("job").await.unwrap();
    one.faults.set(|_| Fault::ServerError);
    let from = one.faults.calls().len();
    for _ in 0..200 {
        assert!(one.get("job").await.is_err());
    }
    let retries = one.faults.calls().len() - from - 200;
    assert!((20..150).contains(&retries), "{retries} retries of 200 requests: the client's own budget is used up");
    let mut first = true;
    two.faults.set(move |_| if std::mem::take(&mut first) { Fault::ServerError } else { Fault::Deliver });
    let from = two.faults.calls().len();
    lock.heartbeat().await.unwrap();
    assert_eq!(two.faults.calls().len() - from, 2, "the SDK has retried the heartbeat");
}

/// An unanswered read is followed by further reads in parallel, so 150 followers make many hundreds of attempts.
#[tokio::test(start_paused = true)]
async fn unanswered_follower_reads_do_not_displace_heartbeats() {
    const FOLLOWERS: usize = 150;
    let [locks, other] = lock_user().pair().await;
    let _others_locks = hold_all(&other, FOLLOWERS).await;
    let lock = locks.acquire("mine").await.unwrap();
    locks.faults.set(|call| if key_of(call) == "mine" { slow(750, 750) } else { Fault::LoseRequest });
    let mut waiting = tokio::task::JoinSet::new();
    for index in 0..FOLLOWERS {
        let locks = locks.clone();
        waiting.spawn(async move { locks.acquire(format!("job-{index}")).await.map(drop) });
        sleep(50).await;
    }
    for _ in 0..200 {
        sleep(100).await;
        assert!(lock.is_valid(), "a latency below {:?} must not cost a lease", Timing::default().max_latency());
    }
    waiting.shutdown().await;
}

/// The keeper is delayed past the end of a lease whose heartbeat has no response. A timer in the past must not make its
/// task spin: simulated time would stand still, and real time would use a whole processor.
#[test]
fn late_timer_does_not_cause_busy_loop() {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let valid = simulated(1, |_| async {
            let locks = lock_user().await;
            let lock = locks.acquire("job").await.unwrap();
            locks.faults.set(|_| Fault::LoseRequest);
            while lock.remaining() > millis(500) {
                sleep(10).await;
            }
            tokio::time::advance(millis(700)).await;
            sleep(5_000).await;
            lock.is_valid()
        });
        sender.send(valid).unwrap();
    });
    assert_eq!(receiver.recv_timeout(Duration::from_secs(20)), Ok(false), "the task spins, so time stands still");
}
