//! An election that the server reports on: its status document, its health, and the pauses of this process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dynamo_elector::{Elector, EndReason, Health, Instruction, LeaderInfo, LockClient, Role, StoreError};
use futures::FutureExt;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::output::millis;
use crate::supervisor::RunningCommand;
use crate::view::record::{author, reason};

/// The schema version of all JSON documents of the server. Adding a field does not need a new version.
pub(super) const SCHEMA: u32 = 1;

/// An elector of this process, with the details that the server needs to report on it and to pause it.
#[derive(Debug, Clone)]
pub(crate) struct ServedElection {
    pub(super) elector: Elector,
    /// The owner name that this process writes into records.
    owner: String,
    command: Option<CommandObserver>,
    /// How long the lease is certain to be kept after a handoff has begun. This caps the validity that clients are
    /// promised, and `None` means that there is no cap.
    drain: Option<Duration>,
    pub(super) has_jobs: bool,
    pause_causes: Arc<Mutex<BTreeSet<PauseCause>>>,
    /// How many times an operator has taken this process out of the election.
    take_outs: Arc<AtomicU64>,
}

/// Why this process has stopped campaigning. The process resumes only when all causes have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PauseCause {
    Operator,
    /// The health check of `serve --check` fails.
    Unhealthy,
}

/// Observes the command that `dynamo-elector run` supervises while this process leads.
#[derive(Debug, Clone)]
struct CommandObserver {
    running: watch::Receiver<Option<RunningCommand>>,
    starts: watch::Receiver<CommandStarts>,
}

/// How often the supervised command was started, and when it was last started.
#[derive(Debug, Clone, Copy)]
struct CommandStarts {
    count: u64,
    latest: Instant,
}

/// A lease of this process that was valid at the time of the request.
struct ValidLease {
    fencing_token: u64,
    valid_for: Duration,
}

impl ServedElection {
    /// An election whose work is done by the server's clients. After a handoff has begun, the clients have the time
    /// `drain` to stop their work.
    pub(crate) fn for_clients(elector: &Elector, locks: &LockClient, drain: Duration) -> Self {
        Self { drain: Some(drain), ..Self::new(elector, locks) }
    }

    /// An election whose work is a supervised command. The status document also describes the command's process.
    pub(crate) fn for_command(
        elector: &Elector,
        locks: &LockClient,
        running: watch::Receiver<Option<RunningCommand>>,
    ) -> Self {
        let (sender, starts) = watch::channel(CommandStarts { count: 0, latest: Instant::now() });
        tokio::spawn(count_starts(running.clone(), sender));
        Self { command: Some(CommandObserver { running, starts }), ..Self::new(elector, locks) }
    }

    /// An election whose work this process starts and stops itself, such as scheduled jobs.
    pub(crate) fn new(elector: &Elector, locks: &LockClient) -> Self {
        Self {
            elector: elector.clone(),
            owner: locks.owner().to_owned(),
            command: None,
            drain: None,
            has_jobs: false,
            pause_causes: Arc::default(),
            take_outs: Arc::default(),
        }
    }

    /// An election in which the broker holds each term for one client. That client may release the term at any moment,
    /// so the status document promises a validity of zero.
    pub(super) fn for_broker(elector: &Elector, broker: &Broker) -> Self {
        Self::for_clients(elector, broker.locks(), Duration::ZERO)
    }

    /// Adds or removes one cause of a pause. If this process leads when a pause begins, it steps down in the
    /// background.
    pub(crate) fn set_paused(&self, cause: PauseCause, is_paused: bool) {
        let mut causes = self.pause_causes.lock();
        if is_paused {
            let is_new = causes.insert(cause);
            if is_new && cause == PauseCause::Operator {
                self.take_outs.fetch_add(1, Ordering::Relaxed);
            }
        } else {
            causes.remove(&cause);
        }

        if causes.is_empty() {
            self.elector.resume();
        } else {
            // The first poll of the future begins the pause, and dropping the future does not cancel the pause.
            self.elector.pause().now_or_never();
        }
    }

    /// Identifies this process, and the last time that an operator took it out of the election.
    pub(super) fn take_out_id(&self) -> String {
        format!("{} {}", self.take_outs.load(Ordering::Relaxed), self.owner)
    }

    /// The elector's health, except that the process is not ready while `--check` fails. That stops a rollout from
    /// replacing more processes with a version that can't lead.
    pub(super) fn health(&self) -> Health {
        let mut health = self.elector.health();
        if self.pause_causes.lock().contains(&PauseCause::Unhealthy) {
            health.is_ready = false;
            health.problems.push("--check does not pass".to_owned());
        }
        health
    }

    /// The [health](Self::health), with operators' pauses added to the list of problems. Such a pause does not make
    /// the process unready, because it would then block rollouts.
    pub(super) fn readiness(&self) -> Health {
        let mut health = self.health();
        if let Some(pause) = &self.elector.status().latest().election_pause {
            health.problems.push(format!("the election is paused by {}{}", author(pause), reason(pause)));
        }
        if self.pause_causes.lock().contains(&PauseCause::Operator) {
            health.problems.push("an operator has taken this process out of the election".to_owned());
        }
        health
    }

    /// Makes the web UI show the scheduled jobs of this election.
    pub(crate) fn with_jobs(self) -> Self {
        Self { has_jobs: true, ..self }
    }

    pub(super) fn name(&self) -> &str {
        self.elector.name()
    }

    /// Compares the lease of this process with the clock. Returns `None` from the moment at which work must stop.
    fn valid_lease(&self) -> Option<ValidLease> {
        // A `Leadership` delays the release of the lease, so it must not outlive this function.
        let leadership = self.elector.leadership()?;
        let remaining = leadership.remaining();
        if !leadership.is_valid() {
            return None;
        }

        let valid_for = self.drain.map_or(remaining, |drain| remaining.min(drain));
        Some(ValidLease { fencing_token: leadership.fencing_token(), valid_for })
    }

    pub(super) fn status_document(&self) -> StatusDocument {
        let lease = self.valid_lease();
        let status = self.elector.status().latest();
        let leader = match (&status.leader, status.leader_expires_in()) {
            (Some(info), Some(expires_in)) if !expires_in.is_zero() => {
                Some(LeaderDocument { info: Arc::clone(info), expires_in_ms: Some(millis(expires_in)) })
            }
            _ => None,
        };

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
            leader,
            child: self.command.as_ref().map(CommandObserver::document),
            last_end: status.last_end,
        }
    }

    /// Whether this process is a follower that is ready to take over.
    pub(super) fn is_standby(&self, status: &StatusDocument) -> bool {
        status.role == Role::Follower && !status.is_leader && self.health().is_ready
    }

    pub(super) fn owner(&self) -> &str {
        &self.owner
    }
}

impl CommandObserver {
    fn document(&self) -> ChildProcessDocument {
        let running = *self.running.borrow();
        let starts = *self.starts.borrow();
        ChildProcessDocument {
            pid: running.map(|command| command.pid),
            state: match running {
                Some(command) if command.is_stopping => "stopping",
                Some(_) => "running",
                None => "stopped",
            },
            uptime_ms: if running.is_some() { Some(millis(starts.latest.elapsed())) } else { None },
            starts: starts.count,
        }
    }
}

/// Counts a start of the command whenever `running` shows a new process ID.
async fn count_starts(mut running: watch::Receiver<Option<RunningCommand>>, starts: watch::Sender<CommandStarts>) {
    let mut previous_pid = None;
    while running.changed().await.is_ok() {
        let pid = running.borrow_and_update().map(|command| command.pid);
        if pid.is_some() && pid != previous_pid {
            starts.send_modify(|starts| {
                starts.count += 1;
                starts.latest = Instant::now();
            });
        }
        previous_pid = pid;
    }
}

/// The JSON document of `/v1/status`.
#[derive(Debug, Serialize)]
pub(super) struct StatusDocument {
    schema: u32,
    pub(super) name: String,
    owner: String,
    pub(super) role: Role,
    /// Whether the lease was valid at the time of the request. `role` may lag behind this field.
    pub(super) is_leader: bool,
    pub(super) fencing_token: Option<u64>,
    /// How long the client may act as the leader, counted from the time at which it sent the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) valid_for_ms: Option<u64>,
    pub(super) epoch: u64,
    in_role_for_ms: u64,
    last_contact_ms: Option<u64>,
    /// Whether this process has stopped campaigning. Other candidates are not affected.
    is_paused: bool,
    /// An operator's pause of the whole election, during which no candidate claims the lease.
    election_pause: Option<Arc<Instruction>>,
    last_error: Option<StoreError>,
    /// The current leader, or `None` as soon as the leader's lease has expired.
    pub(super) leader: Option<LeaderDocument>,
    /// The process of the supervised command, or `None` if the election has no command.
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
    /// Whether this process leads, and its command, if it has one, is running and was not asked to stop.
    pub(super) fn is_serving(&self) -> bool {
        self.is_leader && self.child.as_ref().is_none_or(|child| child.state == "running")
    }

    /// Removes the remaining lease times, for an event stream or a long poll. The client of a stream can't know how
    /// old an event is, so it must not rely on a remaining time.
    pub(super) fn without_lease_times(mut self) -> Self {
        self.valid_for_ms = None;
        if let Some(leader) = &mut self.leader {
            leader.expires_in_ms = None;
        }
        self
    }
}
