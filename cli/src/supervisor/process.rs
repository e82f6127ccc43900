//! The processes around a command.
//!
//! ```text
//! this program ── socket ──▶ guard ──▶ shim, which becomes the command ──▶ its descendants
//! ```
//!
//! The guard kills the command and all its descendants when its deadline passes, and when this program is gone. So the
//! command is dead before another process can lead, even if this program is killed, stopped or starved.
//!
//! On Linux, the guard finds all descendants: see [`descendants`]. The portable guard, which is the only [`guard_kind`] on macOS, knows
//! just the command's process [`group`]. If a guard fails, this program steps in: see [`fallback_cleanup`].
//!
//! Both need [the right to kill](right_to_kill). If a process lives on all the same, see [`unkillable`].
//!
//! If this program has died, its last guard also releases the lease: see [`release`].
//!
//! In a terminal, the guard also starts the leader of the command's process group: see [`terminal`].

#[cfg(target_os = "linux")]
mod descendants;
mod fallback_cleanup;
mod group;
mod guard;
mod guard_handle;
mod guard_kind;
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
mod terminal;
mod tree;
mod unkillable;

use std::process::ExitCode;

pub(crate) use guard_kind::{GuardKind, GuardOptions};
use helper_process::HelperProcess;
pub(crate) use message::boot_time;
#[cfg(target_os = "linux")]
pub(crate) use orphans::reap_orphans;
pub(crate) use release::ReleaseOnCrash;
pub(crate) use requirements::check_system;
#[cfg(target_os = "linux")]
pub(crate) use right_to_kill::check_right_to_kill;
pub(crate) use shim::raise_file_limit;
pub(crate) use tree::ProcessTree;
pub(crate) use unkillable::unkillable_processes;

/// Only on Linux does this program adopt orphans, as a subreaper or as the first process of a container.
#[cfg(not(target_os = "linux"))]
pub(crate) fn reap_orphans() -> std::io::Result<()> {
    Ok(())
}

/// Only Linux has capabilities, with which a process can have the right to change its user but not the right to kill.
#[cfg(not(target_os = "linux"))]
pub(crate) fn check_right_to_kill(_: bool) -> anyhow::Result<()> {
    Ok(())
}

/// Runs this process if it is one beside a command.
pub(crate) fn run_helper_process() -> Option<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    match words.next()?.to_str()? {
        guard::GuardProcess::NAME => Some(guard::GuardProcess::read(words)),
        shim::ExecShim::NAME => Some(shim::ExecShim::read(words)),
        release::ReleaseProcess::NAME => Some(release::ReleaseProcess::read(words)),
        terminal::TerminalGroupLeader::NAME => Some(terminal::TerminalGroupLeader::read(words)),
        _ => None,
    }
}
