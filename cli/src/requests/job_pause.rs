//! Waits until a paused job does no work: the leader has confirmed the pause, no trigger is pending, and no run of a
//! live term is in progress or has background processes.

use std::time::Duration;

use anyhow::{Context, bail};
use dynamo_elector::Error;
use dynamo_elector::schedule::{JobPause, JobStatus, PauseStatus, RunState, RunStatus};
use tokio::time::Instant;

use super::outcome::{OutcomeKind, RequestOutcome};
use super::step_down::{LeaderReaction, StepDownTracker};
use super::wait::RequestWait;
use crate::output::ago;
use crate::supervisor::AncestorLeases;
use crate::view::ScheduleTarget;
use crate::view::job::since;
use crate::view::latest_term::{LatestTerm, TermState};

const MAY_BE_WORKING: &str = "the pause is stored, but the job may still be working";
/// How long a wait without a limit waits for an obstacle that [may never end](Obstacle::may_never_end).
const ENDLESS_OBSTACLE_LIMIT: Duration = Duration::from_secs(30);

pub(super) async fn wait_until_stopped(
    schedule: &ScheduleTarget,
    job: &str,
    requested: &JobPause,
    mut wait: RequestWait,
) -> anyhow::Result<RequestOutcome> {
    let own_run = own_run(schedule, job);
    let mut terms = Terms::default();
    let mut confirmed = None;
    let mut latest = requested.since;
    let mut endless_obstacle_since = None;

    loop {
        // If somebody has ended the pause and begun another, the leader must confirm that one too.
        if confirmed != Some(latest) {
            let outcome = wait.confirm("the pause", "runs may still start", until_confirmed(schedule, job)).await?;
            if outcome.status != OutcomeKind::Done {
                return Ok(outcome);
            }
            confirmed = Some(latest);
        }

        let Some(status) = schedule.admin.job(job).await.context(MAY_BE_WORKING)? else {
            return outcome_without_record(schedule, job, requested).await;
        };
        if let Some(error) = &status.error {
            bail!("{MAY_BE_WORKING}: {error}");
        }
        let Some(pause) = &status.paused else { return Ok(RequestOutcome::pause_ended()) };
        latest = pause.since;
        if confirmed != Some(latest) {
            continue;
        }

        let outcome = pause_in_force(&status, pause, requested);
        let Some(obstacle) = Obstacle::find(&status, &terms, own_run.as_deref()) else { return Ok(outcome) };
        let unfinished = format!("{}, but {}", outcome.message, obstacle.text(&status));

        // A trigger may wait for this run, and so may another run of the job that has paused it first.
        let is_called_by_job = terms.live_runs(&status).any(|run| is_same_run(&status, &run.run, own_run.as_deref()));
        if is_called_by_job && (status.triggers_left > 0 || outcome.status != OutcomeKind::Done) {
            return Ok(RequestOutcome::in_progress(format!("{unfinished}: this command is part of the job's work")));
        }

        let mut is_over = wait.is_over();
        if obstacle.may_never_end(&terms) && wait.time_left().is_none() {
            is_over = endless_obstacle_since.get_or_insert_with(Instant::now).elapsed() >= ENDLESS_OBSTACLE_LIMIT;
        } else {
            endless_obstacle_since = None;
        }
        if is_over {
            return Ok(RequestOutcome::in_progress(unfinished));
        }

        wait.report(&format!("{}; {}", obstacle.text(&status), obstacle.way_out()));
        terms.poll(schedule, &wait).await.context(MAY_BE_WORKING)?;
    }
}

/// Work of a paused job that has not ended. A run is named as in [`RunStatus::run`].
#[derive(Debug, Clone, Copy)]
enum Obstacle<'a> {
    Run(&'a str),
    Trigger,
    /// The processes that this run has left in the background.
    Background(&'a str),
}

impl<'a> Obstacle<'a> {
    fn find(status: &'a JobStatus, terms: &Terms, own_run: Option<&str>) -> Option<Self> {
        if let Some(run) = terms.live_runs(status).find(|run| !is_same_run(status, &run.run, own_run)) {
            return Some(Self::Run(&run.run));
        }
        if status.triggers_left > 0 {
            return Some(Self::Trigger);
        }

        let mut live_work = status.background.iter().filter(|work| terms.may_be_live(work.fencing_token));
        live_work.find(|work| !is_same_run(status, &work.run, own_run)).map(|work| Self::Background(&work.run))
    }

    /// A background process may be a daemon, and a trigger needs a leader.
    fn may_never_end(self, terms: &Terms) -> bool {
        match self {
            Self::Run(_) => false,
            Self::Trigger => terms.has_no_leader(),
            Self::Background(_) => true,
        }
    }

    fn text(self, status: &JobStatus) -> String {
        match self {
            Self::Run(run) => format!("the run {} has not ended", status.run_id(run)),
            Self::Trigger => "a triggered run has yet to start".to_owned(),
            Self::Background(run) => format!("the background processes of {} have not ended", status.run_id(run)),
        }
    }

    fn way_out(self) -> &'static str {
        match self {
            Self::Run(_) | Self::Trigger => "`cancel` stops the job's runs and triggers",
            Self::Background(_) => "`cancel` does not stop them, but the end of the leader's term does",
        }
    }
}

async fn until_confirmed(schedule: &ScheduleTarget, job: &str) -> Result<RequestOutcome, Error> {
    let is_paused = schedule.admin.wait_for_pause(job).await?;
    Ok(if is_paused { RequestOutcome::done("paused") } else { RequestOutcome::pause_ended() })
}

/// The outcome for a job that is not listed. No leader has written its record yet, or the job was removed.
async fn outcome_without_record(
    schedule: &ScheduleTarget,
    job: &str,
    requested: &JobPause,
) -> anyhow::Result<RequestOutcome> {
    let summary = schedule.admin.summary().await.context(MAY_BE_WORKING)?;
    if !summary.paused.iter().any(|paused| paused == job) {
        Ok(RequestOutcome::pause_ended())
    } else if requested.is_own {
        Ok(RequestOutcome::done("paused"))
    } else {
        Ok(RequestOutcome::new(OutcomeKind::AlreadyPaused, "already paused"))
    }
}

/// Says whose pause the job has, as the outcome that the request has once the work has stopped.
fn pause_in_force(status: &JobStatus, pause: &PauseStatus, requested: &JobPause) -> RequestOutcome {
    let removed = if status.is_removed { " (the leader has no job of this name)" } else { "" };
    if requested.is_own && pause.since == requested.since {
        return RequestOutcome::done(format!("paused{removed}"));
    }

    let reason = if pause.reason.is_empty() { String::new() } else { format!(" ({})", pause.reason) };
    let message = format!("already paused by {} {}{reason}{removed}", pause.by, ago(since(pause.since)));
    RequestOutcome::new(OutcomeKind::AlreadyPaused, message)
}

/// If `cron` has started this process in a run of `job`, returns that run's id.
fn own_run(schedule: &ScheduleTarget, job: &str) -> Option<String> {
    let is_under_election = AncestorLeases::inherited().owners(schedule.election.partition()).next().is_some();
    if !is_under_election || std::env::var("JOB_NAME").ok()? != job {
        return None;
    }
    std::env::var("JOB_RUN_ID").ok()
}

fn is_same_run(status: &JobStatus, run: &str, own_run: Option<&str>) -> bool {
    own_run.is_some_and(|own_run| status.run_id(own_run) == status.run_id(run))
}

/// Follows the election, because a job's record shows the runs of a dead leader as running.
#[derive(Default)]
struct Terms {
    latest: LatestTerm,
    /// Follows the latest term.
    tracker: Option<StepDownTracker>,
}

impl Terms {
    fn may_be_live(&self, fencing_token: u64) -> bool {
        self.latest.state_of(Some(fencing_token)) == TermState::Live
    }

    fn has_no_leader(&self) -> bool {
        self.latest.state != TermState::Live
    }

    fn live_runs<'a>(&self, status: &'a JobStatus) -> impl Iterator<Item = &'a RunStatus> {
        let running = status.open.iter().filter(|run| run.state == RunState::Running);
        running.filter(|run| run.fencing_token.is_none_or(|token| self.may_be_live(token)))
    }

    /// Reads the election's record at the next poll.
    async fn poll(&mut self, schedule: &ScheduleTarget, wait: &RequestWait) -> anyhow::Result<()> {
        let record = wait.read_again(&schedule.locks, &schedule.election).await?;
        let record = record.context("the record of the election was deleted")?;
        let fencing_token = Some(record.fencing_token().unwrap_or_default());

        if fencing_token != self.latest.fencing_token {
            self.tracker = None;
        }
        let tracker = self.tracker.get_or_insert_with(|| StepDownTracker::new(&record));
        let state = match tracker.observe(&record) {
            LeaderReaction::Released => TermState::Ended,
            LeaderReaction::Expired => TermState::Expired,
            LeaderReaction::Pending | LeaderReaction::Unlocked | LeaderReaction::Ignores | LeaderReaction::Replaced => {
                TermState::Live
            }
        };
        self.latest = LatestTerm { fencing_token, state };
        Ok(())
    }
}
