//! The processes around a command.
//!
//! ```text
//! this program ── socket ──▶ guard ──▶ shim, which becomes the command ──▶ its descendants
//! ```
//!
//! The guard kills the command and all its descendants when its deadline passes, and when this program is gone. So the
//! command is dead before another process can lead, even if this program is killed, stopped or starved.
//!
//! On Linux, the guard finds all descendants: see [`kill`]. The portable guard, which is the only [`kind`] on macOS, knows
//! just the command's process [`group`]. If a guard fails, this program steps in: see [`cleanup`].
//!
//! Both need [the right to kill](right_to_kill). If a process lives on all the same, see [`mod@survivors`].
//!
//! If this program has died, its last guard also releases the lease: see [`release`].
//!
//! In a terminal, the guard also starts the leader of the command's process group: see [`terminal`].

mod cleanup;
mod deadline;
mod group;
mod guard;
mod guard_handle;
mod handshake;
#[cfg(target_os = "linux")]
mod kill;
mod kind;
mod message;
#[cfg(target_os = "linux")]
mod orphans;
mod release;
mod requirements;
#[cfg(target_os = "linux")]
mod right_to_kill;
mod role;
mod send;
mod shim;
mod survivors;
mod terminal;
mod tree;

use std::process::ExitCode;

pub(crate) use kind::{GuardKind, GuardOptions};
pub(crate) use message::boot_time;
#[cfg(target_os = "linux")]
pub(crate) use orphans::reap_orphans;
pub(crate) use release::GuardedLease;
pub(crate) use requirements::check_system;
#[cfg(target_os = "linux")]
pub(crate) use right_to_kill::check_right_to_kill;
use role::Role;
pub(crate) use shim::raise_file_limit;
pub(crate) use survivors::survivors;
pub(crate) use tree::ProcessTree;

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
pub(crate) fn run_role() -> Option<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    match words.next()?.to_str()? {
        guard::Guard::NAME => Some(guard::Guard::read(words)),
        shim::Shim::NAME => Some(shim::Shim::read(words)),
        release::Release::NAME => Some(release::Release::read(words)),
        terminal::GroupLeader::NAME => Some(terminal::GroupLeader::read(words)),
        _ => None,
    }
}
