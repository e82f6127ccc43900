//! A client of many locks: claims of new keys, and the times of heartbeats.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind, Lock, LockClient, Timing};
use futures::future::join_all;
use tokio::time::Instant;

use crate::default_timing::{LEASE, TICK, VALIDITY};
use crate::fixture::{TestClient, lock_user};
use crate::support::{kind, millis, put, record, refusal, since, sleep, within};
use crate::telemetry::documented::scrape::{Scrape, recorder};

async fn hold(locks: &TestClient, count: usize) -> Vec<Lock> {
    let mut held = Vec::new();
    for number in 0..count {
        held.push(locks.acquire(format!("order-{number}")).await.unwrap());
    }
    held
}

/// The requests of one try, and whether it got the lock.
async fn try_for(locks: &TestClient, key: &str) -> (String, bool) {
    let from = locks.faults.calls().len();
    let lock = locks.try_acquire(key).await.unwrap();
    let calls: Vec<_> = since(&locks.faults, from).into_iter().map(|call| call.operation).collect();
    let won = lock.is_some();
    drop(lock);
    sleep(1).await;
    (calls.join(" "), won)
}

#[tokio::test(start_paused = true)]
async fn new_keys_are_claimed_without_a_read_until_one_has_a_record() {
    let [one, other] = lock_user().pair().await;
    let theirs = other.acquire("job").await.unwrap();
    let _held = hold(&one, 31).await;
    assert_eq!(try_for(&one, "a").await, ("GetItem UpdateItem".into(), true));
    assert_eq!(try_for(&one, "b").await, ("UpdateItem".into(), true));
    assert_eq!(try_for(&one, "job").await, ("UpdateItem GetItem".into(), false));
    assert_eq!(try_for(&one, "c").await, ("GetItem UpdateItem".into(), true));
    theirs.heartbeat().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn wrong_guess_continues_the_tokens_of_a_released_record() {
    let [one, other] = lock_user().pair().await;
    other.acquire("job").data("kept").await.unwrap().release().await.unwrap();
    let _held = hold(&one, 32).await;
    let lock = within(10, one.acquire("job")).await.unwrap();
    assert_eq!((lock.fencing_token().unwrap(), lock.data()), (2, Some(b"kept".to_vec())));
}

#[tokio::test(start_paused = true)]
async fn wrong_guess_reports_a_malformed_record() {
    let locks = lock_user().await;
    put(&locks.engine, &record("v1", "soon")).await;
    let _held = hold(&locks, 32).await;
    assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::MalformedRecord);
}

#[tokio::test(start_paused = true)]
async fn throttled_claim_ends_the_guessing() {
    let locks = lock_user().await;
    let _held = hold(&locks, 32).await;
    locks.faults.set(|_| refusal("ThrottlingException", "slow down"));
    assert_eq!(kind(locks.try_acquire("a").await), ErrorKind::Throttled);
    locks.faults.set(|_| Fault::Deliver);
    assert_eq!(try_for(&locks, "b").await, ("GetItem UpdateItem".into(), true));
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn heartbeats_of_many_locks_share_wake_ups_and_stay_spread() {
    let locks = lock_user().await;
    // The simulated clock starts too near its zero for the whole jitter.
    sleep(2_000).await;
    let _held = hold(&locks, 500).await;
    let sent = Arc::new(Mutex::new(BTreeMap::<Instant, usize>::new()));
    let log = Arc::clone(&sent);
    locks.faults.set(move |_| {
        *log.lock().unwrap().entry(Instant::now()).or_default() += 1;
        Fault::Deliver
    });
    sleep(2_510).await;
    let sent = sent.lock().unwrap();
    assert_eq!(sent.values().sum::<usize>(), 500, "no heartbeat is late");
    assert!(sent.len() <= 200, "{} moments", sent.len());
    // The first 125 locks form no groups, and a few of them may fall on the tick of one.
    assert_eq!(sent.values().filter(|at_once| **at_once >= 20).count(), 375 / 20, "{:?}", sent.values());
    assert!(sent.values().all(|at_once| *at_once <= 25), "{:?}", sent.values());
}

#[tokio::test(start_paused = true)]
async fn metrics_count_every_request_of_a_busy_client() {
    let recorder = recorder();
    let _counted = metrics::set_default_local_recorder(&recorder);
    let writes = || {
        let of = |metric| Scrape::of(&recorder).at(&format!(r#"leader_election_{metric}{{op="UpdateItem"}}"#));
        ["requests_total", "capacity_units_total"].map(of)
    };
    let locks = lock_user().await;
    let mut held = hold(&locks, 200).await;
    sleep(260).await;
    assert_eq!(writes(), [200.0; 2]);
    held.clear();
    sleep(10).await;
    drop(locks);
    sleep(10).await;
    assert_eq!(writes(), [400.0; 2], "a client that ends reports the rest");
}

async fn hundred(locks: &LockClient) -> Vec<Lock> {
    let all = join_all((0..100).map(|number| locks.acquire(format!("lock-{number}")).into_future())).await;
    all.into_iter().map(Result::unwrap).collect()
}

/// Go: a few workers send the heartbeats of all locks, and each round waits for the slowest request. With round trips
/// of 100 ms on one core, 70 of 100 locks expired.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn hundred_locks_are_renewed_on_time_despite_latency() {
    let locks = lock_user().await;
    let held = hundred(&locks).await;
    let heartbeats = Arc::new(Mutex::new(vec![0_usize; 500]));
    let (counted, start) = (Arc::clone(&heartbeats), Instant::now());
    locks.faults.set(move |_| {
        let tenth = start.elapsed().as_millis() / 100;
        counted.lock().unwrap()[usize::try_from(tenth).unwrap()] += 1;
        Fault::Delay { request: millis(50), response: millis(50) }
    });
    let expected = VALIDITY - Timing::default().heartbeat() - millis(100) - TICK;
    while start.elapsed() < LEASE * 5 - millis(100) {
        sleep(50).await;
        for lock in &held {
            let (key, left) = (lock.key(), lock.remaining());
            assert!(lock.is_valid() && !lock.is_at_risk(), "{key} after {:?}", start.elapsed());
            assert!(left >= expected, "{key} has {left:?} left after {:?}: renewed late", start.elapsed());
        }
    }
    // All locks were acquired at once, but their heartbeats are spread over half an interval.
    let heartbeats = heartbeats.lock().unwrap().clone();
    let (sum, peak) = (heartbeats.iter().sum::<usize>(), heartbeats.iter().max().copied().unwrap());
    assert!((1_900..=2_100).contains(&sum), "{sum} heartbeats");
    assert!(peak <= 25, "{peak} heartbeats within 100 ms: {heartbeats:?}");
}

/// Java: one thread renews all locks in turn and waits up to 30 s for each. One hanging request loses every lock.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn hanging_lock_does_not_delay_other_renewals() {
    let locks = lock_user().await;
    let (hanging, others) = (locks.acquire("hangs").await.unwrap(), hundred(&locks).await);
    locks.faults.set(|call| {
        let response = millis(20);
        if call.body.contains("\"S\":\"hangs\"") {
            Fault::LoseRequest
        } else {
            Fault::Delay { request: response, response }
        }
    });
    let start = Instant::now();
    let expected = VALIDITY - Timing::default().heartbeat() - millis(40) - TICK;
    while start.elapsed() < LEASE * 3 {
        sleep(100).await;
        for lock in &others {
            assert!(lock.remaining() >= expected && !lock.is_at_risk(), "{} after {:?}", lock.key(), start.elapsed());
        }
    }
    assert_eq!(hanging.end_reason(), Some(EndReason::Deadline));
    assert_eq!(locks.held().len(), 100);
}
