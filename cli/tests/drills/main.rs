//! Incidents with real processes. Each drill runs the commands that `docs/runbook.md` prints for its incident, and many wait
//! for the alert first. They need Prometheus, `curl`, `ps`, `gdb` and the AWS CLI: `.ci/run` runs them.
//!
//! They mostly wait, so run many at a time: `cargo test --test drills -- --test-threads 16`. With more, replicas lose
//! their leases on a slow machine. With `--nocapture` the drills print what the operator sees.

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
