//! When failed health checks stop a command, or keep a sidecar from leading.

use std::time::Duration;

/// A program that starts or recovers should soon be found healthy.
const WHILE_UNHEALTHY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct HealthState {
    limit: u32,
    /// In a row.
    pub(crate) failures: u32,
}

impl HealthState {
    pub(crate) fn new(limit: u32) -> Self {
        Self { limit, failures: 0 }
    }

    /// For a program that may not have started yet: it is unhealthy until a check passes.
    pub(crate) fn unproven(limit: u32) -> Self {
        Self { limit, failures: limit }
    }

    /// The time until the next check of such a program.
    pub(crate) fn pause(&self, every: Duration) -> Duration {
        if self.must_stop() { every.min(WHILE_UNHEALTHY) } else { every }
    }

    /// Returns whether a failure was counted. A check shows nothing before the command starts or after it has ended.
    pub(crate) fn handle(&mut self, passed: bool, command_runs: bool) -> bool {
        if command_runs {
            self.failures = if passed { 0 } else { self.failures.saturating_add(1) };
        }
        command_runs && !passed
    }

    pub(crate) fn must_stop(&self) -> bool {
        self.failures >= self.limit
    }
}
