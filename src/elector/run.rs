//! `run`: leadership as the scope of a future.

use std::time::Duration;

use futures::FutureExt;

use super::leadership::{Leadership, Scope};
use super::service_handle::{ServiceHandle, ServingGuard};
use super::term_runner::{Ended, TermGuard};
use super::{Elector, WorkResult};
use crate::error::Error;
use crate::lease::current_runtime;

/// Work that returns `Ok` within this time is probably not meant to end the term, if it does so again and again.
const QUICK_RETURN: Duration = Duration::from_secs(1);
/// After this many terms in a row the user gets an advice.
const MAX_QUICK_RETURNS: u32 = 5;

impl Elector {
    /// Campaigns, and runs `work` whenever this process leads, for as long as the service lives.
    ///
    /// When leadership ends, its token fires. The lease is released only after `work` has returned or was dropped.
    ///
    /// | `work` … | by default the elector … | setting |
    /// | --- | --- | --- |
    /// | returns `Ok` | campaigns again | [`stop_after_success`] |
    /// | returns `Err`, or panics | campaigns again after a pause | [`stop_after_failure`] |
    /// | returns [`NotHeld`] after its token has fired | campaigns again | |
    /// | does not return in time | drops it, and campaigns again | [`abort_on_drain_timeout`] |
    ///
    /// - `Ok` ends the term, but not the elector. It claims again only when all other candidates have had time to read
    ///   the record.
    /// - The term of a failure ends as `work_failed`, or as `resigned` if the work had dropped its leadership before. The
    ///   pause doubles with each failure: another replica may do better.
    /// - `NotHeld` is the error of a guard whose leadership has ended. Work that returns it, also as the source of
    ///   another error, has stopped as it should. That is no failure.
    /// - After a voluntary end, work is dropped at the [drain timeout](crate::ElectorBuilder::drain_timeout), and the
    ///   lease is renewed until then. After a forced end, it is dropped at
    ///   [`Timing::hard_limit`](crate::Timing::hard_limit), or at once if the clock went back.
    ///
    /// [`stop_after_success`] suits a job that is done once, but any `Ok` counts, also that of work which returns early
    /// because its term has ended. Return the error of [`Leadership::guard`] in that case, and the elector campaigns
    /// again. This call also returns `Ok` after a shutdown, so let the work itself record its success.
    ///
    /// # Errors
    ///
    /// - [`ErrorKind::Busy`](crate::ErrorKind::Busy) if this elector is already in use.
    /// - [`ErrorKind::KeeperFailed`](crate::ErrorKind::KeeperFailed) if the keeper of the lock client has failed.
    /// - [`ErrorKind::WorkFailed`](crate::ErrorKind::WorkFailed), with the work's error as its source, if the elector
    ///   stops after a failure.
    ///
    /// Store errors never end it. It returns `Ok` after a [`shutdown`](Self::shutdown), or if the elector stops after
    /// success.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and gives leadership up in the background.
    ///
    /// # Spawning
    ///
    /// `tokio::spawn(elector.run(…))` may fail to compile, with "implementation of `Send` is not general enough". The
    /// compiler can't decide yet whether the future of an async closure is `Send`. Use
    /// [`run_in_background`](Self::run_in_background).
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
    async fn run_terms<F>(&self, mut work: F) -> Result<(), Error>
    where
        F: AsyncFnMut(Leadership) -> WorkResult,
    {
        let mut quick_returns = 0;
        loop {
            let (lock, term) = match self.next_term().await {
                Ok(won) => won,
                Err(result) => return result,
            };
            let guard = TermGuard::new(&term);
            let leadership = Leadership::new(lock, term.clone(), &self.inner.publisher, Scope::Work);
            let ended = self.run_work(&term, async { work(leadership).await }).await;
            let is_quick = matches!(ended, Ended::Ok) && term.state().held_for() < QUICK_RETURN;
            quick_returns = if is_quick { quick_returns + 1 } else { 0 };
            if quick_returns == MAX_QUICK_RETURNS {
                self.inner.publisher.advise(
                    "the work has returned at once again and again, and each time leadership moves on: let it go on until \
                     cancelled() fires, or use stop_after_success(true) for a job that is done once",
                );
            }
            let stop = self.end_term_after(guard, ended, "run");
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
    /// # Errors
    ///
    /// [`ErrorKind::Busy`](crate::ErrorKind::Busy) if this elector is already in use,
    /// [`ErrorKind::InvalidInput`](crate::ErrorKind::InvalidInput) outside of a tokio runtime.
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
