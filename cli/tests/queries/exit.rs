//! The exit statuses that the manual promises.

/// The answer is no: there is no leader or no such name, a check has found a problem, or a request was refused.
pub(crate) const NO: i32 = 1;
/// An error has kept the program from answering a query or from making a change.
pub(crate) const UNKNOWN: i32 = 2;
/// The command of `run` has reached `--restart-limit`.
pub(crate) const TOO_MANY_RESTARTS: i32 = 122;
/// `lock` has lost its lock, and has stopped its command.
pub(crate) const LOST: i32 = 123;
/// The lock did not become free in time.
pub(crate) const NOT_ACQUIRED: i32 = 124;
/// `run`, `lock`, `cron` or `serve` itself has failed, for example because of a wrong setting.
pub(crate) const FAILED: i32 = 125;
