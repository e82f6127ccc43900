//! Copy this for a tool with which operators list, read, free and repair the records of elections and locks.
//!
//! - `cargo run --example admin -- --aws list` works on DynamoDB with your usual settings, and needs the permissions of
//!   `iam/admin.json`. `--table` names the lock table.
//! - `cargo run --example admin -- --file locks.db show nightly-billing` works on a file of the embedded engine.
//! - `cargo run --example admin` tries all commands on a table in memory.
//!
//! `docs/runbook.md` says when to use `release` and `repair`: both can end the term of a healthy leader.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use aws_config::BehaviorVersion;
use clap::{Parser, Subcommand};
use dynamo_elector::{Embedded, FencingTokens, LockClient, LockRecord};
use futures::StreamExt;

#[derive(Debug, Parser)]
struct Options {
    /// The lock table.
    #[arg(long, default_value = "locks")]
    table: String,
    /// DynamoDB on AWS with your usual settings.
    #[arg(long)]
    aws: bool,
    /// A file of the embedded engine.
    #[arg(long, conflicts_with = "aws")]
    file: Option<PathBuf>,
    /// The services use `FencingTokens::FenceRecord`. Then `repair` also repairs the fence record.
    #[arg(long)]
    fence_record: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Prints all records.
    List,
    /// Prints one record.
    Show { name: String },
    /// Frees a record. Its holder may act until its next heartbeat, so make sure that the holder is gone.
    Release { name: String },
    /// Repairs a damaged record.
    Repair {
        name: String,
        /// The largest fencing token that was ever handed out, if the record has lost it.
        #[arg(long)]
        above: Option<u64>,
        /// Also repairs a record that a newer version of the crate wrote.
        #[arg(long)]
        newer_format: bool,
    },
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let builder = if options.aws {
        let config = aws_config::load_defaults(BehaviorVersion::latest()).await;
        LockClient::builder(&aws_sdk_dynamodb::Client::new(&config), &options.table)
    } else {
        let engine = options.file.map_or_else(Embedded::in_memory, Embedded::open)?;
        LockClient::embedded(&engine, &options.table)
    };
    let tokens = if options.fence_record { FencingTokens::FenceRecord } else { FencingTokens::LockRecord };
    let locks = builder.fencing_tokens(tokens).build().await?;
    match options.command {
        Some(command) => run(&locks, command).await,
        None => try_all(&locks).await,
    }
}

async fn run(locks: &LockClient, command: Command) -> anyhow::Result<()> {
    match command {
        Command::List => {
            let mut records = locks.list();
            while let Some(record) = records.next().await {
                // A damaged record is an error of its own, and the list goes on.
                record.map_or_else(|error| println!("{error}"), |record| print(&record));
            }
        }
        Command::Show { name } => print(&locks.get(name).await?.context("there is no such record")?),
        Command::Release { name } => print(&locks.force_release(name).await?.context("there is no such record")?),
        Command::Repair { name, above, newer_format } => {
            let mut repair = locks.repair(name);
            if let Some(token) = above {
                repair = repair.above(token);
            }
            if newer_format {
                repair = repair.newer_format();
            }
            print(&repair.await?);
        }
    }
    Ok(())
}

fn print(record: &LockRecord) {
    let state = if record.is_released() { "released by" } else { "held by" };
    let token = record.fencing_token().map_or("none".to_owned(), |token| token.to_string());
    println!("{}: {state} {:?}, fencing token {token}, lease {:?}", record.key(), record.owner(), record.lease());
}

/// Runs each command on a lock that is held.
async fn try_all(locks: &LockClient) -> anyhow::Result<()> {
    let name = || "nightly-billing".to_owned();
    let lock = locks.try_acquire(name()).await?.context("nobody else uses this table")?;
    run(locks, Command::List).await?;
    run(locks, Command::Release { name: name() }).await?;
    run(locks, Command::Repair { name: name(), above: None, newer_format: false }).await?;
    run(locks, Command::Show { name: name() }).await?;
    ensure!(lock.heartbeat().await.is_err(), "the holder notices the release at its next heartbeat");
    Ok(())
}
