//! Retries come neither too fast, nor do they end too soon.

use dynamo_elector::ErrorKind;
use dynamo_elector::testing::{Call, Fault};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::fixture::{fence_record, lock_user};
use crate::support::{attribute, bytes, drop_after, key_of, kind, millis, sleep, slow, value, within};

/// Refuses a write with this item. After 500 requests it answers nothing, since a loop would stop simulated time.
fn refuse(call: &Call, mut item: Value) -> Fault {
    (item["ownerName"], item["leaseDuration"]) = (json!({ "S": "other" }), json!({ "S": "10s" }));
    let body = json!({ "__type": "ConditionalCheckFailedException", "Item": item }).to_string();
    match call.operation.as_str() {
        _ if call.number > 500 => Fault::LoseRequest,
        "UpdateItem" => Fault::Respond { status: 400, body },
        _ => Fault::Deliver,
    }
}

/// Other clients take and release the lock between any two requests.
#[tokio::test(start_paused = true)]
async fn claims_that_are_refused_again_and_again_pause() {
    let locks = lock_user().await;
    locks.faults.set(|call| {
        refuse(call, json!({ "recordVersionNumber": { "S": call.number.to_string() }, "isReleased": { "S": "1" } }))
    });
    let waiting = tokio::spawn(locks.acquire("job").into_future());
    sleep(5_000).await;
    assert!(locks.faults.calls().len() < 50, "{} requests", locks.faults.calls().len());
    locks.faults.set(|_| Fault::Deliver);
    assert!(within(2_100, waiting).await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn renewals_and_releases_that_are_refused_again_and_again_pause() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();
    locks.faults.set(|call| refuse(call, json!({ "recordVersionNumber": value(call, ":known0") })));
    sleep(4_000).await;
    drop_after(2_000, lock.release()).await;
    assert!(locks.faults.calls().len() < 50, "{} requests", locks.faults.calls().len());
}

#[tokio::test(start_paused = true)]
async fn seals_that_are_refused_again_and_again_pause() {
    let locks = lock_user().with(fence_record).await;
    locks.faults.set(|call| match key_of(call).as_str() {
        "job#fence" => refuse(call, json!({ "fencingToken": { "N": call.number.to_string() } })),
        _ => Fault::Deliver,
    });
    assert!(drop_after(1_000, locks.acquire("job")).await.is_none());
    assert!(locks.faults.calls().len() < 50, "{} requests", locks.faults.calls().len());
}

#[tokio::test(start_paused = true)]
async fn requested_heartbeat_is_retried_until_the_deadline() {
    for fault in [Fault::ServerError, Fault::Throttle, Fault::ConnectError, Fault::LoseRequest] {
        for is_scheduled in [false, true] {
            let locks = lock_user().with(|settings| settings.heartbeats(is_scheduled)).await;
            let (lock, start, bad) = (locks.acquire("job").await.unwrap(), Instant::now(), fault.clone());
            locks.faults.set(move |_| if start.elapsed() < millis(5_000) { bad.clone() } else { Fault::Deliver });
            lock.heartbeat().data("new").await.unwrap();
            assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("new")), "{fault:?}");
            locks.faults.set(|_| Fault::Throttle);
            assert_eq!(kind(within(8_001, lock.heartbeat()).await), ErrorKind::Throttled, "{fault:?}");
            assert!(!lock.is_valid(), "{fault:?}: it gave up before the deadline");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn requested_heartbeat_is_retried_after_an_older_one_succeeds() {
    for delay in (100..2_000).step_by(100) {
        let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
        let (lock, start) = (locks.acquire("job").await.unwrap(), Instant::now());
        locks.faults.set(move |_| slow(0, delay));
        drop_after(1, lock.heartbeat()).await;
        locks.faults.set(move |_| if start.elapsed() <= millis(delay) { Fault::Throttle } else { Fault::Deliver });
        within(4_000, lock.heartbeat()).await.unwrap();
    }
}
