//! Builds the [`JobFailure`] for a failed run or for missed occurrences, and passes it to the user's `on_failure`.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use futures::future::BoxFuture;

use super::failure_futures::{FailureFutures, Reporter};
use super::job_telemetry::JobTelemetry;
use super::plan::{BACKGROUND_STOPPED, FailureCause, FailureReport, MAY_HAVE_FINISHED, RunOutcome, TIMED_OUT};
use super::run::run_id;
use super::time::system_time;
use crate::elector::Elector;
use crate::error::{BoxError, error_chain};
use crate::panics::catch_panic_message;
use crate::protocol::EndReason;
use crate::store::truncated;
use crate::work::Outcome;

/// The log gets at most this many characters of a run's error.
pub(super) const MAX_LOGGED_ERROR: usize = 2_000;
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
    /// A run that may not be repeated was [told to stop](super::Run#stopping-early) or was cut by the end of its term,
    /// or work that a command left in the background was stopped.
    Interrupted,
    /// Occurrences were too late, or were due while the job still ran.
    Missed,
}

pub(super) type Callback = Arc<dyn Fn(JobFailure) -> BoxFuture<'static, ()> + Send + Sync>;

/// The callback that the user has set with `ScheduleBuilder::on_failure`, if any, and its unfinished futures.
#[derive(Clone)]
pub(super) struct FailureCallback {
    callback: Option<Callback>,
    futures: Arc<FailureFutures>,
    telemetry: JobTelemetry,
}

/// What only the process that has executed a run knows about that run.
pub(super) struct LocalResult {
    /// The result of the run's last attempt or background work. It has the original error, of which the record keeps
    /// only the start.
    pub(super) outcome: Outcome,
    /// Why the run's term has ended, if it has.
    pub(super) end_reason: Option<EndReason>,
}

impl fmt::Debug for FailureCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnFailure").finish_non_exhaustive()
    }
}

impl FailureCallback {
    pub(super) fn new(callback: Option<Callback>, elector: &Elector, telemetry: &JobTelemetry) -> Self {
        let futures = FailureFutures::new(elector, telemetry.clone());
        Self { callback, futures, telemetry: telemetry.clone() }
    }

    /// Makes a stopped elector wait until the returned value is dropped.
    pub(super) fn reporter(&self) -> Reporter {
        self.futures.reporter()
    }

    /// Calls the callback, catches its panics, and spawns its future.
    pub(super) fn call(&self, job: &str, report: FailureReport, local: Option<LocalResult>) {
        let FailureReport { occurrence, former_name, cause, attempts, host, reason: recorded_reason } = report;
        let (kind, reason) = kind_and_reason(cause, recorded_reason.as_deref(), local.as_ref());

        let Some(callback) = &self.callback else {
            // Other failures are logged when the job's record shows them, which it never does for a removed job.
            if matches!(cause, FailureCause::Removed { .. }) {
                let outcome = if kind == FailureKind::Failed { RunOutcome::Failed } else { RunOutcome::Interrupted };
                self.telemetry.run_of_removed_job(job, occurrence, outcome, reason);
            }
            return;
        };

        let missed = match cause {
            FailureCause::Missed { number, .. } => number,
            _ => 0,
        };
        let error = match local.map(|local| local.outcome) {
            Some(Outcome::Failed(mut failure)) => Some(failure.take_source()),
            _ => None,
        };

        let failure = JobFailure {
            job: job.to_owned(),
            kind,
            run_id: run_id(former_name.as_deref().unwrap_or(job), occurrence),
            scheduled_at: system_time(occurrence.time()),
            attempts,
            missed,
            host,
            reason,
            error,
        };
        // Formatting the run's error runs user code, which may panic.
        let text = catch_panic_message(|| failure.to_string()).unwrap_or_else(|_| failure.run_id.clone());
        let text = truncated(&text, MAX_LOGGED_ERROR);
        match catch_panic_message(|| callback(failure)) {
            Ok(future) => self.futures.spawn(future, text),
            Err(panic) => self.futures.log_unreported(text, &format!("it panicked: {panic}")),
        }
    }
}

fn kind_and_reason(
    cause: FailureCause,
    recorded_reason: Option<&str>,
    local: Option<&LocalResult>,
) -> (FailureKind, String) {
    let outcome = local.map(|local| &local.outcome);
    let recorded_reason = recorded_reason.unwrap_or("it has failed");
    match cause {
        FailureCause::Failed => match outcome {
            Some(Outcome::TimedOut) => (FailureKind::TimedOut, TIMED_OUT.to_owned()),
            Some(Outcome::Failed(failure)) => (FailureKind::Failed, failure.why().to_owned()),
            _ => (FailureKind::Failed, recorded_reason.to_owned()),
        },
        FailureCause::Interrupted(_) => (FailureKind::Interrupted, interruption_reason(local)),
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

fn interruption_reason(local: Option<&LocalResult>) -> String {
    let has_returned_ok = local.is_some_and(|local| matches!(local.outcome, Outcome::Ended));
    let end_reason = local.and_then(|local| local.end_reason);
    let term_end = end_reason.map(|reason| format!("its term ended first, with the reason {reason}"));

    match term_end {
        Some(term_end) if has_returned_ok => format!("{term_end}; {MAY_HAVE_FINISHED}"),
        Some(term_end) => term_end,
        None if has_returned_ok => MAY_HAVE_FINISHED.to_owned(),
        None => "its leader stopped first".to_owned(),
    }
}
