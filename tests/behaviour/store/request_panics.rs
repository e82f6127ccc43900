//! Panics below a request: in a resolver that gets no thread, in a credentials provider, in an interceptor. Each counts
//! as a failed request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use aws_credential_types::Credentials;
use aws_credential_types::provider::{ProvideCredentials, future};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::interceptors::BeforeTransmitInterceptorContextRef;
use aws_sdk_dynamodb::config::{ConfigBag, IdentityCache, Intercept, RuntimeComponents};
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture};
use dynamo_elector::{Elector, Embedded, ErrorKind, LockClient, Observer, Role, StopReason};

use crate::fixture::{candidate, table};
use crate::support::{Idle, between, kind, sleep, within};

/// While armed, panics at the first thirty calls.
#[derive(Debug, Clone, Default)]
struct PanicSource {
    armed: Arc<AtomicBool>,
    count: Arc<AtomicU32>,
}

impl PanicSource {
    fn maybe_panic(&self) {
        if self.armed.load(Ordering::SeqCst) && self.count.fetch_add(1, Ordering::SeqCst) < 30 {
            panic!("no thread: Resource temporarily unavailable\nin the container");
        }
    }
}

impl ProvideCredentials for PanicSource {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        self.maybe_panic();
        future::ProvideCredentials::ready(Ok(Credentials::new("id", "secret", None, None, "fuse")))
    }
}

impl Intercept for PanicSource {
    fn name(&self) -> &'static str {
        "fuse"
    }

    fn read_before_transmit(
        &self,
        _: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), aws_smithy_runtime_api::box_error::BoxError> {
        self.maybe_panic();
        Ok(())
    }
}

/// Panics when the future of a request is dropped.
struct PanicOnDrop(PanicSource);

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        self.0.maybe_panic();
    }
}

/// Where the panic occurs: in the call, in the response, in a destructor, in an interceptor, in the credentials provider.
const LOCATIONS: [&str; 5] = ["call", "answer", "destructor", "interceptor", "provider"];

fn client(engine: &Embedded, location: &'static str, panics: &PanicSource) -> Client {
    let connector_panics = panics.clone();
    let client = between(&engine.client(), move |request, store| {
        if location == "call" {
            connector_panics.maybe_panic();
        }
        let (panics, answer) = (connector_panics.clone(), store.call(request));
        HttpConnectorFuture::new(async move {
            let _panics_on_drop = (location == "destructor").then(|| PanicOnDrop(panics.clone()));
            if location == "answer" {
                panics.maybe_panic();
            }
            answer.await
        })
    });
    let config = client.config().to_builder();
    let config = match location {
        "interceptor" => config.interceptor(panics.clone()),
        // Without a cache, each request calls the provider.
        "provider" => config.credentials_provider(panics.clone()).identity_cache(IdentityCache::no_cache()),
        _ => config,
    };
    Client::from_conf(config.build())
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn panics_below_requests_do_not_stop_electors() {
    for location in LOCATIONS {
        let (engine, panics) = (Embedded::in_memory().unwrap(), PanicSource::default());
        let builder = |seed| {
            let builder = LockClient::builder(&client(&engine, location, &panics), "locks").share_http_client(true);
            builder.create_table().simulated(seed).owner(format!("node-{seed}"))
        };
        let shared =
            |seed| if location == "provider" { builder(seed).share_identity_cache(true) } else { builder(seed) };
        let (one, two) = (shared(1).build().await.unwrap(), shared(2).build().await.unwrap());
        let electors = [&one, &two].map(|locks| Elector::builder(locks, "e").build().unwrap());
        electors.iter().for_each(|elector| drop(elector.start(Idle).unwrap()));
        let other = Elector::builder(&one, "other").build().unwrap();
        drop(other.start(Idle).unwrap());
        let observer = Observer::builder(&two).election("e").start().unwrap();
        within(10_000, observer.wait_for_leader("e")).await.unwrap();

        panics.armed.store(true, Ordering::SeqCst);
        let mut reported = None;
        for _ in 0..600 {
            sleep(100).await;
            let last_error = electors.iter().find_map(|elector| elector.status().latest().last_error.clone());
            reported = reported.or(last_error.filter(|last_error| last_error.message.contains("panicked")));
        }
        assert_eq!(panics.count.load(Ordering::SeqCst).min(30), 30, "{location}: there were fewer panics");
        let reported = reported.unwrap_or_else(|| panic!("{location}: the status never reported the panic"));
        assert_eq!(reported.kind, ErrorKind::Unavailable, "{location}: {reported:?}");
        assert!(reported.message.contains("no thread") && !reported.message.contains('\n'), "{location}: {reported:?}");

        for elector in electors.iter().chain([&other]) {
            assert!(!matches!(elector.status().latest().role, Role::Stopped(_)), "{location}: the elector has stopped");
            assert!(elector.health().is_live && elector.health().is_ready, "{location}: {:?}", elector.health());
        }
        let leads = electors.iter().filter(|elector| elector.status().latest().is_leader()).count();
        assert_eq!(leads, 1, "{location}");
        assert!(one.acquire("job").await.unwrap().is_valid(), "{location}");
        // The observer continues, and sees the next leader.
        let before = observer.status("e").unwrap().latest().leader.clone().unwrap();
        for elector in &electors {
            elector.hand_off().await;
        }
        sleep(10_000).await;
        assert_ne!(observer.status("e").unwrap().latest().leader.clone().unwrap(), before, "{location}");
    }
}

/// Credentials are loaded in their own task, so a panic there counts as a failed load.
#[tokio::test(start_paused = true)]
async fn panicking_credentials_provider_is_retried() {
    let (engine, panics) = (table().await, PanicSource::default());
    panics.armed.store(true, Ordering::SeqCst);
    panics.count.store(28, Ordering::SeqCst);
    let sdk = client(&engine, "provider", &panics);
    let locks = LockClient::builder(&sdk, "locks").share_http_client(true).simulated(1).build().await.unwrap();
    let error = locks.try_acquire("job").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Credentials);
    assert!(error.to_string().contains("it panicked: no thread"), "{error}");
    assert!(within(5_000, locks.acquire("job")).await.unwrap().is_valid());
}

/// If the keeper itself fails, all electors and observers report it.
#[tokio::test(start_paused = true)]
async fn failed_keeper_stops_electors_and_observers() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    drop(elector.start(Idle).unwrap());
    let observer = Observer::builder(&locks).election("e").start().unwrap();
    within(10_000, observer.wait_for_leader("e")).await.unwrap();
    locks.fail_keeper();
    assert_eq!(within(10_000, elector.stopped()).await, StopReason::KeeperFailed);
    sleep(100).await;
    let status = observer.status("e").unwrap().latest().clone();
    assert_eq!(status.role, Role::Stopped(StopReason::KeeperFailed), "the status must not keep showing the leader");
    assert!(status.leader.is_none());
    assert_eq!(kind(observer.wait_for_leader("e").await), ErrorKind::ShutDown);
    assert_eq!(kind(locks.get("e").await), ErrorKind::KeeperFailed);
}

/// A panic in the user's factory for the SDK client.
#[tokio::test(start_paused = true)]
async fn panicking_sdk_factory_is_a_build_error() {
    let engine = Embedded::in_memory().unwrap();
    let build = LockClient::builder(&engine.client(), "locks").sdk_factory(|| async { panic!("no configuration") });
    let error = build.simulated(1).build().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::KeeperFailed);
    assert!(error.to_string().contains("it panicked: no configuration"), "{error}");
}
