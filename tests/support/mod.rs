//! What the suites in real time share: a server, clients for it, and the clocks.

#![allow(dead_code, reason = "each suite uses a part")]

pub(crate) mod server;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use aws_credential_types::Credentials;
use aws_credential_types::provider::{ProvideCredentials, future};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::{BehaviorVersion, Region};

/// Credentials that expire after two seconds.
#[derive(Debug, Clone, Default)]
pub(crate) struct ShortLived {
    pub(crate) provided: Arc<AtomicUsize>,
}

impl ProvideCredentials for ShortLived {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        self.provided.fetch_add(1, Ordering::SeqCst);
        let expiry = now() + Duration::from_secs(2);
        future::ProvideCredentials::ready(Ok(Credentials::new("id", "secret", None, Some(expiry), "test")))
    }
}

#[allow(clippy::disallowed_methods, reason = "credentials expire by the wall clock")]
pub(crate) fn now() -> SystemTime {
    SystemTime::now()
}

#[allow(clippy::disallowed_methods, reason = "the test measures real time")]
pub(crate) fn clock() -> Instant {
    Instant::now()
}

/// The configuration of a client for a server on this host.
pub(crate) fn config(
    endpoint: &str,
    credentials: impl ProvideCredentials + 'static,
) -> aws_sdk_dynamodb::config::Builder {
    aws_sdk_dynamodb::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::from_static("eu-central-1"))
        .endpoint_url(endpoint)
        .credentials_provider(credentials)
}

pub(crate) fn sdk(endpoint: &str, credentials: &ShortLived) -> Client {
    Client::from_conf(config(endpoint, credentials.clone()).build())
}
