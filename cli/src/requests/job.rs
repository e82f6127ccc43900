//! Requests that concern one scheduled job.

use std::time::SystemTime;

use dynamo_elector::schedule::{Cancellation, JobPause, JobStatus, RunCause, ScheduleAdmin};
use dynamo_elector::{Error, ErrorKind};
use uuid::Uuid;

use super::job_pause::wait_until_stopped;
use super::outcome::{OutcomeKind, RequestOutcome};
use super::wait::RequestWait;
use crate::view::ScheduleTarget;
use crate::view::schedules::TrackedSchedule;

/// What an operator saw of a job when a page or `top` asked for a confirmation.
#[derive(Debug, Clone)]
pub(crate) struct SeenJob {
    /// A random id of that confirmation, by which the request is stored at most once.
    pub(crate) request_id: u32,
    /// When the job's pause began.
    pub(crate) paused_since: Option<SystemTime>,
    /// The job's open runs and pending triggers, as [`ScheduleAdmin::cancel_runs`] takes them.
    pub(crate) runs: Vec<String>,
}

impl SeenJob {
    pub(crate) fn new(job: &JobStatus) -> Self {
        // The latest trigger stands for all triggers, which keeps the list short enough for a form.
        let (triggered, others): (Vec<_>, Vec<_>) = job.open.iter().partition(|run| run.cause == RunCause::Trigger);
        let last_trigger = job.last_trigger.as_ref().or(triggered.last().map(|run| &run.run));
        Self {
            request_id: Uuid::new_v4().as_fields().0,
            paused_since: job.paused.as_ref().map(|pause| pause.since),
            runs: others.iter().map(|run| &run.run).chain(last_trigger).cloned().collect(),
        }
    }
}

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

    /// Writes the request to the table. Only a pause records `by` and `reason`.
    pub(crate) async fn store(
        self,
        schedule: &ScheduleTarget,
        job: &str,
        by: &str,
        reason: &str,
    ) -> Result<JobRequest, Error> {
        let admin = &schedule.admin;
        let stored = match self {
            Self::Trigger => StoredJobAction::Trigger { run_id: admin.trigger(job).await? },
            Self::Pause => StoredJobAction::Pause(admin.try_pause(job, by, reason).await?),
            Self::Resume => StoredJobAction::Resume { resumed_jobs: admin.end_pauses(job).await? },
            Self::Cancel => StoredJobAction::Cancel(admin.cancel(job).await?),
        };
        Ok(JobRequest { schedule: schedule.clone(), job: job.to_owned(), stored })
    }

    /// Like [`store`](Self::store), but at most once, and only for the pause or the runs that the operator has `seen`.
    /// Fails with [`ErrorKind::Refused`] otherwise. The next read of `schedule` shows the request.
    pub(crate) async fn send(
        self,
        schedule: &TrackedSchedule,
        job: &str,
        by: &str,
        reason: &str,
        seen: &SeenJob,
    ) -> Result<JobRequest, Error> {
        let request = self.store_as_seen(&schedule.target, job, by, reason, seen).await?;
        schedule.expire().await;
        Ok(request)
    }

    async fn store_as_seen(
        self,
        schedule: &ScheduleTarget,
        job: &str,
        by: &str,
        reason: &str,
        seen: &SeenJob,
    ) -> Result<JobRequest, Error> {
        let schedule = ScheduleTarget { admin: schedule.admin.once(seen.request_id), ..schedule.clone() };
        let stored = match self {
            Self::Trigger | Self::Pause => return self.store(&schedule, job, by, reason).await,
            Self::Resume => {
                // No pause has begun at the epoch, so an operator who has seen no pause ends none.
                schedule.admin.end_pause_since(job, seen.paused_since.unwrap_or(SystemTime::UNIX_EPOCH)).await?;
                StoredJobAction::Resume { resumed_jobs: vec![job.to_owned()] }
            }
            Self::Cancel => StoredJobAction::Cancel(schedule.admin.cancel_runs(job, &seen.runs).await?),
        };
        Ok(JobRequest { schedule, job: job.to_owned(), stored })
    }
}

/// A [`JobAction`] that has been written to the table, with the result of that write.
#[derive(Debug, Clone)]
pub(crate) enum StoredJobAction {
    Trigger { run_id: String },
    Pause(JobPause),
    Resume { resumed_jobs: Vec<String> },
    Cancel(Cancellation),
}

/// A request that is in the table. The leader may not have seen it yet.
pub(crate) struct JobRequest {
    schedule: ScheduleTarget,
    job: String,
    pub(crate) stored: StoredJobAction,
}

impl JobRequest {
    /// Waits for the effect of the request. A cancellation in [`stored`](Self::stored) then lists the triggers that the
    /// leader has withdrawn as such.
    pub(crate) async fn outcome(&mut self, mut wait: RequestWait) -> anyhow::Result<RequestOutcome> {
        match &mut self.stored {
            StoredJobAction::Trigger { run_id } => {
                Ok(RequestOutcome::new(OutcomeKind::Accepted, format!("triggered {run_id}")))
            }
            StoredJobAction::Resume { resumed_jobs } => Ok(RequestOutcome::done(resumed_text(&self.job, resumed_jobs))),
            StoredJobAction::Pause(pause) => wait_until_stopped(&self.schedule, &self.job, pause, wait).await,
            StoredJobAction::Cancel(cancellation)
                if cancellation.runs.is_empty() && cancellation.withdrawn.is_empty() =>
            {
                Ok(RequestOutcome::refused(ErrorKind::Refused, "no run or trigger to cancel"))
            }
            StoredJobAction::Cancel(cancellation) => {
                let ended = until_ended(&self.schedule.admin, cancellation);
                wait.confirm("the cancellation", "the run may still go on", ended).await
            }
        }
    }
}

fn resumed_text(job: &str, resumed_jobs: &[String]) -> String {
    let describe = |name: &String| {
        if name == job { "resumed".to_owned() } else { format!("resumed {name}, which had inherited the pause") }
    };
    let parts: Vec<String> = resumed_jobs.iter().map(describe).collect();
    if parts.is_empty() { "was not paused".to_owned() } else { parts.join("; ") }
}

async fn until_ended(admin: &ScheduleAdmin, cancellation: &mut Cancellation) -> Result<RequestOutcome, Error> {
    let mut ends = Vec::new();
    for (run_id, result) in admin.wait_for_cancellation(cancellation).await? {
        match result {
            Some(run) if run.attempts == 0 => {
                cancellation.runs.retain(|other| *other != run_id);
                cancellation.withdrawn.push(run_id);
            }
            Some(run) => ends.push(format!("{run_id} {}", run.state)),
            None => ends.push(format!("{run_id} ended")),
        }
    }
    for run_id in &cancellation.withdrawn {
        ends.push(format!("{run_id} withdrawn"));
    }
    Ok(RequestOutcome::done(ends.join(", ")))
}
