//! Runs commands while a lease is held, and stops them before another process can have the lease.

mod driver;
mod files;
mod health;
mod hooks;
mod options;
mod process;
mod signals;

pub(crate) use driver::{RunningCommand, Supervisor, Until};
pub(crate) use files::Files;
pub(crate) use health::CheckOptions;
pub(crate) use hooks::{HookOptions, Terms};
pub(crate) use options::StopOptions;
pub(crate) use process::{GuardedLease, run_role};
pub(crate) use signals::{StopSignals, allow_background_output};
