//! `jobs`: lets operators list, pause, trigger, cancel and backfill the scheduled jobs of an election.

mod backfill_range;
mod list;

use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use dynamo_elector::schedule::{Cancellation, RunState, RunStatus, ScheduleAdmin};
use serde::Serialize;
use tokio::time::timeout;

use crate::connect::{StoreOptions, connect};
use crate::exit;
use crate::input::Name;
use crate::output::Output;
use crate::requests::job::{JobAction, JobRequest, StoredJobAction};
use crate::requests::{OutcomeKind, RequestOutcome, RequestWait, change_error};
use crate::view::ScheduleTarget;
use backfill_range::BackfillBound;

#[derive(Debug, Args)]
pub(crate) struct JobsOptions {
    #[command(flatten)]
    name: Name,
    #[command(subcommand)]
    command: Option<JobsCommand>,
}

#[derive(Debug, Subcommand)]
enum JobsCommand {
    /// Shows all jobs, and is the default. Exits with status 1 if a job is failing, behind, overdue, stalled, damaged
    /// or silenced.
    List,
    /// Starts no further runs of a job until it is resumed, and waits until its runs and triggers have ended.
    Pause {
        /// The name of the job.
        job: String,
        /// Why it is paused. `list` shows it.
        #[arg(long)]
        reason: String,
        /// Who you are. By default, your user name.
        #[arg(long, env = "USER", default_value = "unknown")]
        by: String,
        /// How long to wait. Then the exit status is 2, and the pause stays in force. By default the leader has 30 s to
        /// confirm the pause, the wait for runs has no limit, and their background processes get 30 s more.
        #[arg(long, value_name = "DURATION", value_parser = crate::input::duration)]
        timeout: Option<Duration>,
    },
    /// Ends a pause, also if an edit of the crontab has passed it on to another job.
    Resume {
        /// The name of the job.
        job: String,
    },
    /// Runs a job once, also while it is paused.
    Trigger {
        /// The name of the job.
        job: String,
        /// Waits for the result. Exits with status 1 unless the run has succeeded.
        #[arg(long)]
        wait: bool,
        /// How long `--wait` waits at most. Then the exit status is 2, and the run continues.
        #[arg(long, value_name = "DURATION", requires = "wait", value_parser = crate::input::duration)]
        timeout: Option<Duration>,
    },
    /// Cancels the runs of a job and withdraws its triggers. Returns when the leader has recorded their end. Exits with
    /// status 1 if there are none.
    Cancel {
        /// The name of the job.
        job: String,
        /// How long the leader may take to confirm. Then the exit status is 2, and the request stays in force.
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = crate::input::duration)]
        timeout: Duration,
    },
    /// Runs all occurrences of a range again, both ends included.
    Backfill {
        /// The name of the job.
        job: String,
        /// The first day or time, such as 2026-12-01 or 2026-12-01T00:00:00Z. Without an offset, it is in the job's
        /// time zone.
        #[arg(value_parser = backfill_range::parse_bound)]
        from: BackfillBound,
        /// The last day or time, in the same form. A day is included as a whole.
        #[arg(value_parser = backfill_range::parse_bound)]
        until: BackfillBound,
    },
    /// Cancels all backfills of a job. Runs that have started continue.
    CancelBackfill {
        /// The name of the job.
        job: String,
    },
}

/// The output of a subcommand that acts on one job.
#[derive(Serialize)]
struct JobCommandReport<'a> {
    name: &'a str,
    job: &'a str,
    message: &'a str,
    #[serde(flatten)]
    details: JobCommandDetails<'a>,
}

/// The JSON fields that are specific to each subcommand.
#[derive(Serialize)]
#[serde(untagged)]
enum JobCommandDetails<'a> {
    Pause { outcome: OutcomeKind, is_paused: bool, is_confirmed: bool },
    Resume { is_paused: bool },
    Run { run_id: String },
    Ended { run_id: String, result: Option<list::RunJson<'a>> },
    Runs { runs: usize },
    Cancel { cancelled: Vec<String>, withdrawn: Vec<String>, is_confirmed: bool },
}

impl JobCommandReport<'_> {
    fn print(&self, output: Output) -> anyhow::Result<()> {
        if output.json { output.document(self) } else { output.line(&format!("{}: {}", self.job, self.message)) }
    }
}

pub(crate) async fn run(store: &StoreOptions, output: Output, options: JobsOptions) -> anyhow::Result<u8> {
    let name = options.name.as_str();
    let locks = connect(store).await?;
    let schedule = ScheduleTarget::new(&locks, name.into())?;
    let admin = &schedule.admin;

    let command = options.command.unwrap_or(JobsCommand::List);
    let (job, (outcome, details)) = match &command {
        JobsCommand::List => return list::run(output, &locks, admin, name).await,
        JobsCommand::Trigger { job, wait: true, timeout } => {
            return trigger_and_wait(output, admin, name, job, *timeout).await;
        }
        JobsCommand::Trigger { job, wait: false, .. } => {
            let request = JobAction::Trigger.store(&schedule, job, "", "").await.map_err(change_error)?;
            (job, wait_for_outcome(request, RequestWait::silent(Duration::ZERO)).await?)
        }
        JobsCommand::Pause { job, reason, by, timeout } => {
            let request = JobAction::Pause.store(&schedule, job, by, reason).await.map_err(change_error)?;
            (job, wait_for_outcome(request, RequestWait::printing(output, *timeout)).await?)
        }
        JobsCommand::Resume { job } => {
            let request = JobAction::Resume.store(&schedule, job, "", "").await.map_err(change_error)?;
            (job, wait_for_outcome(request, RequestWait::silent(Duration::ZERO)).await?)
        }
        JobsCommand::Cancel { job, timeout } => {
            let request = JobAction::Cancel.store(&schedule, job, "", "").await.map_err(change_error)?;
            (job, wait_for_outcome(request, RequestWait::silent(*timeout)).await?)
        }
        JobsCommand::Backfill { job, from, until } => {
            let zone = backfill_range::time_zone(admin, job, [*from, *until]).await?;
            let from = SystemTime::try_from(from.earliest(&zone)?)?;
            let until = SystemTime::try_from(until.latest(&zone)?)?;
            let runs = admin.backfill(job, from, until).await.map_err(change_error)?;

            let outcome = RequestOutcome::new(OutcomeKind::Accepted, format!("the leader will run {runs} occurrences"));
            (job, (outcome, JobCommandDetails::Runs { runs }))
        }
        JobsCommand::CancelBackfill { job } => {
            admin.cancel_backfill(job).await.map_err(change_error)?;

            let message = "backfills cancelled; runs may start until the leader has seen that, and are not stopped";
            (job, (RequestOutcome::new(OutcomeKind::Accepted, message), JobCommandDetails::Runs { runs: 0 }))
        }
    };

    JobCommandReport { name, job, message: &outcome.message, details }.print(output)?;
    Ok(outcome.exit_code())
}

/// Waits for the effect of a stored request.
async fn wait_for_outcome(
    mut request: JobRequest,
    wait: RequestWait,
) -> anyhow::Result<(RequestOutcome, JobCommandDetails<'static>)> {
    let outcome = request.outcome(wait).await?;

    let is_confirmed = !matches!(outcome.status, OutcomeKind::InProgress | OutcomeKind::Overtaken);
    let details = match request.stored {
        StoredJobAction::Trigger { run_id } => JobCommandDetails::Run { run_id },
        StoredJobAction::Pause(_) => {
            let is_paused = outcome.status != OutcomeKind::Overtaken;
            JobCommandDetails::Pause { outcome: outcome.status, is_paused, is_confirmed }
        }
        StoredJobAction::Resume { .. } => JobCommandDetails::Resume { is_paused: false },
        StoredJobAction::Cancel(Cancellation { runs, withdrawn, .. }) => {
            JobCommandDetails::Cancel { cancelled: runs, withdrawn, is_confirmed }
        }
    };
    Ok((outcome, details))
}

/// Runs `trigger --wait`, whose output and exit code describe the result of the triggered run.
async fn trigger_and_wait(
    output: Output,
    admin: &ScheduleAdmin,
    name: &str,
    job: &str,
    limit: Option<Duration>,
) -> anyhow::Result<u8> {
    let run_id = admin.trigger(job).await.map_err(change_error)?;
    output.note(&format!("waiting for {run_id}"));
    let waited = timeout(limit.unwrap_or(Duration::MAX), admin.wait_for_run(&run_id)).await;
    let ended_run = waited.ok().transpose()?;

    let (message, code) = message_and_exit_code(&run_id, ended_run.as_ref());
    let details = JobCommandDetails::Ended { run_id, result: ended_run.as_ref().map(list::RunJson::new) };
    JobCommandReport { name, job, message: &message, details }.print(output)?;
    Ok(code)
}

/// Describes the result of `trigger --wait`. `ended_run` is `None` if the wait has timed out.
fn message_and_exit_code(run_id: &str, ended_run: Option<&RunStatus>) -> (String, u8) {
    let Some(run) = ended_run else {
        return (format!("{run_id} has not ended in time, and is not cancelled"), exit::UNKNOWN);
    };

    let reason = run.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let code = if run.state == RunState::Succeeded { 0 } else { exit::FINDINGS };
    (format!("{run_id} {}{reason}", run.state), code)
}
