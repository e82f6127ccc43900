//! The methods that read an elector's state or wait for it to change: status, transitions and the current leadership.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::control::stopped_error;
use super::status_receiver::status_receiver;
use super::stop_signs::Awareness;
use super::{Elector, LeadershipView, StatusWatch, Transitions};
use crate::error::Error;
use crate::status::{LeaderInfo, Status, StopReason, Transition};
use crate::store::{Key, PastTerm};

impl Elector {
    /// Watches the status of the election: read the latest value, or wait for a change.
    ///
    /// At the deadline the keeper updates the status and fires the cancellation token, even without a network. Holding
    /// on to an earlier status does not delay that. [`Status::is_leader`] also reads the clock at each call.
    ///
    /// [`Status::last_end`] is set before the cancellation token of a leadership wakes a task.
    /// The exception is when your code drops the leadership: then the cancellation token fires first.
    ///
    /// For a `tokio::sync::watch::Receiver`, use [`status_receiver`](Self::status_receiver).
    pub fn status(&self) -> StatusWatch {
        self.inner.publisher.status()
    }

    /// The status in a [`tokio::sync::watch`] channel, for code that is written against that type. Other code should use
    /// [`status`](Self::status), which needs no thread and is never behind.
    ///
    /// The channel begins with the current status, which counts as seen, and gets each change a moment after `status`
    /// shows it. Fast changes are seen as one. The channel closes after the last status: when the elector has stopped, or
    /// no longer exists. A receiver does not keep the elector alive.
    ///
    /// Each call makes a new channel, with a thread that fills it. So call this once, and clone the receiver. The thread
    /// ends when the channel closes, or when the last of its receivers is dropped. The call needs no tokio runtime.
    ///
    /// # Guarantee
    ///
    /// [`Status::is_leader`] reads the clock at each call. So it is `false` after the deadline, even if the process was
    /// paused or the value is old. Use it instead of comparing [`Status::role`].
    ///
    /// A borrow delays neither the keeper, nor the elector, nor the channels of other calls. It does delay its own
    /// channel, as with every tokio watch channel: the next status waits for the borrow, and further borrows of this
    /// receiver and its clones may block behind that status. So clone the status to keep it across an await.
    ///
    /// # Limits
    ///
    /// - A heartbeat is no change, so [`Status::last_contact`] and a follower's [`Status::leader_expires_in`] count from
    ///   the last change. Read those from `status`.
    /// - The release of the lease does not wait for work that only watches this channel. Work that must stop before
    ///   another leader starts needs a [`Leadership`](crate::Leadership) or a [view](Self::leadership).
    ///
    /// # Panics
    ///
    /// If the operating system can't start a thread.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use dynamo_elector::{Elector, Embedded, LockClient, Status};
    /// # let locks = LockClient::embedded(&Embedded::in_memory()?, "locks").build().await?;
    /// let elector = Elector::builder(&locks, "nightly-billing").start()?.into_elector();
    /// let mut receiver: tokio::sync::watch::Receiver<Status> = elector.status_receiver();
    /// receiver.wait_for(Status::is_leader).await?;
    ///
    /// elector.shutdown().await;
    /// while receiver.changed().await.is_ok() {
    ///     println!("leads: {}", receiver.borrow_and_update().is_leader());
    /// }
    /// # assert!(!receiver.borrow().is_leader());
    /// # Ok(()) }
    /// ```
    pub fn status_receiver(&self) -> watch::Receiver<Status> {
        status_receiver(self.status())
    }

    /// Every transition from now on, in order. Ends after [`Transition::Stopped`](crate::Transition::Stopped), or when the
    /// elector no longer exists.
    ///
    /// The buffer holds 256 transitions. A reader that lags further behind gets
    /// [`Transition::Missed`](crate::Transition::Missed). A leader's advertised data is shared with the status, not
    /// copied.
    ///
    /// A running elector may already have been elected before this call. Use [`transitions_from_latest`] to see that
    /// too.
    ///
    /// [`transitions_from_latest`]: Self::transitions_from_latest
    pub fn transitions(&self) -> Transitions {
        // The status can't tell whether the reader has missed `Stopped`, because it changes after the buffer does.
        let (latest, reader) = self.inner.publisher.transitions_from_latest();
        let has_stopped = matches!(latest, Some(Transition::Stopped { .. }));
        Transitions::new(reader, has_stopped)
    }

    /// The latest transition, which is the present state, and then every further one, as
    /// [`transitions`](Self::transitions). None is left out or repeated in between.
    ///
    /// So on a leader the stream begins with [`Elected`](crate::Transition::Elected), and on a follower with
    /// [`LeaderChanged`](crate::Transition::LeaderChanged). After a term of this process, it begins with
    /// [`Demoted`](crate::Transition::Demoted) or [`Released`](crate::Transition::Released), until the process has seen
    /// another leader. A stopped elector yields only [`Stopped`](crate::Transition::Stopped). If the elector knows nothing
    /// yet, the stream begins with the next transition.
    pub fn transitions_from_latest(&self) -> Transitions {
        let (latest, reader) = self.inner.publisher.transitions_from_latest();
        Transitions::from_latest(latest, reader)
    }

    /// A view of the current leadership of this process, for request handlers. `None` if this process does not lead, or
    /// must stop.
    ///
    /// The release of the lease waits until the view is dropped, at most until the end of the drain.
    ///
    /// In the task of a scheduled run, `None` tells that run to stop, and so does a failed check of the view.
    pub fn leadership(&self) -> Option<LeadershipView> {
        let view = self.view_of_lasting_term();
        let Some(shared_signs) = self.signs_of_polled_run() else { return view };

        let mut signs = shared_signs.lock();
        signs.raise_awareness(Awareness::HasAsked);
        if view.is_none() {
            signs.was_told = true;
        }
        drop(signs);

        view.map(|view| view.noting_in(shared_signs))
    }

    fn view_of_lasting_term(&self) -> Option<LeadershipView> {
        let term = self.inner.publisher.term()?;
        // Even a short-lived view delays the release, so calls in a loop must not create views of a term that is
        // ending.
        if !term.state().lasts(Duration::ZERO) {
            return None;
        }

        // The view is created before the final check, so that no release can begin between that check and the view.
        let view = LeadershipView::new(term);
        if view.ensure(Duration::ZERO).is_ok() { Some(view) } else { None }
    }

    /// The terms of this election that have ended, whichever process led. See [`LockClient::past_terms`].
    ///
    /// # Errors
    ///
    /// As that method.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the reads.
    ///
    /// [`LockClient::past_terms`]: crate::LockClient::past_terms
    pub async fn past_terms(&self) -> Result<Vec<PastTerm>, Error> {
        self.inner.locks.past_terms(self.key()).await
    }

    /// Waits until this process leads.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ShutDown`](crate::ErrorKind::ShutDown), with the reason in its text, once the elector has stopped.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it only waits.
    pub async fn wait_for_leadership(&self) -> Result<(), Error> {
        let if_leader = |status: &Status| if status.is_leader() { Some(()) } else { None };
        self.status().wait_for_some(if_leader).await.map_err(stopped_error)
    }

    /// Waits until a leader is known, which may be this process, also while it releases its lease. To forward requests
    /// that only the leader serves, use [`Status::leader_elsewhere`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::ShutDown`](crate::ErrorKind::ShutDown) once the elector has stopped.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it only waits.
    pub async fn wait_for_leader(&self) -> Result<Arc<LeaderInfo>, Error> {
        self.status().wait_for_some(|status| status.leader.clone()).await.map_err(stopped_error)
    }

    /// Waits until this elector has stopped, and returns the reason.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it only waits.
    pub async fn stopped(&self) -> StopReason {
        self.status().wait_for_some(|status| status.role.stop_reason()).await.unwrap_or_else(|reason| reason)
    }

    /// Whether this process is giving up its leadership, or has announced that it will.
    #[cfg(feature = "schedule")]
    pub(crate) fn is_leaving(&self) -> bool {
        let is_handed_off = || self.inner.publisher.term().is_some_and(|term| term.is_handed_off());
        self.inner.closing.is_cancelled() || *self.inner.is_candidacy_paused.borrow() || is_handed_off()
    }

    #[cfg(feature = "schedule")]
    pub(crate) fn candidate_name(&self) -> &str {
        &self.inner.settings.candidate_name
    }

    #[cfg(any(feature = "schedule", feature = "axum"))]
    pub(crate) fn drain_timeout(&self) -> std::time::Duration {
        self.inner.settings.drain_timeout
    }

    #[cfg(feature = "schedule")]
    pub(crate) fn locks(&self) -> &crate::lock::LockClient {
        &self.inner.locks
    }

    /// The name of the election in metrics, transitions and [`ElectorSet::get`](crate::ElectorSet::get): the key that
    /// the elector was built with. A sort key follows after a slash.
    pub fn name(&self) -> &str {
        self.inner.publisher.election()
    }

    /// The key of the election's record.
    pub fn key(&self) -> &Key {
        &self.inner.key
    }
}
