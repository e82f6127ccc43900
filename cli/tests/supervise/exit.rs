//! The exit statuses of `run`, `lock` and `cron`, as `docs/run.md` lists them.

/// The command has failed too often, or has failed its trial.
pub(crate) const GAVE_UP: i32 = 122;
/// The lock or the term has ended before the command had finished.
pub(crate) const LEASE_LOST: i32 = 123;
/// The lock did not become free in time.
pub(crate) const BUSY: i32 = 124;
/// A wrong setting, or a failure of `dynamo-elector` itself.
pub(crate) const OWN_ERROR: i32 = 125;
pub(crate) const NOT_EXECUTABLE: i32 = 126;
pub(crate) const NOT_FOUND: i32 = 127;

pub(crate) const BY_SIGINT: i32 = 128 + 2;
pub(crate) const BY_SIGQUIT: i32 = 128 + 3;
pub(crate) const BY_SIGKILL: i32 = 128 + 9;
pub(crate) const BY_SIGUSR1: i32 = 128 + 10;
pub(crate) const BY_SIGALRM: i32 = 128 + 14;
pub(crate) const BY_SIGTERM: i32 = 128 + 15;
