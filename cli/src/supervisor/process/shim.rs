//! Becomes the command, after it has set what a child must set itself.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use nix::sys::signal::{SIGTTOU, SigSet};
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use rustix::thread::set_no_new_privs;
use serde::{Deserialize, Serialize};

use super::role::Role;
use crate::exit;
use crate::output::report;

/// The guard starts it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Shim {
    /// The process id of the guard.
    pub(super) guard: i32,
    /// Lets the command gain privileges, as `sudo` does.
    pub(super) allow_new_privileges: bool,
}

impl Role for Shim {
    const NAME: &'static str = "__exec";

    fn run(self, command: Vec<OsString>) -> ExitCode {
        become_command(&self, &command)
    }
}

fn become_command(options: &Shim, command: &[OsString]) -> ExitCode {
    let Some((program, arguments)) = command.split_first() else { return ExitCode::from(exit::FAILED) };
    // See `StopSignals::listen`. The command must not inherit it.
    if SigSet::from(SIGTTOU).thread_unblock().is_err() {
        return ExitCode::from(exit::FAILED);
    }
    // If somebody kills the guard, the kernel kills the command.
    if set_parent_process_death_signal(Some(Signal::KILL)).is_err() || getppid() != Pid::from_raw(options.guard) {
        return ExitCode::from(exit::FAILED);
    }
    // A process of another user could not be killed.
    if !options.allow_new_privileges && set_no_new_privs(true).is_err() {
        return ExitCode::from(exit::FAILED);
    }
    let error = Command::new(program).args(arguments).exec();
    report(format_args!("can't run {}: {error}", program.display()));
    ExitCode::from(exit::of_exec(&error))
}
