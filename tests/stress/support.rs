//! Exclusive use of the machine, and child processes that run this test binary again.

use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Tests that load the machine or depend on its speed hold the returned guard, so that they run one at a time.
pub(crate) fn reserve_machine() -> MutexGuard<'static, ()> {
    static MACHINE: Mutex<()> = Mutex::new(());
    MACHINE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The command that runs the ignored test with this full name in a child process.
pub(crate) fn subprocess(test: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--ignored", "--nocapture"]);
    command
}

/// Runs a command that must succeed, and returns its standard output followed by its standard error. `what` names the
/// command in the message of a failure.
#[track_caller]
pub(crate) fn successful_output(what: &str, command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{what} ended with {}: {text}", output.status);
    text
}
