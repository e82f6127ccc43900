//! `start`: a service in the background, and what its callbacks mean for a term.

use super::leadership::{Leadership, Scope};
use super::service_handle::ServingGuard;
use super::term::TermControl;
use super::term_runner::{Ended, Stop, TermGuard};
use super::user_code::Finished;
use super::{Demoted, Elector, Service, ServiceHandle, TermEnded};
use crate::error::Error;
use crate::lease::{WorkGuard, current_runtime};
use crate::lock::Lock;
use crate::protocol::{EndReason, ReleaseOutcome};

impl Elector {
    /// Runs a service in the background, on the current tokio runtime. Its callbacks are called in order, on one task.
    /// It campaigns for as long as it lives, like [`run`](Self::run), and stops with [`shutdown`](Self::shutdown).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Busy`](crate::ErrorKind::Busy) if this elector is already in use,
    /// [`ErrorKind::InvalidInput`](crate::ErrorKind::InvalidInput) outside of a tokio runtime.
    pub fn start<S: Service>(&self, service: S) -> Result<ServiceHandle, Error> {
        let runtime = current_runtime("a service runs on a tokio runtime: start it inside of one")?;
        let serving = ServingGuard::begin(self)?;
        Ok(ServiceHandle::new(self, runtime.spawn(self.clone().serve(serving, service))))
    }

    /// One term after the other, until this elector stops. The service is dropped before `_serving`: only then may
    /// another begin.
    async fn serve<S: Service>(self, _serving: ServingGuard, mut service: S) -> Result<(), Error> {
        loop {
            let (lock, term) = match self.next_term().await {
                Ok(won) => won,
                Err(result) => return result,
            };
            let stop = self.serve_term(&mut service, lock, &term).await;
            // R7: the outcome of the release is known before anything new begins.
            let outcome = term.state().outcome().await;
            self.released(&mut service, &term, outcome).await;
            if let Some((reason, result)) = stop {
                self.stop(reason);
                return result;
            }
        }
    }

    /// One term, from the election to the end of all work.
    async fn serve_term<S: Service>(&self, service: &mut S, lock: Lock, term: &TermControl) -> Stop {
        // I5: no release while this exists. What `on_elected` has left running is stopped by `on_demoted`.
        let _work_guard = WorkGuard::new(term.state());
        let guard = TermGuard::new(term);
        let leadership = Leadership::new(lock, term.clone(), &self.inner.publisher, Scope::Term);
        let mut ended = self.run_work(term, async { service.on_elected(leadership).await }).await;
        if matches!(ended, Ended::Ok) {
            // The return of `on_elected` does not end the term, which lasts until it is lost or given up.
            self.wait_for_token(term).await;
            ended = Ended::Stopped;
        }
        let stop = self.end_term_after(guard, ended, "on_elected");
        // If `on_elected` has failed, the term ends only now.
        self.wait_for_token(term).await;
        self.demoted(service, term).await;
        stop
    }

    async fn demoted<S: Service>(&self, service: &mut S, term: &TermControl) {
        let state = term.state();
        let demoted = Demoted {
            fencing_token: state.token(),
            reason: state.reason().unwrap_or(EndReason::Resigned),
            held_for: state.cancelled_at().map_or_else(|| state.held_for(), |at| at.since(state.since())),
            time_left: self.time_left(term),
        };
        self.call("on_demoted", async { service.on_demoted(demoted).await }, self.work_timeout(term)).await;
    }

    async fn released<S: Service>(&self, service: &mut S, term: &TermControl, outcome: ReleaseOutcome) {
        let state = term.state();
        let held_for = state.held_for();
        let ended = TermEnded {
            fencing_token: state.token(),
            reason: state.reason().unwrap_or(EndReason::Resigned),
            outcome,
            held_for,
            #[allow(deprecated, reason = "a former field is kept equal")]
            held: held_for,
        };
        // This process does not campaign meanwhile, so the callback gets no more time than work has to drain.
        let timeout = tokio::time::sleep(self.inner.settings.drain_timeout);
        self.call("on_released", async { service.on_released(ended).await }, timeout).await;
    }

    /// Waits until the token of the term has fired.
    async fn wait_for_token(&self, term: &TermControl) {
        tokio::select! { biased;
            () = term.state().cancelled() => {}
            never = self.inner.publisher.watchdog().feed() => match never {},
        }
    }

    /// Runs a callback until it returns or `timeout` is over, and reports its failure.
    async fn call(&self, name: &'static str, callback: impl Future<Output = ()>, timeout: impl Future<Output = ()>) {
        let why = match self.run_user_code(callback, timeout).await {
            Finished::Returned(()) => return,
            Finished::Panicked(why) => why,
            Finished::TimedOut => "it did not return in time and was dropped".to_owned(),
        };
        self.inner.publisher.callback_failed(name, why);
    }
}
