//! The command line on a real host: as PID 1, with other users, mounts, terminals and real programs, and under chaos.
//! A plain `cargo test` leaves this suite out, and `cargo test --test host` runs it.
//!
//! The suite needs user namespaces, bash, a static busybox, cc, jq, make, nginx, npm, python3, strace and util-linux.
//! The tests that need root are ignored; `-- --include-ignored` runs them too.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod chaos;
mod container;
mod cron;
mod cron_chaos;
mod cron_users;
mod darwin;
mod differential;
mod hangup;
mod limits;
mod mounts;
mod portable_guard;
mod privileges;
mod recipe_steps;
mod recipes;
mod release;
mod reused_ids;
mod shards;
mod short_hosts;
mod support;
mod suspended;
mod terminal;
mod under_load;
mod view_chaos;
