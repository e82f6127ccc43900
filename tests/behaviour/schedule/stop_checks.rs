//! The ways in which a job's work can learn that it must stop, and work that uses one of them in each step.

use dynamo_elector::BoxError;
use futures::FutureExt;
use tokio::time::timeout;

use super::*;
use crate::support::millis;

pub(super) const STEP_MS: u64 = 500;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Check {
    Cancelled,
    Dismissed,
    Ensure,
    ViewCancelled,
    ViewEnsure,
    /// The work takes one cancellation token at its start, and keeps nothing else, as the README's loop does.
    Token,
    Guard,
    GuardBlocking,
    /// `ensure` on the view that `guard_blocking` passes to its thread.
    EnsureInThread,
    IsValid,
    Remaining,
    EndReason,
}

impl Check {
    pub(super) const ALL: [Self; 12] = [
        Self::Cancelled,
        Self::Dismissed,
        Self::Ensure,
        Self::ViewCancelled,
        Self::ViewEnsure,
        Self::Token,
        Self::Guard,
        Self::GuardBlocking,
        Self::EnsureInThread,
        Self::IsValid,
        Self::Remaining,
        Self::EndReason,
    ];

    /// Takes `steps` steps. Returns an error if the check has stopped the work before the last step was complete.
    pub(super) async fn take_steps(self, run: &Run, steps: u32) -> WorkResult {
        if self == Self::Token {
            let token = run.leadership().token();
            return stop_if(token.run_until_cancelled(sleep(STEP_MS * u64::from(steps))).await.is_none());
        }

        for _ in 0..steps {
            self.take_step(run).await?;
        }
        Ok(())
    }

    async fn take_step(self, run: &Run) -> WorkResult {
        let view = || run.leadership().clone();
        match self {
            Self::Cancelled => return stop_if(timeout(millis(STEP_MS), run.cancelled()).await.is_ok()),
            Self::ViewCancelled => return stop_if(timeout(millis(STEP_MS), view().cancelled()).await.is_ok()),
            Self::Guard => return Ok(view().guard(sleep(STEP_MS)).await?),
            Self::Dismissed => stop_if(run.dismissed().now_or_never().is_some())?,
            Self::Ensure => run.ensure(SECOND * 3)?,
            Self::ViewEnsure => view().ensure(SECOND * 3)?,
            Self::GuardBlocking => view().guard_blocking(drop).await?,
            Self::EnsureInThread => view().guard_blocking(|view| view.ensure(SECOND * 3)).await??,
            Self::IsValid => stop_if(!view().is_valid())?,
            Self::Remaining => stop_if(view().remaining().is_zero())?,
            Self::EndReason => stop_if(view().end_reason().is_some())?,
            Self::Token => unreachable!("the token covers all steps"),
        }
        sleep(STEP_MS).await;
        Ok(())
    }
}

fn stop_if(must_stop: bool) -> WorkResult {
    if must_stop { Err("stopped early".into()) } else { Ok(()) }
}

/// What the work returns when it has stopped early.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Returns {
    /// The error of the check.
    Error,
    /// An error that does not have the check's error as its source.
    OtherError,
    Ok,
}

impl Returns {
    pub(super) const ALL: [Self; 3] = [Self::Error, Self::OtherError, Self::Ok];

    pub(super) fn after(self, error: BoxError) -> WorkResult {
        match self {
            Self::Error => Err(error),
            Self::OtherError => Err("not all customers were billed".into()),
            Self::Ok => Ok(()),
        }
    }
}
