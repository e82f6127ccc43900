//! The session monitor: calls back before a lock expires, while there is still time to act.

use std::sync::Arc;
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::lease::{LeaseState, current_runtime};
use crate::protocol::{EndReason, Renewal};
use crate::timing::Timing;

pub(crate) type Callback = Box<dyn FnOnce() + Send>;

/// A session monitor whose settings are valid.
pub(super) struct SessionMonitor {
    callback: Callback,
    /// How long before the lock's deadline the callback is due.
    safe_time: Duration,
    runtime: tokio::runtime::Handle,
}

impl SessionMonitor {
    /// Validates the settings. Call this before the acquisition, so that invalid settings acquire no lock.
    pub(super) fn new(
        callback: Callback,
        safe_time: Option<Duration>,
        timing: Timing,
        renewal: Renewal,
    ) -> Result<Self, Error> {
        let (max, formula) = match renewal {
            Renewal::Scheduled => (timing.max_safe_time(), "validity - heartbeat - operation timeout"),
            // Without scheduled heartbeats, even a healthy lock approaches its deadline, so any safe time within the
            // validity is allowed.
            Renewal::OnDemand => (timing.validity(), "the validity"),
        };

        let safe_time = safe_time.unwrap_or(max / 2);
        if safe_time > max {
            return Err(Error::new(
                ErrorKind::InvalidInput,
                format!(
                    "safe time {safe_time:?} is more than {formula} = {max:?}: \
                     the monitor would fire on a healthy lease; shorten it"
                ),
            ));
        }

        let runtime = current_runtime("a session monitor runs on a tokio runtime: acquire the lock inside of one")?;
        Ok(Self { callback, safe_time, runtime })
    }

    /// Spawns the task that watches the lock. The task runs on the caller's runtime, because the callback is user code,
    /// which must not delay the keeper (R10).
    pub(super) fn spawn(self, state: &Arc<LeaseState>) {
        let state = Arc::clone(state);
        let Self { callback, safe_time, runtime } = self;
        runtime.spawn(async move {
            loop {
                if state.is_given_up() || state.reason().is_some_and(|reason| !EndReason::is_forced(reason)) {
                    // The user ended the lock and needs no warning.
                    return;
                }

                // This future is created before the deadline is read, so that it misses no change of the deadline.
                let deadline_moved_earlier = state.deadline_moved_earlier();

                // The due time is calculated from the clock after each wake-up, so a callback may be late, but is never
                // skipped. A shortened lease can be within `safe_time` of its deadline although no heartbeat is missing.
                // So the callback also waits until a heartbeat is overdue, but never beyond the deadline.
                let remaining = state.remaining();
                let due_in = remaining.saturating_sub(safe_time).max(state.overdue_in()).min(remaining);
                if due_in.is_zero() {
                    break;
                }

                let due = state.clock().now().after(due_in);
                tokio::select! { biased;
                    () = state.cancelled() => {}
                    () = deadline_moved_earlier => {}
                    () = state.clock().sleep_until(due) => {}
                }
            }
            callback();
        });
    }
}
