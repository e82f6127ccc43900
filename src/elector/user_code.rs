//! User code of a term: polled where the watchdog notices when it blocks, and contained when it panics.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;

use super::Elector;
use super::term::TermControl;
use crate::panics::{catch_panic_message, describe_panic};
use crate::protocol::{EndReason, Moment, OnDrainTimeout};

/// How often the deadline of the work is checked again. It comes earlier if the lease is lost meanwhile.
const RECHECK: Duration = Duration::from_millis(50);

/// How user code ended.
pub(super) enum Finished<T> {
    Returned(T),
    /// With the message of the panic.
    Panicked(String),
    /// It was dropped, since its time was over.
    TimedOut,
}

impl Elector {
    /// Polls user code inline until it returns, or drops it when `timeout` is over. Polls it at least once.
    pub(super) async fn run_user_code<T>(
        &self,
        code: impl Future<Output = T>,
        timeout: impl Future<Output = ()>,
    ) -> Finished<T> {
        let mut code = Box::pin(AssertUnwindSafe(code).catch_unwind());
        let finished = tokio::select! { biased;
            result = &mut code => match result {
                Ok(output) => Finished::Returned(output),
                Err(panic) => Finished::Panicked(describe_panic(panic)),
            },
            () = timeout => Finished::TimedOut,
            // Fed by the very task that polls user code: code that blocks its thread does not feed the watchdog.
            never = self.inner.publisher.watchdog().feed() => match never {},
        };
        // Destructors are user code, too.
        match catch_panic_message(|| drop(code)) {
            Ok(()) => finished,
            Err(message) => Finished::Panicked(format!("it panicked while it was dropped: {message}")),
        }
    }

    /// Waits until the work of a term must be dropped (R7). Where the keeper aborts the process instead, this returns only
    /// if the keeper has failed.
    pub(super) async fn work_timeout(&self, term: &TermControl) {
        let state = term.state();
        state.cancelled().await;
        // The token also fires when user code drops the leadership while its work goes on: that is a resignation.
        if state.reason().is_none() {
            term.resign(EndReason::Resigned);
        }
        if self.inner.settings.on_drain_timeout == OnDrainTimeout::Abort {
            state.outcome().await;
        }
        let clock = state.clock();
        loop {
            let (deadline, now) = (self.work_deadline(term), clock.now());
            if now >= deadline {
                return;
            }
            // R9: timers stand still while the machine is suspended. Short sleeps notice the hard deadline soon after.
            tokio::time::sleep(deadline.since(now).min(RECHECK)).await;
        }
    }

    /// Until when work may go on after its token has fired (R7): the hard deadline after a forced end, else the drain
    /// timeout. A lease that is lost during a drain gives the work no more time.
    fn work_deadline(&self, term: &TermControl) -> Moment {
        let state = term.state();
        let drained =
            state.cancelled_at().unwrap_or_else(|| state.clock().now()).after(self.inner.settings.drain_timeout);
        match state.reason() {
            _ if !term.is_lost() => drained,
            Some(reason) if !reason.is_forced() => drained.min(state.hard_deadline()),
            Some(_) | None => state.hard_deadline(),
        }
    }

    /// How long work may still drain after a planned end. `None` after any other end, and once the lease is lost.
    #[cfg(feature = "schedule")]
    pub(crate) fn drain_left(&self, view: &super::leadership_view::LeadershipView) -> Option<Duration> {
        let is_planned = view.end_reason().is_some_and(EndReason::is_planned) && !view.term().is_lost();
        is_planned.then(|| self.time_left(view.term()))
    }

    /// How long work may still go on after its token has fired.
    pub(super) fn time_left(&self, term: &TermControl) -> Duration {
        self.work_deadline(term).since(term.state().clock().now())
    }
}
