//! Errors name their cause.

use std::error::Error as _;
use std::io;

use aws_credential_types::Credentials;
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::Region;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, ErrorKind, Fenced, FencingTokens, LockClient};
use futures::StreamExt;
use serde_json::json;

use crate::checks::{assert_contains, assert_error, assert_lacks, assert_matches, case, is_update};
use crate::fixture::{admin, candidate, fence_record, lock_user, table};
use crate::setup::{FenceRecordLoss, new_elector, put_record};
use crate::support::{cut, key_of, kind, millis, put, record, sleep, slow, text, within};

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn wait_for_expired_lock_ends_with_error_of_its_claims() {
    #[derive(Debug)]
    enum Throttled {
        Writes,
        FenceRecord,
    }

    for wait_ms in (8_000..12_000).step_by(700) {
        for throttled in [Throttled::Writes, Throttled::FenceRecord] {
            let _case = case!(wait_ms, throttled);
            let locks = lock_user().with(fence_record).await;
            put(&locks.engine, &record("v1", "2s")).await;
            locks.faults.set(move |call| match throttled {
                Throttled::Writes if is_update(call) => Fault::Throttle,
                Throttled::FenceRecord if key_of(call) != "job" => Fault::Throttle,
                _ => Fault::Deliver,
            });

            assert_eq!(kind(locks.acquire("job").wait_up_to(millis(wait_ms)).await), ErrorKind::Throttled);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_paused_lock_names_the_pause() {
    let locks = lock_user().await;
    put_record(&locks.engine, "v1", "2s", &[("electionPause", text("1"))]).await;

    assert_error(locks.acquire("job").wait_up_to(millis(5_000)).await, ErrorKind::Timeout, "paused");
}

#[tokio::test(start_paused = true)]
async fn leader_with_lost_fence_record_is_not_reported_as_deposed() {
    let locks = candidate().with(fence_record).await;
    let elector = new_elector(&locks, "job");
    elector.campaign().await.unwrap().resign().await;
    let leadership = elector.campaign().await.unwrap();
    let transact = async || leadership.fence().transact(locks.engine.client().transact_write_items()).await;

    for loss in [FenceRecordLoss::Deleted, FenceRecordLoss::RolledBackToFirstTerm] {
        let _case = case!(loss);
        loss.inject(&locks.engine).await;
        assert_eq!(kind(transact().await), ErrorKind::FencingUnavailable);
        assert_contains(elector.health().problems.concat(), "restore_fence");

        assert!(leadership.restore_fence().await.unwrap());
        assert!(elector.health().is_ready, "{:?}", elector.health());
        assert_matches!(transact().await, Ok(Fenced::Applied(_)));
    }
}

#[tokio::test(start_paused = true)]
async fn error_kind_of_cancelled_transaction_follows_its_reasons() {
    let locks = candidate().with(fence_record).await;
    let fence = new_elector(&locks, "job").campaign().await.unwrap().fence();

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
        let transaction = locks.engine.client_with_faults(&faults).transact_write_items();

        assert_error(fence.transact(transaction).await, expected, codes[1]);
    }
}

#[tokio::test(start_paused = true)]
async fn custom_endpoint_without_region_is_invalid_input() {
    let config = aws_sdk_dynamodb::Config::builder()
        .behavior_version_latest()
        .credentials_provider(Credentials::new("test", "test", None, None, "test"))
        .endpoint_url("http://embedded.invalid")
        .http_client(table().await.client().config().http_client().unwrap())
        .build();
    let settings = LockClient::builder(&Client::from_conf(config), "locks").share_http_client(true).simulated(1);

    assert_error(settings.table().unwrap().check().await, ErrorKind::InvalidInput, "no Region");
    assert_eq!(kind(settings.build().await), ErrorKind::InvalidInput);
}

/// The HTTP client is the embedded engine, so no request could leave this process.
#[tokio::test(start_paused = true)]
async fn each_refusal_by_the_endpoint_rules_of_the_sdk_is_invalid_input() {
    let faults = Faults::none();
    let client = table().await.client_with_faults(&faults);
    let config = || client.config().to_builder().region(Region::from_static("us-east-1"));

    let dual_stack_address = config().endpoint_url("https://dynamodb.us-east-1.api.aws");
    let fips_beside_endpoint = config().use_fips(true);
    let credentials = Credentials::builder().access_key_id("test").secret_access_key("test").provider_name("test");
    let mut invalid_account = config().credentials_provider(credentials.account_id("no account").build());
    invalid_account.set_endpoint_url(None);

    for (config, cause) in
        [(dual_stack_address, "dual-stack"), (fips_beside_endpoint, "FIPS"), (invalid_account, "account ID")]
    {
        let _case = case!(cause);
        let client = Client::from_conf(config.build());
        let settings = || LockClient::builder(&client, "locks").share_http_client(true).simulated(1);
        let unchecked = settings().check_table_at_start(false).build().await.unwrap();

        assert_error(settings().build().await, ErrorKind::InvalidInput, cause);
        assert_error(within(60_000, unchecked.acquire("job")).await, ErrorKind::InvalidInput, cause);
        assert_eq!(faults.calls().len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn free_lock_with_unreachable_fence_record_is_not_reported_as_held() {
    let locks = lock_user().with(fence_record).await;
    locks.faults.set(|call| if key_of(call) == "job#fence" { Fault::LoseRequest } else { Fault::Deliver });

    assert_eq!(kind(locks.acquire("job").wait_up_to(millis(3_000)).await), ErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn wait_that_ends_with_a_release_does_not_report_a_holder() {
    for wait_ms in [0, 5] {
        let _case = case!(wait_ms);
        let [holder, waiter] = lock_user().pair().await;
        let lock = holder.acquire("job").await.unwrap();

        let release = async {
            sleep(10).await;
            lock.release().await.unwrap();
        };
        let acquire = waiter.acquire("job").take_over_if_dead().wait_up_to(millis(wait_ms)).into_future();
        let (acquired, ()) = tokio::join!(acquire, release);

        assert_error(acquired, ErrorKind::Timeout, "released");
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_lock_of_the_same_client_says_so() {
    let locks = lock_user().await;
    let _lock = locks.acquire("job").await.unwrap();

    let error = locks.acquire("job").wait_up_to(millis(100)).await.unwrap_err();

    assert_contains(error, "held by this client");
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_dead_holder_whose_lock_another_task_wins_names_both() {
    for wait_ms in [0, 1_000, 12_000] {
        let _case = case!(wait_ms);
        let [dead, locks] = lock_user().pair().await;
        let _dead_lock = dead.acquire("job").await.unwrap();
        cut(&dead.faults);
        sleep(60_000).await;
        let wait = || locks.acquire("job").wait_up_to(millis(wait_ms)).into_future();

        let results: [_; 2] = tokio::join!(wait(), wait()).into();

        let error = results.iter().find_map(|result| result.as_ref().err()).expect("only one task wins");
        assert_contains(error, "was held by somebody else during the wait, and another task of this client has");
        assert_eq!(error.holder(), Some(locks.owner()));

        // A wait that begins after the takeover is a wait for this client alone.
        sleep(1).await;
        assert_error(wait().await, ErrorKind::Timeout, "is still held by this client");
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_live_holder_whose_lock_another_task_wins_names_both() {
    let [holder, locks] = lock_user().pair().await;
    let lock = holder.acquire("job").await.unwrap();
    let wait = || locks.acquire("job").wait_up_to(millis(5_000)).into_future();
    let release = async {
        sleep(4_000).await;
        lock.release().await.unwrap();
    };

    let (first, second, ()) = tokio::join!(wait(), wait(), release);

    drop(first.unwrap());
    assert_error(second, ErrorKind::Timeout, "was held by somebody else during the wait, and another task");
}

#[tokio::test(start_paused = true)]
async fn wait_that_is_too_short_for_a_takeover_says_so() {
    let [holder, waiter] = lock_user().pair().await;
    let _lock = holder.acquire("job").await.unwrap();
    let wait = |wait_ms| waiter.acquire("job").wait_up_to(millis(wait_ms));

    for too_short in [wait(0), wait(5_000)] {
        let error = too_short.await.unwrap_err();
        assert_contains(&error, "still held");
        assert_contains(&error, "take_over_if_dead");
    }

    for long_enough in [wait(15_000), wait(0).take_over_if_dead()] {
        let error = long_enough.await.unwrap_err();
        assert_contains(&error, "still held");
        assert_lacks(&error, "take_over_if_dead");
    }
}

/// A faster rival acquires and releases the lock during each of the waiter's requests, so no response shows a holder.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn wait_that_loses_every_race_is_a_timeout() {
    for tokens in [FencingTokens::LockRecord, FencingTokens::FenceRecord] {
        for wait_ms in (150..200).step_by(7).chain([500]) {
            let _case = case!(tokens, wait_ms);
            let rival = lock_user().with(|settings| settings.fencing_tokens(tokens)).await;
            let waiter = rival.peer(2).with(|settings| settings.fencing_tokens(tokens)).await;
            waiter.faults.set(|_| slow(10, 10));

            let rival_loop = async {
                loop {
                    let lock = rival.try_acquire("job").await.unwrap().unwrap();
                    lock.release().await.unwrap();
                    sleep(7).await;
                }
            };
            let error = tokio::select! { biased;
                never = rival_loop => never,
                acquired = waiter.acquire("job").wait_up_to(millis(wait_ms)).into_future() => acquired.unwrap_err(),
            };

            assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn error_of_unanswered_request_has_io_timeout_as_source() {
    let locks = admin().await;
    cut(&locks.faults);

    let errors = [
        locks.get("job").await.unwrap_err(),
        locks.past_terms("job").await.unwrap_err(),
        locks.list().next().await.unwrap().unwrap_err(),
        locks.force_release("job").await.unwrap_err(),
    ];

    for error in errors {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let source = error.source().and_then(|source| source.downcast_ref::<io::Error>());
        assert_eq!(source.map(io::Error::kind), Some(io::ErrorKind::TimedOut), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn error_of_failed_work_prints_each_cause_once() {
    let locks = lock_user().await;
    let fail = || Err(anyhow::anyhow!("no disk").context("no report").into());
    let elector = Elector::builder(&locks, "e").stop_after_failure(true).build().unwrap();

    let of_elector = elector.run(async |_| fail()).await.unwrap_err();
    let of_lock = locks.acquire("job").run(async |_| fail()).await.unwrap_err();

    for error in [of_elector, of_lock] {
        let in_anyhow = anyhow::Error::new(error.clone());
        assert_eq!(format!("{in_anyhow:#}"), "the work ended in failure: no report: no disk");
        assert_eq!(format!("{error:#}"), "the work ended in failure: no report: no disk");
        assert_eq!(format!("{error:?}"), "WorkFailed: the work ended in failure (no report: no disk)");
    }
}

#[tokio::test(start_paused = true)]
async fn error_of_an_unfit_lease_prints_its_cause_once() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").await.unwrap();

    let error = lock.set_lease(millis(1)).await.unwrap_err();

    assert_eq!(format!("{:#}", anyhow::Error::new(error.clone())), error.to_string());
}
