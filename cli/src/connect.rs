//! The options that describe the lock table, and the construction of a lock client from them.

mod aws;
mod credentials;
mod credentials_http;
pub(crate) mod last_response;
mod profile;
mod renewal;
pub(crate) mod scan_meter;
mod trust;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_config::timeout::TimeoutConfig;
use clap::{Args, ValueEnum};
use dynamo_elector::aws_sdk_dynamodb::Client;
use dynamo_elector::aws_sdk_dynamodb::config::retry::RetryConfig;
use dynamo_elector::aws_sdk_dynamodb::operation::update_item::builders::UpdateItemFluentBuilder;
use dynamo_elector::aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{Embedded, FencingTokens, LeaseFormat, LockClient, LockClientBuilder, Timing};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use crate::input;
use crate::output::{InvalidInput, TableLocation, millis, store_time};
use aws::AwsBackend;
pub(crate) use aws::configured_region;

/// How long before the lease's hard deadline a command is killed. Killing its processes takes some milliseconds.
pub(crate) const KILL_MARGIN: Duration = Duration::from_millis(50);

/// Where the elections are, and how this process takes part.
#[derive(Debug, Args, Serialize, Deserialize)]
#[command(next_help_heading = "Table")]
pub(crate) struct StoreOptions {
    /// The lock table.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_TABLE", default_value = "locks", value_parser = input::word)]
    pub(crate) table: String,
    /// Uses this local file instead of DynamoDB, for development or a single host.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_EMBEDDED", value_name = "FILE")]
    pub(crate) embedded: Option<PathBuf>,
    /// The AWS Region, if it differs from your usual settings.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_REGION", value_parser = input::region, conflicts_with = "embedded")]
    pub(crate) region: Option<String>,
    /// The AWS profile. Takes precedence over credentials in environment variables.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_PROFILE", value_parser = input::word, conflicts_with = "embedded")]
    pub(crate) profile: Option<String>,
    /// A custom DynamoDB endpoint, such as a VPC endpoint or an emulator.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_ENDPOINT_URL", value_name = "URL", conflicts_with = "embedded")]
    #[arg(value_parser = input::endpoint)]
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
    /// The timing profile. A shorter lease gives a faster failover, and costs more requests.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_TIMING", value_enum, default_value_t)]
    timing: TimingProfile,
    /// Overrides the lease of --timing, for example with 5m. A command survives a DynamoDB outage of about half the
    /// lease. After a crash, the next process waits for the whole lease.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_LEASE", value_name = "DURATION", value_parser = input::duration)]
    lease: Option<Duration>,
    /// Stores fencing tokens in a separate record, so that other lock clients can't reset them. All replicas need the
    /// same setting.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_FENCE_RECORD")]
    pub(crate) fence_record: bool,
    /// The name of this process in the table. Defaults to the host name, the process ID and a random suffix.
    #[arg(long, global = true, env = "DYNAMO_ELECTOR_OWNER")]
    pub(crate) owner: Option<String>,
    /// The format of leases in new records, if other lock clients share the table. Existing records keep theirs.
    #[arg(
        long,
        global = true,
        env = "DYNAMO_ELECTOR_LEASE_FORMAT",
        value_name = "FORMAT",
        value_enum,
        default_value_t
    )]
    lease_format: LeaseFormatOption,
    #[arg(skip)]
    #[serde(skip)]
    backend: OnceCell<Backend>,
}

#[derive(Debug, Clone, Copy, Default, ValueEnum, Serialize, Deserialize)]
enum LeaseFormatOption {
    /// `10s`, for dynamolock.
    #[default]
    Go,
    /// `10000`, for the Java client of AWS. Elections then need `--fence-record`.
    Java,
}

/// Where requests go: to the embedded engine, or to DynamoDB.
#[derive(Debug)]
pub(crate) enum Backend {
    Embedded(Embedded),
    Aws(AwsBackend),
}

impl Backend {
    /// An SDK client for requests that bypass the lock client. It has a timeout, because by default the SDK has none.
    ///
    /// The backoff between attempts must fit into that timeout. Otherwise a table that throttles each attempt would be
    /// reported as not responding at all.
    pub(crate) fn client(&self) -> Client {
        let config = match self {
            Self::Embedded(engine) => engine.client().config().to_builder(),
            Self::Aws(aws) => aws.client.config().to_builder(),
        };
        let limit = Timing::economy().operation_timeout();
        let timeout = TimeoutConfig::builder().operation_timeout(limit).build();
        let retries = RetryConfig::standard().with_max_attempts(5).with_max_backoff(limit / 10);
        Client::from_conf(config.timeout_config(timeout).retry_config(retries).build())
    }
}

/// The profiles of `Timing`.
#[derive(Debug, Clone, Copy, Default, ValueEnum, Serialize, Deserialize)]
pub(crate) enum TimingProfile {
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

impl TimingProfile {
    fn timing(self) -> Timing {
        match self {
            Self::Economy => Timing::economy(),
            Self::Default => Timing::default(),
            Self::Fast => Timing::fast(),
            Self::Aggressive => Timing::aggressive(),
        }
    }
}

/// Shortens the validity if necessary, so that a command has `grace` to stop even after the lease is lost.
fn with_grace(timing: Timing, grace: Option<Duration>) -> anyhow::Result<Timing> {
    let Some(grace) = grace else { return Ok(timing) };
    let validity = timing.hard_limit().saturating_sub(KILL_MARGIN + grace).min(timing.validity());
    timing.to_builder().validity(validity).build().map_err(|_| {
        let limit = Duration::from_millis(millis(timing.hard_limit()));
        let why = format!("another process may lead {limit:?} after a heartbeat");
        InvalidInput(format!("--grace {grace:?} is too long: {why}; choose a shorter time, or a longer --lease")).into()
    })
}

impl StoreOptions {
    /// The timing that `--timing` and `--lease` describe. A longer lease keeps the profile's heartbeat interval, so
    /// that waiters still learn quickly that a holder is alive.
    pub(crate) fn timing(&self) -> Result<Timing, InvalidInput> {
        let profile = self.timing.timing();
        let Some(lease) = self.lease else { return Ok(profile) };
        // The record stores the lease in whole milliseconds.
        let lease = Duration::from_millis(millis(lease));
        let timing = profile.with_lease(lease).or_else(|_| Timing::builder().lease(lease).build());
        timing.map_err(|error| InvalidInput(format!("--lease {lease:?} can't work: {error}")))
    }

    /// The builder of a lock client. `grace` is the time that a command needs to stop, if that is longer than usual.
    pub(crate) async fn builder(&self, grace: Option<Duration>) -> anyhow::Result<LockClientBuilder> {
        let timing = with_grace(self.timing()?, grace)?;
        // Check the pair after parsing, because one may come from an option and the other from an environment variable.
        ensure!(
            self.sort_key.is_some() == self.sort_value.is_some(),
            "--sort-key and --sort-value must be used together"
        );

        let builder = match self.backend().await? {
            Backend::Embedded(engine) => LockClient::embedded(engine, &self.table),
            Backend::Aws(aws) => {
                let config = aws.client.config().to_builder().interceptor(scan_meter::ScanCapacityMeter);
                let client = Client::from_conf(config.interceptor(last_response::ResponseRecorder).build());
                LockClient::builder(&client, &self.table).root_certificates(Arc::clone(&aws.trust.pem))
            }
        };
        Ok(self.configure(builder).timing(timing))
    }

    /// Applies the options that say how records are named and written.
    pub(crate) fn configure(&self, mut builder: LockClientBuilder) -> LockClientBuilder {
        builder = builder.partition_key_name(&self.partition_key);
        if let Some((name, value)) = self.sort_key.as_ref().zip(self.sort_value.as_ref()) {
            builder = builder.sort_key_name(name).sort_key_value(value);
        }
        if self.fence_record {
            builder = builder.fencing_tokens(FencingTokens::FenceRecord);
        }
        if let Some(owner) = &self.owner {
            builder = builder.owner(owner);
        }
        builder.lease_format(match self.lease_format {
            LeaseFormatOption::Go => LeaseFormat::GoDuration,
            LeaseFormatOption::Java => LeaseFormat::Milliseconds,
        })
    }

    pub(crate) async fn connect(&self, grace: Option<Duration>) -> anyhow::Result<LockClient> {
        Ok(self.builder(grace).await?.build().await.inspect(store_time::sync_with)?)
    }

    /// The first call opens the file, or loads the AWS settings and credentials.
    pub(crate) async fn backend(&self) -> anyhow::Result<&Backend> {
        let profile = self.profile.as_deref();
        let region = self.region.as_deref();
        let url = self.endpoint_url.as_deref();
        ensure!(region.is_none_or(input::is_region), "--region needs a form such as eu-west-1");

        let open = async {
            match &self.embedded {
                Some(file) => Embedded::open(file)
                    .map(Backend::Embedded)
                    .with_context(|| format!("can't open {}", file.display())),
                None => Box::pin(AwsBackend::load(profile, region, url)).await.map(Backend::Aws),
            }
        };
        let backend = self.backend.get_or_try_init(|| open).await?;

        if let Some(location) = self.location() {
            location.set_in_use();
        }
        Ok(backend)
    }

    /// Where the table is. On AWS, this is `None` until [`backend`](Self::backend) has loaded the settings.
    fn location(&self) -> Option<TableLocation> {
        match self.backend.get() {
            Some(Backend::Aws(aws)) => Some(aws.location()),
            _ => self.embedded.clone().map(TableLocation::File),
        }
    }

    /// The table's name with its Region, endpoint or file, such as "locks in eu-west-1". Call it after connecting.
    pub(crate) fn describe_table(&self) -> String {
        match self.location() {
            Some(location) => format!("{} {location}", self.table),
            None => self.table.clone(),
        }
    }

    /// Builds an `UpdateItem` request for the item with this name.
    pub(crate) async fn update(&self, name: &str) -> anyhow::Result<UpdateItemFluentBuilder> {
        let mut key = HashMap::new();
        if let Some((attribute, value)) = self.sort_key.clone().zip(self.sort_value.clone()) {
            key.insert(attribute, AttributeValue::S(value));
        }
        key.insert(self.partition_key.clone(), AttributeValue::S(name.to_owned()));

        let client = self.backend().await?.client();
        Ok(client.update_item().table_name(&self.table).set_key(Some(key)))
    }
}

/// Connects to an existing table, to inspect or repair it. Unlike [`StoreOptions::connect`], this creates neither the
/// embedded file nor a table in it.
pub(crate) async fn connect(store: &StoreOptions) -> anyhow::Result<LockClient> {
    build(store, builder(store).await?).await
}

/// Like [`connect`], but with a [`builder`] that the caller has adjusted.
pub(crate) async fn build(store: &StoreOptions, builder: LockClientBuilder) -> anyhow::Result<LockClient> {
    if store.embedded.is_some() {
        // Check the table first, because the embedded engine would create a missing table.
        builder.table()?.check().await?;
    }
    Ok(builder.build().await.inspect(store_time::sync_with)?)
}

/// The builder that [`connect`] uses. Fails if the embedded file does not exist.
pub(crate) async fn builder(store: &StoreOptions) -> anyhow::Result<LockClientBuilder> {
    if let Some(file) = &store.embedded
        && !file.try_exists().with_context(|| format!("can't open {}", file.display()))?
    {
        let message = format!("there is no file {}: check --embedded or DYNAMO_ELECTOR_EMBEDDED", file.display());
        return Err(InvalidInput(message).into());
    }
    store.builder(None).await
}
