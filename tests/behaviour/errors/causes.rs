//! Errors name their cause.

use std::io::ErrorKind::TimedOut;

use aws_sdk_dynamodb::Client;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, ErrorKind, Fenced, FencingTokens, LockClient};
use futures::StreamExt;
use serde_json::json;

use crate::fixture::{admin, candidate, fence_record, lock_user, table};
use crate::support::{delete, key_of, kind, millis, number, put, record, sleep, slow, text};

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn wait_for_expired_lock_ends_with_error_of_its_claims() {
    for wait in (8_000..12_000).step_by(700) {
        for is_fence_throttled in [false, true] {
            let locks = lock_user().with(fence_record).await;
            put(&locks.engine, &record("v1", "2s")).await;
            locks.faults.set(move |call| {
                let is_hit = if is_fence_throttled { key_of(call) != "job" } else { call.operation == "UpdateItem" };
                if is_hit { Fault::Throttle } else { Fault::Deliver }
            });
            assert_eq!(kind(locks.acquire("job").wait_up_to(millis(wait)).await), ErrorKind::Throttled, "{wait} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_paused_lock_names_the_pause() {
    let locks = lock_user().await;
    put(&locks.engine, &[record("v1", "2s"), vec![("electionPause", text("1"))]].concat()).await;
    let error = locks.acquire("job").wait_up_to(millis(5_000)).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Timeout && error.to_string().contains("paused"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn lost_fence_record_is_no_deposition() {
    let locks = candidate().with(fence_record).await;
    let elector = Elector::builder(&locks, "job").build().unwrap();
    elector.campaign().await.unwrap().resign().await;
    let leadership = elector.campaign().await.unwrap();
    let transact = async || leadership.fence().transact(locks.engine.client().transact_write_items()).await;
    for is_deleted in [true, false] {
        if is_deleted {
            delete(&locks.engine, "job#fence").await;
        } else {
            put(&locks.engine, &[("key", text("job#fence")), ("fencingToken", number(1))]).await;
        }
        assert_eq!(kind(transact().await), ErrorKind::FencingUnavailable);
        assert!(elector.health().problems.concat().contains("restore_fence"), "{:?}", elector.health());
        assert!(leadership.restore_fence().await.unwrap());
        assert!(elector.health().is_ready, "{:?}", elector.health());
        assert!(matches!(transact().await, Ok(Fenced::Applied(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_transaction_is_sorted_by_reason() {
    let locks = candidate().with(fence_record).await;
    let fence = Elector::builder(&locks, "job").build().unwrap().campaign().await.unwrap().fence();
    for (codes, expected) in [
        (["None", "ThrottlingError"], ErrorKind::Throttled),
        (["None", "ProvisionedThroughputExceeded"], ErrorKind::Throttled),
        (["None", "TransactionConflict"], ErrorKind::Throttled),
        (["ThrottlingError", "ValidationError"], ErrorKind::InvalidInput),
        (["None", "ItemCollectionSizeLimitExceeded"], ErrorKind::InvalidInput),
        (["None", "SomethingNew"], ErrorKind::Unavailable),
    ] {
        let reasons = codes.map(|code| json!({ "Code": code }));
        let body = json!({ "__type": "TransactionCanceledException", "CancellationReasons": reasons }).to_string();
        let faults = Faults::script(move |_| Fault::Respond { status: 400, body: body.clone() });
        let error = fence.transact(locks.engine.client_with_faults(&faults).transact_write_items()).await.unwrap_err();
        assert!(error.kind() == expected && error.to_string().contains(codes[1]), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn own_endpoint_without_region_is_invalid_input() {
    let config = aws_sdk_dynamodb::Config::builder()
        .behavior_version_latest()
        .credentials_provider(aws_credential_types::Credentials::new("test", "test", None, None, "test"))
        .endpoint_url("http://embedded.invalid")
        .http_client(table().await.client().config().http_client().unwrap())
        .build();
    let settings = LockClient::builder(&Client::from_conf(config), "locks").share_http_client(true).simulated(1);
    let checked = settings.table().unwrap().check().await.unwrap_err();
    assert!(checked.kind() == ErrorKind::InvalidInput && checked.to_string().contains("no Region"), "{checked:?}");
    assert_eq!(kind(settings.build().await), ErrorKind::InvalidInput);
}

#[tokio::test(start_paused = true)]
async fn free_lock_is_not_reported_as_held() {
    let locks = lock_user().with(fence_record).await;
    locks.faults.set(|call| if key_of(call) == "job#fence" { Fault::LoseRequest } else { Fault::Deliver });
    assert_eq!(kind(locks.acquire("job").wait_up_to(millis(3_000)).await), ErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn wait_that_ends_with_a_release_does_not_report_a_holder() {
    for wait in [0, 5] {
        let [one, two] = lock_user().pair().await;
        let lock = one.acquire("job").await.unwrap();
        let release = async {
            sleep(10).await;
            lock.release().await.unwrap();
        };
        let waited = two.acquire("job").take_over_if_dead().wait_up_to(millis(wait)).into_future();
        let error = tokio::join!(waited, release).0.unwrap_err();
        assert!(error.kind() == ErrorKind::Timeout && error.to_string().contains("released"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_lock_of_the_same_client_says_so() {
    let locks = lock_user().await;
    let _lock = locks.acquire("job").await.unwrap();
    let error = locks.acquire("job").wait_up_to(millis(100)).await.unwrap_err();
    assert!(error.to_string().contains("held by this client"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn wait_that_is_too_short_for_a_takeover_says_so() {
    let [one, two] = lock_user().pair().await;
    let _lock = one.acquire("job").await.unwrap();
    let wait = |time| two.acquire("job").wait_up_to(millis(time));
    for (wait, is_advised) in
        [(wait(0), true), (wait(5_000), true), (wait(15_000), false), (wait(0).take_over_if_dead(), false)]
    {
        let error = wait.await.unwrap_err().to_string();
        assert!(error.contains("still held") && error.contains("take_over_if_dead") == is_advised, "{error}");
    }
}

/// A nearer client takes and releases the lock while each request is on its way, so no response shows the lock held.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn wait_that_loses_every_race_is_a_timeout() {
    for tokens in [FencingTokens::LockRecord, FencingTokens::FenceRecord] {
        for wait in (150..200).step_by(7).chain([500]) {
            let rival = lock_user().with(|settings| settings.fencing_tokens(tokens)).await;
            let locks = rival.peer(2).with(|settings| settings.fencing_tokens(tokens)).await;
            locks.faults.set(|_| slow(10, 10));
            let take_turns = async {
                loop {
                    rival.try_acquire("job").await.unwrap().unwrap().release().await.unwrap();
                    sleep(7).await;
                }
            };
            let error = tokio::select! { biased;
                never = take_turns => never,
                waited = locks.acquire("job").wait_up_to(millis(wait)).into_future() => waited.unwrap_err(),
            };
            assert_eq!(error.kind(), ErrorKind::Timeout, "{tokens:?}, {wait} ms: {error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn request_without_a_response_has_a_source() {
    let locks = admin().await;
    locks.faults.set(|_| Fault::LoseRequest);
    let errors = [
        locks.get("job").await.unwrap_err(),
        locks.past_terms("job").await.unwrap_err(),
        locks.list().next().await.unwrap().unwrap_err(),
        locks.force_release("job").await.unwrap_err(),
    ];
    for error in errors {
        let source = std::error::Error::source(&error).and_then(|source| source.downcast_ref::<std::io::Error>());
        assert_eq!((error.kind(), source.map(std::io::Error::kind)), (ErrorKind::Unavailable, Some(TimedOut)));
    }
}
