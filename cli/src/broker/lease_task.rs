//! Keeps one lock or term for its client: executes what its [`LeasePromise`] decides.

use std::time::Duration;

use futures::FutureExt;
use rustix::process::Pid;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::client_process::{is_running, process_ended};
use super::promise::{LeasePromise, RenewalReply};
use super::state::{AdmissionPermit, Broker, ClientMessage, FAILURES, LeaseRequest, ProcessBinding};
use crate::output::format_duration;
use crate::supervisor::{Lease, boot_time};

/// Users filter the JSON log by this target, so it does not follow the path of this module.
const LOG_TARGET: &str = "dynamo_elector::broker::keep";

/// A new lease of a client.
#[derive(Debug)]
pub(crate) struct GrantedLease {
    pub(crate) id: Uuid,
    pub(crate) fencing_token: Option<u64>,
    pub(crate) slot: Option<usize>,
    pub(crate) promised: RenewalReply,
}

/// A lease on its way to the request that has asked for it. That request may be dropped until it has taken the lease.
#[derive(Debug)]
pub(super) struct LeaseOffer {
    granted: GrantedLease,
    taken: oneshot::Sender<()>,
}

impl LeaseOffer {
    /// `None` if the lease has ended meanwhile.
    pub(super) fn take(self) -> Option<GrantedLease> {
        self.taken.send(()).ok().map(|()| self.granted)
    }
}

/// Why the client no longer acts on its lease.
#[derive(Debug)]
pub(super) enum ClientLeaseEnd {
    /// It has said so.
    Released { has_failed: bool, _waiting: oneshot::Sender<()> },
    /// Its process has ended, to which it had tied the lease.
    Exited,
    /// It has not renewed: it is dead, or hangs.
    Expired,
    /// It was told to stop and its time is over, or it has never got the lease.
    Over,
}

/// A lock or a term, as far as promises depend on it.
pub(super) trait HeldLease: Lease {
    /// How long it stays valid if no further heartbeat succeeds.
    fn remaining(&self) -> Duration;
    /// Waits until the client is to stop.
    fn must_stop(&self, broker: &Broker) -> impl Future<Output = ()> + Send;
}

impl HeldLease for dynamo_elector::Lock {
    fn remaining(&self) -> Duration {
        Self::remaining(self)
    }

    async fn must_stop(&self, broker: &Broker) {
        broker.closing.run_until_cancelled(self.cancelled()).await;
    }
}

impl HeldLease for dynamo_elector::LeadershipView {
    fn remaining(&self) -> Duration {
        Self::remaining(self)
    }

    /// At a shutdown, the leader works on while it announces the handoff.
    async fn must_stop(&self, _: &Broker) {
        self.cancelled().await;
    }
}

impl Broker {
    /// Hands the lease to the client, and returns when it may be released.
    ///
    /// Dropping the future would let the lease be released while the client acts. So `serve` ends without dropping its
    /// tasks. The elector drops it only after the lease has expired, when every promise is over.
    pub(super) async fn keep(
        &self,
        held: &impl HeldLease,
        mut place: AdmissionPermit,
        wish: &LeaseRequest,
        answer: oneshot::Sender<LeaseOffer>,
    ) -> ClientLeaseEnd {
        let mut promise = LeasePromise::new(wish.ttl, boot_time());
        let renew = |promise: &mut LeasePromise| {
            let remaining = if held.is_valid() { held.remaining() } else { Duration::ZERO };
            promise.renew(remaining, boot_time())
        };
        let (id, mut messages) = place.become_lease();
        let granted = |promised| GrantedLease { id, fencing_token: held.fencing_token(), slot: None, promised };
        let Some(granted) = renew(&mut promise).map(granted) else { return ClientLeaseEnd::Over };
        let (taken, was_taken) = oneshot::channel();
        // A refused offer is dropped, like one that the request leaves behind.
        drop(answer.send(LeaseOffer { granted, taken }));
        if was_taken.await.is_err() {
            return ClientLeaseEnd::Over;
        }
        let mut exited = std::pin::pin!(exited(wish.process_binding));
        let mut must_stop = std::pin::pin!(held.must_stop(self).fuse());
        while let Some(left) = promise.ends_at().checked_sub(boot_time()) {
            tokio::select! { biased;
                settle = &mut exited => {
                    tokio::time::sleep(settle).await;
                    return ClientLeaseEnd::Exited;
                }
                () = &mut must_stop => promise.stop(self.settings.drain, boot_time()),
                Some(message) = messages.recv() => match message {
                    ClientMessage::Renew(answer) => _ = answer.send(renew(&mut promise)),
                    ClientMessage::Release { has_failed, waiting } => return ClientLeaseEnd::Released { has_failed, _waiting: waiting },
                },
                () = client_hangs(wish), if !promise.is_stopping() => {
                    renew(&mut promise);
                }
                () = tokio::time::sleep(left) => {}
            }
        }
        if promise.is_stopping() {
            return ClientLeaseEnd::Over;
        }
        metrics::counter!(FAILURES, "kind" => "expired").increment(1);
        tracing::warn!(target: LOG_TARGET, name = %place.name, "the client has not renewed for {}, so its lease is released", format_duration(wish.ttl));
        ClientLeaseEnd::Expired
    }
}

/// Returns when a client has been silent for a while, although it runs and still wants its lock: its interpreter or
/// event loop is blocked. The lock is then renewed on its behalf, which can only delay the release (R16).
async fn client_hangs(wish: &LeaseRequest) {
    loop {
        // Clients renew more often than this. A process that is stopped at one look has two more.
        tokio::time::sleep(wish.ttl / 4).await;
        let Some(process) = process_to_watch(wish) else { return std::future::pending().await };
        if is_running(process).await {
            return;
        }
    }
}

/// A living process may have forgotten its lock, or never have read the grant. It has then closed the connection.
fn process_to_watch(wish: &LeaseRequest) -> Option<Pid> {
    let is_connected = wish.connection.as_ref().is_some_and(|connection| connection.has_changed().is_ok());
    wish.process_binding.filter(|_| is_connected).map(|tie| tie.process)
}

/// Waits for the end of the process, and returns for how long its work may still have effects (R16).
async fn exited(tie: Option<ProcessBinding>) -> Duration {
    let Some(tie) = tie else { return std::future::pending().await };
    process_ended(tie.process).await;
    tie.settle
}
