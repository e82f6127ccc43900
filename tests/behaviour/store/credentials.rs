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
use dynamo_elector::{Elector, Embedded, ErrorKind, LockClient, LockClientBuilder, Timing, Transition};
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;

use crate::support::{Idle, between, kind, millis, simulated, sleep, within};

/// A wall clock that follows simulated time.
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
    /// After the first number of milliseconds, returns credentials that are valid for the second number.
    Return(u64, u64),
    /// Returns credentials that expired a minute ago.
    ReturnExpired,
    /// Returns credentials without an expiry, always the same.
    ReturnFixed,
    Fail,
    Panic,
    Hang,
}

type Script = Box<dyn FnMut(u32) -> Load + Send>;

/// A scripted provider. The access key of its credentials is the number of the load.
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
        assert_eq!(self.in_flight.fetch_add(1, Ordering::SeqCst), 0, "one load at a time");
        let _in_flight = InFlightGuard(Arc::clone(&self.in_flight));
        let load = (self.script.lock().unwrap())(number);
        let credentials = |key: String, expiry| Ok(Credentials::new(key, "secret", None, expiry, "scripted"));
        match load {
            Load::Return(takes, lives) => {
                sleep(takes).await;
                credentials(format!("key{number}"), Some(self.wall_clock.after(millis(lives))))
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

fn builder(engine: &Embedded, provider: &Provider, revoked: &RevokingStore) -> LockClientBuilder {
    let client = revoked.in_front_of(&engine.client());
    let config = client.config().to_builder().credentials_provider(provider.clone()).time_source(provider.wall_clock);
    LockClient::builder(&Client::from_conf(config.build()), "locks").share_http_client(true).create_table().simulated(1)
}

fn profiles() -> [Timing; 4] {
    [Timing::economy(), Timing::default(), Timing::fast(), Timing::aggressive()]
}

/// The result of one stretch of simulated time.
struct Outcome {
    elected: Duration,
    lost: usize,
    loads: u32,
}

/// One candidate for each profile, for this many minutes.
fn run_candidates(minutes: u64, script: impl Fn(u32) -> Load + Clone + Send + 'static) -> Vec<(Timing, Outcome)> {
    let each = profiles().into_iter().map(|timing| {
        let script = script.clone();
        let outcome = simulated(1, async |_| {
            let (engine, provider) = (Embedded::in_memory().unwrap(), Provider::new(script));
            let began = Instant::now();
            let locks = builder(&engine, &provider, &RevokingStore::default()).timing(timing).build().await.unwrap();
            let elector = Elector::builder(&locks, "e").build().unwrap();
            let transitions = elector.transitions();
            let running = elector.start(Idle).unwrap();
            within(300_000, elector.wait_for_leadership()).await.unwrap();
            let elected = began.elapsed();
            sleep(minutes * 60_000).await;
            assert!(elector.status().latest().is_leader(), "{timing:?}");
            running.shutdown().await.unwrap();
            let transitions: Vec<_> = transitions.collect().await;
            let demoted =
                transitions.iter().filter(|transition| matches!(transition, Transition::Demoted { .. })).count();
            // The last demotion is the shutdown's.
            Outcome { elected, lost: demoted - 1, loads: provider.loads() }
        });
        (timing, outcome)
    });
    each.collect()
}

/// The provider is slower than any request. Only the first term has to wait for credentials.
#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn slow_credential_loads_delay_only_first_term() {
    for (timing, outcome) in run_candidates(20, |_| Load::Return(5_000, 60_000)) {
        let bound = millis(5_000) + timing.poll() * 2 + timing.operation_timeout();
        assert!(outcome.elected <= bound, "{timing:?}: elected after {:?}", outcome.elected);
        assert_eq!(outcome.lost, 0, "{timing:?}");
        // Each load starts in the second half of the previous credentials' lifetime.
        assert!((20..=45).contains(&outcome.loads), "{timing:?}: {} loads", outcome.loads);
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn hanging_credential_refreshes_do_not_end_terms() {
    let script = |number| if number % 2 == 1 { Load::Hang } else { Load::Return(100, 300_000) };
    for (timing, outcome) in run_candidates(12, script) {
        assert_eq!(outcome.lost, 0, "{timing:?}");
        assert!((5..=25).contains(&outcome.loads), "{timing:?}: {} loads", outcome.loads);
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn terms_survive_failed_refreshes_of_valid_credentials() {
    for bad in [Load::Fail, Load::Panic, Load::ReturnExpired] {
        let script = move |number| if number % 4 == 0 { Load::Return(100, 120_000) } else { bad };
        for (timing, outcome) in run_candidates(6, script) {
            assert_eq!(outcome.lost, 0, "{bad:?}, {timing:?}");
            assert!((12..=40).contains(&outcome.loads), "{bad:?}, {timing:?}: {} loads", outcome.loads);
        }
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn expired_credentials_are_used_while_their_provider_fails() {
    for bad in [Load::Fail, Load::Panic, Load::Hang] {
        for (timing, outcome) in
            run_candidates(3, move |number| if number == 0 { Load::Return(0, 30_000) } else { bad })
        {
            assert_eq!(outcome.lost, 0, "{bad:?}, {timing:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_of_expired_credentials_names_the_failure_of_the_provider() {
    let (engine, revoked) = (Embedded::in_memory().unwrap(), RevokingStore::default());
    let provider = Provider::new(|number| if number == 0 { Load::Return(0, 30_000) } else { Load::Fail });
    let locks = builder(&engine, &provider, &revoked).build().await.unwrap();
    sleep(60_000).await;
    locks.get("job").await.unwrap();
    revoked.revoke("key0");
    assert_eq!(kind(locks.get("job").await), ErrorKind::Credentials);
    let error = locks.get("job").await.unwrap_err().to_string();
    assert!(error.contains("answers 500, and what it gave before has expired"), "{error}");
}

/// Credentials without an expiry are reloaded every quarter of an hour. While that fails, the client keeps using them.
#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn non_expiring_credentials_are_used_while_reload_fails() {
    for (timing, outcome) in run_candidates(20, |number| if number == 0 { Load::ReturnFixed } else { Load::Fail }) {
        assert_eq!(outcome.lost, 0, "{timing:?}");
        // The reload is due after eleven to fifteen minutes, and then tried at most twice a minute.
        assert!((12..=35).contains(&outcome.loads), "{timing:?}: {} loads", outcome.loads);
    }
}

/// `acquire` keeps waiting after an error that may pass.
#[tokio::test(start_paused = true)]
async fn acquire_survives_two_failed_credential_loads() {
    let (engine, revoked) = (Embedded::in_memory().unwrap(), RevokingStore::default());
    let failing = Provider::new(|number| if number < 2 { Load::Fail } else { Load::Return(100, 60_000) });
    drop(builder(&engine, &Provider::new(|_| Load::ReturnFixed), &revoked).build().await.unwrap());
    let config = revoked.in_front_of(&engine.client()).config().to_builder().credentials_provider(failing.clone());
    let client = Client::from_conf(config.time_source(failing.wall_clock).build());
    let locks = LockClient::builder(&client, "locks").share_http_client(true).simulated(2).build().await.unwrap();
    let error = locks.try_acquire("job").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Credentials);
    let message = "failed: an error occurred while loading credentials: the metadata service answers 500";
    assert!(error.to_string().contains(message), "{error}");
    let began = Instant::now();
    let lock = locks.acquire("job").wait_up_to(Duration::from_secs(60)).await.unwrap();
    assert!(lock.is_valid() && began.elapsed() < millis(6_000), "{:?}", began.elapsed());
    assert_eq!(failing.loads(), 3);
}

/// The reported errors name the credentials, and how long they have been loading.
#[tokio::test(start_paused = true)]
async fn status_and_errors_report_pending_credentials() {
    let (engine, provider) = (Embedded::in_memory().unwrap(), Provider::new(|_| Load::Hang));
    drop(builder(&engine, &Provider::new(|_| Load::ReturnFixed), &RevokingStore::default()).build().await.unwrap());
    let config = engine.client().config().to_builder().credentials_provider(provider.clone());
    let locks = LockClient::builder(&Client::from_conf(config.build()), "locks").share_http_client(true).simulated(2);
    let locks = locks.build().await.unwrap();
    let elector = Elector::builder(&locks, "e").build().unwrap();
    drop(elector.start(Idle).unwrap());
    sleep(20_000).await;
    let last_error = elector.status().latest().last_error.clone().unwrap();
    assert_eq!(last_error.kind, ErrorKind::Credentials);
    assert!(last_error.message.contains("still being loaded, for 1"), "{last_error:?}");
    let health = elector.health();
    assert!(health.is_live && !health.is_ready, "{health:?}");
    assert!(health.problems.iter().any(|problem| problem.contains("credentials")), "{health:?}");
    let error = locks.acquire("job").wait_up_to(millis(3_000)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Credentials, "{error}");
    assert_eq!(provider.loads(), 2, "after that of the start, all requests share one load");
    sleep(80_000).await;
    let last_error = elector.status().latest().last_error.clone().unwrap();
    assert!(
        last_error.message.contains("loaded") || last_error.message.contains("did not answer within 60s"),
        "{last_error:?}"
    );
    assert_eq!(provider.loads(), 3, "each load has its own timeout");
}

/// When a session ends early, the client loads new credentials once, after the first refused request.
#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn revoked_session_is_replaced_immediately() {
    for timing in profiles() {
        simulated(1, async |_| {
            let (engine, revoked) = (Embedded::in_memory().unwrap(), RevokingStore::default());
            let provider = Provider::new(|_| Load::Return(50, 3_600_000));
            let locks = builder(&engine, &provider, &revoked).timing(timing).build().await.unwrap();
            let elector = Elector::builder(&locks, "e").build().unwrap();
            drop(elector.start(Idle).unwrap());
            within(60_000, elector.wait_for_leadership()).await.unwrap();
            sleep(60_000).await;
            for round in 0..3 {
                let token = elector.status().latest().fencing_token();
                revoked.revoke(&format!("key{round}"));
                sleep(u64::try_from(timing.heartbeat().as_millis()).unwrap() + 1_000).await;
                assert_eq!(elector.status().latest().fencing_token(), token, "{timing:?}: the term continues");
                assert!(elector.status().latest().last_error.is_none(), "{timing:?}: no error remains");
                assert_eq!(provider.loads(), round + 2, "{timing:?}: one load");
                sleep(60_000).await;
            }
            // The same for a session that is revoked while the client holds nothing.
            revoked.revoke("key3");
            // The SDK repeats a request that was refused for an expired token, and by then there is a new one.
            let lock = within(u64::try_from(timing.poll().as_millis()).unwrap(), locks.try_acquire("job")).await;
            assert!(lock.unwrap().unwrap().is_valid(), "{timing:?}");
        });
    }
}

/// If the store refuses valid credentials, the client keeps them. It asks a provider without other credentials once a
/// poll.
#[tokio::test(start_paused = true)]
async fn permanently_rejected_credentials_report_access_denied() {
    let (engine, revoked) = (Embedded::in_memory().unwrap(), RevokingStore::default());
    let provider = Provider::new(|_| Load::ReturnFixed);
    let locks = builder(&engine, &provider, &revoked).build().await.unwrap();
    sleep(60_000).await;
    revoked.revoke("fixed");
    assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::AccessDenied, "the provider has no others");
    let began = Instant::now();
    assert_eq!(kind(locks.acquire("job").wait_up_to(Duration::from_secs(60)).await), ErrorKind::AccessDenied);
    assert!(began.elapsed() < millis(100), "`acquire` must fail at once: {:?}", began.elapsed());
    let loads = provider.loads();
    for _ in 0..100 {
        assert_eq!(kind(locks.get("job").await), ErrorKind::AccessDenied);
        sleep(100).await;
    }
    let attempts = provider.loads() - loads;
    assert!((5..=11).contains(&attempts), "{attempts} in ten seconds, with a poll a second");
    revoked.0.lock().unwrap().clear();
    assert!(locks.acquire("job").await.unwrap().is_valid(), "the client kept its credentials");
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
    assert!(error.to_string().contains("no credentials provider"), "{error}");
}

/// A shared identity cache is the user's choice and is used as it is.
#[tokio::test(start_paused = true)]
async fn shared_identity_cache_is_used_unchanged() {
    let engine = Embedded::in_memory().unwrap();
    drop(builder(&engine, &Provider::new(|_| Load::ReturnFixed), &RevokingStore::default()).build().await.unwrap());
    let provider = Provider::new(|_| Load::Return(20, 3_600_000));
    let config = engine.client().config().to_builder().credentials_provider(provider.clone());
    let config = config.time_source(provider.wall_clock).identity_cache(IdentityCache::no_cache()).build();
    let build =
        || LockClient::builder(&Client::from_conf(config.clone()), "locks").share_http_client(true).simulated(2);
    let shared = build().share_identity_cache(true).build().await.unwrap();
    let before = provider.loads();
    for _ in 0..5 {
        shared.get("job").await.unwrap();
    }
    assert_eq!(provider.loads(), before + 5, "without a cache, each request loads credentials");
    let own = build().build().await.unwrap();
    let before = provider.loads();
    for _ in 0..5 {
        own.get("job").await.unwrap();
    }
    assert_eq!(provider.loads(), before, "by default the client has its own cache");
}

/// A load continues after the request that started it is dropped, and the next request uses its result.
#[tokio::test(start_paused = true)]
async fn credential_load_outlives_its_first_request() {
    let (engine, provider) = (Embedded::in_memory().unwrap(), Provider::new(|_| Load::Return(3_000, 60_000)));
    drop(builder(&engine, &Provider::new(|_| Load::ReturnFixed), &RevokingStore::default()).build().await.unwrap());
    let config = engine.client().config().to_builder().credentials_provider(provider.clone());
    let client = Client::from_conf(config.time_source(provider.wall_clock).build());
    let locks = LockClient::builder(&client, "locks").share_http_client(true).simulated(2).build().await.unwrap();
    assert!(locks.get("job").now_or_never().is_none(), "dropped at once");
    sleep(3_000).await;
    assert!(within(10, locks.get("job")).await.unwrap().is_none());
    assert_eq!(provider.loads(), 1);
}

#[tokio::test(start_paused = true)]
async fn start_and_table_wait_for_first_credentials() {
    let engine = crate::fixture::table().await;
    for takes in [1_100, 2_100, 30_000] {
        let provider = Provider::new(move |_| Load::Return(takes, 3_600_000));
        let config = engine.client().config().to_builder().time_source(provider.wall_clock);
        let client = Client::from_conf(config.credentials_provider(provider).build());
        let settings = || LockClient::builder(&client, "locks").share_http_client(true).simulated(2);
        let locks = settings().build().await.unwrap();
        assert!(locks.table_was_checked() && locks.get("job").await.is_ok(), "{takes} ms");
        assert!(settings().table().unwrap().exists().await.unwrap());
        settings().table().unwrap().check().await.unwrap();
        settings().table().unwrap().ensure(&dynamo_elector::TableOptions::default()).await.unwrap();
    }
}
