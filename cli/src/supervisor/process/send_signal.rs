//! Sends signals. A process that is gone needs none; each other failure reaches the caller or the log.

use std::fmt;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::output::report_in_background;

#[derive(Debug, Clone, Copy)]
pub(super) enum SignalTarget {
    Process(Pid),
    /// The kernel reports a refusal only if no process of the group has got the signal.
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
        let signal = nix::sys::signal::Signal::try_from(self.signal.as_raw()).map_or("a signal", |it| it.as_str());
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
    /// Never waits for the reader of the log.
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
            // Darwin also answers so for a group of zombies. `ProcessGroup::kill` reports a refusal that lasts.
            Err(SignalError { target: Self::Group(_), error: Errno::PERM, .. }) if cfg!(target_vendor = "apple") => {}
            Err(refusal) => refusal.report(),
        }
    }
}

/// A refusal spares no other target. Returns the first one.
pub(super) fn send_to_all(targets: impl Iterator<Item = SignalTarget>, signal: Signal) -> Result<(), SignalError> {
    let mut first = Ok(());
    for target in targets {
        first = first.and(target.send(signal));
    }
    first
}
