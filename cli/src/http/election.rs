//! One election, as this process knows it at the time of a request.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dynamo_elector::{Elector, EndReason, Health, Instruction, LeaderInfo, LockClient, Role, StoreError};
use futures::FutureExt;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::output::millis;
use crate::supervisor::RunningCommand;
use crate::view::record::{author, reason};

/// The version of all JSON documents of the server. Fields may be added to one version.
pub(super) const SCHEMA: u32 = 1;

/// An election and what depends on it.
#[derive(Debug, Clone)]
pub(crate) struct ServedElection {
    pub(super) elector: Elector,
    /// The name of this process in records.
    owner: String,
    command: Option<CommandObserver>,
    /// How long the lease is kept after a handoff has begun, if that is certain.
    drain: Option<Duration>,
    pub(super) has_jobs: bool,
    pauses: Arc<Mutex<BTreeSet<PauseCause>>>,
}

/// Why this process claims nothing. The end of one cause does not end the pause of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PauseCause {
    Operator,
    /// `serve --check` fails.
    Unhealthy,
}

/// The command that `run` runs while this process leads.
#[derive(Debug, Clone)]
struct CommandObserver {
    running: watch::Receiver<Option<RunningCommand>>,
    starts: watch::Receiver<CommandStarts>,
}

#[derive(Debug, Clone, Copy)]
struct CommandStarts {
    number: u64,
    latest: Instant,
}

/// A term that was valid at the time of the request.
struct ValidLease {
    fencing_token: u64,
    valid_for: Duration,
}

impl ServedElection {
    /// An election without a command: the clients of the server do the work. They have `drain` to stop.
    pub(crate) fn for_clients(elector: &Elector, locks: &LockClient, drain: Duration) -> Self {
        Self { drain: Some(drain), ..Self::new(elector, locks) }
    }

    /// An election with a command.
    pub(crate) fn for_command(
        elector: &Elector,
        locks: &LockClient,
        running: watch::Receiver<Option<RunningCommand>>,
    ) -> Self {
        let (sender, starts) = watch::channel(CommandStarts { number: 0, latest: Instant::now() });
        tokio::spawn(count_starts(running.clone(), sender));
        Self { command: Some(CommandObserver { running, starts }), ..Self::new(elector, locks) }
    }

    /// An election whose work this process stops itself.
    pub(crate) fn new(elector: &Elector, locks: &LockClient) -> Self {
        let (elector, owner) = (elector.clone(), locks.owner().to_owned());
        Self { elector, owner, command: None, drain: None, has_jobs: false, pauses: Arc::default() }
    }

    /// An election whose terms each belong to one client. That client may release it at once, so others get no promise.
    pub(super) fn for_broker(elector: &Elector, broker: &Broker) -> Self {
        Self::for_clients(elector, broker.locks(), Duration::ZERO)
    }

    /// A leader steps down in the background.
    pub(crate) fn set_paused(&self, cause: PauseCause, is_paused: bool) {
        let mut causes = self.pauses.lock().unwrap_or_else(PoisonError::into_inner);
        _ = if is_paused { causes.insert(cause) } else { causes.remove(&cause) };
        if causes.is_empty() {
            self.elector.resume();
        } else {
            // The pause begins with the first poll, and goes on without the future.
            self.elector.pause().now_or_never();
        }
    }

    /// That of the elector. But a process that can't lead for its own reasons is not ready, or a rollout would go on.
    pub(super) fn health(&self) -> Health {
        let mut health = self.elector.health();
        if self.pauses.lock().unwrap_or_else(PoisonError::into_inner).contains(&PauseCause::Unhealthy) {
            health.is_ready = false;
            health.problems.push("--check does not pass".to_owned());
        }
        health
    }

    /// The health, and the pauses that keep this process from being elected. It stays ready, or a pause would block rollouts.
    pub(super) fn readiness(&self) -> Health {
        let mut health = self.health();
        if let Some(pause) = &self.elector.status().latest().election_pause {
            health.problems.push(format!("the election is paused by {}{}", author(pause), reason(pause)));
        }
        if self.pauses.lock().unwrap_or_else(PoisonError::into_inner).contains(&PauseCause::Operator) {
            health.problems.push("an operator has taken this process out of the election".to_owned());
        }
        health
    }

    /// Its pages show scheduled jobs.
    pub(crate) fn with_jobs(self) -> Self {
        Self { has_jobs: true, ..self }
    }

    pub(super) fn name(&self) -> &str {
        self.elector.name()
    }

    /// Reads the lease and the clock. `None` from the moment at which work must stop.
    fn lease(&self) -> Option<ValidLease> {
        // A release waits for the view, so it is dropped at once.
        let view = self.elector.leadership()?;
        let remaining = view.remaining();
        let valid_for = self.drain.map_or(remaining, |drain| remaining.min(drain));
        view.is_valid().then(|| ValidLease { fencing_token: view.fencing_token(), valid_for })
    }

    pub(super) fn report(&self) -> StatusDocument {
        let lease = self.lease();
        let status = self.elector.status().latest();
        let expires_in = status.leader_expires_in().filter(|time| !time.is_zero());
        let leader = status.leader.clone().zip(expires_in);
        StatusDocument {
            schema: SCHEMA,
            name: self.name().to_owned(),
            owner: self.owner.clone(),
            role: status.role,
            is_leader: lease.is_some(),
            fencing_token: lease.as_ref().map(|lease| lease.fencing_token),
            valid_for_ms: lease.as_ref().map(|lease| millis(lease.valid_for)),
            epoch: status.epoch,
            in_role_for_ms: millis(status.in_role_for()),
            last_contact_ms: status.last_contact().map(millis),
            is_paused: status.is_paused,
            election_pause: status.election_pause.clone(),
            last_error: status.last_error.clone(),
            leader: leader.map(|(info, expires_in)| LeaderDocument { info, expires_in_ms: Some(millis(expires_in)) }),
            child: self.command.as_ref().map(CommandObserver::child),
            last_end: status.last_end,
        }
    }

    /// Whether this process takes part and does not lead.
    pub(super) fn is_standby(&self, report: &StatusDocument) -> bool {
        report.role == Role::Follower && !report.is_leader && self.health().is_ready
    }

    pub(super) fn owner(&self) -> &str {
        &self.owner
    }
}

impl CommandObserver {
    fn child(&self) -> ChildProcessDocument {
        let (running, starts) = (*self.running.borrow(), *self.starts.borrow());
        ChildProcessDocument {
            pid: running.map(|command| command.pid),
            state: match running {
                Some(command) if command.is_stopping => "stopping",
                Some(_) => "running",
                None => "stopped",
            },
            uptime_ms: running.map(|_| millis(starts.latest.elapsed())),
            starts: starts.number,
        }
    }
}

async fn count_starts(mut running: watch::Receiver<Option<RunningCommand>>, starts: watch::Sender<CommandStarts>) {
    let mut known = None;
    while running.changed().await.is_ok() {
        let pid = running.borrow_and_update().map(|command| command.pid);
        if pid.is_some() && pid != known {
            starts.send_modify(|starts| *starts = CommandStarts { number: starts.number + 1, latest: Instant::now() });
        }
        known = pid;
    }
}

/// The document of `/v1/status`.
#[derive(Debug, Serialize)]
pub(super) struct StatusDocument {
    schema: u32,
    pub(super) name: String,
    owner: String,
    pub(super) role: Role,
    /// Whether the lease was valid at the time of the request. `role` may be behind.
    pub(super) is_leader: bool,
    pub(super) fencing_token: Option<u64>,
    /// Counts from the time at which the client sent the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) valid_for_ms: Option<u64>,
    pub(super) epoch: u64,
    in_role_for_ms: u64,
    last_contact_ms: Option<u64>,
    /// This process alone.
    is_paused: bool,
    /// The whole election: nobody claims it.
    election_pause: Option<Arc<Instruction>>,
    last_error: Option<StoreError>,
    /// `None` as soon as its lease is over.
    pub(super) leader: Option<LeaderDocument>,
    /// `None` without a command.
    child: Option<ChildProcessDocument>,
    last_end: Option<EndReason>,
}

#[derive(Debug, Serialize)]
pub(super) struct LeaderDocument {
    #[serde(flatten)]
    pub(super) info: Arc<LeaderInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
struct ChildProcessDocument {
    pid: Option<i32>,
    state: &'static str,
    uptime_ms: Option<u64>,
    starts: u64,
}

impl StatusDocument {
    /// Whether this process leads, and its command runs and was not asked to stop.
    pub(super) fn serves(&self) -> bool {
        self.is_leader && self.child.as_ref().is_none_or(|child| child.state == "running")
    }

    /// For a stream. Its reader does not know how old a line is, so the line must not promise any time.
    pub(super) fn without_promise(mut self) -> Self {
        self.valid_for_ms = None;
        if let Some(leader) = &mut self.leader {
            leader.expires_in_ms = None;
        }
        self
    }
}
