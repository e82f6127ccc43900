//! Workers that want one lock, and what they cost.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use dynamo_elector::LockClient;
use futures::future::join_all;
use tokio::time::Instant;

use super::fixture::{TestClient, lock_user, table};
use super::support::{sleep, slow, within};

/// Clients of one table, with this round trip in milliseconds.
pub async fn clients(count: u64, round_trip: u64) -> Vec<TestClient> {
    let (engine, mut clients) = (table().await, Vec::new());
    for seed in 1..=count {
        let client = lock_user().on(&engine).seed(seed).await;
        if round_trip > 0 {
            client.faults.set(move |_| slow(round_trip / 2, round_trip / 2));
        }
        clients.push(client);
    }
    clients
}

/// The reads and the writes of these clients so far.
pub fn requests(clients: &[TestClient]) -> (usize, usize) {
    let calls: Vec<_> = clients.iter().flat_map(|client| client.faults.calls()).collect();
    let count = |operation| calls.iter().filter(|(call, _)| call.operation == operation).count();
    (count("GetItem"), count("UpdateItem"))
}

/// Holds the lock for `hold` milliseconds, and returns the fencing token.
pub async fn turn(locks: &LockClient, hold: u64) -> u64 {
    let lock = locks.acquire("job").await.unwrap();
    let token = lock.fencing_token().unwrap();
    sleep(hold).await;
    lock.release().await.unwrap();
    token
}

/// Workers, spread over the clients, loop until they have had `total` turns. Returns the turns of each, and the time.
pub async fn loops(clients: &[TestClient], workers: usize, hold: u64, total: u32) -> (Vec<u32>, Duration) {
    let (start, turns, in_use) = (Instant::now(), RefCell::new(vec![0; workers]), Cell::new(false));
    let work = async |worker: usize| {
        while turns.borrow().iter().sum::<u32>() < total {
            let lock = clients[worker % clients.len()].acquire("job").await.unwrap();
            assert!(!in_use.replace(true), "two holders");
            turns.borrow_mut()[worker] += 1;
            sleep(hold).await;
            in_use.set(false);
            lock.release().await.unwrap();
        }
    };
    within(36_000_000, join_all((0..workers).map(work))).await;
    (turns.take(), start.elapsed())
}
