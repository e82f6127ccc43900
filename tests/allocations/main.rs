//! The memory that locks, leaderships and shards need. The tests count allocations, so noise cannot fail them. They are
//! a separate binary, because the counter replaces the allocator.
//!
//! The counter sees only the calling thread. In simulated time the client, its background tasks and its SDK client all
//! run on that thread. The embedded table's data is not counted, because SQLite allocates it.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

use std::future::IntoFuture;
use std::time::Duration;

use allocation_counter::measure;
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::{Elector, Embedded, LockClient, Timing};
use dynamo_elector_rig::checks::{assert_in_range, assert_valid};
use futures::future::join_all;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

fn simulated_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap()
}

async fn client() -> LockClient {
    let engine = Embedded::in_memory().unwrap();
    LockClient::embedded(&engine, "locks").create_table().simulated(1).build().await.unwrap()
}

#[test]
fn validity_check_does_not_allocate() {
    let runtime = simulated_runtime();
    let (leadership, lock) = runtime.block_on(async {
        let locks = client().await;
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let leadership = elector.campaign().await.unwrap();
        let lock = locks.acquire("job").await.unwrap();
        (leadership, lock)
    });
    let view = leadership.view();

    let counted = runtime.block_on(async {
        measure(|| {
            assert_valid(&leadership);
            assert!(view.is_valid(), "the lease has ended: {:?}", view.end_reason());
            assert_valid(&lock);
            leadership.ensure(Duration::from_secs(1)).unwrap();
            lock.ensure(Duration::from_secs(1)).unwrap();
        })
    });

    assert_eq!(counted.count_total, 0, "{counted:?}");
}

#[test]
fn held_lock_uses_bounded_memory() {
    const LOCKS: u16 = 1_000;
    let runtime = simulated_runtime();
    let locks = runtime.block_on(client());
    // The first lock causes the allocations that a client makes only once.
    let first = runtime.block_on(async { locks.acquire("first").await.unwrap() });
    let mut held = Vec::with_capacity(LOCKS.into());

    let counted = measure(|| {
        runtime.block_on(async {
            for number in 0..LOCKS {
                held.push(locks.acquire(format!("lock-{number}")).await.unwrap());
            }
            // After this time each lock has renewed once, and no request is in flight.
            sleep(Duration::from_millis(2_600)).await;
        });
    });

    // Within the runtime's context, `is_valid` reads the simulated clock.
    let _context = runtime.enter();
    assert_valid(&first);
    for lock in &held {
        assert_valid(lock);
    }

    let bytes_per_lock = counted.bytes_current / i64::from(LOCKS);
    let allocations_per_lock = counted.count_current / i64::from(LOCKS);
    println!("{bytes_per_lock} bytes for each of {LOCKS} locks, in {allocations_per_lock} allocations");
    // The lock's task takes two fifths of this memory, and the task's queue one fifth. The rest is the data that the
    // lock's handles share with the client.
    assert_in_range("the bytes per lock", bytes_per_lock, 500..=7_168);
}

/// Counts the allocations of each heartbeat, from the timer that triggers it to the processed response. The SDK and the
/// embedded engine make most of them.
#[test]
fn heartbeats_do_not_accumulate_memory() {
    const HEARTBEATS: u32 = 100;
    let runtime = simulated_runtime();
    let lock = runtime.block_on(async { client().await.acquire("job").await.unwrap() });
    let run_heartbeats = || runtime.block_on(async { sleep(Timing::default().heartbeat() * HEARTBEATS).await });
    // The first heartbeats fill caches and buffers.
    run_heartbeats();

    let counted = measure(run_heartbeats);

    let allocations_per_heartbeat = counted.count_total / u64::from(HEARTBEATS);
    println!("{allocations_per_heartbeat} allocations for each of {HEARTBEATS} heartbeats, {counted:?}");
    let _context = runtime.enter();
    assert_valid(&lock);
    assert!(counted.bytes_current.abs() < 16_384, "the memory must not grow: {counted:?}");
    assert!(counted.count_total > HEARTBEATS.into(), "the counter must see the heartbeats: {counted:?}");
}

/// The count covers each shard's task, its handle with a loaded checkpoint, and its part of the member's state.
#[test]
fn running_shard_uses_bounded_memory() {
    const SHARDS: u32 = 1_000;
    let runtime = simulated_runtime();
    let shards = runtime.block_on(async { Shards::builder(&client().await, "g").count(SHARDS).build().unwrap() });
    let work = |shard: Shard| async move {
        let mut checkpoint = shard.checkpoint().await?;
        shard.cancelled().await;
        Ok(checkpoint.save("done").await?)
    };
    let mut run = Box::pin(shards.run(work));

    let counted = measure(|| {
        runtime.block_on(async { timeout(Duration::from_secs(5), &mut run).await.expect_err("`run` must continue") });
    });

    let status = shards.status();
    assert_eq!(status.running.len(), SHARDS as usize);
    assert!(status.failing.is_empty(), "{:?}", status.failing);
    let bytes_per_shard = counted.bytes_current / i64::from(SHARDS);
    println!("{bytes_per_shard} bytes for each of {SHARDS} shards");
    assert_in_range("the bytes per shard", bytes_per_shard, 300..=4_000);
}

/// Many tasks wait for any of 64 keys, which are all held. The memory of each additional waiter must not grow with the
/// number of keys.
#[test]
fn waiters_for_any_of_many_keys_use_bounded_memory() {
    let runtime = simulated_runtime();
    let keys = || (0..64).map(|slot| format!("export/{slot}"));
    let locks = runtime.block_on(client());
    let acquisitions = runtime.block_on(join_all(keys().map(|key| locks.acquire(key).into_future())));
    let _held: Vec<_> = acquisitions.into_iter().map(Result::unwrap).collect();

    let peak_bytes_of = |waiters: usize| {
        let wait_in_vain =
            |_| async { locks.acquire_any(keys()).wait_up_to(Duration::from_millis(500)).await.unwrap_err() };
        let counted = measure(|| {
            runtime.block_on(join_all((0..waiters).map(wait_in_vain)));
        });
        counted.bytes_max
    };
    let peak_of_500 = peak_bytes_of(500);
    let peak_of_1_000 = peak_bytes_of(1_000);

    println!("500 waiters: {peak_of_500} bytes, 1,000 waiters: {peak_of_1_000} bytes");
    assert_in_range("the bytes of 500 waiters", peak_of_500, ..=20_000_000);
    let bytes_per_further_waiter = peak_of_1_000.saturating_sub(peak_of_500) / 500;
    assert_in_range("the bytes per further waiter", bytes_per_further_waiter, ..=4_000);
}
