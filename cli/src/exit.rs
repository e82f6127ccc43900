//! Exit codes. They are a contract with scripts: the help and `docs/run.md` list them.

use nix::sys::signal::Signal;

/// A query: nobody leads, or there is no such record.
pub(crate) const NO_LEADER: u8 = 1;
/// A query: nothing has this name. A typo must not pass for good news.
pub(crate) const NO_SUCH_NAME: u8 = 1;
/// A check: it has findings.
pub(crate) const FINDINGS: u8 = 1;
/// A change: it was not confirmed, or there is nothing to change.
pub(crate) const UNCHANGED: u8 = 1;
/// A query or a change: the answer could not be had, or the change could not be made.
pub(crate) const UNKNOWN: u8 = 2;
/// The command failed too often in a short time, or failed its trial.
pub(crate) const TOO_MANY_RESTARTS: u8 = 122;
/// The lock was lost or the term has ended, and a command that runs once was stopped.
pub(crate) const LOST: u8 = 123;
/// The lock was not free in time.
pub(crate) const NOT_ACQUIRED: u8 = 124;
/// A wrong setting, missing permissions, or a failure of this program.
pub(crate) const FAILED: u8 = 125;
/// The command exists and can't be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// There is no such command.
pub(crate) const NOT_FOUND: u8 = 127;
/// Plus the number of the signal that has ended the command.
pub(crate) const SIGNAL: u8 = 128;

/// As shells report a process that this signal has ended.
pub(crate) fn of_signal(signal: i32) -> u8 {
    u8::try_from(signal).map_or(FAILED, |signal| SIGNAL.saturating_add(signal))
}

/// The code of a command that this program has not stopped, for people. A shell reports a signal by its code too, so the
/// two can't be told apart.
pub(crate) fn describe(code: u8) -> String {
    match code.checked_sub(SIGNAL).and_then(|number| Signal::try_from(i32::from(number)).ok()) {
        Some(Signal::SIGKILL) => format!("exit code {code} (SIGKILL, perhaps for lack of memory)"),
        Some(signal) => format!("exit code {code} ({signal})"),
        None => format!("exit code {code}"),
    }
}

/// As shells report a program that can't be executed.
pub(crate) fn of_exec(error: &std::io::Error) -> u8 {
    if error.kind() == std::io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE }
}
