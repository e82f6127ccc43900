//! A lock that many want: who gets how many turns, how soon, and for how many requests (R13).

use std::future::IntoFuture;
use std::time::Duration;

use dynamo_elector::testing::Fault;
use futures::future::join_all;
use tokio::time::Instant;

use crate::fixture::{lock_user, table};
use crate::support::{millis, put, record, sleep, slow, text, within};
use crate::workers::{clients, loops, requests, turn};

/// `CONTENTION=full` chooses sizes that take minutes.
fn size<T>(usual: T, full: T) -> T {
    if std::env::var("CONTENTION").is_ok_and(|size| size == "full") { full } else { usual }
}

#[tokio::test(start_paused = true)]
async fn looping_workers_get_a_third_of_an_even_share() {
    let usual = [(1, 8, 10), (2, 8, 20), (8, 8, 40), (3, 80, 4)];
    for (processes, workers, each) in size(usual, [(1, 80, 100), (8, 8, 100), (8, 80, 100), (80, 80, 100)]) {
        let all = clients(processes, 20).await;
        let (turns, took) = loops(&all, workers as usize, 50, workers * each).await;
        let (fewest, most, total) = (turns.iter().min().unwrap(), turns.iter().max().unwrap(), turns.iter().sum());
        let sent = requests(&all);
        println!("{workers} workers, {processes} clients: {fewest} to {most} of {total} turns, {took:?}, {sent:?}");
        assert!(fewest * 3 >= each);
        assert!(took <= millis(120) * total, "a turn takes 90 ms with its claim and its release");
    }
}

#[tokio::test(start_paused = true)]
async fn loop_without_rivals_loses_little_time() {
    for hold in [0, 50, 3_000] {
        let all = clients(1, 20).await;
        let (_, took) = loops(&all, 1, hold, 100).await;
        let slowdown = took.div_duration_f64(millis(hold + 40) * 100);
        println!("holds of {hold} ms: {slowdown:.3} times as long, {:?}", requests(&all));
        assert!(slowdown <= 1.12);
    }
}

/// The waits of a client that now and then wants a lock, which two workers of another client take all the time.
async fn waits_beside_a_loop(hold: u64, period: Option<Duration>, count: u64) -> Vec<Duration> {
    let (all, mut waits) = (clients(2, 20).await, Vec::new());
    let visits = async {
        for visit in 0..count {
            sleep(2 * hold + 700 + 137 * visit).await;
            let (start, acquire) = (Instant::now(), all[1].acquire("job"));
            let acquire = if let Some(period) = period { acquire.refresh_every(period) } else { acquire };
            let lock = within(60_000 + 6 * hold, acquire).await.unwrap();
            waits.push(start.elapsed());
            lock.release().await.unwrap();
        }
    };
    tokio::select! { biased;
        () = visits => {}
        _ = loops(&all[..1], 2, hold, u32::MAX) => {}
    }
    println!("holds of {hold} ms, reads every {period:?}: {waits:?}");
    waits
}

#[tokio::test(start_paused = true)]
async fn looping_client_leaves_another_one_a_turn() {
    for (hold, count) in [(50, 6), (2_000, 2), (45_000, 1)] {
        let waits = waits_beside_a_loop(hold, None, count).await;
        assert!(waits.iter().all(|wait| *wait <= millis(2_200 + 6 * hold)));
    }
}

/// The Java client reads once a second, and claims what it finds free.
#[tokio::test(start_paused = true)]
async fn looping_client_does_not_starve_a_slow_poller() {
    let count = size(8, 40);
    let waits = waits_beside_a_loop(200, Some(millis(1_000)), count).await;
    assert!(waits.iter().sum::<Duration>() <= millis(15_000 * count));
}

/// A client that reads once a second needs 500 ms on average.
#[tokio::test(start_paused = true)]
async fn release_is_noticed_sooner_after_a_shorter_hold() {
    for (longest, limit) in [(2_000, 170), (30_000, 450), (65_000, 500), (100_000, 450)] {
        let (all, mut total) = (clients(2, 20).await, Duration::ZERO);
        for step in 0..64 {
            let lock = all[0].acquire("job").await.unwrap();
            let waiter = tokio::spawn(all[1].acquire("job").into_future());
            sleep(longest - longest / 149 * step).await;
            let released = Instant::now();
            drop(lock);
            let lock = waiter.await.unwrap().unwrap();
            total += released.elapsed();
            lock.release().await.unwrap();
        }
        println!("holds of nearly {longest} ms: a handoff takes {:?}", total / 64);
        assert!(total / 64 <= millis(limit));
    }
}

/// Amazon's Java client reads strongly consistently once a second, which costs as much as 480 of these reads.
#[tokio::test(start_paused = true)]
async fn waiter_of_a_long_hold_pays_less_than_the_java_client() {
    let all = clients(2, 20).await;
    let count = async {
        sleep(100).await;
        let _waiter = tokio::spawn(all[1].acquire("job").into_future());
        sleep(60_000).await;
        let (early, _) = requests(&all[1..]);
        sleep(250_000).await;
        (early, requests(&all[1..]).0 - early)
    };
    let (_, (early, late)) = tokio::join!(turn(&all[0], 311_000), count);
    println!("{early} reads in the first minute, then {late} in 100 heartbeats");
    assert!(early <= 150, "{early} reads in the first minute");
    assert!((250..=420).contains(&late), "{late} reads in 100 heartbeats");
}

#[tokio::test(start_paused = true)]
async fn many_waiting_keys_share_the_early_reads() {
    let (all, count) = (clients(1, 20).await, size(300, 10_000));
    let keys = || (0..count).map(|number| format!("job-{number}"));
    for key in keys() {
        let mut item = record("v1", "60s");
        item[0] = ("key", text(&key));
        put(&all[0].engine, &item).await;
    }
    join_all(keys().map(|key| all[0].acquire(key).wait_up_to(millis(3_000)).into_future())).await;
    let (reads, writes) = requests(&all);
    println!("{count} keys: {reads} reads in 3 s");
    assert!((2 * count..=3 * (count + 500)).contains(&reads), "{reads} reads of {count} keys");
    assert_eq!(writes, 0);
}

/// Deleted records have no tokens, which show other waiters that the lock has changed hands.
#[tokio::test(start_paused = true)]
async fn clients_take_turns_despite_deleted_records_and_faults() {
    for deletes in [true, false] {
        let (engine, mut all) = (table().await, Vec::new());
        for seed in 1..=3 {
            let client = lock_user().on(&engine).seed(seed).with(|settings| settings.delete_on_release(deletes)).await;
            let mut rng = fastrand::Rng::with_seed(seed);
            client.faults.set(move |_| match rng.u8(0..100) {
                0 => Fault::LoseRequest,
                1 => Fault::LoseResponse,
                2..10 => Fault::StaleRead,
                _ => slow(rng.u64(1..20), rng.u64(1..20)),
            });
            all.push(client);
        }
        let (turns, took) = loops(&all, 6, 50, 180).await;
        println!("deletes: {deletes}: {turns:?} in {took:?}");
        assert!(turns.iter().all(|turns| *turns >= 10));
    }
}
