//! When failed health checks stop a command.

#[derive(Debug)]
pub(crate) struct Checks {
    limit: u32,
    /// In a row.
    pub(crate) failures: u32,
}

impl Checks {
    pub(crate) fn new(limit: u32) -> Self {
        Self { limit, failures: 0 }
    }

    /// Returns whether a failure was counted. A check shows nothing before the command starts or after it has ended.
    pub(crate) fn handle(&mut self, passed: bool, command_runs: bool) -> bool {
        if command_runs {
            self.failures = if passed { 0 } else { self.failures + 1 };
        }
        command_runs && !passed
    }

    pub(crate) fn must_stop(&self) -> bool {
        self.failures >= self.limit
    }
}
