//! Recognises failures to start a command that may pass by themselves.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGINT, SIGKILL, SIGQUIT, SIGTERM};

/// The exit code of a guard that lacks a resource before it can talk to its supervisor.
pub(super) const SHORTAGE_EXIT_CODE: u8 = 75;

/// Why a command has not started. It has certainly not run, so its start may be tried again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TemporaryStartError {
    #[error("can't start: too many open files (see `ulimit -n`)")]
    Files,
    #[error("can't start: too many processes (see `ulimit -u`, pids.max)")]
    Processes,
    #[error("can't start: not enough memory")]
    Memory,
    #[error("can't start: the guard process lacks files or memory")]
    GuardEnded,
    #[error("can't start: the guard process received a stop signal")]
    GuardSignalled,
    #[error("can't start: the guard process did not start in time")]
    GuardLate,
    #[error("the lease ran out before the command could start")]
    DeadlinePassed,
}

impl TemporaryStartError {
    /// Finds the temporary cause of an error that has prevented a start.
    pub(super) fn behind(error: &anyhow::Error) -> Option<Self> {
        let shortage = || error.chain().find_map(|cause| Self::of_call(cause.downcast_ref()?));
        error.downcast_ref().copied().or_else(shortage)
    }

    /// The resource that a failed system call has lacked.
    pub(super) fn of_call(error: &io::Error) -> Option<Self> {
        match Errno::from_io_error(error)? {
            Errno::MFILE | Errno::NFILE | Errno::TOOMANYREFS => Some(Self::Files),
            Errno::AGAIN => Some(Self::Processes),
            Errno::NOMEM | Errno::NOBUFS => Some(Self::Memory),
            _ => None,
        }
    }

    /// The temporary cause for which a guard has ended before its handshake.
    pub(super) fn of_guard_exit(status: ExitStatus) -> Option<Self> {
        match status.signal() {
            // The kernel sends SIGKILL when it lacks memory.
            Some(SIGKILL) => Some(Self::GuardEnded),
            // A service manager may signal all processes before a new guard has blocked its signals.
            Some(SIGTERM | SIGINT | SIGQUIT) => Some(Self::GuardSignalled),
            Some(_) => None,
            None => (status.code() == Some(SHORTAGE_EXIT_CODE.into())).then_some(Self::GuardEnded),
        }
    }

    /// Replaces an error by its temporary cause, if it has one. Call this only if the command has not started.
    pub(crate) fn recognise(error: impl Into<anyhow::Error>) -> anyhow::Error {
        let error = error.into();
        Self::behind(&error).map_or(error, Into::into)
    }
}

#[cfg(test)]
mod tests {
    use signal_hook::consts::SIGSYS;

    use super::*;

    #[test]
    fn guard_that_crashes_or_fails_is_not_started_again() {
        let after_signal = |signal| TemporaryStartError::of_guard_exit(ExitStatus::from_raw(signal));
        let after_exit = |code: u8| TemporaryStartError::of_guard_exit(ExitStatus::from_raw(i32::from(code) << 8));

        assert_eq!(after_signal(SIGKILL), Some(TemporaryStartError::GuardEnded));
        assert_eq!(after_signal(SIGTERM), Some(TemporaryStartError::GuardSignalled));
        assert_eq!(after_signal(SIGSYS), None);
        assert_eq!(after_exit(SHORTAGE_EXIT_CODE), Some(TemporaryStartError::GuardEnded));
        assert_eq!(after_exit(crate::exit::FAILED), None);
    }
}
