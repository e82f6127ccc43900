//! Releases an expired lease when its user gives it up after all (R7).

use std::sync::Arc;

use super::control::{ControlReceiver, ControlRequest, HeartbeatFilter, answer_all};
use super::driver::LeaseDriver;
use super::held_lease::not_held;
use super::state::LeaseState;
use crate::panics::catch_panic;
use crate::protocol::ReleaseOutcome;
use crate::store::DataChange;

pub(super) struct LateRelease {
    pub(super) driver: Box<LeaseDriver>,
    pub(super) state: Arc<LeaseState>,
    pub(super) requests: ControlReceiver,
    /// Whether dropping the last handle gives the lease up. A leadership is also dropped with work that did not stop.
    pub(super) on_drop: bool,
}

impl LateRelease {
    /// Ends with the last handle, or with a shutdown.
    pub(super) async fn when_given_up(mut self) {
        self.driver.detach();
        let closing = self.driver.context().closing.clone();
        let (data, delete, late) = loop {
            let request = tokio::select! { biased;
                request = self.requests.next(HeartbeatFilter::All) => request,
                () = closing.cancelled() => return,
            };
            match request {
                Some(ControlRequest::Release { data, delete, late }) => break (data, delete, Some(late)),
                Some(ControlRequest::Heartbeat(heartbeat)) => answer_all(heartbeat.waiters, &Err(not_held())),
                Some(ControlRequest::Resign(_)) => {}
                None if self.on_drop => break (DataChange::Keep, false, None),
                None => return,
            }
            // R10: requests in a loop delay no other lease.
            tokio::task::yield_now().await;
        };
        // I5: nothing is released while work runs.
        if !self.state.has_work() {
            self.driver.release_late(data, delete);
        }
        let is_released = self.driver.finish().await == ReleaseOutcome::Released;
        // The caller may have gone, and its waker is user code.
        catch_panic(|| _ = late.map(|late| late.send(is_released)));
    }
}
