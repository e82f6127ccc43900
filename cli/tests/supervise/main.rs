//! Commands under `run` and `lock`, as real processes on a file of the embedded engine.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]

#[allow(dead_code, reason = "only shards need HTTP")]
#[path = "../sidecar/client.rs"]
mod client;
mod cron;
mod ends;
mod exit_codes;
mod hooks;
mod init;
#[path = "../shared/journal.rs"]
mod journal;
mod lock;
#[path = "../shared/place.rs"]
mod place;
#[path = "../shared/program.rs"]
mod program;
mod run;
mod shards;

use place::{Place, TIMING, children, descendants, guard_of, outlive};
use program::{Running, wait_until};
