//! Incident drills with real processes. Each test runs the commands that `docs/runbook.md` gives for its incident,
//! often after waiting for the alert. They need Prometheus, `curl`, `ps`, `gdb` and the AWS CLI. `.ci/run` runs them.
//!
//! `incidents.rs` checks the alerts and the dashboard against metrics recorded from the start to the end of each
//! incident. It needs only Python and `promtool` 2 and 3.
//!
//! The drills mostly wait, so run many concurrently: `cargo test --test drills -- --test-threads 16`. With more
//! threads, replicas lose their leases on a slow machine. With `--nocapture` the drills print what the operator sees.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod cloudwatch;
mod coverage;
mod fencing_tokens;
#[path = "../packaging/filter_pattern.rs"]
mod filter_pattern;
mod healthy;
mod incidents;
mod jobs;
mod neighbours;
mod operator;
mod prometheus;
mod recording;
mod records;
mod replay;
mod shards;
mod site;
mod stories;
mod table;
mod work;
