//! Requests that concern one scheduled job.

use anyhow::Context;
use dynamo_elector::schedule::{Cancellation, JobStatus, RunState, ScheduleAdmin};
use dynamo_elector::{Error, ErrorKind};
use tokio::time::timeout;

use super::outcome::{OutcomeKind, RequestOutcome};
use super::wait::RequestWait;
use crate::output::format_duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobAction {
    Trigger,
    Pause,
    Resume,
    Cancel,
}

impl JobAction {
    pub(crate) fn applies_to(self, job: &JobStatus) -> bool {
        match self {
            Self::Trigger => !job.is_removed,
            Self::Pause => job.paused.is_none(),
            Self::Resume => job.paused.is_some(),
            Self::Cancel => !job.open.is_empty() || job.triggers_left > 0,
        }
    }

    /// Whether this is a pause or a resume, and `job` shows that it has been undone.
    pub(crate) fn is_undone_in(self, job: &JobStatus) -> bool {
        matches!(self, Self::Pause | Self::Resume) && self.applies_to(job)
    }

    /// Writes the request to the table. Only a pause records `by` and `reason`.
    pub(crate) async fn store(
        self,
        admin: &ScheduleAdmin,
        job: &str,
        by: &str,
        reason: &str,
    ) -> Result<JobRequest, Error> {
        let stored = match self {
            Self::Trigger => StoredJobAction::Trigger { run_id: admin.trigger(job).await? },
            Self::Pause => {
                admin.pause(job, by, reason).await?;
                StoredJobAction::Pause
            }
            Self::Resume => StoredJobAction::Resume { was_paused: admin.resume(job).await? },
            Self::Cancel => StoredJobAction::Cancel(admin.cancel(job).await?),
        };
        Ok(JobRequest { admin: admin.clone(), job: job.to_owned(), stored })
    }
}

/// A [`JobAction`] that has been written to the table, with the result of that write.
#[derive(Debug, Clone)]
pub(crate) enum StoredJobAction {
    Trigger { run_id: String },
    Pause,
    Resume { was_paused: bool },
    Cancel(Cancellation),
}

/// A request that is in the table. The leader may not have seen it yet.
pub(crate) struct JobRequest {
    admin: ScheduleAdmin,
    job: String,
    pub(crate) stored: StoredJobAction,
}

impl JobRequest {
    pub(crate) async fn outcome(self, wait: RequestWait) -> anyhow::Result<RequestOutcome> {
        match &self.stored {
            StoredJobAction::Trigger { run_id } => {
                Ok(RequestOutcome::new(OutcomeKind::Accepted, format!("the leader will run {run_id}")))
            }
            StoredJobAction::Resume { was_paused: true } => Ok(RequestOutcome::done("resumed")),
            StoredJobAction::Resume { was_paused: false } => Ok(RequestOutcome::done("was not paused")),
            StoredJobAction::Pause => confirm(wait, "the pause", "runs may still start", self.until_paused()).await,
            StoredJobAction::Cancel(cancellation)
                if cancellation.runs.is_empty() && cancellation.withdrawn.is_empty() =>
            {
                Ok(RequestOutcome::refused(ErrorKind::Refused, "no run or trigger to cancel"))
            }
            StoredJobAction::Cancel(cancellation) => {
                confirm(wait, "the cancellation", "the run may still go on", self.until_ended(cancellation)).await
            }
        }
    }

    async fn until_paused(&self) -> Result<String, Error> {
        self.admin.wait_until_paused(&self.job).await?;

        let jobs = self.admin.jobs().await?;
        let mut open_runs = jobs.iter().filter(|job| job.name == self.job).flat_map(|job| &job.open);
        if open_runs.any(|run| run.state == RunState::Running) {
            return Ok("paused, but a run in progress has not stopped: wait for that run, or cancel it".to_owned());
        }
        Ok("paused".to_owned())
    }

    async fn until_ended(&self, cancellation: &Cancellation) -> Result<String, Error> {
        let mut ends = Vec::new();
        for run_id in &cancellation.runs {
            match self.admin.wait_for_run(run_id).await {
                Ok(run) => ends.push(format!("{run_id} {}", run.state)),
                // The job's record keeps only the last five runs that have ended.
                Err(error) if error.kind() == ErrorKind::InvalidInput => ends.push(format!("{run_id} ended")),
                Err(error) => return Err(error),
            }
        }
        for run_id in &cancellation.withdrawn {
            ends.push(format!("{run_id} withdrawn"));
        }
        Ok(ends.join(", "))
    }
}

/// Waits until the leader has carried out a request. For the messages, `request` names the request, and `risk` says
/// what can still happen until the leader has confirmed it.
async fn confirm(
    mut wait: RequestWait,
    request: &str,
    risk: &str,
    confirmation: impl Future<Output = Result<String, Error>> + Send,
) -> anyhow::Result<RequestOutcome> {
    let unconfirmed = format!("{request} is stored, but no leader has confirmed it");
    wait.report(&format!("{unconfirmed} yet: {risk}"));
    match timeout(wait.limit, confirmation).await {
        Ok(result) => Ok(RequestOutcome::done(result.with_context(|| format!("{request} was stored, but {risk}"))?)),
        Err(_) => {
            Ok(RequestOutcome::in_progress(format!("{unconfirmed} within {}: {risk}", format_duration(wait.limit))))
        }
    }
}
