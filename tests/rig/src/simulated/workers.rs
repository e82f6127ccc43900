//! Workers that contend for one lock, and the requests that they send.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use dynamo_elector::LockClient;
use futures::future::join_all;
use tokio::time::Instant;

use super::caller::Caller;
use super::fixture::{TestClient, lock_user, table};
use super::support::{sleep, slow};

/// The timeout of [`loops`] in milliseconds, which is ten hours of simulated time.
const LONGEST_RUN: u64 = 36_000_000;

/// Builds `count` clients of one table. Each of their requests takes `round_trip` milliseconds.
#[track_caller]
pub fn clients(count: u64, round_trip: u64) -> impl Future<Output = Vec<TestClient>> {
    let caller = Caller::capture();
    let table = table();
    async move {
        let engine = table.await;
        let mut clients = Vec::new();
        for seed in 1..=count {
            let client = lock_user().called_from(caller).on(&engine).seed(seed).await;
            if round_trip > 0 {
                client.faults.set(move |_| slow(round_trip / 2, round_trip / 2));
            }
            clients.push(client);
        }
        clients
    }
}

/// The number of reads and the number of writes that these clients have sent so far.
pub fn requests(clients: &[TestClient]) -> (usize, usize) {
    let calls: Vec<_> = clients.iter().flat_map(|client| client.faults.calls()).collect();
    let count = |operation| calls.iter().filter(|(call, _)| call.operation == operation).count();
    (count("GetItem"), count("UpdateItem"))
}

/// Acquires the lock `job`, holds it for `hold` milliseconds and releases it. Returns the fencing token.
#[track_caller]
pub fn turn(locks: &LockClient, hold: u64) -> impl Future<Output = u64> {
    let caller = Caller::capture();
    async move {
        let lock = caller.expect(locks.acquire("job").await, "acquire the lock");
        let token = caller.expect(lock.fencing_token(), "get the fencing token");
        sleep(hold).await;
        caller.expect(lock.release().await, "release the lock");
        token
    }
}

/// Runs `workers` workers, spread evenly over the clients. Each worker repeatedly holds the lock `job` for `hold`
/// milliseconds, until all workers together have had `total` turns.
///
/// Returns the number of turns of each worker, and the elapsed time.
#[track_caller]
pub fn loops(
    clients: &[TestClient],
    workers: usize,
    hold: u64,
    total: u32,
) -> impl Future<Output = (Vec<u32>, Duration)> {
    let caller = Caller::capture();
    async move {
        let start = Instant::now();
        let turns = RefCell::new(vec![0; workers]);
        let holder = Cell::new(None);

        let work = async |worker: usize| {
            let client = &clients[worker % clients.len()];
            while turns.borrow().iter().sum::<u32>() < total {
                let lock = caller.expect(client.acquire("job").await, "acquire the lock");
                if let Some(other) = holder.replace(Some(worker)) {
                    caller.fail(format_args!("worker {worker} acquired the lock while worker {other} held it"));
                }
                turns.borrow_mut()[worker] += 1;
                sleep(hold).await;
                holder.set(None);
                caller.expect(lock.release().await, "release the lock");
            }
        };
        caller.within(LONGEST_RUN, join_all((0..workers).map(work))).await;

        (turns.take(), start.elapsed())
    }
}
