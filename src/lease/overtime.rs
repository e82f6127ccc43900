//! Renews a lease for a blocking thread that has outlasted the drain, so that no rival works beside that thread (R7).
//!
//! For its user, such a lease is over: it is invalid, and was reported as not released. Nothing here publishes a deadline
//! or an event, and neither a shutdown nor the next campaign waits for it.

use std::sync::Arc;

use super::control::{ControlRequest, HeartbeatFilter, reply_to_all};
use super::late_release::LateRelease;
use super::registry::not_held;
use super::request::AcquireRequest;
use super::sleep::sleep_until;
use super::watchdog::Watchdog;
use crate::panics::catch_panic;
use crate::protocol::{Moment, ReleaseOutcome, Term, TermStep};
use crate::telemetry::{Event, LockEvent};

/// A lease whose term has returned [`TermStep::BeginOvertime`].
pub(super) struct Overtime {
    lease: LateRelease,
    term: Term,
    /// Whether user code still has a handle of this lock.
    handle_exists: bool,
    watchdog: Option<Arc<Watchdog>>,
}

impl Overtime {
    pub(super) fn begin(mut lease: LateRelease, term: Term, handle_exists: bool, request: &AcquireRequest) -> Self {
        lease.driver.detach();
        let key = request.key.to_string().into();
        lease.driver.context().telemetry.send(Event::Lock { key, what: LockEvent::Overtime });
        Self { lease, term, handle_exists, watchdog: request.watchdog().cloned() }
    }

    fn watchdog_fed(&self) -> Option<Moment> {
        self.watchdog.as_ref()?.last_fed()
    }

    /// Runs until the lease is released, lost, or left to expire.
    pub(super) async fn run(mut self) {
        let mut are_handles_gone = false;
        let outcome = loop {
            self.step_term();
            let watchdog_fed = self.watchdog_fed();
            let LateRelease { driver, state, requests, .. } = &mut self.lease;
            if let Some(outcome) = driver.outcome() {
                break outcome;
            }

            let clock = driver.clock();
            let wake_at = self.term.wake_at(driver.holder(), watchdog_fed, clock.now());
            // R10: the driver is polled before any input from user code is taken, and other leases get a turn after it.
            tokio::select! { biased;
                () = sleep_until(clock, wake_at) => continue,
                () = driver.advance() => continue,
                () = state.work_ended() => {}
                request = requests.next(HeartbeatFilter::All), if !are_handles_gone => {
                    are_handles_gone = request.is_none();
                    self.refuse(request);
                }
            }
            tokio::task::yield_now().await;
        };

        if outcome == ReleaseOutcome::Expired {
            self.lease.when_given_up().await;
        } else if outcome == ReleaseOutcome::Released && self.lease.is_election {
            self.lease.driver.cache_released_term();
        }
    }

    fn step_term(&mut self) {
        let watchdog_fed = self.watchdog_fed();
        let LateRelease { driver, state, .. } = &mut self.lease;
        loop {
            let now = driver.clock().now();
            let step = self.term.step(driver.holder(), state.work(self.handle_exists, watchdog_fed), now);
            match step {
                TermStep::Wait => return,
                TermStep::EndValidity => driver.record_end_of_drain(),
                // The work was cancelled long ago, and a term that may abort gets no overtime.
                TermStep::Cancel(_) | TermStep::BeginOvertime | TermStep::LogAbort | TermStep::Abort => {}
            }
        }
    }

    /// Answers a user's request as for an expired lease. `None` means that the last handle was dropped.
    fn refuse(&mut self, request: Option<ControlRequest>) {
        match request {
            Some(ControlRequest::Heartbeat(heartbeat)) => reply_to_all(heartbeat.waiters, &Err(not_held())),
            Some(ControlRequest::Resign(_)) => {}
            Some(ControlRequest::Release { late, .. }) => {
                self.handle_exists = false;
                // The caller may have gone. Its waker is user code, which may panic.
                catch_panic(|| _ = late.send(false));
            }
            None => self.handle_exists = false,
        }
    }
}
