//! The processes around a command.
//!
//! ```text
//! this program ── socket ──▶ guard ──▶ shim, which becomes the command ──▶ its descendants
//! ```
//!
//! The guard kills the command and all its descendants when its deadline passes, and when this program is gone. So the
//! command is dead before another process can lead, even if this program is killed, stopped or starved.
//!
//! That needs [the right to kill](right_to_kill). If a process lives on all the same, see [`mod@survivors`].
//!
//! If this program has died, its last guard also releases the lease: see [`release`].
//!
//! In a terminal, the guard also starts the leader of the command's process group: see [`terminal`].

mod guard;
mod kill;
mod message;
mod orphans;
mod release;
mod right_to_kill;
mod role;
mod send;
mod shim;
mod survivors;
mod terminal;
mod tree;

use std::process::ExitCode;

pub(crate) use message::boot_time;
pub(crate) use orphans::reap_orphans;
pub(crate) use release::GuardedLease;
pub(crate) use right_to_kill::check_right_to_kill;
use role::Role;
pub(crate) use shim::raise_file_limit;
pub(crate) use survivors::survivors;
pub(crate) use tree::{ProcessTree, check_system};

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
