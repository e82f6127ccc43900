//! Control of an elector from outside of its work: hand leadership off, pause, shut down.

use std::sync::Arc;

use super::Elector;
use super::signals::at_signal;
use crate::error::{Error, ErrorKind};
use crate::protocol::{EndReason, ReleaseOutcome};
use crate::status::StopReason;

impl Elector {
    /// Hands leadership off to another candidate, in whichever way this elector is used. Returns the outcome of the
    /// release, or `None` if this process does not lead.
    ///
    /// The leader [announces](crate::ElectorBuilder::handoff_notice) the handoff while its work continues. Then the
    /// cancellation token fires, the work drains, and the lease is released. Before it claims the lease again, this
    /// process waits until it has seen another leader. It waits for one lease at most, and at least as long as after
    /// [every voluntary end](Self::campaign).
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the handoff continues even if the future is dropped.
    ///
    /// # Deadlocks
    ///
    /// The elector's own work must not await this: it would wait for itself until it is dropped at its drain timeout.
    /// Call it in a separate task.
    pub async fn hand_off(&self) -> Option<ReleaseOutcome> {
        self.end_term(EndReason::HandedOff).await
    }

    /// Keeps this process from leading until [`resume`](Self::resume), for example during a deploy or a failover drill.
    ///
    /// A leader steps down as with [`hand_off`](Self::hand_off), and this waits for the release. A paused elector still
    /// follows the election: its status shows the leader, and it is still [ready](Self::health).
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the elector pauses and steps down even if the future is dropped.
    ///
    /// # Deadlocks
    ///
    /// As [`hand_off`](Self::hand_off).
    pub async fn pause(&self) {
        self.set_paused(true);
        self.end_term(EndReason::Paused).await;
    }

    /// Ends a [`pause`](Self::pause).
    pub fn resume(&self) {
        self.set_paused(false);
    }

    fn set_paused(&self, is_paused: bool) {
        // The status is written first, because `update_candidacy` reads the pause from it.
        self.inner.publisher.set_paused(is_paused);
        self.update_candidacy();
    }

    /// Tells the keeper whether it may claim the lease. It may not while this elector is paused or unfit.
    pub(super) fn update_candidacy(&self) {
        let publisher = &self.inner.publisher;
        // Both conditions are read under the channel's lock, so that the later of two concurrent calls sees both
        // changes.
        self.inner.is_candidacy_paused.send_modify(|is_paused| {
            *is_paused = publisher.latest().is_paused || publisher.is_unfit();
        });
    }

    /// Gives up the current term, and waits for its release. Returns `None` if there is no current term.
    async fn end_term(&self, reason: EndReason) -> Option<ReleaseOutcome> {
        let term = self.inner.publisher.term()?;
        if term.state().is_finished() {
            return None;
        }
        term.resign(reason);
        Some(term.state().outcome().await)
    }

    /// Stops this elector permanently, with everything that it runs. May be called repeatedly, and by several tasks.
    ///
    /// | step | takes, at most |
    /// | --- | --- |
    /// | a leader announces the handoff, and work continues | the [notice](crate::ElectorBuilder::handoff_notice) |
    /// | the cancellation token fires, and work returns or is dropped | the [drain timeout](crate::ElectorBuilder::drain_timeout) |
    /// | the lease is released | a lease, if no release is confirmed |
    /// | the callbacks return | a drain timeout each, unless one blocks its thread |
    ///
    /// The final status is `Stopped`. Metrics and logs also show it by the time this returns.
    ///
    /// With [`run`](Self::run), the work can only stop while `run` is polled, so await both futures concurrently.
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the shutdown continues even if the future is dropped. The status may then never show
    /// `Stopped`.
    ///
    /// # Deadlocks
    ///
    /// As [`hand_off`](Self::hand_off).
    pub async fn shutdown(&self) {
        // The keeper watches `closing` too. It undoes a claim in flight, or ends the term, even if no task polls the
        // work.
        self.inner.closing.cancel();
        self.latest_campaign_over().await;
        // The wait can't fail, because the channel's sender lives as long as `self`.
        let _ = self.inner.is_serving.subscribe().wait_for(|is_serving| !is_serving).await;

        self.inner.publisher.publish_stop(StopReason::ShutDown);
        let listener_ended = self.inner.listener.join(self.inner.settings.drain_timeout, &self.inner.locks);
        futures::future::join(listener_ended, self.inner.last_work.finish()).await;
        self.inner.locks.recorded().await;
    }

    /// Makes [`shutdown`](Self::shutdown), [`run`](Self::run) and [`join`](super::ServiceHandle::join) wait for `work`,
    /// and the shutdown of the lock client too.
    #[cfg(feature = "schedule")]
    pub(crate) fn wait_at_stop_for(&self, work: std::sync::Weak<dyn crate::lease::LastWork>) {
        self.inner.locks.context().last_work.add(work.clone());
        self.inner.last_work.add(work);
    }

    /// Stops this elector permanently without a call of [`shutdown`](Self::shutdown), for example because its keeper
    /// has failed.
    pub(super) fn stop(&self, reason: StopReason) {
        self.inner.closing.cancel();
        self.inner.publisher.publish_stop(reason);
    }
}

impl Elector {
    /// [Shuts this elector down](Self::shutdown) at the first SIGTERM or SIGINT, so that `run` returns and a service
    /// stops.
    ///
    /// Returns immediately. It spawns a task, which ends when the elector stops.
    ///
    /// On Unix a second signal has no effect, and the shutdown continues. SIGKILL ends the process immediately, but
    /// then the next leader has to wait for the lease to expire.
    ///
    /// Give the process a grace period of at least the [notice](crate::ElectorBuilder::handoff_notice), the
    /// [drain timeout](crate::ElectorBuilder::drain_timeout) and
    /// [`Timing::operation_timeout`](crate::Timing::operation_timeout) together: 9.8 s by default. `on_released`,
    /// `on_leader_changed` and a schedule's reports of failed runs may each take a drain timeout more.
    ///
    /// # Errors
    ///
    /// As [`termination`](crate::termination).
    ///
    /// # Panics
    ///
    /// As [`termination`](crate::termination).
    pub fn shutdown_on_signal(&self) -> Result<(), Error> {
        let inner = Arc::downgrade(&self.inner);
        at_signal(self.inner.signal_task_cancellation.clone(), move || async move {
            if let Some(inner) = inner.upgrade() {
                Self { inner }.shutdown().await;
            }
        })
    }
}

/// The error of a call that can't succeed because the elector has stopped.
pub(super) fn stopped_error(reason: StopReason) -> Error {
    let why = match reason {
        StopReason::ShutDown => "it was shut down",
        StopReason::WorkEnded => "its work has ended",
        StopReason::WorkFailed => "its work failed",
        StopReason::KeeperFailed => "its keeper failed; build a new lock client",
    };
    Error::new(ErrorKind::ShutDown, format!("this elector has stopped: {why}"))
}
