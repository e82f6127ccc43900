//! What users are told when work of a job was not done.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use super::plan::{BACKGROUND_STOPPED, FailureCause, FailureReport};
use super::time::system_time;
use crate::error::BoxError;
use crate::panics::catch_panic;
use crate::work::Outcome;

/// The reason of a run that took too long.
pub(super) const TIMED_OUT: &str = "it exceeded its timeout and was dropped";
/// The reason of a run that no leader takes up again.
const REMOVED: &str = "its job was removed before it could finish";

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
    /// A human-readable reason. For missed occurrences it is `late` or `overlap`.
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
    /// The end of a term has stopped a run that may not be repeated, or the background work of a run was stopped.
    Interrupted,
    /// Occurrences were too late, or were due while the job still ran.
    Missed,
}

type Callback = Arc<dyn Fn(JobFailure) + Send + Sync>;

/// The user's callback, if there is one.
#[derive(Clone, Default)]
pub(super) struct FailureCallback(pub(super) Option<Callback>);

impl fmt::Debug for FailureCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnFailure").finish_non_exhaustive()
    }
}

impl FailureCallback {
    /// `attempt` is how the last attempt, or its background work, has ended in this process.
    pub(super) fn tell(&self, job: &str, report: FailureReport, attempt: Option<Outcome>) {
        let Some(callback) = &self.0 else { return };
        let FailureReport { occurrence, cause, attempts, host, reason: recorded } = report;
        let recorded = recorded.as_deref().unwrap_or("it has failed");
        let (kind, reason) = match (cause, &attempt) {
            (FailureCause::Failed, Some(Outcome::TimedOut)) => (FailureKind::TimedOut, TIMED_OUT.to_owned()),
            (FailureCause::Failed, Some(Outcome::Failed(failure))) => (FailureKind::Failed, failure.why().to_owned()),
            (FailureCause::Failed, _) => (FailureKind::Failed, recorded.to_owned()),
            (FailureCause::Interrupted(_), _) => (FailureKind::Interrupted, "its leader stopped first".to_owned()),
            (FailureCause::Background, Some(Outcome::Failed(failure))) => {
                (FailureKind::Interrupted, failure.why().to_owned())
            }
            (FailureCause::Background, _) => {
                (FailureKind::Interrupted, format!("{BACKGROUND_STOPPED} with its leader"))
            }
            (FailureCause::Removed { has_failed: true }, _) => {
                (FailureKind::Failed, format!("{recorded}, and {REMOVED}"))
            }
            (FailureCause::Removed { has_failed: false }, _) => (FailureKind::Interrupted, REMOVED.to_owned()),
            (FailureCause::Missed { why, .. }, _) => (FailureKind::Missed, why.as_str().to_owned()),
        };
        let failure = JobFailure {
            job: job.to_owned(),
            kind,
            run_id: super::run::run_id(job, occurrence),
            scheduled_at: system_time(occurrence.time()),
            attempts,
            missed: if let FailureCause::Missed { number, .. } = cause { number } else { 0 },
            host,
            reason,
            error: if let Some(Outcome::Failed(mut failure)) = attempt { Some(failure.take_source()) } else { None },
        };
        catch_panic(|| callback(failure));
    }
}
