//! A new client with little time to wait gets the lock of a dead holder, and only of a dead one.

use dynamo_elector::testing::Fault;
use dynamo_elector::{ErrorKind, Lock, LockClient};
use tokio::time::Instant;

use crate::fixture::{TestClient, fence_record, lock_user};
use crate::support::{claims, kind, millis, sleep, slow, within};

async fn dead_holder() -> TestClient {
    let dead = lock_user().await;
    let _lock = dead.acquire("job").await.unwrap();
    dead.faults.set(|_| Fault::LoseRequest);
    dead
}

async fn try_once(locks: &LockClient) -> Option<Lock> {
    locks.acquire("job").take_over_if_dead().try_now().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn short_wait_takes_over_after_one_lease() {
    // The last two end during the claim and the seal.
    for wait in [0, 5_000, 10_000, 10_100, 10_140] {
        let next = dead_holder().await.peer(2).with(fence_record).await;
        next.faults.set(|_| slow(20, 20));
        let start = Instant::now();
        let lock = within(10_300, next.acquire("job").take_over_if_dead().wait_up_to(millis(wait))).await.unwrap();
        assert!(start.elapsed() >= millis(10_000) && lock.fencing_token().unwrap() == 2, "{wait} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn try_gives_up_at_heartbeat_or_release() {
    let [one, two] = lock_user().pair().await;
    let lock = within(1, try_once(&one)).await.unwrap();
    assert!(within(3_500, try_once(&two)).await.is_none());
    let waited = within(5_001, two.acquire("job").take_over_if_dead().wait_up_to(millis(5_000))).await;
    assert_eq!(kind(waited), ErrorKind::Timeout);
    let release = async {
        sleep(1).await;
        lock.release().await.unwrap();
    };
    assert!(tokio::join!(within(3_500, try_once(&two)), release).0.is_none());
    assert!(within(1, try_once(&two)).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn one_of_two_tries_takes_over_however_short_its_work() {
    let dead = dead_holder().await;
    let (one, two) = (dead.peer(2).await, dead.peer(3).await);
    two.faults.set(|_| slow(5, 5));
    let runs = async |locks: &LockClient| try_once(locks).await.is_some();
    assert_eq!(tokio::join!(runs(&one), runs(&two)), (true, false));
}

#[tokio::test(start_paused = true)]
async fn takeover_that_fails_is_an_error() {
    for (fault, expected) in [(Fault::Throttle, ErrorKind::Throttled), (Fault::ServerError, ErrorKind::Unavailable)] {
        let next = dead_holder().await.peer(2).await;
        next.faults.set(move |call| if claims(call) { fault.clone() } else { Fault::Deliver });
        assert_eq!(kind(within(18_100, next.acquire("job").take_over_if_dead().try_now()).await), expected);
    }
}
