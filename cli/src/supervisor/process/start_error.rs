//! Recognises failures to start a command that may pass by themselves.

use std::io;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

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

    /// Replaces an error by its temporary cause, if it has one. Call this only if the command has not started.
    pub(crate) fn recognise(error: impl Into<anyhow::Error>) -> anyhow::Error {
        let error = error.into();
        Self::behind(&error).map_or(error, Into::into)
    }
}
