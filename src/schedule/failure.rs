//! What users are told when work of a job was not done.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use super::plan::{JobState, Missed, Occurrence, PastRun, RunOutcome};
use super::time::system_time;
use crate::error::BoxError;
use crate::panics::catch_panic;
use crate::work::Outcome;

/// The reason of a run that took too long.
pub(super) const TIMED_OUT: &str = "it exceeded its timeout and was dropped";

/// A run that will not succeed, or occurrences that will not run. See
/// [`on_failure`](super::ScheduleBuilder::on_failure).
#[derive(Debug)]
#[non_exhaustive]
pub struct JobFailure {
    /// The name of the job.
    pub job: String,
    /// What has happened.
    pub kind: FailureKind,
    /// The [id](super::Run::id) of the run, or the one that the latest missed occurrence would have had.
    pub run_id: String,
    /// When that was due.
    pub scheduled_at: SystemTime,
    /// How often the run was started. 0 for missed occurrences.
    pub attempts: u32,
    /// How many occurrences were missed. 0 for a run.
    pub missed: u64,
    /// The [candidate name](crate::ElectorBuilder::candidate_name) of the process that had the run, if it is known.
    pub host: Option<String>,
    /// Why, for people. For missed occurrences it is `late` or `overlap`.
    pub reason: String,
    /// The error of the last attempt, if that was in this process.
    pub error: Option<BoxError>,
}

/// Why work of a job was not done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FailureKind {
    /// The last attempt of a run has returned an error, or has panicked.
    Failed,
    /// The last attempt of a run has exceeded its [timeout](super::Job::timeout).
    TimedOut,
    /// The end of a term has stopped a run that may not be repeated.
    Interrupted,
    /// Occurrences were too late, or were due while the job still ran.
    Missed,
}

type Callback = Arc<dyn Fn(JobFailure) + Send + Sync>;

/// The user's callback, if there is one.
#[derive(Clone, Default)]
pub(super) struct OnFailure(pub(super) Option<Callback>);

impl fmt::Debug for OnFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnFailure").finish_non_exhaustive()
    }
}

impl OnFailure {
    /// `state` is the first one that shows the end of the run. `attempt` is how the last one has ended in this process.
    pub(super) fn ended(&self, job: &str, state: &JobState, run: &PastRun, attempt: Option<Outcome>) {
        let Some(callback) = &self.0 else { return };
        let (kind, reason) = match (run.outcome, &attempt) {
            (RunOutcome::Succeeded | RunOutcome::Cancelled, _) => return,
            (RunOutcome::Interrupted, _) => (FailureKind::Interrupted, "its leader stopped first"),
            (RunOutcome::Failed, Some(Outcome::TimedOut)) => (FailureKind::TimedOut, TIMED_OUT),
            (RunOutcome::Failed, Some(Outcome::Failed(failure))) => (FailureKind::Failed, failure.why()),
            (RunOutcome::Failed, _) => (FailureKind::Failed, state.failure.as_deref().unwrap_or("it has failed")),
        };
        let failure = JobFailure {
            attempts: run.attempts,
            host: state.failed.as_ref().and_then(|failed| failed.1.clone()),
            ..JobFailure::new(job, kind, run.occurrence, reason)
        };
        let error = if let Some(Outcome::Failed(mut failure)) = attempt { Some(failure.take_source()) } else { None };
        catch_panic(|| callback(JobFailure { error, ..failure }));
    }

    /// Operators and deployments cause the other reasons on purpose.
    pub(super) fn missed(&self, job: &str, state: &JobState, why: Missed, missed: u64) {
        if let (Some(callback), Missed::Late | Missed::Overlap) = (&self.0, why) {
            let last = Occurrence::Scheduled(state.last_missed(why).unwrap_or(state.decided));
            catch_panic(|| {
                callback(JobFailure { missed, ..JobFailure::new(job, FailureKind::Missed, last, why.as_str()) })
            });
        }
    }
}

impl JobFailure {
    fn new(job: &str, kind: FailureKind, run: Occurrence, reason: &str) -> Self {
        Self {
            job: job.to_owned(),
            kind,
            run_id: super::run::run_id(job, run),
            scheduled_at: system_time(run.time()),
            attempts: 0,
            missed: 0,
            host: None,
            reason: reason.to_owned(),
            error: None,
        }
    }
}
