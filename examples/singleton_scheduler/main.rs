//! Copy `scheduler.rs` when exactly one replica may run a schedule. The other files are a drill that checks it.
//!
//! The drill starts replicas as real processes, and kills, stops and freezes their leaders. No tick runs twice, and none
//! is missed without a report.
//!
//! `cargo run --example singleton_scheduler` uses the embedded engine on a file. `-- --endpoint http://127.0.0.1:8000`
//! uses a server that speaks DynamoDB's protocol, and `-- --aws` uses DynamoDB with your usual settings.

mod drill;
mod options;
mod replica;
mod scheduler;

use std::process::ExitCode;

use clap::Parser;
use options::Options;

#[tokio::main]
async fn main() -> ExitCode {
    match start(Options::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn start(mut options: Options) -> anyhow::Result<()> {
    if let Some(name) = options.replica.clone() {
        return replica::run(&options, name).await;
    }
    anyhow::ensure!(options.replicas >= 2, "--replicas must be at least 2: another replica has to take over");
    let scratch = tempfile::tempdir()?;
    options.path.get_or_insert_with(|| scratch.path().join("scheduler.db"));
    drill::run(&options).await
}
