//! The settings of the SDK client that safety depends on (R10, R11: user code and slow requests must not delay
//! renewals).

use std::time::Duration;

use aws_sdk_dynamodb::Config;
use aws_sdk_dynamodb::config::retry::{ReconnectMode, RetryConfig, RetryPartition};
use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::config::{SharedInterceptor, StalledStreamProtectionConfig};

use super::connections::Connections;
use super::credentials::CredentialsCache;
use super::host::Host;
use super::response_check::ResponseCheck;

/// How many times the SDK tries a request that keeps failing with a transient error, such as throttling. All these
/// tries belong to one attempt of `attempts.rs`, which also limits their total time.
const MAX_ATTEMPTS: u32 = 4;

/// Adds our timeouts, retries and interceptor to the user's configuration.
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
    connections: Connections,
    host: Host,
) -> Config {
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
        // `Connections` decides which connections are closed.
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

    if let Some(http_client) = connections.http_client() {
        config.set_http_client(Some(http_client));
    }

    // The SDK calls each interceptor at every step of a request, so all checks share one. It is permanent, which saves
    // the SDK from checking each time whether it is disabled.
    config.push_interceptor(SharedInterceptor::permanent(ResponseCheck { credentials, connections, host }));
    config.build()
}
