//! Incidents with real processes. Each drill runs the commands that `docs/runbook.md` prints for its incident, and many wait
//! for the alert first. They need Prometheus, `curl`, `ps`, `gdb` and the AWS CLI: `.ci/run` runs them.
//!
//! They mostly wait, so give each a thread: `cargo test --test drills -- --test-threads 32`. Together they need about one
//! core, without which replicas lose their leases. With `--nocapture` they print what the operator sees.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod coverage;
mod healthy;
mod jobs;
mod operator;
mod prometheus;
mod records;
mod shards;
mod site;
mod table;
mod work;
