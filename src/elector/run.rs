//! Runs user code in one term after the other: the work of `run`, and the callbacks of a service.
//!
//! `run` and services have two short term loops and not one generic one. The compiler could not tell that the future of a
//! generic one is `Send`, and users spawn it.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::campaign::CampaignGuard;
use super::early_drop::EarlyDrops;
use super::leadership::{Leadership, Scope};
use super::term::TermControl;
use super::{Demoted, Elector, Service, TermEnded};
use crate::error::{Error, ErrorKind};
use crate::lease::{WorkGuard, current_runtime};
use crate::lock::Lock;
use crate::protocol::{EndReason, Moment, OnDrainTimeout, ReleaseOutcome, WorkFailures};
use crate::status::StopReason;
use crate::work::{self, Outcome, WorkResult};

/// Work that returns `Ok` within this time is probably not meant to end the term, if it does so again and again.
const QUICK_RETURN: Duration = Duration::from_secs(1);
/// After this many terms in a row the user gets an advice.
const MAX_QUICK_RETURNS: u32 = 5;
/// How often the deadline of the work is checked again. It comes earlier if the lease is lost meanwhile.
const RECHECK: Duration = Duration::from_millis(50);

impl Elector {
    /// Campaigns, and runs `work` whenever this process leads, until another task calls
    /// [`shutdown`](Self::shutdown). [`run_until_signal`](Self::run_until_signal) includes that shutdown.
    ///
    /// When leadership ends, its cancellation token fires. The lease is released only after `work` has returned or was
    /// dropped.
    ///
    /// The term lasts while `work` runs and keeps its [`Leadership`]. [Dropping](Leadership#dropping-it) the leadership
    /// resigns, even if the work still has a view or the cancellation token.
    ///
    /// | `work` … | by default the elector … | setting |
    /// | --- | --- | --- |
    /// | returns `Ok` | campaigns again | [`stop_after_success`] |
    /// | returns `Err`, or panics | campaigns again after a backoff | [`stop_after_failure`] |
    /// | returns [`NotHeld`] after its cancellation token has fired | campaigns again | |
    /// | does not return in time | drops it, and campaigns again | [`abort_on_drain_timeout`] |
    ///
    /// - `Ok` ends the term, but not the elector. It claims again only when all other candidates have had time to read
    ///   the record.
    /// - After a failure, the term's end reason is `work_failed`, or `resigned` if the work had already dropped its
    ///   leadership. The backoff doubles with each failure, up to 64 [poll periods](crate::Timing::poll), because
    ///   another replica may do better. The longer the work has run, the shorter the backoff: after work that ran for
    ///   five poll periods, it is one poll period at most.
    /// - `NotHeld` is the error of a guard whose leadership has ended. Work that returns it, directly or as the source
    ///   of another error, has stopped correctly and does not count as failed. Every other error is a failure, also in a
    ///   clean shutdown, because a failed last write must show. So work that has only the
    ///   [cancellation token](Leadership::token) should return `Ok` once that token has fired.
    /// - After a voluntary end, work is dropped at the [drain timeout](crate::ElectorBuilder::drain_timeout), and the
    ///   lease is renewed until then. After a forced end, work is dropped at
    ///   [`Timing::hard_limit`](crate::Timing::hard_limit), or immediately if the clock went back.
    /// - If the process was paused past that limit, work is polled only once more, with its cancellation token fired,
    ///   and is then dropped. If it returns in that poll, its result counts as in the table. Don't rely on code that runs
    ///   after the cancellation: run each step under [`Leadership::guard`], and spawn tasks in a
    ///   [`JoinSet`](tokio::task::JoinSet), whose drop aborts them. In `select!`, write `biased;` and put the cancellation
    ///   first, or that last poll may begin another step.
    /// - Failures are logged with `tracing`. Without a subscriber, work that returns `Err` prints nothing.
    ///
    /// [`stop_after_success`] suits a one-off job. But any `Ok` counts as success, even if the work returned early
    /// because its term ended. In that case return the error of [`Leadership::guard`] instead, so that the elector
    /// campaigns again. `run` also returns `Ok` after a shutdown, so let the work itself record whether it has
    /// finished. To exit when leadership is lost, use [`campaign`](Self::campaign), which does not depend on a last poll.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::Busy`] if this elector is already in use.
    /// - [`ErrorKind::KeeperFailed`] if the keeper of the lock client has failed.
    /// - [`ErrorKind::WorkFailed`], with the work's error as its source, if the elector
    ///   stops after a failure.
    ///
    /// Errors of DynamoDB never end the call. It returns `Ok` after a [`shutdown`](Self::shutdown), or if the elector
    /// stops after success.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and gives leadership up in the background.
    ///
    /// # Spawning
    ///
    /// In a spawned task or an `#[async_trait]` method, this call may fail to compile, with "implementation of `Send` is
    /// not general enough". The compiler can't decide yet whether the future of an async closure is `Send` if the closure
    /// captures `&self`, an `Arc<dyn Trait>` or a `&'static str`, and `move` does not help. There, use
    /// [`run_in_background`](Self::run_in_background) with owned state, or a loop of [`campaign`](Self::campaign).
    ///
    /// [`stop_after_success`]: crate::ElectorBuilder::stop_after_success
    /// [`stop_after_failure`]: crate::ElectorBuilder::stop_after_failure
    /// [`abort_on_drain_timeout`]: crate::ElectorBuilder::abort_on_drain_timeout
    /// [`NotHeld`]: crate::ErrorKind::NotHeld
    pub async fn run<F>(&self, work: F) -> Result<(), Error>
    where
        F: AsyncFnMut(Leadership) -> WorkResult,
    {
        let _campaign_guard = self.begin_campaigns()?;
        self.run_terms(work).await
    }

    /// One term after the other, until this elector stops. The caller has the campaign guard.
    pub(super) async fn run_terms<F>(&self, mut work: F) -> Result<(), Error>
    where
        F: AsyncFnMut(Leadership) -> WorkResult,
    {
        let mut quick_returns = 0;
        let mut early_drops = EarlyDrops::default();
        loop {
            let (lock, term) = match self.next_term().await {
                Ok(won) => won,
                Err(result) => return result,
            };
            let guard = TermGuard::new(&term);
            let leadership = Leadership::new(lock, term.clone(), &self.inner.publisher, Scope::Work);
            let term_work = async {
                let future = work(leadership);
                term.begin_work();
                future.await
            };
            let outcome = self.run_work(&term, term_work).await;

            let is_quick = matches!(outcome, Outcome::Ended) && term.state().held_for() < QUICK_RETURN;
            quick_returns = if is_quick { quick_returns + 1 } else { 0 };
            if let Some(advice) = early_drops.count(term.drop_signs(), is_quick) {
                self.inner.publisher.advise(advice);
            } else if quick_returns == MAX_QUICK_RETURNS {
                self.inner.publisher.advise(
                    "the work keeps returning immediately, which ends the term each time: keep it running until \
                     cancelled() fires, or use stop_after_success(true) for a one-time job",
                );
            }

            let stop = self.end_term_after(guard, outcome, "run");
            // R7: the outcome of the release is known before anything new begins.
            term.state().outcome().await;
            if let Some((reason, result)) = stop {
                self.stop(reason);
                return result;
            }
        }
    }

    /// [`run`](Self::run) in a separate task, on the current tokio runtime. It stops with
    /// [`shutdown`](Self::shutdown).
    ///
    /// Unlike `run`, it [compiles](Self::run) in every task and `#[async_trait]` method. Give the closure owned
    /// state, and clone that state for each term.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Busy`] if this elector is already in use,
    /// [`ErrorKind::InvalidInput`] outside of a tokio runtime.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use dynamo_elector::{Elector, Embedded, LockClient};
    /// # let engine = Embedded::in_memory()?;
    /// # let locks = LockClient::embedded(&engine, "locks").build().await?;
    /// # let elector = Elector::builder(&locks, "nightly-billing").build()?;
    /// let queue = String::from("invoices");
    /// let service = elector.run_in_background(move |leadership| {
    ///     let queue = queue.clone();
    ///     async move {
    ///         println!("working on {queue} with token {}", leadership.fencing_token());
    ///         leadership.cancelled().await;
    ///         Ok(())
    ///     }
    /// })?;
    /// elector.wait_for_leadership().await?;
    /// service.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub fn run_in_background<F, Fut>(&self, mut work: F) -> Result<ServiceHandle, Error>
    where
        F: FnMut(Leadership) -> Fut + Send + 'static,
        Fut: Future<Output = WorkResult> + Send + 'static,
    {
        let runtime = current_runtime("work runs on a tokio runtime: start it inside of one")?;
        let serving = ServingGuard::begin(self)?;
        let (elector, work) = (self.clone(), move |leadership| work(leadership).boxed());
        let terms = async move {
            let _serving = serving;
            elector.run_terms(work).await
        };
        Ok(ServiceHandle::new(self, runtime.spawn(terms)))
    }
}

impl Elector {
    /// Runs a service in the background, on the current tokio runtime. Its callbacks are called in order, on one task.
    /// It campaigns for as long as it lives, like [`run`](Self::run), and stops with [`shutdown`](Self::shutdown).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Busy`] if this elector is already in use,
    /// [`ErrorKind::InvalidInput`] outside of a tokio runtime.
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
        let mut outcome = self.run_work(term, async { service.on_elected(leadership).await }).await;
        if matches!(outcome, Outcome::Ended) {
            // The return of `on_elected` does not end the term, which lasts until it is lost or given up.
            self.wait_for_token(term).await;
            outcome = Outcome::Stopped;
        }
        let stop = self.end_term_after(guard, outcome, "on_elected");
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
        // It stops what `on_elected` has left running, which matters most after a pause. So it begins however late it is.
        let has_begun = AtomicBool::new(false);
        let may_step = || !has_begun.swap(true, Ordering::Relaxed) || state.is_within_hard_limit();
        let callback = async { state.step_while(may_step, pin!(service.on_demoted(demoted))).await };
        self.call("on_demoted", callback, self.work_timeout(term)).await;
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
        let timeout = self.feeding_until(timeout);
        let why = match work::run(callback.map(Ok), timeout, || false).await {
            Outcome::Ended | Outcome::Stopped => return,
            Outcome::Failed(failure) => failure.why().to_owned(),
            Outcome::TimedOut => "it did not return in time and was dropped".to_owned(),
        };
        self.inner.publisher.callback_failed(name, why);
    }
}

/// A service that runs in the background. Dropping this does not stop it; [`Elector::shutdown`] does.
#[derive(Debug)]
pub struct ServiceHandle {
    elector: Elector,
    task: JoinHandle<Result<(), Error>>,
}

impl ServiceHandle {
    fn new(elector: &Elector, task: JoinHandle<Result<(), Error>>) -> Self {
        Self { elector: elector.clone(), task }
    }

    /// The elector, to be kept in the state of a web service: for status, transitions, health and shutdown.
    pub fn elector(&self) -> &Elector {
        &self.elector
    }

    /// Returns the elector. The service keeps running.
    pub fn into_elector(self) -> Elector {
        self.elector
    }

    /// Waits until the service has stopped, by itself or by a shutdown.
    ///
    /// # Errors
    ///
    /// As [`Elector::run`]; [`ErrorKind::KeeperFailed`] also if the tokio runtime of the service was shut down.
    ///
    /// # Cancel safety
    ///
    /// The service keeps running if the future is dropped.
    pub async fn join(self) -> Result<(), Error> {
        self.task.await.unwrap_or_else(|error| {
            Err(Error::new(ErrorKind::KeeperFailed, "the service's task was ended from outside").with_source(error))
        })
    }

    /// [`Elector::shutdown`], and then [`join`](Self::join).
    ///
    /// # Errors
    ///
    /// As [`join`](Self::join).
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the shutdown continues even if the future is dropped.
    pub async fn shutdown(self) -> Result<(), Error> {
        self.elector.shutdown().await;
        self.join().await
    }
}

/// Marks an elector as served by a background task, until the task is over in whatever way.
struct ServingGuard {
    serving: watch::Sender<bool>,
    /// Dropped after the mark is gone: only then may another task begin.
    _campaign_guard: CampaignGuard,
}

impl ServingGuard {
    fn begin(elector: &Elector) -> Result<Self, Error> {
        let campaign_guard = elector.begin_campaigns()?;
        let serving = elector.inner.serving.clone();
        serving.send_replace(true);
        Ok(Self { serving, _campaign_guard: campaign_guard })
    }
}

impl Drop for ServingGuard {
    fn drop(&mut self) {
        self.serving.send_replace(false);
    }
}

/// Why the elector stops after a term, and with which result; `None` if it goes on.
type Stop = Option<(StopReason, Result<(), Error>)>;

/// Ends the term when its work has ended, or when the future that runs it is dropped.
struct TermGuard {
    term: TermControl,
    reason: EndReason,
}

impl TermGuard {
    fn new(term: &TermControl) -> Self {
        Self { term: term.clone(), reason: EndReason::Resigned }
    }
}

impl Drop for TermGuard {
    fn drop(&mut self) {
        self.term.resign(self.reason);
    }
}

impl Elector {
    /// Wins the next term of a loop; `Err` with the result of the loop if there will be none.
    async fn next_term(&self) -> Result<(Lock, TermControl), Result<(), Error>> {
        self.win().await.map_err(|error| self.no_more_terms(error))
    }

    /// Ends a term whose work has ended, and decides whether this elector stops because of it.
    fn end_term_after(&self, mut guard: TermGuard, outcome: Outcome, name: &'static str) -> Stop {
        // The reason of the term, if nothing else has ended it before.
        guard.reason = match outcome {
            Outcome::Ended => EndReason::WorkEnded,
            Outcome::Failed(_) => EndReason::WorkFailed,
            Outcome::Stopped | Outcome::TimedOut => EndReason::Resigned,
        };
        self.settle(outcome, name, guard.term.state().held_for())
    }

    /// Polls the work to its end, or until its time is over.
    async fn run_work(&self, term: &TermControl, work: impl Future<Output = WorkResult>) -> Outcome {
        // I5: no release while this exists. It is dropped after the work.
        let _work_guard = WorkGuard::new(term.state());
        let state = term.state();
        // Owned by the future that `work::run` drops, so that a panic of its destructors is caught there.
        let mut work = Box::pin(work);
        let mut late_result = None;
        let keep_late_result = |result| late_result = Some(result);
        let stepped =
            async move { state.step_unguarded(|| state.is_within_hard_limit(), work.as_mut(), keep_late_result).await };
        let outcome = work::run(stepped, self.feeding_until(self.work_timeout(term)), || term.is_over()).await;

        match (outcome, late_result) {
            // After a pause, the work has returned in its last poll. That counts like a return in time.
            (Outcome::TimedOut, Some(result)) => work::outcome_of(result, || term.is_over()),
            (Outcome::TimedOut, None) if !self.inner.publisher.had_time_to_stop(term) => Outcome::Stopped,
            (outcome, _) => outcome,
        }
    }

    /// Feeds the watchdog from now on, until `timeout` is over. The very task that polls user code polls this, so code that
    /// blocks its thread does not feed the watchdog.
    fn feeding_until<T: Future<Output = ()>>(&self, timeout: T) -> impl Future<Output = ()> + use<T> {
        let feed = self.inner.publisher.watchdog().feed();
        async move {
            tokio::select! { biased;
                () = timeout => {}
                never = feed => match never {},
            }
        }
    }

    /// Records how the work ended, and decides whether this elector stops because of it.
    fn settle(&self, outcome: Outcome, name: &'static str, held_for: Duration) -> Stop {
        let settings = &self.inner.settings;
        match outcome {
            Outcome::Ended => {
                self.in_use().failures = WorkFailures::default();
                settings.stop_after_success.then_some((StopReason::WorkEnded, Ok(())))
            }
            Outcome::Stopped => {
                self.in_use().failures = WorkFailures::default();
                None
            }
            Outcome::TimedOut => {
                self.inner.publisher.advise(
                    "the work ignored its cancellation token, and was dropped at the drain deadline: return when \
                     cancelled() fires, or raise drain_timeout",
                );
                self.in_use().failures = WorkFailures::default();
                None
            }
            Outcome::Failed(failure) => {
                self.inner.publisher.callback_failed(name, failure.why().to_owned());
                self.count_failure(held_for);
                settings.stop_after_failure.then(|| (StopReason::WorkFailed, Err(failure.into_error())))
            }
        }
    }

    fn count_failure(&self, held_for: Duration) {
        let mut in_use = self.in_use();
        in_use.failures = in_use.failures.after_failure(held_for, self.inner.locks.timing().poll());
    }

    /// The result of the loop when no further term can be won.
    fn no_more_terms(&self, error: Error) -> Result<(), Error> {
        if error.kind() != ErrorKind::ShutDown {
            return Err(error);
        }
        self.inner.publisher.stopped(StopReason::ShutDown);
        Ok(())
    }

    /// Waits until the work of a term must be dropped (R7). Where the keeper aborts the process instead, this returns only
    /// if the keeper has failed.
    async fn work_timeout(&self, term: &TermControl) {
        let state = term.state();
        state.cancelled().await;
        term.drop_signs().note_waiting();
        // The token also fires when user code drops the leadership while its work goes on: that is a resignation.
        if state.reason().is_none() {
            term.resign(EndReason::Resigned);
        }
        if self.inner.settings.on_drain_timeout == OnDrainTimeout::Abort && !term.left_no_time() {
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
    pub(crate) fn drain_left(&self, view: &super::LeadershipView) -> Option<Duration> {
        let is_planned = view.end_reason().is_some_and(EndReason::is_planned) && !view.term().is_lost();
        is_planned.then(|| self.time_left(view.term()))
    }

    /// How long work may still go on after its token has fired.
    fn time_left(&self, term: &TermControl) -> Duration {
        self.work_deadline(term).since(term.state().clock().now())
    }
}
