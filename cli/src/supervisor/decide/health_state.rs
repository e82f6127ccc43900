//! Counts failed health checks. Too many consecutive failures stop a command, or keep a sidecar from leading.

use std::time::Duration;

/// An unhealthy program is checked at least this often, so that its start or recovery is noticed soon.
const MAX_INTERVAL_WHILE_UNHEALTHY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct HealthState {
    failure_limit: u32,
    pub(crate) consecutive_failures: u32,
}

impl HealthState {
    /// The program counts as healthy until `failure_limit` consecutive checks have failed.
    pub(crate) fn initially_healthy(failure_limit: u32) -> Self {
        Self { failure_limit, consecutive_failures: 0 }
    }

    /// The program counts as unhealthy until a check passes, because it may not have started yet.
    pub(crate) fn initially_unhealthy(failure_limit: u32) -> Self {
        Self { failure_limit, consecutive_failures: failure_limit }
    }

    pub(crate) fn time_to_next_check(&self, interval: Duration) -> Duration {
        if self.is_unhealthy() { interval.min(MAX_INTERVAL_WHILE_UNHEALTHY) } else { interval }
    }

    /// Records the result of a check, and returns whether a failure was counted. The result is ignored before the
    /// command has started and after it has ended.
    pub(crate) fn record(&mut self, passed: bool, is_command_running: bool) -> bool {
        if !is_command_running {
            return false;
        }
        self.consecutive_failures = if passed { 0 } else { self.consecutive_failures.saturating_add(1) };
        !passed
    }

    pub(crate) fn is_unhealthy(&self) -> bool {
        self.consecutive_failures >= self.failure_limit
    }
}
