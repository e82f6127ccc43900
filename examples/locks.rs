//! Copy this for plain locks without an election: one owner at a time for a customer's import, a migration, a file. It
//! follows the README of dynamolock (Go): create the table with provisioned throughput and a custom key name, acquire a
//! lock with data, read it without acquiring it, release it. Unlike there, creation waits until the table is active,
//! and every outcome is checked.
//!
//! `cargo run --example locks` uses the embedded engine. `-- --endpoint http://127.0.0.1:8000` uses a server that
//! speaks DynamoDB's protocol, and `-- --aws` uses DynamoDB with your usual settings.
//!
//! If exactly one replica of a service may act, copy `singleton_scheduler` instead.

use std::time::Duration;

use anyhow::{Context, ensure};
use aws_config::BehaviorVersion;
use clap::Parser;
use dynamo_elector::{Embedded, Lock, LockClient, TableOptions, Timing};

#[derive(Debug, Parser)]
struct Options {
    /// A DynamoDB server, like http://127.0.0.1:8000. Default: the embedded engine, in memory.
    #[arg(long)]
    endpoint: Option<String>,
    /// DynamoDB on AWS with your usual settings.
    #[arg(long, conflicts_with = "endpoint")]
    aws: bool,
    /// The lock table.
    #[arg(long, default_value = "example-locks")]
    table: String,
}

impl Options {
    async fn builder(&self) -> anyhow::Result<dynamo_elector::LockClientBuilder> {
        if self.endpoint.is_none() && !self.aws {
            return Ok(LockClient::embedded(&Embedded::in_memory()?, &self.table));
        }
        let mut config = aws_config::defaults(BehaviorVersion::latest());
        if let Some(endpoint) = &self.endpoint {
            // A local server accepts any credentials.
            let credentials = aws_credential_types::Credentials::new("local", "local", None, None, "local");
            config = config.endpoint_url(endpoint).credentials_provider(credentials);
            config = config.region(aws_config::Region::new("us-east-1"));
        }
        Ok(LockClient::builder(&aws_sdk_dynamodb::Client::new(&config.load().await), &self.table))
    }
}

async fn work(locks: &LockClient, lock: &Lock, content: &[u8]) -> anyhow::Result<()> {
    println!("lock content: {:?}", lock.data().map(|data| String::from_utf8_lossy(&data).into_owned()));
    ensure!(lock.data().as_deref() == Some(content), "the data is not what was stored");

    let record = locks.get("spock").await?.context("the record of a lock that is held")?;
    println!("read without acquiring: {} holds it for {:?} since its last heartbeat", record.owner(), record.lease());
    ensure!(record.owner() == locks.owner() && !record.is_expired() && record.data() == Some(content));
    ensure!(locks.try_acquire("spock").await?.is_none(), "one holder at a time");
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let timing = Timing::builder().lease(Duration::from_secs(3)).heartbeat(Duration::from_millis(750)).build()?;
    let builder = options.builder().await?.partition_key_name("key").timing(timing);

    println!("ensuring that table {} exists", options.table);
    builder.table()?.ensure(&TableOptions::provisioned(5, 5)).await.context("the table")?;
    let locks = builder.build().await?;

    println!("acquiring the lock on spock");
    let content = b"some content a";
    let acquire = locks.acquire("spock").data(content).wait_up_to(Duration::from_secs(30));
    // The work is dropped if the lock is lost. The release follows however it ends.
    acquire.run(async |lock| Ok(work(&locks, lock, content).await?)).await?;

    println!("released it");
    let next = locks.try_acquire("spock").await?.context("a released lock can be acquired at once")?;
    ensure!(next.data().as_deref() == Some(content), "the release kept the data");

    // Releases all locks that are held, and reports the outcome of each.
    let report = locks.shutdown().await;
    ensure!(report.unreleased().count() == 0, "{report:?}");
    println!("done");
    Ok(())
}
