//! The settings of the SDK client that safety depends on (R10, R11: user code and slow requests must not delay
//! renewals).

use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodb::config::retry::{ReconnectMode, RetryConfig, RetryPartition};
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::config::{Builder, RuntimeComponents, SharedInterceptor, StalledStreamProtectionConfig};
use aws_sdk_dynamodb::{Client, Config};
use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_http_client::{ConnectorBuilder, tls};

use super::credentials::CredentialsCache;
use super::failing_connections::FailingConnections;
use super::host::Host;
use super::response_check::ResponseCheck;
use super::sdk_errors::NotAppliedCheck;

/// How many times the SDK tries a request that keeps failing with a transient error, such as throttling. All these
/// tries belong to one attempt of `attempts.rs`, which also limits their total time.
const MAX_ATTEMPTS: u32 = 4;

/// The most idle connections that one client keeps, which is enough for 3,000 requests a second at a round trip of 20
/// ms.
///
/// If a burst opens more connections, they are closed afterwards, because any idle connection may die unnoticed.
const MAX_IDLE_CONNECTIONS: usize = 64;

/// How long an idle connection is kept.
///
/// That is longer than the pause between heartbeats. It is shorter than the time after which NAT gateways, firewalls
/// and load balancers forget a connection, which is a minute or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Adds our timeouts, retries and interceptors to the user's configuration.
///
/// `attempts.rs` limits every operation to `response_timeout`. So the SDK needs no timeouts of its own, and must not
/// give up earlier on a slow response or a new connection.
///
/// The backoff of the SDK's retries is a fraction of `resend_timeout`, and their budget is shared only among clients
/// with the same `retry_partition`. Without `credentials`, the client uses the user's own identity cache.
pub(crate) fn sdk_config(
    config: &Config,
    response_timeout: Duration,
    resend_timeout: Duration,
    retry_partition: &str,
    credentials: Option<CredentialsCache>,
    host: Host,
) -> Builder {
    let timeouts = TimeoutConfig::builder()
        .disable_operation_timeout()
        .disable_operation_attempt_timeout()
        .connect_timeout(response_timeout)
        .disable_read_timeout()
        .build();
    let retries = RetryConfig::standard()
        .with_max_attempts(MAX_ATTEMPTS)
        .with_initial_backoff(resend_timeout / 10)
        .with_max_backoff(resend_timeout / 2)
        // `FailingConnections` decides which connections are closed.
        .with_reconnect_mode(ReconnectMode::ReuseAllConnections);

    let mut config = config
        .to_builder()
        .timeout_config(timeouts)
        .retry_config(retries)
        .retry_partition(RetryPartition::custom(retry_partition.to_owned()).build())
        // Stalled stream protection measures throughput, which means nothing for requests of a kilobyte.
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled());

    if let Some(credentials) = &credentials {
        // The SDK's own cache holds a lock during a refresh. If a client on a blocked runtime shared that cache, it
        // could keep the lock and stall renewals.
        config.set_identity_cache(credentials.clone());
    }

    let connections = FailingConnections::new(resend_timeout);
    // The interceptors are permanent, which saves the SDK from checking at each step whether they are disabled.
    config.push_interceptor(SharedInterceptor::permanent(ResponseCheck { credentials, connections, host }));
    config.push_interceptor(SharedInterceptor::permanent(NotAppliedCheck));
    config
}

/// A client with a new, empty pool of connections: the SDK's default stack with limits for idle connections.
/// It trusts the certificates of `roots`, or else those of the system.
pub(crate) fn own_client(config: &Builder, roots: Option<Arc<[u8]>>) -> Client {
    let http = aws_smithy_http_client::Builder::new().build_with_connector_fn(move |settings, components| {
        let provider = tls::Provider::Rustls(tls::rustls_provider::CryptoMode::AwsLc);
        let mut connector = ConnectorBuilder::default()
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
            .tls_provider(provider);

        if let Some(pem) = &roots {
            let trusted = tls::TrustStore::empty().with_pem_certificate(&**pem);
            let context = tls::TlsContext::builder().with_trust_store(trusted).build();
            connector = connector.tls_context(context.expect("a trust store alone is a valid context"));
        }

        connector.set_connector_settings(settings.cloned());
        connector.set_sleep_impl(components.and_then(RuntimeComponents::sleep_impl));
        // As in the SDK's default client: HTTPS_PROXY and similar variables apply.
        connector.set_proxy_config(Some(ProxyConfig::from_env()));
        connector.build()
    });

    Client::from_conf(config.clone().http_client(http).build())
}
