//! Clients of the SDK for a server on this host.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aws_credential_types::Credentials;
use aws_credential_types::provider::{ProvideCredentials, future};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::{BehaviorVersion, Builder, Region};

use crate::clock::wall_clock;

/// Credentials that expire after two seconds.
#[derive(Debug, Clone, Default)]
pub struct ShortLived {
    /// How often the SDK has asked for credentials.
    pub provided: Arc<AtomicUsize>,
}

impl ProvideCredentials for ShortLived {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        self.provided.fetch_add(1, Ordering::SeqCst);

        let expiry = wall_clock() + Duration::from_secs(2);
        let credentials = Credentials::new("id", "secret", None, Some(expiry), "test");
        future::ProvideCredentials::ready(Ok(credentials))
    }
}

/// Credentials that never expire.
pub fn permanent() -> Credentials {
    Credentials::new("id", "secret", None, None, "test")
}

pub fn config(endpoint: &str, credentials: impl ProvideCredentials + 'static) -> Builder {
    aws_sdk_dynamodb::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::from_static("eu-central-1"))
        .endpoint_url(endpoint)
        .credentials_provider(credentials)
}

/// A client with credentials that never expire.
pub fn client(endpoint: &str) -> Client {
    Client::from_conf(config(endpoint, permanent()).build())
}

/// A client that must renew its credentials at least every two seconds.
pub fn renewing_client(endpoint: &str, credentials: &ShortLived) -> Client {
    Client::from_conf(config(endpoint, credentials.clone()).build())
}
