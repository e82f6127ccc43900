//! The procedures of `docs/backup.md`, as printed, with real processes, the AWS CLI and MiniStack. A plain `cargo test`
//! leaves this suite out, and `.ci/run restore` runs it.
//!
//! The suite needs bash, curl, jq and sqlite3.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::disallowed_methods, reason = "real processes run in real time")]

mod embedded_file;
mod fleet;
mod journal;
mod last_state;
mod older_state;
mod page;
mod rust_schedule;
mod site;
