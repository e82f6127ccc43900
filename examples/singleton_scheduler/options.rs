//! The command line of the drill and its replicas, and the store that it names.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use dynamo_elector::{Embedded, LockClient, LockClientBuilder, Timing};

/// Starts replicas that share one election, and kills, stops and freezes leaders. Then checks that every tick of the
/// schedule ran at most once and never by a deposed leader, and that the schedule reports each tick it missed.
#[derive(Debug, Clone, Parser)]
pub(crate) struct Options {
    /// How many replicas compete (at least 2).
    #[arg(long, default_value_t = 3)]
    pub(crate) replicas: usize,
    /// Lease in seconds; the other durations follow from it. Default: the `aggressive` profile, 3 s.
    #[arg(long)]
    pub(crate) lease: Option<f64>,
    /// A DynamoDB server, like http://127.0.0.1:8000. Default: the embedded engine on --path.
    #[arg(long)]
    pub(crate) endpoint: Option<String>,
    /// Uses DynamoDB on AWS with your usual settings.
    #[arg(long, conflicts_with = "endpoint")]
    pub(crate) aws: bool,
    /// The table for election and schedule; created if missing.
    #[arg(long, default_value = "singleton-scheduler")]
    pub(crate) table: String,
    /// The Region, for --endpoint and --aws.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// The embedded engine's database file. Default: a temporary one.
    #[arg(long)]
    pub(crate) path: Option<PathBuf>,
    /// Internal: runs as the replica of this name.
    #[arg(long, hide = true)]
    pub(crate) replica: Option<String>,
}

impl Options {
    pub(crate) fn timing(&self) -> anyhow::Result<Timing> {
        match self.lease {
            None => Ok(Timing::aggressive()),
            Some(seconds) => {
                let lease = Duration::try_from_secs_f64(seconds).context("--lease must be a number of seconds")?;
                Ok(Timing::builder().lease(lease).build()?)
            }
        }
    }

    /// The SDK client, and the builder of a lock client on the same store.
    pub(crate) async fn connect(&self) -> anyhow::Result<(aws_sdk_dynamodb::Client, LockClientBuilder)> {
        if self.endpoint.is_none() && !self.aws {
            let path = self.path.as_ref().context("--path is missing")?;
            let engine = Embedded::open(path)?;
            return Ok((engine.client(), LockClient::embedded(&engine, &self.table)));
        }
        let mut loader = aws_config::defaults(aws_config::BehaviorVersion::latest());
        if let Some(region) = self.region.clone().or_else(|| self.endpoint.as_ref().map(|_| "us-east-1".into())) {
            loader = loader.region(aws_config::Region::new(region));
        }
        if let Some(endpoint) = &self.endpoint {
            let local = aws_credential_types::Credentials::new("local", "local", None, None, "example");
            loader = loader.endpoint_url(endpoint).credentials_provider(local);
        }
        let client = aws_sdk_dynamodb::Client::new(&loader.load().await);
        let builder = LockClient::builder(&client, &self.table).create_table();
        Ok((client, builder))
    }
}
