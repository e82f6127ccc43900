//! A client that deletes its records leaves none behind, also where a claim arrives late.

use dynamo_elector::testing::Fault;

use crate::fixture::{TestClient, lock_user};
use crate::operations;
use crate::support::{claims, drop_after, millis, raw, sleep, slow};

async fn deleting() -> TestClient {
    lock_user().with(|settings| settings.delete_on_release(true)).await
}

/// Applies `fault` to the next claim only.
fn on_first_claim(locks: &TestClient, fault: Fault) {
    let mut fault = Some(fault);
    locks.faults.set(move |call| fault.take_if(|_| claims(call)).unwrap_or(Fault::Deliver));
}

#[tokio::test(start_paused = true)]
async fn record_of_an_attempt_that_arrives_after_the_release_is_removed() {
    for (delay, gone_by) in [(1_500, 2_100), (3_000, 4_100), (8_000, 11_100), (45_000, 61_100)] {
        let locks = deleting().await;
        on_first_claim(&locks, slow(delay, 0));
        locks.acquire("job").await.unwrap().release().await.unwrap();
        sleep(delay - 990).await;
        assert!(raw(&locks.engine, "job").await.is_some(), "{delay} ms: the attempt has arrived");
        sleep(gone_by - delay).await;
        assert_eq!(raw(&locks.engine, "job").await, None, "{delay} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn record_of_an_attempt_that_arrives_after_a_refusal_is_removed() {
    let one = deleting().await;
    let two = one.peer(2).with(|settings| settings.delete_on_release(true)).await;
    let lock = two.acquire("job").await.unwrap();
    on_first_claim(&one, slow(3_000, 0));
    assert!(one.try_acquire("job").await.unwrap().is_none());
    lock.release().await.unwrap();
    sleep(5_000).await;
    assert_eq!(raw(&one.engine, "job").await, None);
}

#[tokio::test(start_paused = true)]
async fn record_of_a_cancelled_claim_is_removed() {
    for fault in [slow(50, 0), slow(3_000, 0), slow(20_000, 0), Fault::LoseRequest] {
        let locks = deleting().await;
        on_first_claim(&locks, fault.clone());
        assert!(drop_after(10, locks.acquire("job")).await.is_none());
        sleep(9_000).await;
        assert!(raw(&locks.engine, "job").await.unwrap().contains_key("isReleased"), "it refuses the claim");
        sleep(2_000).await;
        assert_eq!(raw(&locks.engine, "job").await, None, "{fault:?}");
        sleep(20_000).await;
        assert_eq!(raw(&locks.engine, "job").await, None, "{fault:?}");
    }
}

/// Nothing has told the client that there is a copy.
#[tokio::test(start_paused = true)]
async fn client_does_not_wait_for_a_copy_of_its_own_claim() {
    let locks = deleting().await;
    on_first_claim(&locks, Fault::Duplicate { after: millis(500) });
    locks.acquire("job").await.unwrap().release().await.unwrap();
    sleep(1_000).await;
    assert!(raw(&locks.engine, "job").await.is_some());
    locks.try_acquire("job").await.unwrap().expect("nobody holds it").release().await.unwrap();
    assert_eq!(raw(&locks.engine, "job").await, None);
}

#[tokio::test(start_paused = true)]
async fn record_of_the_next_holder_is_kept() {
    for is_same_client in [false, true] {
        let one = deleting().await;
        let two = one.peer(2).await;
        on_first_claim(&one, Fault::LoseRequest);
        one.acquire("job").await.unwrap().release().await.unwrap();
        let next = if is_same_client { &one } else { &two }.acquire("job").await.unwrap();
        sleep(120_000).await;
        assert!(next.is_valid(), "{:?}", next.end_reason());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn search_for_late_claims_is_bounded() {
    let locks = deleting().await;
    let reads_from = |from| operations(&locks.faults, from).iter().filter(|name| *name == "GetItem").count();
    locks.acquire("job").await.unwrap().release().await.unwrap();
    sleep(120_000).await;
    assert_eq!(reads_from(0), 0, "a claim that was answered in time has no copies");

    locks.faults.set(|call| if claims(call) { Fault::LoseRequest } else { Fault::Deliver });
    for _ in 0..300 {
        assert!(drop_after(10, locks.acquire("job")).await.is_none());
        sleep(10).await;
    }
    let from = locks.faults.calls().len();
    sleep(120_000).await;
    assert!(reads_from(from) <= 30, "{} reads", reads_from(from));
    assert_eq!(raw(&locks.engine, "job").await, None);
    let from = locks.faults.calls().len();
    sleep(120_000).await;
    assert_eq!(reads_from(from), 0);
}
