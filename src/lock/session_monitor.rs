//! The session monitor: calls back before a lock expires, while there is still time to act.

use std::sync::Arc;
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::lease::{LeaseState, current_runtime};
use crate::protocol::{EndReason, Renewal};
use crate::timing::Timing;

pub(crate) type Callback = Box<dyn FnOnce() + Send>;

pub(super) struct Monitor {
    pub(super) callback: Callback,
    /// How long before the deadline the callback is due.
    pub(super) safe_time: Option<Duration>,
}

/// A monitor with valid settings.
pub(super) struct Armed {
    callback: Callback,
    safe_time: Duration,
    runtime: tokio::runtime::Handle,
}

impl Monitor {
    /// Checks the settings, before anything is acquired.
    pub(super) fn arm(self, timing: Timing, renewal: Renewal) -> Result<Armed, Error> {
        let (max, formula) = match renewal {
            Renewal::Scheduled => (timing.max_safe_time(), "validity - heartbeat - operation timeout"),
            // The callback is due in any case, unless the lock is released or renewed before.
            Renewal::OnDemand => (timing.validity(), "the validity"),
        };
        let safe_time = self.safe_time.unwrap_or(max / 2);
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
        Ok(Armed { callback: self.callback, safe_time, runtime })
    }
}

impl Armed {
    /// Watches this acquisition on the runtime of the caller, never on the keeper (R10).
    pub(super) fn watch(self, state: &Arc<LeaseState>) {
        let state = Arc::clone(state);
        let Self { callback, safe_time, runtime } = self;
        runtime.spawn(async move {
            loop {
                if state.is_given_up() || state.reason().is_some_and(|reason| !EndReason::is_forced(reason)) {
                    // The user ended the lock and needs no warning.
                    return;
                }
                let lowered = state.lowered();
                // The clock decides, and not the timer: a callback may be late, but is never skipped.
                // A lease that was made shorter is closer to its deadline although no heartbeat is missing.
                let remaining = state.remaining();
                let left = remaining.saturating_sub(safe_time).max(state.overdue_in()).min(remaining);
                if left.is_zero() {
                    break;
                }
                let due = state.clock().now().after(left);
                tokio::select! { biased;
                    () = state.cancelled() => {}
                    () = lowered => {}
                    () = state.clock().sleep_until(due) => {}
                }
            }
            callback();
        });
    }
}
