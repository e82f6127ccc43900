//! The exit statuses that the manual promises.

/// The answer is no: there is no leader or no such name, a check has found a problem, or a request was refused.
pub const NO: i32 = 1;
/// An error has kept the program from answering a query or from making a change.
pub const UNKNOWN: i32 = 2;
/// The work has stopped, but under a pause that another request has made.
pub const ALREADY_PAUSED: i32 = 3;

/// The supervised command has failed too often, or has failed during the period that `--trial` sets.
pub const GAVE_UP: i32 = 122;
/// The lock or the term has ended before the command had finished.
pub const LEASE_LOST: i32 = 123;
/// The lock did not become free in time.
pub const BUSY: i32 = 124;
/// A wrong setting, or a failure of `dynamo-elector` itself.
pub const OWN_ERROR: i32 = 125;
pub const NOT_EXECUTABLE: i32 = 126;
pub const NOT_FOUND: i32 = 127;

pub const BY_SIGINT: i32 = 128 + 2;
pub const BY_SIGQUIT: i32 = 128 + 3;
pub const BY_SIGKILL: i32 = 128 + 9;
pub const BY_SIGUSR1: i32 = 128 + 10;
pub const BY_SIGALRM: i32 = 128 + 14;
pub const BY_SIGTERM: i32 = 128 + 15;
