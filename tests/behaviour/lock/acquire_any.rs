//! `acquire_any`: one lock out of several.

use std::cell::{Cell, RefCell};
use std::future::IntoFuture;

use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Acquire, ErrorKind, LockClient};
use dynamo_elector_rig::exclusion::{Hold, assert_exclusive};
use futures::FutureExt;
use futures::future::join_all;
use tokio::time::Instant;

use crate::fixture::{TestClient, fence_record, lock_user};
use crate::support::{claims, drop_after, key_of, kind, millis, put, simulated, sleep, slow, text, within};

fn keys(number: usize) -> Vec<String> {
    (0..number).map(|slot| format!("export/{slot}")).collect()
}

fn count(clients: &[TestClient], operation: &str) -> usize {
    clients.iter().flat_map(|client| client.faults.calls()).filter(|(call, _)| call.operation == operation).count()
}

/// The callers share 120 turns of a second at eight slots, with a round trip of 20 ms. Returns writes and reads.
async fn share_turns(seed: u64, clients: u64, callers_each: usize) -> (usize, usize) {
    let mut all = vec![lock_user().seed(seed * 100).await];
    for number in 1..clients {
        let peer = all[0].peer(seed * 100 + number).await;
        all.push(peer);
    }
    all.iter().for_each(|client| client.faults.set(|_| slow(10, 10)));
    let (start, holds, holders, most) = (Instant::now(), RefCell::new(Vec::new()), Cell::new(0), Cell::new(0));
    let now = || u64::try_from(start.elapsed().as_micros()).unwrap();
    let caller = async |locks: &LockClient| {
        for _ in 0..5 {
            let lock = locks.acquire_any(keys(8)).await.unwrap();
            holders.set(holders.get() + 1);
            most.set(most.get().max(holders.get()));
            let from = now();
            sleep(1_000).await;
            holders.set(holders.get() - 1);
            let token = lock.fencing_token().ok();
            holds.borrow_mut().push(Hold { holder: lock.key().to_string(), token, from, until: now() });
            lock.release().await.unwrap();
        }
    };
    // Eight slots serve the turns in 15 s at best.
    within(21_000, join_all(all.iter().flat_map(|client| (0..callers_each).map(|_| caller(client))))).await;
    assert_eq!((most.get(), holds.borrow().len()), (8, 120));
    for key in keys(8) {
        assert_exclusive(&holds.borrow().iter().filter(|hold| hold.holder == key).cloned().collect::<Vec<_>>());
    }
    (count(&all, "UpdateItem"), count(&all, "GetItem"))
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn callers_keep_all_slots_busy_within_a_budget_of_requests() {
    for (seed, clients, callers_each) in [(1, 24, 1), (2, 24, 1), (3, 24, 1), (4, 3, 8), (5, 1, 24)] {
        let (writes, reads) = simulated(seed, |seed| share_turns(seed, clients, callers_each));
        println!("{clients} clients: {writes} writes, {reads} reads");
        assert!(writes <= 500 && reads <= 3_500, "{clients} clients: {writes} writes, {reads} reads");
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_many_free_slots_is_claimed_at_random() {
    let (first, mut chosen) = (lock_user().await, std::collections::BTreeSet::new());
    for seed in 2..8 {
        let locks = first.peer(seed).await;
        locks.faults.set(|_| slow(10, 10));
        let lock = locks.acquire_any(keys(64)).await.unwrap();
        sleep(500).await;
        assert_eq!(locks.faults.calls().iter().filter(|(call, _)| claims(call)).count(), 1);
        chosen.insert(lock.key().clone());
        lock.release().await.unwrap();
    }
    assert!(chosen.len() > 3, "{chosen:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn try_takes_over_the_only_dead_slot_after_one_lease() {
    for slots in [1, 2, 8, 64] {
        let [living, dead] = lock_user().pair().await;
        let mut held = vec![dead.acquire("export/0").await.unwrap()];
        dead.faults.set(|_| Fault::LoseRequest);
        for key in &keys(slots)[1..] {
            held.push(living.acquire(key.as_str()).await.unwrap());
        }
        let next = living.peer(3).await;
        next.faults.set(|_| slow(10, 10));
        let start = Instant::now();
        let lock = within(10_200, next.acquire_any(keys(slots)).take_over_if_dead().try_now()).await.unwrap().unwrap();
        println!("{slots} slots: {:?}", start.elapsed());
        assert!(lock.key().partition() == "export/0" && start.elapsed() >= millis(10_000));
        // Now all holders live.
        let last = living.peer(4).await;
        assert!(within(3_600, last.acquire_any(keys(slots)).take_over_if_dead().try_now()).await.unwrap().is_none());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn drop_at_any_await_leaves_nothing_held() {
    for (is_sealed, after) in
        [false, true].into_iter().flat_map(|sealed| (0..130).step_by(5).map(move |ms| (sealed, ms)))
    {
        let settings = |settings| if is_sealed { fence_record(settings) } else { settings };
        let locks = lock_user().with(settings).await;
        let rival = locks.peer(2).with(settings).await;
        [&locks, &rival].iter().for_each(|client| client.faults.set(|_| slow(10, 10)));
        drop(tokio::join!(
            drop_after(after, locks.acquire_any(keys(3))),
            drop_after(after, rival.acquire_any(keys(3)))
        ));
        sleep(500).await;
        assert!(locks.held().is_empty());
        for key in keys(3) {
            let record = locks.get(key.as_str()).await.unwrap();
            assert!(record.is_none_or(|record| record.is_released()), "{key} after {after} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn try_finds_the_last_free_slot_although_it_loses_races() {
    let first = lock_user().await;
    let mut clients = Vec::new();
    for seed in 2..11 {
        clients.push(first.peer(seed).await);
    }
    clients.iter().for_each(|client| client.faults.set(|_| slow(10, 10)));
    let tried = join_all(clients.iter().map(|client| client.acquire_any(keys(8)).try_now())).await;
    assert_eq!(tried.iter().filter(|lock| lock.as_ref().unwrap().is_some()).count(), 8);
}

#[tokio::test(start_paused = true)]
async fn unusable_slot_is_left_out_until_no_other_is_left() {
    let locks = lock_user().await;
    for key in ["export/0", "export/1"] {
        put(&locks.engine, &[("key", text(key)), ("ownerName", text("no lease"))]).await;
    }
    assert_eq!(kind(within(100, locks.acquire_any(keys(2))).await), ErrorKind::MalformedRecord);
    let lock = within(100, locks.acquire_any(keys(3))).await.unwrap();
    assert_eq!(lock.key().partition(), "export/2");
    assert_eq!(kind(locks.acquire_any(keys(3)).wait_up_to(millis(500)).await), ErrorKind::Timeout);
}

#[tokio::test(start_paused = true)]
async fn failing_store_is_an_error_and_not_a_busy_slot() {
    for (fault, expected) in [(Fault::Throttle, ErrorKind::Throttled), (Fault::LoseRequest, ErrorKind::Unavailable)] {
        let locks = lock_user().await;
        locks.faults.set(move |call| if claims(call) { fault.clone() } else { Fault::Deliver });
        assert_eq!(kind(within(4_500, locks.acquire_any(keys(8)).try_now()).await), expected);
    }
    // A slot whose partition stays throttled keeps nobody from the others.
    let locks = lock_user().await;
    locks.faults.set(|call| if claims(call) && key_of(call) != "export/5" { Fault::Throttle } else { Fault::Deliver });
    assert_eq!(within(2_000, locks.acquire_any(keys(8))).await.unwrap().key().partition(), "export/5");
}

#[tokio::test(start_paused = true)]
async fn wrong_keys_are_refused_before_any_request() {
    let locks = lock_user().await;
    let before = locks.faults.calls().len();
    for keys in [keys(0), keys(65), vec!["a".into(), "b".into(), "a".into()], vec!["a".into(), String::new()]] {
        assert_eq!(kind(locks.acquire_any(keys).await), ErrorKind::InvalidInput);
    }
    assert_eq!(kind(locks.acquire_any((0..).map(|n: u64| n.to_string())).try_now().await), ErrorKind::InvalidInput);
    assert_eq!(locks.faults.calls().len(), before);
}

#[tokio::test(start_paused = true)]
async fn timeout_names_a_holder() {
    let [one, two] = lock_user().pair().await;
    let _held = (one.acquire("export/0").await.unwrap(), one.acquire("export/1").await.unwrap());
    for (locks, slots, wait) in [(&two, 1, 0), (&two, 2, 0), (&two, 2, 500), (&one, 1, 500)] {
        let error = locks.acquire_any(keys(slots)).wait_up_to(millis(wait)).await.unwrap_err();
        assert_eq!((error.kind(), error.holder()), (ErrorKind::Timeout, Some("node-1")), "{error}");
        assert_eq!(error.to_string().starts_with("none of 2 locks was free"), slots == 2, "{error}");
    }
}

/// Callers loop for `length` milliseconds, with work of 200 ms. Returns their runs.
async fn runs(callers: usize, length: u64, acquire: impl Fn(usize) -> Acquire) -> u32 {
    let runs = Cell::new(0);
    let caller = async |number| {
        loop {
            acquire(number).run(async |_| sleep(200).map(Ok).await).await.unwrap();
            runs.set(runs.get() + 1);
        }
    };
    drop_after(length, join_all((0..callers).map(caller))).await;
    runs.get()
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn sick_key_stops_no_other() {
    for (fault, callers) in [
        (Fault::LoseRequest, 4),
        (Fault::ServerError, 4),
        (Fault::Throttle, 4),
        (Fault::LoseRequest, 1),
        (Fault::ServerError, 12),
    ] {
        let (locks, injected) = (lock_user().await, fault.clone());
        let is_sick = |call: &Call| call.operation == "UpdateItem" && key_of(call) == "export/3";
        locks.faults.set(move |call| if is_sick(call) { injected.clone() } else { slow(10, 10) });
        let plain_wait = async {
            sleep(15_000).await;
            drop(locks.acquire("export/5").wait_up_to(millis(3_000)).await.unwrap());
        };
        let (done, ()) = tokio::join!(runs(callers, 20_000, |_| locks.acquire_any(keys(8))), plain_wait);
        // A run takes its work, a claim and a release.
        let possible = u32::try_from(callers.min(7)).unwrap() * 20_000 / 240;
        println!("{fault:?}, {callers} callers: {done} of {possible} runs");
        assert!(done * 10 >= possible * 8, "{fault:?}, {callers} callers: {done} of {possible} runs");
    }
}

#[tokio::test(start_paused = true)]
async fn try_goes_on_to_another_key_after_a_sick_one() {
    let locks = lock_user().await;
    let mut sick = None;
    locks.faults.set(move |call| {
        let is_sick = call.operation == "UpdateItem" && *sick.get_or_insert_with(|| key_of(call)) == key_of(call);
        if is_sick { Fault::LoseRequest } else { slow(10, 10) }
    });
    assert!(within(2_200, locks.acquire_any(keys(8)).try_now()).await.unwrap().is_some());
}

/// Each claim is late, so the caller sends a second one.
#[tokio::test(start_paused = true)]
async fn caller_keeps_one_lock_if_several_late_claims_succeed() {
    let locks = lock_user().await;
    locks.faults.set(|call| if claims(call) { slow(0, 3_000) } else { slow(10, 10) });
    let lock = within(3_100, locks.acquire_any(keys(4))).await.unwrap();
    sleep(4_000).await;
    for key in keys(4) {
        let is_held = locks.get(key.as_str()).await.unwrap().is_some_and(|record| !record.is_released());
        assert_eq!(is_held, key == lock.key().partition(), "{key}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn callers_of_one_client_claim_side_by_side() {
    let mut done = Vec::new();
    for has_choice in [false, true] {
        let locks = lock_user().await;
        locks.faults.set(|_| slow(25, 25));
        let acquire =
            |number| if has_choice { locks.acquire_any(keys(32)) } else { locks.acquire(format!("export/{number}")) };
        done.push(runs(32, 4_000, acquire).await);
    }
    println!("{} runs with a key each, {} with any of 32", done[0], done[1]);
    assert!(done[1] * 10 >= done[0] * 8, "{done:?}");
}

/// Only the first 16 of them have campaigns.
#[tokio::test(start_paused = true)]
async fn callers_behind_the_earliest_ones_get_true_answers_in_time() {
    let [other, locks] = lock_user().pair().await;
    let mut held = Vec::new();
    for key in keys(64) {
        held.push(other.acquire(key).await.unwrap());
    }
    locks.faults.set(|_| slow(10, 10));
    let earliest: Vec<_> = (0..16).map(|_| tokio::spawn(locks.acquire_any(keys(64)).into_future())).collect();
    sleep(500).await;
    let short_wait = || within(102, locks.acquire_any(keys(64)).wait_up_to(millis(100)));
    assert_eq!(kind(short_wait().await), ErrorKind::Timeout);
    locks.faults.set(|_| Fault::LoseRequest);
    sleep(50).await;
    assert_eq!(kind(short_wait().await), ErrorKind::Unavailable);
    locks.faults.set(|_| slow(10, 10));
    drop(held);
    within(3_000, locks.acquire_any(keys(64))).await.unwrap().release().await.unwrap();
    assert!(within(100, join_all(earliest)).await.into_iter().all(|lock| lock.unwrap().is_ok()));
}
