//! Releases an expired lease when its user gives it up after all (R7).

use std::sync::Arc;

use super::control::{ControlReceiver, ControlRequest, HeartbeatFilter, reply_to_all};
use super::driver::LeaseDriver;
use super::registry::not_held;
use super::state::LeaseState;
use crate::panics::catch_panic;
use crate::protocol::ReleaseOutcome;
use crate::store::DataChange;

/// A lease that was reported as not released.
pub(super) struct LateRelease {
    pub(super) driver: Box<LeaseDriver>,
    pub(super) state: Arc<LeaseState>,
    pub(super) requests: ControlReceiver,
    /// Dropping the last handle releases a lock, but not a leadership, which is also dropped while work that did not
    /// stop in time is still running.
    pub(super) is_election: bool,
}

impl LateRelease {
    /// Waits until the user gives the lease up, and then releases it. Returns without a release at a shutdown.
    pub(super) async fn when_given_up(mut self) {
        self.driver.drop_requests();
        self.driver.detach();
        let closing = self.driver.context().closing.clone();

        let (data, delete, reply) = loop {
            let request = tokio::select! { biased;
                request = self.requests.next(HeartbeatFilter::All) => request,
                () = closing.cancelled() => return,
            };
            match request {
                Some(ControlRequest::Release { data, delete, late }) => break (data, delete, Some(late)),
                Some(ControlRequest::Heartbeat(heartbeat)) => reply_to_all(heartbeat.waiters, &Err(not_held())),
                Some(ControlRequest::Resign(_)) => {}
                None if self.is_election => return,
                None => break (DataChange::Keep, false, None),
            }
            // R10: a user who sends requests in a loop must not delay other leases.
            tokio::task::yield_now().await;
        };

        // I5: nothing is released while work runs.
        if !self.state.has_work() {
            self.driver.release_late(data, delete);
        }
        let is_released = self.driver.finish().await == ReleaseOutcome::Released;
        self.driver.publish_rejected_data(&self.state);

        if let Some(reply) = reply {
            // The caller may have gone. Its waker is user code, which may panic.
            catch_panic(|| _ = reply.send(is_released));
        }
    }
}
