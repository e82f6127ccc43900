//! Builds the [`JobFailure`] for a failed run or for missed occurrences, and passes it to the user's `on_failure`.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use super::plan::{BACKGROUND_STOPPED, FailureCause, FailureReport};
use super::run::run_id;
use super::time::system_time;
use crate::error::BoxError;
use crate::panics::catch_panic;
use crate::store::error_chain;
use crate::work::Outcome;

/// The failure reason for a run that has exceeded its timeout.
pub(super) const TIMED_OUT: &str = "it exceeded its timeout and was dropped";
/// The failure reason for a run that needed another attempt when its job was removed.
const REMOVED: &str = "its job was removed before it could finish";

/// A run that will not succeed, or occurrences that will not run. See
/// [`on_failure`](super::ScheduleBuilder::on_failure).
#[derive(Debug)]
#[non_exhaustive]
pub struct JobFailure {
    /// The name of the job.
    pub job: String,
    /// The kind of the failure.
    pub kind: FailureKind,
    /// The [id](super::Run::id) of the run, or the id that the latest missed occurrence would have had.
    pub run_id: String,
    /// When the run, or the latest missed occurrence, was due.
    pub scheduled_at: SystemTime,
    /// The number of the run's attempts, including any that could not begin. 0 for missed occurrences.
    pub attempts: u32,
    /// How many occurrences were missed. 0 for a run.
    pub missed: u64,
    /// The [candidate name](crate::ElectorBuilder::candidate_name) of the process that executed the run, if known.
    pub host: Option<String>,
    /// A human-readable reason. For missed occurrences it is `late` or `overlap`.
    pub reason: String,
    /// The error of the last attempt, if that attempt ran in this process.
    pub error: Option<BoxError>,
}

/// Names the run and the cause, for a log or a notification. The wording may change.
impl fmt::Display for JobFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { run_id, reason, missed, .. } = self;
        match self.kind {
            FailureKind::Failed | FailureKind::TimedOut => write!(f, "{run_id} failed: {reason}")?,
            FailureKind::Interrupted => write!(f, "{run_id} was interrupted: {reason}")?,
            FailureKind::Missed if *missed == 1 => write!(f, "{run_id} was missed: {reason}")?,
            FailureKind::Missed => write!(f, "{missed} occurrences up to {run_id} were missed: {reason}")?,
        }

        // The reason of an interruption lacks the error that the run returned, which may be the real cause.
        if let Some(error) = &self.error {
            let causes = error_chain(&**error);
            if !reason.contains(&causes) {
                write!(f, " ({causes})")?;
            }
        }
        Ok(())
    }
}

/// Why a run has not succeeded, or why occurrences have not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FailureKind {
    /// The last attempt of a run has returned an error, or has panicked.
    Failed,
    /// The last attempt of a run has exceeded its [timeout](super::Job::timeout).
    TimedOut,
    /// The end of a term has stopped a run that may not be repeated, or work that a command left in the background
    /// was stopped.
    Interrupted,
    /// Occurrences were too late, or were due while the job still ran.
    Missed,
}

type Callback = Arc<dyn Fn(JobFailure) + Send + Sync>;

/// The callback that the user has set with `ScheduleBuilder::on_failure`, if any.
#[derive(Clone, Default)]
pub(super) struct FailureCallback(pub(super) Option<Callback>);

impl fmt::Debug for FailureCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnFailure").finish_non_exhaustive()
    }
}

impl FailureCallback {
    /// Calls the callback, and catches its panics. `outcome` is the result of the run's last attempt or background
    /// work, if that ran in this process. It has the original error, of which the record keeps only the start.
    pub(super) fn call(&self, job: &str, report: FailureReport, outcome: Option<Outcome>) {
        let Some(callback) = &self.0 else { return };
        let FailureReport { occurrence, cause, attempts, host, reason: recorded_reason } = report;

        let (kind, reason) = kind_and_reason(cause, recorded_reason.as_deref(), outcome.as_ref());
        let missed = match cause {
            FailureCause::Missed { number, .. } => number,
            _ => 0,
        };
        let error = match outcome {
            Some(Outcome::Failed(mut failure)) => Some(failure.take_source()),
            _ => None,
        };

        let failure = JobFailure {
            job: job.to_owned(),
            kind,
            run_id: run_id(job, occurrence),
            scheduled_at: system_time(occurrence.time()),
            attempts,
            missed,
            host,
            reason,
            error,
        };
        catch_panic(|| callback(failure));
    }
}

fn kind_and_reason(
    cause: FailureCause,
    recorded_reason: Option<&str>,
    outcome: Option<&Outcome>,
) -> (FailureKind, String) {
    let recorded_reason = recorded_reason.unwrap_or("it has failed");
    match cause {
        FailureCause::Failed => match outcome {
            Some(Outcome::TimedOut) => (FailureKind::TimedOut, TIMED_OUT.to_owned()),
            Some(Outcome::Failed(failure)) => (FailureKind::Failed, failure.why().to_owned()),
            _ => (FailureKind::Failed, recorded_reason.to_owned()),
        },
        FailureCause::Interrupted(_) => (FailureKind::Interrupted, "its leader stopped first".to_owned()),
        FailureCause::Background => match outcome {
            Some(Outcome::Failed(failure)) => (FailureKind::Interrupted, failure.why().to_owned()),
            _ => (FailureKind::Interrupted, format!("{BACKGROUND_STOPPED} with its leader")),
        },
        FailureCause::Removed { has_failed: true } => {
            (FailureKind::Failed, format!("{recorded_reason}, and {REMOVED}"))
        }
        FailureCause::Removed { has_failed: false } => (FailureKind::Interrupted, REMOVED.to_owned()),
        FailureCause::Missed { why, .. } => (FailureKind::Missed, why.as_str().to_owned()),
    }
}
