//! Starts a command under a guard process, which kills the command when the lease ends.
//!
//! ```text
//! supervisor ── socket ──▶ guard ──▶ shim, which becomes the command ──▶ its descendants
//! ```
//!
//! The *supervisor* is the process that holds the lease. The guard kills the command and all its descendants when the
//! kill deadline passes, or when the supervisor is gone. So the command is dead before another process can lead, even
//! if the supervisor is killed, stopped or starved of CPU.
//!
//! | question | answered by |
//! | --- | --- |
//! | How does the supervisor start and control a command? | [`tree`], [`guard_handle`], [`handshake`], [`message`] |
//! | What does the guard do, and when? | [`guard`], [`kill_deadline`] |
//! | How does a guard find the processes to kill? | [`guard_kind`], [`descendants`], [`group`] |
//! | What must the system allow? | [`requirements`], [`right_to_kill`] |
//! | How are the guard and the command executed? | [`helper_process`], [`shim`] |
//! | Which failures to start may pass? | [`start_error`] |
//! | How does the command get the terminal? | [`terminal`] |
//! | What happens if the guard dies? | [`fallback_cleanup`] |
//! | What happens if the supervisor dies? | [`release`] |
//! | What happens if a signal fails, or a process survives SIGKILL? | [`send_signal`], [`unkillable`] |
//! | Who reaps children that the supervisor did not start? | [`orphans`] |

#[cfg(target_os = "linux")]
mod descendants;
mod fallback_cleanup;
mod group;
mod guard;
mod guard_handle;
mod guard_kind;
mod guarded_files;
mod handshake;
mod helper_process;
mod kill_deadline;
mod message;
#[cfg(target_os = "linux")]
mod orphans;
mod release;
mod requirements;
#[cfg(target_os = "linux")]
mod right_to_kill;
mod send_signal;
mod shim;
mod start_error;
mod terminal;
mod tree;
mod unkillable;

use std::process::ExitCode;

pub(crate) use guard_kind::{GuardKind, GuardOptions};
use helper_process::HelperProcess;
#[cfg(target_os = "linux")]
pub(crate) use orphans::reap_orphans;
pub(crate) use release::ReleaseOnCrash;
pub(crate) use requirements::check_system;
#[cfg(target_os = "linux")]
pub(crate) use right_to_kill::check_right_to_kill;
pub(crate) use shim::raise_file_limit;
pub(crate) use start_error::TemporaryStartError;
pub(crate) use tree::ProcessTree;
pub(crate) use unkillable::unkillable_processes;

/// Does nothing, because the supervisor adopts orphans only on Linux, as a subreaper or as PID 1 of a container.
#[cfg(not(target_os = "linux"))]
pub(crate) fn reap_orphans() -> std::io::Result<()> {
    Ok(())
}

/// Always succeeds. Only Linux has capabilities, which can let a process change its user without the right to kill.
#[cfg(not(target_os = "linux"))]
pub(crate) fn check_right_to_kill(_: bool) -> anyhow::Result<()> {
    Ok(())
}

/// If the first argument names a [`HelperProcess`], runs that helper and returns its exit code.
pub(crate) fn run_helper_process() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    match args.next()?.to_str()? {
        guard::GuardProcess::NAME => Some(guard::GuardProcess::run_from_args(args)),
        shim::ExecShim::NAME => Some(shim::ExecShim::run_from_args(args)),
        release::ReleaseProcess::NAME => Some(release::ReleaseProcess::run_from_args(args)),
        terminal::TerminalGroupLeader::NAME => Some(terminal::TerminalGroupLeader::run_from_args(args)),
        _ => None,
    }
}
