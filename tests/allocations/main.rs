//! Memory that locks and leaderships need. Allocations are counted, so noise cannot fail the tests. A separate program,
//! because it replaces the allocator.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

use std::future::IntoFuture;
use std::time::Duration;

use allocation_counter::measure;
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::{Elector, Embedded, LockClient};
use futures::future::join_all;
use tokio::runtime::Runtime;

fn simulated() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap()
}

async fn client() -> LockClient {
    let engine = Embedded::in_memory().unwrap();
    LockClient::embedded(&engine, "locks").create_table().simulated(1).build().await.unwrap()
}

#[test]
fn validity_check_does_not_allocate() {
    let runtime = simulated();
    let (leadership, lock) = runtime.block_on(async {
        let locks = client().await;
        let elector = Elector::builder(&locks, "e").build().unwrap();
        (elector.campaign().await.unwrap(), locks.acquire("job").await.unwrap())
    });
    let (view, second) = (leadership.view(), Duration::from_secs(1));
    let counted = runtime.block_on(async {
        measure(|| {
            assert!(leadership.is_valid(), "the lease has ended: {:?}", leadership.end_reason());
            assert!(view.is_valid(), "the lease has ended: {:?}", view.end_reason());
            assert!(lock.is_valid(), "the lease has ended: {:?}", lock.end_reason());
            leadership.ensure(second).unwrap();
            lock.ensure(second).unwrap();
        })
    });
    assert_eq!(counted.count_total, 0, "{counted:?}");
}

/// The client, its keeper and its SDK client all run on this thread. The engine's own data is not counted, because
/// SQLite allocates it.
#[test]
fn held_lock_uses_bounded_memory() {
    const LOCKS: u64 = 1_000;
    let runtime = simulated();
    let locks = runtime.block_on(client());
    // The first lock pays for what is allocated once.
    let first = runtime.block_on(async { locks.acquire("first").await.unwrap() });
    let mut held = Vec::with_capacity(1_000);
    let counted = measure(|| {
        runtime.block_on(async {
            for number in 0..LOCKS {
                held.push(locks.acquire(format!("lock-{number}")).await.unwrap());
            }
            // Each lock renews once, and no request is in flight.
            tokio::time::sleep(Duration::from_millis(2_600)).await;
        });
    });
    // Validity is checked in simulated time, however much real time has passed.
    let _simulated = runtime.enter();
    assert!(first.is_valid(), "the lease has ended: {:?}", first.end_reason());
    for lock in &held {
        assert!(lock.is_valid(), "{lock:?} has ended: {:?}", lock.end_reason());
    }
    let each = u64::try_from(counted.bytes_current).unwrap() / LOCKS;
    println!("{each} bytes for each of {LOCKS} locks, in {} pieces", counted.count_current / 1_000);
    // Two fifths belong to the task of the lock, one fifth to its queue, and the rest to the data shared by handles and
    // client.
    assert!((500..=7_168).contains(&each), "{each} bytes for each lock");
}

/// From the keeper's timer to the processed response. Most of the allocations are made by the SDK and the embedded engine.
#[test]
fn heartbeats_do_not_accumulate_memory() {
    let runtime = simulated();
    let lock = runtime.block_on(async { client().await.acquire("job").await.unwrap() });
    let hundreds =
        |hundreds: u64| runtime.block_on(async { tokio::time::sleep(Duration::from_secs(250 * hundreds)).await });
    hundreds(1);
    let counted = measure(|| hundreds(1));
    println!("{} allocations for each of 100 heartbeats, {counted:?}", counted.count_total / 100);
    let _simulated = runtime.enter();
    assert!(lock.is_valid());
    assert!(counted.bytes_current.abs() < 16_384, "memory must not grow: {counted:?}");
    assert!(counted.count_total > 100, "allocations are counted");
}

/// The task of each shard, its handle with a loaded checkpoint, and its part of the member's state.
#[test]
fn running_shard_uses_bounded_memory() {
    const SHARDS: u32 = 1_000;
    let runtime = simulated();
    let shards = runtime.block_on(async { Shards::builder(&client().await, "g").count(SHARDS).build().unwrap() });
    let work = |shard: Shard| async move {
        let mut checkpoint = shard.checkpoint().await?;
        shard.cancelled().await;
        Ok(checkpoint.save("done").await?)
    };
    let mut run = Box::pin(shards.run(work));
    let counted = measure(|| {
        runtime.block_on(async { tokio::time::timeout(Duration::from_secs(5), &mut run).await.unwrap_err() });
    });
    assert_eq!((shards.status().running.len(), shards.status().failing.len()), (SHARDS as usize, 0));
    let each = counted.bytes_current / i64::from(SHARDS);
    println!("{each} bytes for each of {SHARDS} shards");
    assert!((300..=4_000).contains(&each), "{each} bytes for each shard");
}

#[test]
fn waiters_for_any_of_many_keys_use_bounded_memory() {
    let runtime = simulated();
    let keys = || (0..64).map(|slot| format!("export/{slot}"));
    let locks = runtime.block_on(client());
    let held = runtime.block_on(join_all(keys().map(|key| locks.acquire(key).into_future())));
    let peak = |waiters: usize| {
        let wait = |_| async { locks.acquire_any(keys()).wait_up_to(Duration::from_millis(500)).await.unwrap_err() };
        measure(|| drop(runtime.block_on(join_all((0..waiters).map(wait))))).bytes_max
    };
    let (of_500, of_1_000) = (peak(500), peak(1_000));
    println!("500 waiters: {of_500} bytes, 1,000 waiters: {of_1_000} bytes");
    assert!(held.iter().all(Result::is_ok) && of_500 <= 20_000_000, "{of_500} bytes");
    assert!(of_1_000.saturating_sub(of_500) / 500 <= 4_000, "a further waiter needs nothing for each key");
}
