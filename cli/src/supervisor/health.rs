//! Stops a command that runs and does not work.

use std::time::Duration;

use clap::Args;
use futures::FutureExt;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::driver::{Lease, Supervisor, Until};
use super::hooks::Hook;
use crate::exit;

#[derive(Debug, Args)]
#[command(next_help_heading = "Health checks")]
pub(crate) struct CheckOptions {
    /// A shell runs this beside the command. If it fails several times in a row, the command is stopped, and counts as
    /// failed.
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// The time before each check.
    #[arg(long, requires = "check", value_name = "DURATION", default_value = "5s")]
    #[arg(value_parser = humantime::parse_duration)]
    check_every: Duration,
    /// How long a check may take. Then it is killed, and has failed.
    #[arg(long, requires = "check", value_name = "DURATION", default_value = "5s")]
    #[arg(value_parser = humantime::parse_duration)]
    check_timeout: Duration,
    /// How many checks in a row must fail.
    #[arg(long, requires = "check", value_name = "NUMBER", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    check_failures: u32,
}

impl CheckOptions {
    /// Runs the command like [`Supervisor::run`], and stops it when it is unhealthy.
    pub(crate) async fn run(&self, command: &Supervisor, lease: &impl Lease) -> anyhow::Result<u8> {
        let Some(line) = &self.check else { return command.run(lease).await };
        let check = Hook::new("--check", line, self.check_timeout, command);
        let (unhealthy, ended) = (CancellationToken::new(), CancellationToken::new());
        let run = async {
            let code = command.run(&Until::new(lease, unhealthy.clone().cancelled_owned())).await;
            ended.cancel();
            code
        };
        let watch = async {
            if self.finds_unhealthy(command, &check, &Until::new(lease, ended.clone().cancelled_owned())).await {
                unhealthy.cancel();
            }
        };
        let (code, ()) = tokio::join!(run, watch);
        // It may end well after the signal.
        code.map(|code| if code == 0 && unhealthy.is_cancelled() { exit::SIGNAL + 15 } else { code })
    }

    /// `false`: the command has ended, or must stop for another reason.
    async fn finds_unhealthy(&self, command: &Supervisor, check: &Hook, lease: &impl Lease) -> bool {
        let (mut ended, mut failures) = (lease.ended(), 0);
        while failures < self.check_failures {
            if timeout(self.check_every, &mut ended).await.is_ok() {
                return false;
            }
            let done = check.run(lease).await;
            // It was killed, so its result says nothing.
            if (&mut ended).now_or_never().is_some() {
                return false;
            }
            // It has not started yet, or has just ended.
            if command.running.borrow().is_none() {
                continue;
            }
            failures = if done.is_ok() { 0 } else { failures + 1 };
            if let Err(error) = done {
                tracing::warn!("{error:#} ({failures} of {} failures in a row)", self.check_failures);
            }
        }
        true
    }
}
