//! The [`Broker`] with its settings and shared state. It admits requests, and routes them to the task of their lease.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Elector, ErrorKind, LockClient};
use globset::GlobMatcher;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Resource, getrlimit};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

use super::limits::{AdmissionLimits, LimitExceeded, files_of_request};
use super::promise::{RenewalRefusal, RenewalReply};
use crate::view::scan::matches_name;

/// Counts leases that their client did not renew (`kind` is `expired`), and requests beyond a limit (`refused`).
pub(super) const FAILURES: &str = "sidecar_client_failures_total";
const LEASES: &str = "sidecar_client_leases";
const WAITERS: &str = "sidecar_client_waiters";

pub(crate) struct Broker {
    pub(super) locks: LockClient,
    pub(super) settings: BrokerSettings,
    state: Mutex<BrokerState>,
    /// Cancelled when the sidecar begins to shut down.
    pub(super) closing: CancellationToken,
    /// Cancelled when the lock client can serve no further request.
    pub(super) failed: CancellationToken,
    /// The tasks of all leases and campaigns.
    pub(super) tasks: TaskTracker,
}

pub(crate) struct BrokerSettings {
    /// The patterns of the names that clients may hold.
    pub(crate) names: Vec<GlobMatcher>,
    /// The elections in which this process campaigns for itself.
    pub(crate) own_elections: Vec<String>,
    /// How long a client may go on after a handoff or a pause has told it to stop.
    pub(crate) handoff_drain: Duration,
    /// How long a client may go on after this sidecar has begun to shut down.
    pub(crate) shutdown_drain: Duration,
    /// Whether a client has started this sidecar for its own use.
    pub(crate) is_auto_started: bool,
    pub(crate) new_elector: ElectorFactory,
}

#[derive(Default)]
pub(super) struct BrokerState {
    limits: AdmissionLimits,
    /// The channel to the task of each lease.
    leases: HashMap<Uuid, mpsc::UnboundedSender<ClientMessage>>,
    pub(super) elections: HashMap<String, Arc<ClientElection>>,
}

/// A client's request, on its way to the task of its lease.
#[derive(Debug)]
pub(super) enum ClientMessage {
    Renew(oneshot::Sender<Result<RenewalReply, RenewalRefusal>>),
    /// The client's process is about to exit in an orderly way. The request is answered when the sender is dropped.
    AnnounceExit(oneshot::Sender<()>),
    /// The request is answered when `waiting` is dropped.
    Release {
        has_failed: bool,
        waiting: oneshot::Sender<()>,
    },
}

/// Builds this process's candidate for the election that a client asks for.
pub(crate) type ElectorFactory = Box<dyn Fn(&LeaseRequest) -> Result<Elector, dynamo_elector::Error> + Send + Sync>;

/// The sidecar's candidate in an election that clients use. It outlives each client, so that a pause, or the backoff
/// after a failure or a handoff, also applies to the next client.
pub(super) struct ClientElection {
    pub(super) elector: Mutex<Elector>,
    /// Locked for the client whose campaign or term is in progress. Clients get the lock in the order of their arrival.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl ClientElection {
    pub(super) fn elector(&self) -> Elector {
        self.elector.lock().clone()
    }
}

/// A client's request for a lock or a term.
#[derive(Debug, Clone)]
pub(crate) struct LeaseRequest {
    pub(crate) name: String,
    /// If set, the name is a semaphore with this number of slots, and the client wants any one of them.
    pub(crate) slots: Option<u8>,
    pub(crate) wait: Duration,
    /// How long the lease lasts without a renewal.
    pub(crate) ttl: Duration,
    pub(crate) process_binding: Option<ProcessBinding>,
    /// Set if the sidecar renews the lease for a client that hangs. The channel closes with the request's connection.
    pub(crate) connection: Option<watch::Receiver<()>>,
}

/// Binds a lease to a client's process. The client has declared that its work ends at most `settle` after that process.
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
    /// The sidecar campaigns for this name itself, because of `--name`.
    OwnElection,
    Full(LimitExceeded),
    /// The request's `wait` has elapsed. `holder` is the owner name of the current holder.
    Held {
        holder: Option<String>,
        is_paused: bool,
    },
    /// The holder is silent, but this process has not watched it for a whole lease yet.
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

        let broker = Self {
            locks: locks.clone(),
            settings,
            state: Mutex::default(),
            closing: CancellationToken::new(),
            failed: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        // Publish the gauges, so that they exist before the first request.
        broker.change_limits(|_| {});
        Arc::new(broker)
    }

    /// Locks the state. Don't hold the lock across an `await`.
    pub(super) fn state(&self) -> MutexGuard<'_, BrokerState> {
        self.state.lock()
    }

    /// Applies `change` to the counts of leases and waiters, and updates their gauges.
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

    /// Renews a client's lease. A lease that has never existed counts as lost.
    pub(crate) async fn renew(&self, id: Uuid) -> Result<RenewalReply, RenewalRefusal> {
        let (reply, renewed) = oneshot::channel();
        self.send_to_lease(id, ClientMessage::Renew(reply));
        renewed.await.unwrap_or(Err(RenewalRefusal::Lost))
    }

    /// Notes that the end of the process to which a lease is bound will be no failure.
    pub(crate) async fn announce_exit(&self, id: Uuid) {
        let (waiting, noted) = oneshot::channel();
        self.send_to_lease(id, ClientMessage::AnnounceExit(waiting));
        _ = noted.await;
    }

    /// Releases a client's lease. Waits for the write to the table, but for one operation timeout at most.
    pub(crate) async fn release(&self, id: Uuid, has_failed: bool) {
        let (waiting, released) = oneshot::channel();
        self.send_to_lease(id, ClientMessage::Release { has_failed, waiting });
        _ = tokio::time::timeout(self.locks.timing().operation_timeout(), released).await;
    }

    /// If the lease has already ended, the message is dropped, which ends the wait for its answer immediately.
    fn send_to_lease(&self, id: Uuid, message: ClientMessage) {
        if let Some(lease) = self.state().leases.get(&id) {
            _ = lease.send(message);
        }
    }

    /// Refuses further requests, tells all clients to stop, and waits until their leases are released.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        self.tasks.close();
        if self.is_auto_started() {
            // This sidecar shuts down because its client is gone. If it left the elections first, the history would
            // show that shutdown instead of the client's crash.
            self.tasks.wait().await;
            self.leave_elections().await;
        } else {
            tokio::join!(self.tasks.wait(), self.leave_elections());
        }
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

    /// How long a client may go on if it is told to stop now.
    pub(super) fn drain(&self) -> Duration {
        if self.is_closing() { self.settings.shutdown_drain } else { self.settings.handoff_drain }
    }

    /// Waits until the lock client has failed for good, so that the sidecar must be restarted.
    pub(crate) async fn failed(&self) {
        self.failed.cancelled().await;
    }

    /// Checks that clients may hold the name, and counts the request as a waiter. `keys` are the name's record keys.
    pub(super) fn admit(
        self: &Arc<Self>,
        request: &LeaseRequest,
        keys: &[String],
    ) -> Result<AdmissionPermit, AcquireError> {
        let name = request.name.as_str();
        let is_allowed = |name: &str| self.settings.names.iter().any(|pattern| matches_name(pattern, name));
        if !is_allowed(name) && !keys.iter().all(|key| is_allowed(key)) {
            return Err(AcquireError::Forbidden);
        }
        if keys.iter().any(|key| self.settings.own_elections.contains(key)) {
            return Err(AcquireError::OwnElection);
        }

        let files = files_of_request(request.process_binding.is_some());
        let file_limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        self.change_limits(|limits| limits.admit(name, files, file_limit)).map_err(on_limit_exceeded)?;
        Ok(AdmissionPermit { broker: Arc::clone(self), name: name.to_owned(), files, lease: None })
    }

    pub(super) async fn unless_closing<T>(&self, work: impl Future<Output = T>) -> Result<T, AcquireError> {
        tokio::select! { biased;
            () = self.closing.cancelled() => Err(AcquireError::Closing),
            done = work => Ok(done),
        }
    }

    /// Converts an error of the library for the client. If the keeper has failed, also marks the broker as failed.
    pub(super) fn on_library_error(&self, error: &dynamo_elector::Error) -> AcquireError {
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

/// Counts the refused request in the metrics, and returns the error for the client.
pub(super) fn on_limit_exceeded(limit: LimitExceeded) -> AcquireError {
    metrics::counter!(FAILURES, "kind" => "refused").increment(1);
    AcquireError::Full(limit)
}

pub(super) fn lease_ended_early() -> AcquireError {
    let message = "the lease ended before it could be handed out: ask again".to_owned();
    AcquireError::Failed { kind: ErrorKind::Unavailable, message }
}

/// Counts one request against the [`AdmissionLimits`] until it is dropped: first as a waiter, and then as a lease.
pub(super) struct AdmissionPermit {
    broker: Arc<Broker>,
    pub(super) name: String,
    files: u64,
    lease: Option<Uuid>,
}

impl AdmissionPermit {
    /// Counts the request as a lease from now on. Returns the lease's id, and the receiver of the client's messages.
    pub(super) fn become_lease(&mut self) -> (Uuid, mpsc::UnboundedReceiver<ClientMessage>) {
        let id = Uuid::new_v4();
        self.lease = Some(id);

        // The channel needs no bound, because each message belongs to a connection that waits for its response.
        let (sender, messages) = mpsc::unbounded_channel();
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
        self.broker.state().limits.free_files(self.files);
    }
}
