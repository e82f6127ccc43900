//! The exit codes of this program. Scripts depend on them, and `--help` lists them.

use nix::sys::signal::Signal;

/// A query has found no leader, or no record.
pub(crate) const NO_LEADER: u8 = 1;
/// A query has found nothing with the given name. This is a failure so that a typo does not look like success.
pub(crate) const NO_SUCH_NAME: u8 = 1;
/// A check has found problems.
pub(crate) const FINDINGS: u8 = 1;
/// A change was not confirmed, or there was nothing to change.
pub(crate) const UNCHANGED: u8 = 1;
/// An error has prevented a query from being answered, or a change from being made.
pub(crate) const UNKNOWN: u8 = 2;
/// The work has stopped, but under a pause that another request has made.
pub(crate) const ALREADY_PAUSED: u8 = 3;
/// The command has reached `--restart-limit`, or has failed its `--trial`.
pub(crate) const TOO_MANY_RESTARTS: u8 = 122;
/// A command that runs only once was stopped, because the lock was lost or the term has ended.
pub(crate) const LOST: u8 = 123;
/// The lock did not become free in time.
pub(crate) const NOT_ACQUIRED: u8 = 124;
/// This program itself has failed, for example because of a wrong setting or missing permissions. Or it has terminated
/// unfinished background work of a command that runs only once.
pub(crate) const FAILED: u8 = 125;
/// The command exists but can't be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command does not exist.
pub(crate) const NOT_FOUND: u8 = 127;
/// If a signal has ended the command, the exit code is this value plus the signal's number.
pub(crate) const SIGNAL: u8 = 128;

/// The exit code that a shell reports for a process that was killed by `signal`.
pub(crate) fn of_signal(signal: i32) -> u8 {
    u8::try_from(signal).map_or(FAILED, |signal| SIGNAL.saturating_add(signal))
}

/// Describes the exit code of a command that this program has not stopped. The text gives both the code and the signal
/// that it may stand for, because a shell script reports a child's death by a signal as an exit code.
pub(crate) fn describe(code: u8) -> String {
    let signal = code.checked_sub(SIGNAL).and_then(|number| Signal::try_from(i32::from(number)).ok());
    match signal {
        // A job's record keeps 60 characters of its last failure, so this text must not grow beyond that.
        Some(Signal::SIGKILL) => format!("exit code {code} (SIGKILL, perhaps lack of memory)"),
        Some(signal) => format!("exit code {code} ({signal})"),
        None => format!("exit code {code}"),
    }
}

/// The exit code that a shell reports when `exec` fails with `error`.
pub(crate) fn of_exec(error: &std::io::Error) -> u8 {
    if error.kind() == std::io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE }
}
