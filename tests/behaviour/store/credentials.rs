//! Credentials that load slowly, fail to load, expire, or are refused. Tested with a real elector in simulated time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::IdentityCache;
use aws_sdk_dynamodb::config::http::HttpResponse;
use aws_smithy_async::time::TimeSource;
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use aws_smithy_types::body::SdkBody;
use dynamo_elector::{Elector, Embedded, ErrorKind, LockClient, LockClientBuilder, TableOptions, Timing, Transition};
use futures::StreamExt;
use tokio::time::Instant;

use super::{last_error_kind, start_candidate};
use crate::checks::{assert_contains, assert_in_range, assert_leads, assert_pending_for, assert_valid, case};
use crate::fixture::table;
use crate::support::{Idle, Lines, between, kind, millis, seconds, simulated, sleep, within};

#[derive(Debug, Clone, Copy)]
struct SimulatedWallClock(Instant);

impl SimulatedWallClock {
    fn after(self, time: Duration) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000) + self.0.elapsed() + time
    }
}

impl TimeSource for SimulatedWallClock {
    fn now(&self) -> SystemTime {
        self.after(Duration::ZERO)
    }
}

/// What one load of credentials does.
#[derive(Debug, Clone, Copy)]
enum Load {
    Return {
        after_ms: u64,
        valid_ms: u64,
    },
    /// Returns credentials that expired a minute ago.
    ReturnExpired,
    /// Returns credentials without an expiry, always the same.
    ReturnFixed,
    Fail,
    Panic,
    Hang,
}

type Script = Box<dyn FnMut(u32) -> Load + Send>;

/// A credentials provider whose script decides what each load does. Load 0 returns the access key `key0`, and so on.
#[derive(Clone)]
struct Provider {
    wall_clock: SimulatedWallClock,
    script: Arc<Mutex<Script>>,
    loads: Arc<AtomicU32>,
    in_flight: Arc<AtomicU32>,
}

impl std::fmt::Debug for Provider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Provider").finish_non_exhaustive()
    }
}

struct InFlightGuard(Arc<AtomicU32>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Provider {
    fn new(script: impl FnMut(u32) -> Load + Send + 'static) -> Self {
        let script: Script = Box::new(script);
        let script = Arc::new(Mutex::new(script));
        Self {
            wall_clock: SimulatedWallClock(Instant::now()),
            script,
            loads: Arc::default(),
            in_flight: Arc::default(),
        }
    }

    fn loads(&self) -> u32 {
        self.loads.load(Ordering::SeqCst)
    }

    async fn load(self) -> Result<Credentials, CredentialsError> {
        let number = self.loads.fetch_add(1, Ordering::SeqCst);
        let other_loads = self.in_flight.fetch_add(1, Ordering::SeqCst);
        assert_eq!(other_loads, 0, "the client must not load credentials concurrently");
        let _in_flight = InFlightGuard(Arc::clone(&self.in_flight));

        let load = (self.script.lock().unwrap())(number);
        let credentials = |key: String, expiry| Ok(Credentials::new(key, "secret", None, expiry, "scripted"));
        match load {
            Load::Return { after_ms, valid_ms } => {
                sleep(after_ms).await;
                credentials(format!("key{number}"), Some(self.wall_clock.after(millis(valid_ms))))
            }
            Load::ReturnExpired => credentials(format!("key{number}"), Some(self.wall_clock.now() - millis(60_000))),
            Load::ReturnFixed => credentials("fixed".into(), None),
            Load::Fail => Err(CredentialsError::provider_error("the metadata service\nanswers 500")),
            Load::Panic => panic!("no thread for the resolver"),
            Load::Hang => std::future::pending().await,
        }
    }
}

impl ProvideCredentials for Provider {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.clone().load())
    }
}

/// A store that refuses revoked credentials.
#[derive(Clone, Default)]
struct RevokingStore(Arc<Mutex<BTreeSet<String>>>);

impl RevokingStore {
    fn revoke(&self, key: &str) {
        self.0.lock().unwrap().insert(key.to_owned());
    }

    fn in_front_of(&self, client: &Client) -> Client {
        let revoked = Arc::clone(&self.0);
        between(client, move |request, store| {
            let signed = request.headers().get("authorization").unwrap_or_default();
            let is_revoked = revoked.lock().unwrap().iter().any(|key| signed.contains(&format!("Credential={key}/")));
            if !is_revoked {
                return store.call(request);
            }
            let body = r#"{"__type":"com.amazonaws.dynamodb.v20120810#ExpiredTokenException","message":"The session has ended"}"#;
            HttpConnectorFuture::ready(Ok(HttpResponse::new(400.try_into().unwrap(), SdkBody::from(body))))
        })
    }
}

/// Settings for a client that gets its credentials from `provider`, and expects its table to exist.
fn with_provider(client: &Client, provider: &Provider) -> LockClientBuilder {
    let config = client.config().to_builder().credentials_provider(provider.clone()).time_source(provider.wall_clock);
    LockClient::builder(&Client::from_conf(config.build()), "locks").share_http_client(true).simulated(2)
}

fn on_new_table(provider: &Provider, store: &RevokingStore) -> LockClientBuilder {
    let engine = Embedded::in_memory().unwrap();
    with_provider(&store.in_front_of(&engine.client()), provider).create_table().simulated(1)
}

fn profiles() -> [Timing; 4] {
    [Timing::economy(), Timing::default(), Timing::fast(), Timing::aggressive()]
}

/// A script whose first load differs from all later loads.
fn first_then(first: Load, later: Load) -> impl Fn(u32) -> Load {
    move |number| if number == 0 { first } else { later }
}

const SHORT_LIVED: Load = Load::Return { after_ms: 0, valid_ms: 30_000 };

struct Outcome {
    elected_after: Duration,
    lost_terms: usize,
    loads: u32,
}

/// Runs a single candidate until `minutes` after its election.
fn run_candidate(timing: Timing, minutes: u64, script: impl Fn(u32) -> Load + Send + 'static) -> Outcome {
    simulated(1, async |_| {
        let provider = Provider::new(script);
        let began = Instant::now();
        let locks = on_new_table(&provider, &RevokingStore::default()).timing(timing).build().await.unwrap();
        let elector = Elector::builder(&locks, "e").build().unwrap();
        let transitions = elector.transitions();
        let running = elector.start(Idle).unwrap();
        within(300_000, elector.wait_for_leadership()).await.unwrap();
        let elected_after = began.elapsed();

        sleep(minutes * 60_000).await;
        assert_leads(&elector);
        running.shutdown().await.unwrap();

        let transitions: Vec<_> = transitions.collect().await;
        let demotions = transitions.iter().filter(|transition| matches!(transition, Transition::Demoted { .. }));
        // The shutdown causes one demotion, which is no lost term.
        Outcome { elected_after, lost_terms: demotions.count() - 1, loads: provider.loads() }
    })
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn slow_credential_loads_delay_only_first_term() {
    for timing in profiles() {
        let _case = case!(timing);
        let outcome = run_candidate(timing, 20, |_| Load::Return { after_ms: 5_000, valid_ms: 60_000 });

        let bound = millis(5_000) + timing.poll() * 2 + timing.operation_timeout();
        assert_in_range("the time until the election", outcome.elected_after, ..=bound);
        assert_eq!(outcome.lost_terms, 0);
        // Credentials last 60 s and are reloaded in the second half of that time: about 20 to 40 loads in 20 minutes.
        assert_in_range("the number of loads", outcome.loads, 20..=45);
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn hanging_credential_refreshes_do_not_end_terms() {
    let script = |number| if number % 2 == 1 { Load::Hang } else { Load::Return { after_ms: 100, valid_ms: 300_000 } };
    for timing in profiles() {
        let _case = case!(timing);
        let outcome = run_candidate(timing, 12, script);

        assert_eq!(outcome.lost_terms, 0);
        assert_in_range("the number of loads", outcome.loads, 5..=25);
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn terms_survive_failed_refreshes_of_valid_credentials() {
    let success = Load::Return { after_ms: 100, valid_ms: 120_000 };
    for failure in [Load::Fail, Load::Panic, Load::ReturnExpired] {
        for timing in profiles() {
            let _case = case!(failure, timing);
            let outcome = run_candidate(timing, 6, move |number| if number % 4 == 0 { success } else { failure });

            assert_eq!(outcome.lost_terms, 0);
            assert_in_range("the number of loads", outcome.loads, 12..=40);
        }
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn expired_credentials_are_used_while_their_provider_fails() {
    for failure in [Load::Fail, Load::Panic, Load::Hang] {
        for timing in profiles() {
            let _case = case!(failure, timing);
            let outcome = run_candidate(timing, 3, first_then(SHORT_LIVED, failure));

            assert_eq!(outcome.lost_terms, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_of_expired_credentials_names_the_failure_of_the_provider() {
    let store = RevokingStore::default();
    let provider = Provider::new(first_then(SHORT_LIVED, Load::Fail));
    let locks = on_new_table(&provider, &store).build().await.unwrap();
    sleep(60_000).await;
    locks.get("job").await.unwrap();

    store.revoke("key0");

    assert_eq!(kind(locks.get("job").await), ErrorKind::Credentials);
    assert_contains(locks.get("job").await.unwrap_err(), "answers 500, and what it gave before has expired");
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn non_expiring_credentials_are_used_while_reload_fails() {
    for timing in profiles() {
        let _case = case!(timing);
        let outcome = run_candidate(timing, 20, first_then(Load::ReturnFixed, Load::Fail));

        assert_eq!(outcome.lost_terms, 0);
        // The client reloads credentials without an expiry after 11 to 15 minutes. All further loads in the 20 minutes
        // are retries of that failed reload, with a backoff that grows from 1 s to 30 s.
        assert_in_range("the number of loads", outcome.loads, 12..=35);
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_survives_two_failed_credential_loads() {
    let success = Load::Return { after_ms: 100, valid_ms: 60_000 };
    let provider = Provider::new(move |number| if number < 2 { Load::Fail } else { success });
    let locks = with_provider(&table().await.client(), &provider).build().await.unwrap();

    let error = locks.try_acquire("job").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Credentials);
    assert_contains(error, "failed: an error occurred while loading credentials: the metadata service answers 500");

    let began = Instant::now();
    let lock = locks.acquire("job").wait_up_to(seconds(60)).await.unwrap();
    assert_valid(&lock);
    assert_in_range("the wait for the lock", began.elapsed(), ..seconds(6));
    assert_eq!(provider.loads(), 3);
}

#[tokio::test(start_paused = true)]
async fn status_and_errors_report_pending_credentials() {
    let provider = Provider::new(|_| Load::Hang);
    let locks = with_provider(&table().await.client(), &provider).build().await.unwrap();
    let elector = start_candidate(&locks);
    sleep(20_000).await;

    let last_error = elector.status().latest().last_error.clone().unwrap();
    assert_eq!(last_error.kind, ErrorKind::Credentials);
    assert_contains(last_error.message, "still being loaded, for 1");
    let health = elector.health();
    assert!(health.is_live, "{health:?}");
    assert!(!health.is_ready, "{health:?}");
    assert_contains(health.problems.join("\n"), "credentials");

    let error = locks.acquire("job").wait_up_to(millis(3_000)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Credentials, "{error}");
    assert_eq!(provider.loads(), 2, "`build` starts one load, and all later requests must share a second load");

    sleep(80_000).await;
    let message = elector.status().latest().last_error.clone().unwrap().message;
    assert!(message.contains("loaded") || message.contains("did not answer within 60s"), "{message}");
    assert_eq!(provider.loads(), 3, "a new load must start after the second load has timed out");
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn revoked_session_is_replaced_immediately() {
    for timing in profiles() {
        let _case = case!(timing);
        simulated(1, async |_| {
            let store = RevokingStore::default();
            let provider = Provider::new(|_| Load::Return { after_ms: 50, valid_ms: 3_600_000 });
            let locks = on_new_table(&provider, &store).timing(timing).build().await.unwrap();
            let elector = start_candidate(&locks);
            within(60_000, elector.wait_for_leadership()).await.unwrap();
            sleep(60_000).await;

            for round in 0..3 {
                let fencing_token = elector.status().latest().fencing_token();
                store.revoke(&format!("key{round}"));
                tokio::time::sleep(timing.heartbeat() + seconds(1)).await;

                assert_eq!(elector.status().latest().fencing_token(), fencing_token, "the term must continue");
                assert_eq!(last_error_kind(&elector), None);
                assert_eq!(provider.loads(), round + 2, "each revocation must cause one load");
                sleep(60_000).await;
            }

            // `try_acquire` succeeds too, because the SDK retries the refused request with the new credentials.
            store.revoke("key3");
            let lock = within(u64::try_from(timing.poll().as_millis()).unwrap(), locks.try_acquire("job")).await;
            assert_valid(&lock.unwrap().unwrap());
        });
    }
}

#[tokio::test(start_paused = true)]
async fn permanently_rejected_credentials_report_access_denied() {
    let store = RevokingStore::default();
    let provider = Provider::new(|_| Load::ReturnFixed);
    let locks = on_new_table(&provider, &store).build().await.unwrap();
    sleep(60_000).await;

    store.revoke("fixed");
    assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::AccessDenied);
    let began = Instant::now();
    assert_eq!(kind(locks.acquire("job").wait_up_to(seconds(60)).await), ErrorKind::AccessDenied);
    assert_in_range("the time until `acquire` fails", began.elapsed(), ..millis(100));

    // The client asks the provider for other credentials at most once per poll period, which is a second.
    let earlier_loads = provider.loads();
    for _ in 0..100 {
        assert_eq!(kind(locks.get("job").await), ErrorKind::AccessDenied);
        sleep(100).await;
    }
    assert_in_range("the loads in ten seconds", provider.loads() - earlier_loads, 5..=11);

    // The client has kept the rejected credentials, so it recovers as soon as DynamoDB accepts them again.
    store.0.lock().unwrap().clear();
    assert_valid(&locks.acquire("job").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn missing_credentials_provider_is_a_build_error() {
    let engine = Embedded::in_memory().unwrap();
    let config = aws_sdk_dynamodb::Config::builder()
        .behavior_version(aws_sdk_dynamodb::config::BehaviorVersion::latest())
        .region(aws_sdk_dynamodb::config::Region::from_static("local"))
        .endpoint_url("http://embedded.invalid")
        .http_client(engine.client().config().http_client().unwrap());
    let client = Client::from_conf(config.build());

    let error = LockClient::builder(&client, "locks").share_http_client(true).simulated(1).build().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert_contains(error, "no credentials provider");
}

#[tokio::test(start_paused = true)]
async fn shared_identity_cache_is_used_unchanged() {
    let provider = Provider::new(|_| Load::Return { after_ms: 20, valid_ms: 3_600_000 });
    let config = table().await.client().config().to_builder().identity_cache(IdentityCache::no_cache());
    let uncached = Client::from_conf(config.build());
    let loads_in_five_reads = async |settings: LockClientBuilder| {
        let locks = settings.build().await.unwrap();
        let earlier_loads = provider.loads();
        for _ in 0..5 {
            locks.get("job").await.unwrap();
        }
        provider.loads() - earlier_loads
    };

    assert_eq!(loads_in_five_reads(with_provider(&uncached, &provider).share_identity_cache(true)).await, 5);
    // By default the lock client has its own cache.
    assert_eq!(loads_in_five_reads(with_provider(&uncached, &provider)).await, 0);
}

#[tokio::test(start_paused = true)]
async fn credential_load_outlives_its_first_request() {
    let provider = Provider::new(|_| Load::Return { after_ms: 3_000, valid_ms: 60_000 });
    // A check of the table would load the credentials before the first read.
    let locks = with_provider(&table().await.client(), &provider).check_table_at_start(false).build().await.unwrap();
    sleep(100).await;
    assert_eq!(provider.loads(), 0);

    assert_pending_for(100, "the first read", locks.get("job")).await;
    assert_eq!(provider.loads(), 1, "the first read must start a load");
    sleep(3_000).await;

    assert!(within(10, locks.get("job")).await.unwrap().is_none());
    assert_eq!(provider.loads(), 1, "the second read must use the result of the first load");
}

#[tokio::test(start_paused = true)]
async fn build_and_table_operations_wait_for_first_credentials() {
    let engine = table().await;
    for after_ms in [1_100, 2_100, 30_000] {
        let _case = case!(after_ms);
        let provider = Provider::new(move |_| Load::Return { after_ms, valid_ms: 3_600_000 });
        let settings = || with_provider(&engine.client(), &provider);

        let locks = settings().build().await.unwrap();
        assert!(locks.table_was_checked());
        locks.get("job").await.unwrap();

        assert!(settings().table().unwrap().exists().await.unwrap());
        settings().table().unwrap().check().await.unwrap();
        settings().table().unwrap().ensure(&TableOptions::default()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn slow_first_load_is_an_error_only_if_it_fails() {
    let slow_success = Load::Return { after_ms: 5_000, valid_ms: 3_600_000 };

    for (load, expected_errors) in [(slow_success, 0), (Load::Hang, 1)] {
        let _case = case!(load);
        let (lines, _guard) = Lines::record();
        let builder = with_provider(&table().await.client(), &Provider::new(move |_| load));
        let locks = builder.check_table_at_start(false).build().await.unwrap();

        let _elector = start_candidate(&locks);
        sleep(180_000).await;

        assert_eq!(lines.errors().len(), expected_errors, "{}", lines.text());
        locks.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn credentials_that_stop_working_are_an_error_only_after_a_minute() {
    let (lines, _guard) = Lines::record();
    let store = RevokingStore::default();
    let provider = Provider::new(first_then(SHORT_LIVED, Load::Fail));
    let locks = on_new_table(&provider, &store).build().await.unwrap();
    let _elector = start_candidate(&locks);
    sleep(5_000).await;

    store.revoke("key0");
    sleep(55_000).await;
    assert_eq!(lines.errors(), [""; 0]);

    sleep(240_000).await;
    assert_eq!(lines.errors().len(), 1, "{}", lines.text());
}
