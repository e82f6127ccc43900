//! Executes one attempt of a run, in the task that the job's driver has spawned for it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::job_registry::JobHandler;
use super::run::{Run, RunSignals};
use crate::elector::{LeadershipView, StopSign};
use crate::work::{self, Outcome};

pub(super) struct Attempt {
    pub(super) handler: JobHandler,
    /// The leadership of the run. Unlike the view in the [`Run`], this view tells the run nothing.
    pub(super) leadership: LeadershipView,
    pub(super) signals: Arc<RunSignals>,
    pub(super) is_repeatable: bool,
    pub(super) timeout: Option<Duration>,
    /// How long the attempt may go on after an operator has cancelled the run.
    pub(super) grace: Duration,
}

pub(super) struct AttemptResult {
    pub(super) outcome: Outcome,
    /// Why the attempt may have stopped early, as of the moment at which it returned.
    pub(super) stop_sign: Option<StopSign>,
}

impl Attempt {
    pub(super) async fn execute(self, run: Run) -> AttemptResult {
        let leadership = &self.leadership;
        let JobHandler(handler) = self.handler.clone();

        // The handler is called inside the future, so that `work::run` also catches a panic of the call itself.
        let call = Box::pin(async { leadership.within_hard_limit(pin!(async move { handler(run).await })).await });
        let work = work::drop_at_hard_limit(call, leadership.cancelled(), || leadership.hard_limit_in());
        // R9: a limit that has passed during a pause must not drop the run before its cancellation token has fired.
        // The run would get no last poll, in which to stop its tasks.
        let limit = async {
            self.time_limit().await;
            leadership.keeper_caught_up().await;
        };
        let outcome = work::run(work, limit, || leadership.must_stop()).await;
        let stop_sign = self.signals.stop_sign(leadership.is_cancelled());

        // A run may stop because the lease is about to expire, and a late heartbeat may then save the term. The wait
        // shows whether this leader or the next one must deal with the run, and keeps a repetition out of the outage.
        let has_stopped = matches!(outcome, Outcome::Stopped);
        let may_be_repeated = self.is_repeatable && stop_sign == Some(StopSign::RanShort);
        if has_stopped || may_be_repeated {
            let term_goes_on = leadership.goes_on().await;
            if term_goes_on && has_stopped {
                let failure = work::Failure::new("it has stopped because heartbeats were missing".to_owned());
                let stop_sign = match stop_sign {
                    Some(StopSign::AskedTooMuch) => StopSign::AskedTooMuch,
                    Some(StopSign::RanShort | StopSign::Told) | None => StopSign::RanShort,
                };
                return AttemptResult { outcome: Outcome::Failed(failure), stop_sign: Some(stop_sign) };
            }
        }
        AttemptResult { outcome, stop_sign }
    }

    /// Completes when the attempt must be dropped: at its timeout, or some time after an operator has cancelled it.
    async fn time_limit(&self) {
        let grace_expired = async {
            self.signals.aborted.cancelled().await;
            tokio::time::sleep(self.grace).await;
        };
        match self.timeout {
            Some(timeout) => _ = tokio::time::timeout(timeout, grace_expired).await,
            None => grace_expired.await,
        }
    }
}
