//! Compares dynamo-elector with other lock clients. All use the same DynamoDB emulator, network and scenarios. See
//! `benches/comparison/README.md`.

mod busy;
mod driver;
mod host;
mod network;
mod outage;
mod peer;
mod report;
mod results;
mod run;
mod scenario;
mod schedules;
mod shards;
mod statistics;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use results::Results;

#[derive(Debug, Parser)]
#[command(about)]
struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs the scenarios with every lock client whose executable has been built, and writes the report.
    Run(run::Options),
    /// Runs a lock client or elector of dynamo-elector, controlled through stdin. The benchmark starts this process.
    Driver { layer: driver::Layer },
    /// Counts the connections that a client opens in an outage, and prints a table.
    Outage(outage::Options),
    /// Compares dynamo-elector's scheduler with tokio-cron-scheduler, and prints two tables.
    Schedules(schedules::Options),
    /// Runs one replica with scheduled jobs. The subcommand `schedules` starts this process.
    Replica(schedules::replica::Options),
    /// Compares dynamo-elector's shards with KCL's lease coordinator, and prints a table.
    Shards(shards::Options),
    /// Runs one member of a shard group. The subcommand `shards` starts this process.
    Member(shards::member::Options),
    /// Writes the report from stored results, without measuring anything.
    Report {
        /// A `results.json` of an earlier run.
        results: PathBuf,
        /// The folder for `results.md` and `results/`.
        out: PathBuf,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    let outcome = match Options::parse().command {
        Command::Run(options) => run::run(&options).await,
        Command::Driver { layer } => {
            driver::run(layer).await;
            Ok(())
        }
        Command::Outage(options) => outage::run(&options).await,
        Command::Schedules(options) => schedules::run(&options).await,
        Command::Replica(options) => schedules::replica::run(options).await,
        Command::Shards(options) => shards::run(&options).await,
        Command::Member(options) => shards::member::run(options).await,
        Command::Report { results, out } => Results::read(&results).and_then(|stored| report::write(&stored, &out)),
    };

    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
