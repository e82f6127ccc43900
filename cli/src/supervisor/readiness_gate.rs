//! Implements `run --trial`. A new process is not ready until its command has run successfully as the leader, so that a
//! rollout stops at a bad release.
//!
//! If the trial fails, the process exits, and the platform restarts it with the platform's own backoff.

use std::time::Duration;

use dynamo_elector::{Elector, LockClient, Role};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::decide::{HandoffTimer, RunningCommand, TermEnd};
use super::driver::Supervisor;
use super::health::CheckOptions;
use crate::output::ms_since;

/// How often the elector's status is polled during the trial. The status is in memory, so a poll sends no request.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Keeps this process from being ready until its command has passed the trial.
#[derive(Debug)]
pub(crate) struct ReadinessGate {
    /// How long the command must run to pass the trial.
    min_run_time: Duration,
    needs_check: bool,
    /// Why this process is not ready. Once the trial is passed, this stays `None`.
    not_ready_reason: watch::Sender<Option<String>>,
    handoff_timer: Mutex<HandoffTimer>,
}

impl ReadinessGate {
    /// `time` is the value of `--trial`. Without that option, the process is ready from the start.
    pub(crate) fn new(time: Option<Duration>, check: &CheckOptions) -> Self {
        let needs_check = check.is_wanted();
        let and_check = if needs_check { " and passed --check" } else { "" };
        let reason = time.map(|time| format!("--trial: the command has not yet run for {time:?}{and_check}"));

        let min_run_time = time.unwrap_or_default();
        let handoff_timer = Mutex::new(HandoffTimer::new(min_run_time.max(check.time_to_fail())));
        Self { min_run_time, needs_check, not_ready_reason: watch::Sender::new(reason), handoff_timer }
    }

    /// Subscribes to the reason why this process is not ready. The reason becomes `None` when the trial is passed.
    pub(crate) fn not_ready_reason(&self) -> watch::Receiver<Option<String>> {
        self.not_ready_reason.subscribe()
    }

    fn is_passed(&self) -> bool {
        self.not_ready_reason.borrow().is_none()
    }

    /// Awaits one `run` of the command, and marks this process as ready if the command passes the trial meanwhile.
    pub(crate) async fn watch<T>(&self, command: &Supervisor, run: impl Future<Output = T> + Send) -> T {
        let trial = async {
            if !self.is_passed() && self.run_trial(command).await {
                let previous_reason = self.not_ready_reason.send_replace(None);
                if previous_reason.is_some() {
                    tracing::info!("the trial is passed, so this process is ready");
                }
            }
            std::future::pending().await
        };

        tokio::select! { biased;
            output = Box::pin(run) => output,
            never = trial => never,
        }
    }

    /// Waits until the command has run long enough and has passed its health check. Returns whether the command is then
    /// still running, and not being stopped.
    async fn run_trial(&self, command: &Supervisor) -> bool {
        let is_working = |running: &Option<RunningCommand>| running.is_some_and(|command| !command.is_stopping);
        _ = command.running.subscribe().wait_for(is_working).await;
        sleep(self.min_run_time).await;
        _ = command.passes_check.subscribe().wait_for(|passes| *passes || !self.needs_check).await;
        is_working(&command.running.borrow())
    }

    /// Call this after each term. Returns an error message if the end of the term has failed the trial.
    pub(crate) fn term_ended(&self, end: &TermEnd) -> Option<String> {
        if self.is_passed() {
            return None;
        }
        let has_failed = self.handoff_timer.lock().term_ended(end);
        if has_failed { Some(format!("the trial has failed: {}", end.cause())) } else { None }
    }

    /// Asks other leaders to hand off to this process, until the trial is passed.
    pub(crate) async fn request_handoffs(&self, elector: &Elector, locks: &LockClient) {
        let start = Instant::now();
        while !self.is_passed() {
            let status = elector.status().latest();
            let another_leads =
                status.role != Role::Leader && status.leader_expires_in().is_some_and(|time| !time.is_zero());

            // No handoff is requested while the election is paused, because no process could then succeed the leader.
            if another_leads
                && status.election_pause.is_none()
                && let Some(leader) = &status.leader
            {
                let age = Duration::from_millis(leader.acquired_at.as_deref().and_then(ms_since).unwrap_or(0));
                if self.handoff_timer.lock().should_ask(leader.fencing_token, age, start.elapsed()) {
                    request_handoff(elector, locks, leader.fencing_token).await;
                }
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }
}

/// Nominates this process as the successor of the term with this fencing token. This process's elector accepts the
/// nomination if it is able to lead.
async fn request_handoff(elector: &Elector, locks: &LockClient, token: Option<u64>) {
    let name = elector.name();
    tracing::info!(%name, "asking the leader to hand off, for the trial");

    let mut operator = locks.operator(locks.owner()).reason("the trial of a new process").wait(Duration::ZERO);
    // Limit the request to the observed term, because a later leader may be running its own trial.
    if let Some(token) = token {
        operator = operator.only_term(token);
    }

    if let Err(error) = Box::pin(operator.transfer(name, locks.owner())).await {
        tracing::info!(%name, "the trial waits: {error}");
    }
}
