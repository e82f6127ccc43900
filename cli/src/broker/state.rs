//! What all requests of clients share: the settings, the limits, and the way to each lease.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::{Elector, ErrorKind, LockClient};
use globset::GlobMatcher;
use rustix::process::Pid;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

use super::limits::{AdmissionLimits, LimitExceeded};
use super::promise::RenewalReply;
use crate::view::scan::matches_name;

/// Counts what keeps clients from their work. `kind` is `expired` or `refused`.
pub(super) const FAILURES: &str = "sidecar_client_failures_total";
const LEASES: &str = "sidecar_client_leases";
const WAITERS: &str = "sidecar_client_waiters";

pub(crate) struct Broker {
    pub(super) locks: LockClient,
    pub(super) settings: BrokerSettings,
    state: Mutex<BrokerState>,
    /// Cancelled when this process is to stop.
    pub(super) closing: CancellationToken,
    /// Cancelled when the lock client can serve no further request.
    pub(super) failed: CancellationToken,
    /// One for each lease and each campaign.
    pub(super) tasks: TaskTracker,
}

pub(crate) struct BrokerSettings {
    /// What clients may hold.
    pub(crate) names: Vec<GlobMatcher>,
    /// The elections in which this process campaigns for itself.
    pub(crate) own_elections: Vec<String>,
    /// How long a client may go on after it was told to stop.
    pub(crate) drain: Duration,
    /// A client has started this process for itself.
    pub(crate) is_auto_started: bool,
    pub(crate) new_elector: ElectorFactory,
}

#[derive(Default)]
pub(super) struct BrokerState {
    limits: AdmissionLimits,
    /// How to reach the task of each lease.
    leases: HashMap<Uuid, mpsc::UnboundedSender<ClientMessage>>,
    pub(super) elections: HashMap<String, Arc<ClientElection>>,
}

/// From a request of the client.
#[derive(Debug)]
pub(super) enum ClientMessage {
    Renew(oneshot::Sender<Option<RenewalReply>>),
    /// The request is answered when `waiting` is dropped.
    Release {
        has_failed: bool,
        waiting: oneshot::Sender<()>,
    },
}

/// Builds this process's candidate for the election that a client asks for.
pub(crate) type ElectorFactory = Box<dyn Fn(&LeaseRequest) -> Result<Elector, dynamo_elector::Error> + Send + Sync>;

/// It outlasts its clients, so that a pause, and the backoff after a failure or a handoff, hold for the next ones.
pub(super) struct ClientElection {
    pub(super) elector: Mutex<Elector>,
    /// Held for the client whose campaign or term is in progress. Clients get it in the order of their arrival.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl ClientElection {
    pub(super) fn elector(&self) -> Elector {
        self.elector.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// What a client asks for.
#[derive(Debug, Clone)]
pub(crate) struct LeaseRequest {
    pub(crate) name: String,
    /// Any one of so many locks.
    pub(crate) slots: Option<u8>,
    pub(crate) wait: Duration,
    /// How long the lease lasts without a renewal.
    pub(crate) ttl: Duration,
    pub(crate) process_binding: Option<ProcessBinding>,
    /// If the client keeps its lease while it hangs: the connection of its request. The sender is dropped when that closes.
    pub(crate) connection: Option<watch::Receiver<()>>,
}

/// The client has said that its work ends with its process, or at most `settle` later.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessBinding {
    pub(crate) process: Pid,
    pub(crate) settle: Duration,
}

/// Why a client gets no lease.
#[derive(Debug)]
pub(crate) enum AcquireError {
    /// No pattern of `--for-clients` fits the name.
    Forbidden,
    /// The name is also one of `--name`.
    OwnElection,
    Full(LimitExceeded),
    /// The time to wait is over. `holder` is an owner name.
    Held {
        holder: Option<String>,
        is_paused: bool,
    },
    /// The holder of the lock is silent, but this process has not watched it for a whole lease yet.
    HolderMayBeDead,
    Closing,
    Failed {
        kind: ErrorKind,
        message: String,
    },
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Broker").finish_non_exhaustive()
    }
}

impl Broker {
    pub(crate) fn new(locks: &LockClient, settings: BrokerSettings) -> Arc<Self> {
        metrics::describe_counter!(FAILURES, "Leases that their client did not renew, and requests beyond a limit.");
        metrics::describe_gauge!(LEASES, "Locks and terms that this process holds for clients.");
        metrics::describe_gauge!(WAITERS, "Requests of clients that wait for a lock or a term.");
        for kind in ["expired", "refused"] {
            metrics::counter!(FAILURES, "kind" => kind).increment(0);
        }
        let (state, closing, failed, tasks) = Default::default();
        let broker = Self { locks: locks.clone(), settings, state, closing, failed, tasks };
        broker.change_limits(|_| {});
        Arc::new(broker)
    }

    /// Nothing is awaited while this is held.
    pub(super) fn state(&self) -> MutexGuard<'_, BrokerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change_limits<T>(&self, change: impl FnOnce(&mut AdmissionLimits) -> T) -> T {
        let limits = &mut self.state().limits;
        let result = change(limits);
        metrics::gauge!(LEASES).set(limits.leases());
        metrics::gauge!(WAITERS).set(limits.waiters());
        result
    }

    pub(super) fn has_waiter(&self, name: &str) -> bool {
        self.state().limits.has_waiter(name)
    }

    /// `None` if the lease is lost, or has never existed.
    pub(crate) async fn renew(&self, id: Uuid) -> Option<RenewalReply> {
        let (answer, renewed) = oneshot::channel();
        self.state().leases.get(&id)?.send(ClientMessage::Renew(answer)).ok()?;
        renewed.await.ok()?
    }

    /// The client has stopped. Waits for the release, but not through an outage of the table.
    pub(crate) async fn release(&self, id: Uuid, has_failed: bool) {
        let (waiting, released) = oneshot::channel();
        // If the message can't be sent, it is dropped, which ends the wait too.
        _ = self.state().leases.get(&id).map(move |lease| lease.send(ClientMessage::Release { has_failed, waiting }));
        _ = tokio::time::timeout(self.locks.timing().operation_timeout(), released).await;
    }

    /// Refuses further requests, tells all clients to stop, and waits until their leases are released.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        self.tasks.close();
        tokio::join!(self.tasks.wait(), self.leave_elections());
    }

    pub(crate) fn locks(&self) -> &LockClient {
        &self.locks
    }

    pub(crate) fn is_auto_started(&self) -> bool {
        self.settings.is_auto_started
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_cancelled()
    }

    /// Waits until this process must be restarted.
    pub(crate) async fn failed(&self) {
        self.failed.cancelled().await;
    }

    pub(super) fn admit(self: &Arc<Self>, name: &str, keys: &[String]) -> Result<AdmissionPermit, AcquireError> {
        let is_allowed = |name: &str| self.settings.names.iter().any(|pattern| matches_name(pattern, name));
        if !is_allowed(name) && !keys.iter().all(|key| is_allowed(key)) {
            return Err(AcquireError::Forbidden);
        }
        if keys.iter().any(|key| self.settings.own_elections.contains(key)) {
            return Err(AcquireError::OwnElection);
        }
        self.change_limits(|limits| limits.admit(name)).map_err(full)?;
        Ok(AdmissionPermit { broker: Arc::clone(self), name: name.to_owned(), lease: None })
    }

    pub(super) async fn unless_closing<T>(&self, work: impl Future<Output = T>) -> Result<T, AcquireError> {
        tokio::select! { biased;
            () = self.closing.cancelled() => Err(AcquireError::Closing),
            done = work => Ok(done),
        }
    }

    pub(super) fn refusal(&self, error: &dynamo_elector::Error) -> AcquireError {
        match error.kind() {
            ErrorKind::Timeout | ErrorKind::Held => {
                AcquireError::Held { holder: error.holder().map(str::to_owned), is_paused: error.is_paused() }
            }
            kind => {
                if kind == ErrorKind::KeeperFailed {
                    self.failed.cancel();
                }
                AcquireError::Failed { kind, message: crate::output::ErrorText::from(error).message }
            }
        }
    }
}

pub(super) fn full(limit: LimitExceeded) -> AcquireError {
    metrics::counter!(FAILURES, "kind" => "refused").increment(1);
    AcquireError::Full(limit)
}

pub(super) fn too_late() -> AcquireError {
    let message = "the lease ended before it could be handed out: ask again".to_owned();
    AcquireError::Failed { kind: ErrorKind::Unavailable, message }
}

/// What one request counts for in the limits: a waiter at first, and then a lease.
pub(super) struct AdmissionPermit {
    broker: Arc<Broker>,
    pub(super) name: String,
    lease: Option<Uuid>,
}

impl AdmissionPermit {
    /// From now on, the messages of the client reach the receiver.
    pub(super) fn become_lease(&mut self) -> (Uuid, mpsc::UnboundedReceiver<ClientMessage>) {
        // Unbounded, because each message belongs to a connection that waits for its answer.
        let (id, (sender, messages)) = (*self.lease.insert(Uuid::new_v4()), mpsc::unbounded_channel());
        self.broker.state().leases.insert(id, sender);
        self.broker.change_limits(|limits| limits.grant(&self.name));
        (id, messages)
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        match self.lease {
            Some(id) => {
                self.broker.state().leases.remove(&id);
                self.broker.change_limits(AdmissionLimits::end_lease);
            }
            None => self.broker.change_limits(|limits| limits.leave(&self.name)),
        }
    }
}
