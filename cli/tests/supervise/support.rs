//! Checks and set-up that several modules of this suite share.

use std::process::Command;

use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::cli::{Done, Place};
use rustix::process::{Pid, Signal, kill_process};

/// Returns a command that runs `dynamo-elector` with the arguments in `line`, followed by `-- sh -c` and `script`.
pub(crate) fn with_script(place: &Place, line: &str, script: &str) -> Command {
    let mut command = place.command(line);
    command.args(["--", "sh", "-c", script]);
    command
}

/// Returns a command that runs `wrapper`, such as `nohup`, with the command line of `program` as its last arguments.
pub(crate) fn wrapped(place: &Place, wrapper: &[&str], program: &Command) -> Command {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(program.get_program()).args(program.get_args()).current_dir(place.path());
    command
}

/// A shell script that gets the command line of `program` in `"$@"`.
pub(crate) fn through_shell(place: &Place, script: &str, program: &Command) -> Command {
    wrapped(place, &["sh", "-c", script, "sh"], program)
}

pub(crate) fn has_file(place: &Place, name: &str) -> bool {
    place.path().join(name).exists()
}

/// The complete lines of output so far of the process that `Place::logged` has started most recently.
pub(crate) fn output(place: &Place) -> String {
    place.lines("output").join("\n")
}

#[track_caller]
pub(crate) fn parse_pid(text: &str) -> Pid {
    Pid::from_raw(text.parse().unwrap()).unwrap()
}

/// The arguments of a process, separated by null characters. The text is empty if the process has ended.
pub(crate) fn command_line(pid: Pid) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default()
}

/// Sends a signal to processes that must all exist.
#[track_caller]
pub(crate) fn signal_all(pids: &[Pid], signal: Signal) {
    for pid in pids {
        kill_process(*pid, signal).unwrap();
    }
}

/// Sends a signal to those of the processes that still exist.
pub(crate) fn signal_survivors(pids: &[Pid], signal: Signal) {
    for pid in pids {
        _ = kill_process(*pid, signal);
    }
}

/// Checks the exit status of a process, and that its stderr names the cause.
#[track_caller]
pub(crate) fn assert_fails(done: Done, status: i32, cause: &str) {
    assert_contains(done.ends_with(status).stderr, cause);
}
