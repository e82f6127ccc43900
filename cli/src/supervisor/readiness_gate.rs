//! `run --trial`: a process is not ready until its command has worked, so that a rollout stops at a bad release.
//!
//! A process whose trial fails exits, and its platform retries with its own backoff.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::{Elector, LockClient, Role};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::decide::{HandoffTimer, RunningCommand, TermEnd};
use super::driver::Supervisor;
use super::health::CheckOptions;
use crate::output::ms_since;

/// The target of this file's log lines. Users see it in the JSON log, so it does not follow the module path.
const LOG_TARGET: &str = "dynamo_elector::supervisor::trial";
/// How often a process on trial looks at what it knows of the election. That sends no request.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Whether a command of this process has worked yet.
#[derive(Debug)]
pub(crate) struct ReadinessGate {
    time: Duration,
    needs_check: bool,
    /// Why this process is not ready. `None` is final.
    unproven: watch::Sender<Option<String>>,
    turns: Mutex<HandoffTimer>,
}

impl ReadinessGate {
    /// Without a `time`, it is passed from the start.
    pub(crate) fn new(time: Option<Duration>, check: &CheckOptions) -> Self {
        let needs_check = check.is_wanted();
        let and_check = if needs_check { " and passed --check" } else { "" };
        let unproven = time.map(|time| format!("--trial: the command has not yet run for {time:?}{and_check}"));
        let time = time.unwrap_or_default();
        let turns = Mutex::new(HandoffTimer::new(time.max(check.time_to_fail())));
        Self { time, needs_check, unproven: watch::Sender::new(unproven), turns }
    }

    /// Why this process is not ready yet.
    pub(crate) fn not_ready_reason(&self) -> watch::Receiver<Option<String>> {
        self.unproven.subscribe()
    }

    fn is_passed(&self) -> bool {
        self.unproven.borrow().is_none()
    }

    fn turns(&self) -> MutexGuard<'_, HandoffTimer> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Watches one `run` of the command.
    pub(crate) async fn watch<T>(&self, command: &Supervisor, run: impl Future<Output = T> + Send) -> T {
        let judge = async {
            if !self.is_passed() && self.works(command).await && self.unproven.send_replace(None).is_some() {
                tracing::info!(target: LOG_TARGET, "the trial is passed, so this process is ready");
            }
            std::future::pending().await
        };
        tokio::select! { biased;
            done = Box::pin(run) => done,
            never = judge => never,
        }
    }

    async fn works(&self, command: &Supervisor) -> bool {
        let runs = |running: &Option<RunningCommand>| running.is_some_and(|command| !command.is_stopping);
        _ = command.running.subscribe().wait_for(runs).await;
        sleep(self.time).await;
        _ = command.passes_check.subscribe().wait_for(|passes| *passes || !self.needs_check).await;
        runs(&command.running.borrow())
    }

    /// Call it after each term of an election. Returns the reason if the trial has failed with that term.
    pub(crate) fn term_ended(&self, end: &TermEnd) -> Option<String> {
        (!self.is_passed() && self.turns().term_ended(end)).then(|| format!("the trial has failed: {}", end.cause()))
    }

    /// Asks other leaders to hand off to this process, until the trial is passed.
    pub(crate) async fn request_handoffs(&self, elector: &Elector, locks: &LockClient) {
        let epoch = Instant::now();
        while !self.is_passed() {
            let status = elector.status().latest();
            let another_leads =
                status.role != Role::Leader && status.leader_expires_in().is_some_and(|time| !time.is_zero());
            // While an operator has paused the election, nobody could follow a leader that steps down.
            if let Some(leader) = status.leader.as_ref().filter(|_| another_leads && status.election_pause.is_none()) {
                let age = Duration::from_millis(leader.acquired_at.as_deref().and_then(ms_since).unwrap_or(0));
                if self.turns().should_ask(leader.fencing_token, age, epoch.elapsed()) {
                    ask(elector, locks, leader.fencing_token).await;
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

/// Nominates this process to follow the term with this fencing token. Its elector accepts if it is able to lead.
async fn ask(elector: &Elector, locks: &LockClient, token: Option<u64>) {
    let name = elector.name();
    tracing::info!(target: LOG_TARGET, %name, "asking the leader to hand off, for the trial");
    let mut operator = locks.operator(locks.owner()).reason("the trial of a new process").wait(Duration::ZERO);
    // A later leader may be on trial itself.
    if let Some(token) = token {
        operator = operator.only_term(token);
    }
    if let Err(error) = Box::pin(operator.transfer(name, locks.owner())).await {
        tracing::info!(target: LOG_TARGET, %name, "the trial waits: {error}");
    }
}
