//! The settings of the lock table, and the client that they describe.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_config::{BehaviorVersion, Region};
use clap::{Args, ValueEnum};
use dynamo_elector::aws_sdk_dynamodb::Client;
use dynamo_elector::{Embedded, FencingTokens, LockClient, LockClientBuilder, Timing};
use serde::{Deserialize, Serialize};

use crate::output::{InvalidInput, millis};

/// Before another process can have the lease, all processes are dead for so long. Killing takes some milliseconds.
pub(crate) const KILL_MARGIN: Duration = Duration::from_millis(50);

/// Where the elections are, and how this process takes part.
#[derive(Debug, Args, Serialize, Deserialize)]
#[command(next_help_heading = "Table")]
pub(crate) struct StoreOptions {
    /// The lock table.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_TABLE", default_value = "locks")]
    pub(crate) table: String,
    /// A file of the embedded engine, instead of DynamoDB. For tests, and for one machine.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_EMBEDDED", value_name = "FILE")]
    pub(crate) embedded: Option<PathBuf>,
    /// The AWS Region, if it differs from your usual settings.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_REGION", conflicts_with = "embedded")]
    pub(crate) region: Option<String>,
    /// A profile of your AWS settings.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_PROFILE", conflicts_with = "embedded")]
    pub(crate) profile: Option<String>,
    /// Another endpoint than that of the Region, such as a VPC endpoint.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_ENDPOINT_URL", value_name = "URL", conflicts_with = "embedded")]
    pub(crate) endpoint_url: Option<String>,
    /// The name of the table's partition key.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_PARTITION_KEY", value_name = "NAME", default_value = "key")]
    pub(crate) partition_key: String,
    /// The name of the table's sort key, if it has one.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_SORT_KEY", value_name = "NAME")]
    pub(crate) sort_key: Option<String>,
    /// The sort key of all records.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_SORT_VALUE", value_name = "VALUE")]
    pub(crate) sort_value: Option<String>,
    /// How soon another process takes over, and what that costs. All replicas need the same.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_TIMING", value_enum, default_value_t)]
    pub(crate) timing: Profile,
    /// Keeps fencing tokens in a record of their own, so that third-party clients can't reset them. All replicas need the
    /// same.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_FENCE_RECORD")]
    pub(crate) fence_record: bool,
    /// The name of this process in records. By default, it has the host, the process id and a random part.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_OWNER")]
    pub(crate) owner: Option<String>,
}

/// The profiles of `Timing`.
#[derive(Debug, Clone, Copy, Default, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Profile {
    /// 30 s lease: few requests.
    Economy,
    /// 10 s lease.
    #[default]
    Default,
    /// 5 s lease.
    Fast,
    /// 3 s lease: a low-latency network and an idle host.
    Aggressive,
}

impl Profile {
    pub(crate) fn timing(self) -> Timing {
        match self {
            Self::Economy => Timing::economy(),
            Self::Default => Timing::default(),
            Self::Fast => Timing::fast(),
            Self::Aggressive => Timing::aggressive(),
        }
    }
}

/// The profile, or one that gives up sooner, so that a command has `grace` to stop in any case.
fn timing(profile: Profile, grace: Option<Duration>) -> anyhow::Result<Timing> {
    let timing = profile.timing();
    let Some(grace) = grace else { return Ok(timing) };
    let validity = timing.hard_limit().saturating_sub(KILL_MARGIN + grace).min(timing.validity());
    timing.to_builder().validity(validity).build().map_err(|_| {
        let limit = Duration::from_millis(millis(timing.hard_limit()));
        let why = format!("another process may lead {limit:?} after a heartbeat");
        InvalidInput(format!(
            "--grace {grace:?} is too long: {why}; choose a shorter time, or a longer lease by --timing"
        ))
        .into()
    })
}

impl StoreOptions {
    /// The settings of the client. No request is sent. `grace` is what a command needs to stop, if it is more than usual.
    pub(crate) async fn builder(&self, grace: Option<Duration>) -> anyhow::Result<LockClientBuilder> {
        let timing = timing(self.timing, grace)?;
        // One may be an option, and the other one a variable.
        ensure!(self.sort_key.is_some() == self.sort_value.is_some(), "--sort-key and --sort-value need each other");
        let mut builder = match &self.embedded {
            Some(file) => {
                let engine = Embedded::open(file).with_context(|| format!("can't open {}", file.display()))?;
                LockClient::embedded(&engine, &self.table)
            }
            None => LockClient::builder(&self.dynamodb().await, &self.table),
        };
        builder = builder.partition_key_name(&self.partition_key).timing(timing);
        if let Some((name, value)) = self.sort_key.as_ref().zip(self.sort_value.as_ref()) {
            builder = builder.sort_key_name(name).sort_key_value(value);
        }
        if self.fence_record {
            builder = builder.fencing_tokens(FencingTokens::FenceRecord);
        }
        if let Some(owner) = &self.owner {
            builder = builder.owner(owner);
        }
        Ok(builder)
    }

    pub(crate) async fn connect(&self, grace: Option<Duration>) -> anyhow::Result<LockClient> {
        Ok(self.builder(grace).await?.build().await?)
    }

    async fn dynamodb(&self) -> Client {
        let mut config = aws_config::defaults(BehaviorVersion::latest());
        if let Some(profile) = &self.profile {
            config = config.profile_name(profile);
        }
        if let Some(region) = &self.region {
            config = config.region(Region::new(region.clone()));
        }
        if let Some(url) = &self.endpoint_url {
            config = config.endpoint_url(url);
        }
        Client::new(&config.load().await)
    }
}

/// A client for reading and repairs. It creates neither a file nor a table on the way.
pub(crate) async fn connect(store: &StoreOptions) -> anyhow::Result<LockClient> {
    build(store, builder(store).await?).await
}

/// The same with other settings.
pub(crate) async fn build(store: &StoreOptions, builder: LockClientBuilder) -> anyhow::Result<LockClient> {
    if store.embedded.is_some() {
        // The engine would create a missing table.
        builder.table()?.check().await?;
    }
    Ok(builder.build().await?)
}

/// The settings of such a client.
pub(crate) async fn builder(store: &StoreOptions) -> anyhow::Result<LockClientBuilder> {
    if let Some(file) = &store.embedded
        && !file.try_exists().with_context(|| format!("can't open {}", file.display()))?
    {
        return Err(InvalidInput(format!("there is no file {}: check --embedded", file.display())).into());
    }
    store.builder(None).await
}
