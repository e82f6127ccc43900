//! Writes with an unknown result, and writes that must not happen.

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind, ReleaseOutcome};
use tokio::time::{Instant, sleep, timeout};

use super::{LEASE, assert_counts_from, delete, millis, on_updates, releases, seconds};
use crate::fixture::{TestClient, lock_user};
use crate::operations;

/// Go: a heartbeat was applied although it failed, and is repeated with the same version. The holder counts from the
/// second send and followers count from the first, so there are two holders.
#[tokio::test(start_paused = true)]
async fn deadline_counts_from_first_send_of_heartbeat() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    // Repeated by the SDK.
    on_updates(&one.faults, |update| if update == 1 { Fault::LoseResponse } else { Fault::Deliver });
    let sent = Instant::now();
    lock.heartbeat().await.unwrap();
    assert!(sent.elapsed() >= millis(1_000), "the heartbeat must be sent twice");
    assert_counts_from(&lock, sent);

    // Several writes fail, and a read shows that one was applied. Then the connection is lost.
    let waiting = tokio::spawn(two.acquire("job").into_future());
    sleep(millis(200)).await;
    let (mut updates, mut reads) = (0, 0);
    one.faults.set(move |call| {
        let count = if call.operation == "UpdateItem" { &mut updates } else { &mut reads };
        *count += 1;
        match (call.operation.as_str(), *count) {
            ("UpdateItem", 1) => Fault::LoseResponse,
            ("UpdateItem", _) if reads == 0 => Fault::ServerError,
            ("GetItem", 1) => Fault::Deliver,
            _ => Fault::LoseRequest,
        }
    });
    let (from, sent) = (one.faults.calls().len(), Instant::now());
    assert_eq!(lock.heartbeat().await.unwrap_err().kind(), ErrorKind::Unavailable);
    while !operations(&one.faults, from).contains(&"GetItem".into()) {
        assert!(lock.is_valid(), "the lock ended before the read");
        sleep(millis(10)).await;
    }
    sleep(millis(5)).await;
    assert_counts_from(&lock, sent);
    let next = waiting.await.unwrap().unwrap();
    assert!(!lock.is_valid() && lock.token().is_cancelled() && next.is_valid());
    assert!(sent.elapsed() >= LEASE && sent.elapsed() < LEASE + millis(1_100), "{:?}", sent.elapsed());
}

/// Go, Java: a heartbeat was applied although it failed, so the next one fails because of its own version. The lock is
/// lost, and its record blocks all clients for a lease.
#[tokio::test(start_paused = true)]
async fn heartbeat_applied_without_response_is_no_loss() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").await.unwrap();
    for round in 0..50 {
        // The whole operation fails, with all retries of the SDK.
        one.faults.set(|_| Fault::LoseResponse);
        assert!(crate::support::drop_after(2_001, lock.heartbeat()).await.is_none() && lock.is_at_risk());
        one.faults.set(|_| Fault::Deliver);
        lock.heartbeat().await.unwrap();
        assert!(lock.is_valid() && !lock.token().is_cancelled(), "round {round}: {:?}", lock.end_reason());
    }
    one.faults.set(|_| Fault::LoseResponse);
    assert!(crate::support::drop_after(2_001, lock.heartbeat()).await.is_none() && lock.is_at_risk());
    one.faults.set(|_| Fault::Deliver);
    assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Released);
    assert!(two.try_acquire("job").await.unwrap().is_some(), "the lock is free without waiting for the lease");
}

/// Go: the acquiring write is applied although it fails. The client finds the lock held by itself, and waits for a
/// lease.
#[tokio::test(start_paused = true)]
async fn claim_applied_without_response_does_not_block_client() {
    // One attempt, and a whole operation.
    for lost in [1, 2] {
        let locks = lock_user().await;
        on_updates(&locks.faults, move |update| if update <= lost { Fault::LoseResponse } else { Fault::Deliver });
        let start = Instant::now();
        let lock = locks.acquire("job").await.unwrap();
        assert!(start.elapsed() < millis(2_500), "{lost} responses lost: {:?}", start.elapsed());
        assert!(lock.is_valid());
        assert_eq!(lock.fencing_token().unwrap(), 1, "there is one acquisition only");
    }
}

/// Go, Java: a heartbeat was applied although it failed. The release then uses an old version, so it fails, and the
/// record stays held.
#[tokio::test(start_paused = true)]
async fn release_succeeds_after_heartbeat_without_response() {
    // While the heartbeat is in flight, and after it has failed.
    for wait in [500, 2_010] {
        let [one, two] = lock_user().pair().await;
        let lock = one.acquire("job").await.unwrap();
        one.faults.set(|call| if releases(call) { Fault::Deliver } else { Fault::LoseResponse });
        let _ = timeout(millis(wait), lock.heartbeat().into_future()).await;
        assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Released, "after {wait} ms");
        assert!(two.try_acquire("job").await.unwrap().is_some(), "after {wait} ms");
    }
}

async fn pair(deletes: bool) -> (TestClient, TestClient) {
    let one = lock_user().with(|settings| settings.delete_on_release(deletes)).await;
    let two = one.peer(2).with(|settings| settings.delete_on_release(deletes)).await;
    (one, two)
}

/// Vault: unlocking deletes any record. A leader that unlocks late deletes the next leader's lock, and so on.
#[tokio::test(start_paused = true)]
async fn late_release_does_not_affect_next_holder() {
    for deletes in [false, true] {
        let (one, two) = pair(deletes).await;
        let lock = one.acquire("job").await.unwrap();
        let start = Instant::now();
        // The release is sent at the deadline and takes 15 s to arrive.
        let late = Fault::Delay { request: seconds(15), response: millis(0) };
        one.faults.set(move |call| if releases(call) { late.clone() } else { Fault::LoseRequest });
        let waiting = tokio::spawn(two.acquire("job").into_future());
        lock.cancelled().await;
        assert!(!lock.is_valid());
        let release = lock.release();
        tokio::spawn(async move { release.await });
        let next = waiting.await.unwrap().unwrap();
        assert!(one.faults.calls().iter().any(|(call, _)| releases(call)), "the release is in flight");
        assert!(start.elapsed() < seconds(15));
        while start.elapsed() < seconds(60) {
            sleep(seconds(1)).await;
            assert!(next.is_valid(), "deletes: {deletes}, after {:?}: {:?}", start.elapsed(), next.end_reason());
        }
        let record = two.get("job").await.unwrap().unwrap();
        assert!(record.owner() == "node-2" && !record.is_released());
    }
}

/// Vault: a renewal overwrites any record, and recreates one that a step-down has deleted.
#[tokio::test(start_paused = true)]
async fn renewal_does_not_recreate_deleted_record() {
    for deletes in [false, true] {
        let (one, two) = pair(deletes).await;
        let lock = one.acquire("job").await.unwrap();
        delete(&one.engine, "job").await;
        assert_eq!(lock.heartbeat().await.unwrap_err().kind(), ErrorKind::NotHeld);
        assert_eq!(lock.end_reason(), Some(EndReason::RecordGone));
        assert!(!lock.is_valid() && lock.token().is_cancelled());
        drop(lock);
        sleep(seconds(30)).await;
        assert!(two.get("job").await.unwrap().is_none(), "deletes: {deletes}");
        let is_write =
            |call: &dynamo_elector::testing::Call| matches!(call.operation.as_str(), "UpdateItem" | "DeleteItem");
        let calls = one.faults.calls();
        let mut bodies = calls.iter().filter(|(call, _)| is_write(call)).map(|(call, _)| &call.body);
        assert!(bodies.all(|body| body.contains("\"ConditionExpression\":\"")), "each write has a condition");
    }
}
