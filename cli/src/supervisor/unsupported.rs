//! Stands for `process.rs` on systems other than Linux. They lack subreapers, so a daemon could outlive its lease.
//! Commands and hooks are refused there. All else works.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;

use super::command_line::CommandLine;
use super::decide::Event;
use crate::connect::StoreOptions;

const REFUSAL: &str =
    "`run`, `lock`, `cron` and hooks need Linux: start them in a container, or use `serve` without hooks";

pub(crate) fn check_system() -> anyhow::Result<()> {
    bail!(REFUSAL)
}

pub(crate) fn check_right_to_kill(_: bool) -> anyhow::Result<()> {
    bail!(REFUSAL)
}

pub(crate) fn survivors() -> Option<String> {
    None
}

pub(crate) fn run_role() -> Option<ExitCode> {
    None
}

pub(crate) fn reap_orphans() -> std::io::Result<()> {
    Ok(())
}

pub(crate) fn raise_file_limit() {}

pub(crate) fn boot_time() -> Duration {
    Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Monotonic)).unwrap_or_default()
}

#[derive(Debug, Clone)]
pub(crate) enum GuardedLease {}

impl GuardedLease {
    pub(crate) fn new(_: &StoreOptions, _: Duration) -> Option<Self> {
        None
    }

    pub(crate) fn release_file(&self) -> std::io::Result<std::fs::File> {
        match *self {}
    }
}

/// None is ever started.
#[derive(Debug)]
pub(crate) struct ProcessTree(std::convert::Infallible);

impl ProcessTree {
    pub(crate) async fn start(
        _: &CommandLine,
        _: Option<[std::io::PipeWriter; 2]>,
        _: Option<&GuardedLease>,
        _: impl Fn() -> Duration,
    ) -> anyhow::Result<Self> {
        bail!(REFUSAL)
    }

    pub(crate) async fn let_go(&mut self, _: &[(std::ffi::OsString, std::ffi::OsString)], _: Duration) -> bool {
        false
    }

    pub(crate) fn has_guard_ended(&mut self) -> bool {
        true
    }

    pub(crate) fn keep_until_dead(&mut self, _: tokio_util::task::task_tracker::TaskTrackerToken) {}
    pub(crate) async fn kill_at(&mut self, _: Duration) {}
    pub(crate) async fn signal(&mut self, _: i32) {}
    pub(crate) async fn signal_rest(&mut self, _: i32) {}
    pub(crate) async fn kill(&mut self) {}
    pub(crate) fn kill_guard(&mut self) {}

    pub(crate) async fn next(&mut self) -> anyhow::Result<Event> {
        match self.0 {}
    }
}
