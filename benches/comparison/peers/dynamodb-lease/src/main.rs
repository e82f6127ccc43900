//! The program through which the comparison benchmark controls a lock client of the crate dynamodb-lease.

// This project has its own `Cargo.lock`, so it includes these files instead of depending on their crates.
#[path = "../../../../../tests/rig/src/clock.rs"]
#[allow(dead_code, reason = "a driver reads only one of the clocks")]
mod clock;
#[path = "../../../src/driver/protocol.rs"]
mod protocol;
#[path = "../../../../../tests/rig/src/peer/settings.rs"]
#[allow(dead_code, reason = "only the harness exports settings")]
mod settings;

use std::time::Duration;

use aws_sdk_dynamodb::config::timeout::TimeoutConfig;
use aws_sdk_dynamodb::config::{BehaviorVersion, Credentials, Region};
use clock::now;
use dynamodb_lease::Lease;
use protocol::{Client, ClientInfo, Held, Loss, fail, serve};
use settings::Settings;

const VERSION: &str = "0.22.1";

#[tokio::main(worker_threads = 2)]
async fn main() {
    let settings = Settings::from_env();
    let client = connect(&settings).await.unwrap_or_else(|error| fail(&error));

    // `offers` is empty, because dynamodb-lease can't keep the record after a release, and does not report a lost lease
    // unless `is_healthy` is called.
    let info = ClientInfo { name: "dynamodb-lease", version: VERSION, offers: &[], promise: None };
    serve(info, &settings, Leases { client, settings: settings.clone() }).await;
}

async fn connect(settings: &Settings) -> Result<dynamodb_lease::Client, String> {
    let config = aws_sdk_dynamodb::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::from_static("us-east-1"))
        .endpoint_url(&settings.endpoint)
        .credentials_provider(Credentials::new("id", "secret", None, None, "comparison"));
    let config = match settings.attempt_timeout {
        None => config,
        Some(timeout) => config.timeout_config(TimeoutConfig::builder().operation_attempt_timeout(timeout).build()),
    };

    let client = dynamodb_lease::Client::builder()
        .table_name(&settings.table)
        .lease_ttl_seconds(whole_seconds(settings.lease))
        .extend_every(settings.heartbeat);
    let client = match settings.poll {
        None => client,
        Some(poll) => client.acquire_cooldown(poll),
    };

    let client = client.build_and_check_db(aws_sdk_dynamodb::Client::from_conf(config.build())).await;
    client.map_err(|error| format!("{error:#}"))
}

fn whole_seconds(lease: Duration) -> u32 {
    match u32::try_from(lease.as_secs()) {
        Ok(seconds) if lease.subsec_nanos() == 0 => seconds,
        _ => fail("PEER_LEASE_MS: this client has leases of whole seconds"),
    }
}

struct Leases {
    client: dynamodb_lease::Client,
    settings: Settings,
}

impl Client for Leases {
    type Held = Lease;

    /// Ignores `_owner`, because dynamodb-lease chooses the owner name itself.
    async fn with_owner(&self, _owner: String) -> Result<Self, String> {
        Ok(Self { client: connect(&self.settings).await?, settings: self.settings.clone() })
    }

    async fn acquire(&self, key: &str) -> Result<Lease, String> {
        self.client.acquire(key).await.map_err(|error| format!("{error:#}"))
    }

    async fn acquire_within(&self, key: &str, wait: Duration) -> Result<Option<Lease>, String> {
        match self.client.acquire_timeout(key, wait).await {
            Ok(lease) => Ok(Some(lease)),
            // The client's errors have no kinds, so only the message identifies a timeout.
            Err(error) if error.to_string().starts_with("Could not acquire within") => Ok(None),
            Err(error) => Err(format!("{error:#}")),
        }
    }

    async fn try_acquire(&self, key: &str) -> Result<Option<Lease>, String> {
        self.client.try_acquire(key).await.map_err(|error| format!("{error:#}"))
    }
}

impl Held for Lease {
    fn holds(&self) -> bool {
        self.is_healthy()
    }

    fn loss(&self) -> Option<Loss> {
        None
    }

    async fn release(self, keep: bool) -> Result<(), String> {
        if keep {
            return Err("not offered: this client deletes the record on release".into());
        }
        Lease::release(self).await.map_err(|error| format!("{error:#}"))
    }
}
