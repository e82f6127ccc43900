//! Sends signals. A target that no longer exists counts as success. Every other error is returned or logged.

use std::fmt;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::output::report_in_background;

#[derive(Debug, Clone, Copy)]
pub(super) enum SignalTarget {
    Process(Pid),
    /// A process group. The kernel reports an error only if no member has received the signal.
    Group(Pid),
}

/// A signal that the kernel has not delivered.
#[derive(Debug, Clone, Copy)]
pub(super) struct SignalError {
    target: SignalTarget,
    signal: Signal,
    error: Errno,
}

impl fmt::Display for SignalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let signal = nix::sys::signal::Signal::try_from(self.signal.as_raw());
        let signal = signal.map_or("a signal", |signal| signal.as_str());
        match self.target {
            SignalTarget::Process(pid) => write!(f, "can't send {signal} to process {pid}: {}", self.error)?,
            SignalTarget::Group(group) => write!(f, "can't send {signal} to process group {group}: {}", self.error)?,
        }
        if cfg!(target_os = "linux") && self.error == Errno::PERM {
            f.write_str("; for a process of another user, dynamo-elector needs the capability CAP_KILL")?;
        }
        Ok(())
    }
}

impl SignalError {
    /// Logs the error without blocking, even if the log's reader is stalled.
    pub(super) fn report(self) {
        report_in_background(self);
    }
}

impl SignalTarget {
    pub(super) fn send(self, signal: Signal) -> Result<(), SignalError> {
        let sent = match self {
            Self::Process(pid) => kill_process(pid, signal),
            Self::Group(group) => kill_process_group(group, signal),
        };
        match sent {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(SignalError { target: self, signal, error }),
        }
    }

    pub(super) fn send_or_report(self, signal: Signal) {
        match self.send(signal) {
            Ok(()) => {}
            // Darwin also returns EPERM for a group of zombies. `kill_groups` reports the error if it lasts.
            Err(SignalError { target: Self::Group(_), error: Errno::PERM, .. }) if cfg!(target_vendor = "apple") => {}
            Err(error) => error.report(),
        }
    }
}

/// Signals all targets, even after an error. Returns the first error.
pub(super) fn send_to_all(targets: impl Iterator<Item = SignalTarget>, signal: Signal) -> Result<(), SignalError> {
    let mut result = Ok(());
    for target in targets {
        let sent = target.send(signal);
        result = result.and(sent);
    }
    result
}
