//! Executes one attempt of a run, in the task that the job's driver has spawned for it.

use std::sync::Arc;
use std::time::Duration;

use super::job_registry::JobHandler;
use super::plan::{Returned, RunEnd};
use super::run::{Run, RunSignals};
use crate::elector::{Elector, LeadershipView};
use crate::store::truncated;
use crate::work::{self, Outcome};

/// The job record stores at most this many characters of a run's error.
pub(super) const MAX_STORED_ERROR: usize = 160;

pub(super) struct Attempt {
    pub(super) handler: JobHandler,
    pub(super) elector: Elector,
    /// The leadership of the run. Unlike the view in the [`Run`], this view tells the run nothing.
    pub(super) leadership: LeadershipView,
    pub(super) signals: Arc<RunSignals>,
    pub(super) is_repeatable: bool,
    pub(super) timeout: Option<Duration>,
}

pub(super) struct AttemptResult {
    pub(super) end: RunEnd,
    /// Has the original error, of which `end` keeps only the start.
    pub(super) outcome: Outcome,
}

impl Attempt {
    pub(super) async fn execute(self, run: Run) -> AttemptResult {
        let leadership = &self.leadership;
        let JobHandler(handler) = self.handler.clone();

        // The handler is called inside the future, so that `work::run` also catches a panic of the call itself.
        let signs = &self.signals.stop_signs;
        let call = self.elector.with_stop_signs(signs, async move { handler(run).await });
        let call = Box::pin(leadership.within_hard_limit(signs, call));
        let work = work::drop_at_hard_limit(call, leadership.cancelled(), || leadership.hard_limit_in());
        // R9: a limit that has passed during a pause must not drop the run before its cancellation token has fired.
        // The run would get no last poll, in which to stop its tasks.
        let limit = async {
            self.time_limit().await;
            leadership.keeper_caught_up().await;
        };
        let outcome = work::run(work, limit, || leadership.must_stop()).await;

        let returned = match &outcome {
            Outcome::Ended => Returned::Ok,
            Outcome::Stopped => Returned::NotHeld,
            Outcome::Failed(failure) => Returned::Error(truncated(failure.why(), MAX_STORED_ERROR)),
            Outcome::TimedOut => Returned::TimedOut,
        };
        let mut facts = self.signals.facts(returned, leadership.is_cancelled());
        if facts.awaits_heartbeat(self.is_repeatable) {
            facts.has_term_survived = leadership.goes_on().await;
        }
        let end = facts.end();

        // The handler's `NotHeld` is gone, so `on_failure` gets the end's message as the error.
        let outcome = match (outcome, end.error()) {
            (Outcome::Stopped, Some(why)) => Outcome::Failed(work::Failure::new(why.to_owned())),
            (outcome, _) => outcome,
        };
        AttemptResult { end, outcome }
    }

    /// Completes when the attempt must be dropped: at its timeout, or a drain timeout after an operator has cancelled it.
    async fn time_limit(&self) {
        let grace_expired = async {
            self.signals.aborted.cancelled().await;
            tokio::time::sleep(self.elector.drain_timeout()).await;
        };
        match self.timeout {
            Some(timeout) => _ = tokio::time::timeout(timeout, grace_expired).await,
            None => grace_expired.await,
        }
    }
}
