//! The subcommands of `dynamo-elector`. Each has a module that defines its options and runs it.

mod candidate;
mod crash_file;
pub(crate) mod cron;
pub(crate) mod doctor;
pub(crate) mod history;
pub(crate) mod jobs;
pub(crate) mod list;
pub(crate) mod lock;
pub(crate) mod manual;
mod member;
pub(crate) mod operate;
mod other_mode;
pub(crate) mod run;
pub(crate) mod serve;
pub(crate) mod shards;
pub(crate) mod status;
pub(crate) mod table;
pub(crate) mod top;
pub(crate) mod ui;
pub(crate) mod usage;
pub(crate) mod watch;

use clap::{Parser, Subcommand};

use crate::connect::StoreOptions;
use crate::output::{LogOptions, OutputOptions};

/// The text of `--version`: the version of the crate, and the build identifier that `build.rs` sets.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("DYNAMO_ELECTOR_BUILD"), ")");

/// Leader election and distributed locks on DynamoDB.
#[derive(Debug, Parser)]
#[command(name = "dynamo-elector", version = VERSION, max_term_width = 100)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) store: StoreOptions,
    #[command(flatten)]
    pub(crate) log: LogOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Runs a command while this process is the leader. With `--shards`, runs one command per owned shard.
    Run(run::RunOptions),
    /// Acquires a lock, runs a command once, and releases the lock.
    Lock(lock::LockOptions),
    /// Runs the jobs of a crontab while this process is the leader.
    Cron(cron::CronOptions),
    /// Runs a sidecar that reports leadership over HTTP, and holds locks and terms for other programs.
    Serve(serve::ServeOptions),
    /// Shows the leader of an election, or the holder of a lock. Exits with status 1 if there is none.
    Status(status::StatusOptions),
    /// Shows the recent terms of an election: who led, for how long, and why each term ended.
    History(status::StatusOptions),
    /// Lists elections and locks by scanning the table. Exits with status 1 if a record is damaged.
    List(list::ListOptions),
    /// Prints each change of leader until Ctrl-C.
    Watch(watch::WatchOptions),
    /// Exits with status 0 if the process named by `--owner` is the leader, and 1 if not.
    IsLeader(status::StatusOptions),
    /// Serves a web UI for all elections in the table, without taking part in them.
    Ui(ui::UiOptions),
    /// Shows a live view of all elections in the terminal.
    Top(top::TopOptions),
    #[command(flatten)]
    Operation(operate::OperatorCommand),
    /// Shows, pauses, triggers and backfills scheduled jobs.
    Jobs(jobs::JobsOptions),
    /// Shows a group of shards, pauses shards, and drains members.
    Shards(shards::ShardsOptions),
    /// Creates and checks the lock table, and prints IAM policies.
    #[command(subcommand)]
    Table(table::TableCommand),
    /// Checks this host, the table and an election. Suggests a fix for each problem, and then exits with status 1.
    Doctor(doctor::DoctorOptions),
    #[command(flatten)]
    Manual(manual::ManualCommand),
}
