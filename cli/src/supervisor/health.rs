//! Finds a program that runs and does not work: a command, which is stopped, or the program beside a sidecar.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use futures::FutureExt;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::decide::{CommandOutcome, HealthState, LeftoverPolicy};
use super::driver::Supervisor;
use super::hooks::Hook;
use super::lease::{InterruptibleLease, Lease};

/// How long a check may take to die after its time.
const DEATH: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(next_help_heading = "Health checks")]
pub(crate) struct CheckOptions {
    /// A shell command that checks the running command's health. After `--check-failures` consecutive failures, the
    /// command is stopped and counts as failed. Until then `/leader` returns 200, even before the first check.
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// The interval between checks, and the delay before the first.
    #[arg(long, requires = "check", value_name = "DURATION", default_value = "5s")]
    #[arg(value_parser = crate::input::duration)]
    check_every: Duration,
    /// How long a check may take before it is killed and counts as failed.
    #[arg(long, requires = "check", value_name = "DURATION", default_value = "5s")]
    #[arg(value_parser = crate::input::duration)]
    check_timeout: Duration,
    /// The number of consecutive failed checks that counts as unhealthy.
    #[arg(long, requires = "check", value_name = "NUMBER", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    check_failures: u32,
}

impl CheckOptions {
    pub(crate) fn is_wanted(&self) -> bool {
        self.check.is_some()
    }

    /// How long a command runs whose checks all fail at once.
    pub(super) fn time_to_fail(&self) -> Duration {
        if self.is_wanted() { self.check_every.saturating_mul(self.check_failures) } else { Duration::ZERO }
    }

    /// `None` without `--check`.
    pub(crate) fn hook(&self, command: &Supervisor) -> anyhow::Result<Option<Hook>> {
        let Some(line) = &self.check else { return Ok(None) };
        // Only the status of a check matters, and a wait for its leftovers would delay the next check.
        let command = command.clone().with_leftovers(LeftoverPolicy::Kill);
        Hook::new("--check", line, self.check_timeout, &command).map(Some)
    }

    /// Checks a program that this one does not run, for ever. `changed` gets each change of its health, which is bad at first.
    pub(crate) async fn watch(&self, check: &Hook, changed: impl Fn(bool) + Send + Sync) -> std::convert::Infallible {
        let (mut checks, mut is_first) = (HealthState::unproven(self.check_failures), true);
        loop {
            let handle = |done: anyhow::Result<()>| {
                let was_unhealthy = checks.must_stop();
                checks.handle(done.is_ok(), true);
                match done {
                    Err(error) if is_first => tracing::warn!("{error:#}: this process campaigns once the check passes"),
                    Err(error) if !was_unhealthy => self.log_failure(&error, &checks),
                    Ok(()) if was_unhealthy && !is_first => tracing::info!("--check passes"),
                    Ok(()) | Err(_) => {}
                }
                if checks.must_stop() != was_unhealthy {
                    changed(was_unhealthy);
                }
                is_first = false;
            };
            self.check_once(check.run_with_input(Vec::new(), String::new()), handle).await;
            tokio::time::sleep(checks.pause(self.check_every)).await;
        }
    }

    /// Passes the result of a check on. One that can't be killed has none, and no other one starts beside it. So it counts
    /// as failed again and again, until it ends.
    async fn check_once(
        &self,
        check: impl Future<Output = anyhow::Result<()>> + Send,
        mut handle: impl FnMut(anyhow::Result<()>) + Send,
    ) {
        let mut check = std::pin::pin!(check);
        loop {
            match timeout(self.check_timeout.saturating_add(DEATH), &mut check).await {
                Ok(done) => return handle(done),
                Err(_) => handle(Err(anyhow!("--check has not ended in time, and can't be killed"))),
            }
        }
    }

    fn log_failure(&self, error: &anyhow::Error, checks: &HealthState) {
        tracing::warn!("{error:#} ({} of {} failures in a row)", checks.failures, self.check_failures);
    }

    /// Runs the command like [`Supervisor::run`], and stops it when it is unhealthy.
    pub(crate) async fn run(
        &self,
        check: Option<&Hook>,
        command: &Supervisor,
        lease: &impl Lease,
    ) -> anyhow::Result<CommandOutcome> {
        let Some(check) = check else { return command.run(lease).await };
        let (unhealthy, ended) = (CancellationToken::new(), CancellationToken::new());
        let run = async {
            let outcome = command.run(&InterruptibleLease::new(lease, unhealthy.clone().cancelled_owned())).await;
            ended.cancel();
            outcome
        };
        let lease = InterruptibleLease::new(lease, ended.clone().cancelled_owned());
        tokio::join!(run, self.watch_command(command, check, &lease, &unhealthy)).0
    }

    /// Checks until the command is `unhealthy`, has ended, or must stop for another reason.
    async fn watch_command(
        &self,
        command: &Supervisor,
        check: &Hook,
        lease: &impl Lease,
        unhealthy: &CancellationToken,
    ) {
        let mut checks = HealthState::new(self.check_failures);
        command.passes_check.send_replace(false);
        while !checks.must_stop() && timeout(self.check_every, lease.ended()).await.is_err() {
            let handle = |done: anyhow::Result<()>| {
                // The end of the lease kills a check, so its result says nothing.
                if checks.must_stop() || lease.ended().now_or_never().is_some() {
                    return;
                }
                let runs = command.running.borrow().is_some();
                command.passes_check.send_replace(runs && done.is_ok());
                if checks.handle(done.is_ok(), runs)
                    && let Err(error) = done
                {
                    self.log_failure(&error, &checks);
                }
                if checks.must_stop() {
                    unhealthy.cancel();
                }
            };
            self.check_once(check.run(lease), handle).await;
        }
    }
}
