//! A client that has never had a response from its table is probably set up wrongly, so its failures are errors.

use aws_credential_types::credential_fn::provide_credentials_fn;
use aws_credential_types::provider::error::CredentialsError;
use aws_sdk_dynamodb::Client;
use dynamo_elector::schedule::Job;
use dynamo_elector::shards::Shards;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, LockClient};

use crate::checks::{assert_contains, assert_pending_for, case};
use crate::fixture::{plain, table};
use crate::schedule::run_job;
use crate::support::{Lines, drop_after, seconds, sleep, work_until_cancelled};

/// The ways to wait for work without a time limit.
#[derive(Debug, Clone, Copy)]
enum Waiter {
    Run,
    OnElected,
    Campaign,
    Schedule,
    Shards,
    Lock,
    /// As the command `lock` waits by default.
    LockWithEndlessLimit,
}

const WAITERS: [Waiter; 7] = [
    Waiter::Run,
    Waiter::OnElected,
    Waiter::Campaign,
    Waiter::Schedule,
    Waiter::Shards,
    Waiter::Lock,
    Waiter::LockWithEndlessLimit,
];

/// The errors that `waiter` logs in three minutes, during which it must keep waiting.
async fn errors_of(waiter: Waiter, locks: &LockClient, lines: &Lines) -> Vec<String> {
    let wait = async {
        match waiter {
            Waiter::Run => {
                let elector = Elector::builder(locks, "e").build().unwrap();
                elector.run(work_until_cancelled).await.unwrap();
            }
            Waiter::OnElected => {
                let service = Elector::builder(locks, "e").on_elected(|_| async { Ok(()) }).start().unwrap();
                service.join().await.unwrap();
            }
            Waiter::Campaign => {
                let elector = Elector::builder(locks, "e").build().unwrap();
                drop(elector.campaign().await.unwrap());
            }
            Waiter::Schedule => {
                let (_, service) = run_job(locks, Job::every("tick", seconds(1)).at_most_once(), async |_| Ok(()));
                service.join().await.unwrap();
            }
            Waiter::Shards => {
                let shards = Shards::builder(locks, "g").count(2).build().unwrap();
                shards.run(async |_| Ok(())).await.unwrap();
            }
            Waiter::Lock => drop(locks.acquire("job").await.unwrap()),
            Waiter::LockWithEndlessLimit => drop(locks.acquire("job").wait_up_to(seconds(u64::MAX)).await.unwrap()),
        }
    };

    assert_pending_for(180_000, "the wait", wait).await;
    let errors = lines.errors();
    locks.shutdown().await;
    errors
}

/// A client whose requests all have `fault`, from its start.
async fn client_with(fault: Fault) -> LockClient {
    plain(&table().await, &Faults::script(move |_| fault.clone())).build().await.unwrap()
}

async fn client_without_credentials() -> LockClient {
    let provider = provide_credentials_fn(|| async { Err(CredentialsError::not_loaded("no profile")) });
    let config = table().await.client().config().to_builder().credentials_provider(provider).build();
    let builder = LockClient::builder(&Client::from_conf(config), "locks");
    builder.share_http_client(true).simulated(1).build().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn missing_credentials_are_logged_once_as_an_error() {
    for waiter in WAITERS {
        let (lines, _guard) = Lines::record();
        let locks = client_without_credentials().await;

        let errors = errors_of(waiter, &locks, &lines).await;

        let _case = case!(waiter, errors);
        assert_eq!(errors.len(), 1);
        assert_contains(&errors[0], "no profile");
    }
}

#[tokio::test(start_paused = true)]
async fn endpoint_that_has_never_responded_is_logged_once_as_an_error() {
    let other_server = Fault::Respond { status: 404, body: "<html>Not Found</html>".into() };

    for waiter in WAITERS {
        for fault in [Fault::ConnectError, Fault::LoseRequest, other_server.clone()] {
            let (lines, _guard) = Lines::record();
            let locks = client_with(fault.clone()).await;

            let errors = errors_of(waiter, &locks, &lines).await;

            let _case = case!(waiter, fault, errors);
            assert_eq!(errors.len(), 1);
            assert_contains(&errors[0], "unavailable");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outage_after_the_first_response_is_no_error() {
    for waiter in WAITERS {
        let _case = case!(waiter);
        let (lines, _guard) = Lines::record();
        let faults = Faults::none();
        let locks = plain(&table().await, &faults).build().await.unwrap();

        faults.set(|_| Fault::ConnectError);

        assert_eq!(errors_of(waiter, &locks, &lines).await, [""; 0]);
    }
}

/// A proxy beside the process, as in a service mesh, may start a little later.
#[tokio::test(start_paused = true)]
async fn endpoint_that_responds_soon_after_the_start_is_no_error() {
    for outage_ms in [300, 4_000] {
        let _case = case!(outage_ms);
        let (lines, _guard) = Lines::record();
        let faults = Faults::script(|_| Fault::ConnectError);
        let locks = plain(&table().await, &faults).build().await.unwrap();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let _service = elector.run_in_background(work_until_cancelled).unwrap();
        sleep(outage_ms).await;

        faults.set(|_| Fault::Deliver);
        sleep(30_000).await;

        assert!(elector.leadership().is_some());
        assert_eq!(lines.errors(), [""; 0]);
    }
}

/// Many processes that start together can be throttled, although their settings are right.
#[tokio::test(start_paused = true)]
async fn throttling_from_the_start_is_no_error() {
    for waiter in WAITERS {
        let _case = case!(waiter);
        let (lines, _guard) = Lines::record();
        let locks = client_with(Fault::Throttle).await;

        assert_eq!(errors_of(waiter, &locks, &lines).await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn warning_about_throttling_does_not_hide_the_error() {
    let (lines, _guard) = Lines::record();
    let faults = Faults::script(|_| Fault::Throttle);
    let locks = plain(&table().await, &faults).build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    drop_after(5_000, elector.campaign()).await;

    faults.set(|_| Fault::ConnectError);
    drop_after(10_000, elector.campaign()).await;

    assert_eq!(lines.errors().len(), 1, "{}", lines.text());
}

#[tokio::test(start_paused = true)]
async fn acquisition_with_a_limit_returns_the_error_and_logs_none() {
    let (lines, _guard) = Lines::record();

    for locks in [client_without_credentials().await, client_with(Fault::ConnectError).await] {
        locks.try_acquire("job").await.unwrap_err();
        locks.acquire("job").wait_up_to(seconds(90)).await.unwrap_err();
    }
    sleep(1_000).await;

    assert_eq!(lines.errors(), [""; 0]);
}
