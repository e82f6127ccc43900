//! `jobs`: what operators do with the scheduled jobs of an election.

mod status;

use std::time::SystemTime;

use clap::{Args, Subcommand};
use dynamo_elector::schedule::ScheduleAdmin;
use jiff::Timestamp;
use serde::Serialize;

use crate::connect::{StoreOptions, connect};
use crate::input::Name;
use crate::output::Output;

#[derive(Debug, Args)]
pub(crate) struct JobsOptions {
    #[command(flatten)]
    name: Name,
    #[command(subcommand)]
    command: JobsCommand,
}

#[derive(Debug, Subcommand)]
enum JobsCommand {
    /// Shows all jobs. Ends with 1 if the record of a job can't be used.
    List,
    /// Starts no further runs of a job until it is resumed. Runs in progress go on.
    Pause {
        /// The name of the job.
        job: String,
        /// Why it is paused. `list` shows it.
        #[arg(long)]
        reason: String,
        /// Who you are. By default, your user name.
        #[arg(long, env = "USER", default_value = "unknown")]
        by: String,
    },
    /// Ends a pause.
    Resume {
        /// The name of the job.
        job: String,
    },
    /// Runs a job once, also while it is paused.
    Trigger {
        /// The name of the job.
        job: String,
    },
    /// Runs all occurrences of a range again, both ends included.
    Backfill {
        /// The name of the job.
        job: String,
        /// The first time, such as 2026-12-01T00:00:00Z or 2026-12-01T00:00:00+01:00.
        #[arg(value_parser = time)]
        from: SystemTime,
        /// The last time, in the same form.
        #[arg(value_parser = time)]
        until: SystemTime,
    },
    /// Cancels all backfills of a job. Runs that have started go on.
    CancelBackfill {
        /// The name of the job.
        job: String,
    },
}

fn time(text: &str) -> Result<SystemTime, String> {
    let time: Timestamp = text.trim().parse().map_err(|_| "use a form such as 2026-12-01T00:00:00Z".to_owned())?;
    SystemTime::try_from(time).map_err(|error| error.to_string())
}

/// What was asked of the leader.
#[derive(Serialize)]
struct Request<'a> {
    name: &'a str,
    job: &'a str,
    #[serde(flatten)]
    result: Outcome,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Outcome {
    Pause { is_paused: bool },
    Run { run_id: String },
    Runs { runs: usize },
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: JobsOptions) -> anyhow::Result<u8> {
    let (name, locks) = (options.name.as_str(), connect(store).await?);
    let admin = ScheduleAdmin::new(&locks, name)?;
    let (job, result, text) = match &options.command {
        JobsCommand::List => return status::list(output, &locks, &admin, name).await,
        JobsCommand::CancelBackfill { job } => {
            admin.cancel_backfill(job).await?;
            (job, Outcome::Runs { runs: 0 }, "backfills cancelled".to_owned())
        }
        JobsCommand::Pause { job, reason, by } => {
            admin.pause(job, by, reason).await?;
            (job, Outcome::Pause { is_paused: true }, "paused".to_owned())
        }
        JobsCommand::Resume { job } => {
            let text = if admin.resume(job).await? { "resumed" } else { "was not paused" };
            (job, Outcome::Pause { is_paused: false }, text.to_owned())
        }
        JobsCommand::Trigger { job } => {
            let run_id = admin.trigger(job).await?;
            let text = format!("the leader will run {run_id}");
            (job, Outcome::Run { run_id }, text)
        }
        JobsCommand::Backfill { job, from, until } => {
            let runs = admin.backfill(job, *from, *until).await?;
            (job, Outcome::Runs { runs }, format!("the leader will run {runs} occurrences"))
        }
    };
    if output.json {
        output.document(&Request { name, job, result })?;
    } else {
        output.line(&format!("{job}: {text}"))?;
    }
    Ok(0)
}
