//! Wins terms for clients. The sidecar campaigns only while a client waits, and gives each term to that one client.
//!
//! A term whose client stops renewing or dies is recorded as failed. The sidecar then lets other machines go first, so
//! its own next client can lead only a few seconds later, unless that client was already waiting when the other died.
//!
//! As with [locks](super::locks), a request keeps watching beyond its `wait` if the leader's last heartbeat looks a lease
//! old.
//!
//! The HTTP paths for elections also serve these elections, with `?name=`, except for the event streams. Paths such as
//! `/leader` report a `valid_for_ms` of 0 for them, because only the client that holds the term may act. With the
//! default timing, a campaign gets at least 2 s, even with `wait=0`.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Elector, EndReason, ErrorKind, Key, Leadership, Transition, WorkResult};
use futures::future::join_all;
use futures::{FutureExt, Stream, StreamExt};
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::lease_task::{ClientLeaseEnd, GrantedLease, LeaseOffer};
use super::limits::{LimitExceeded, MAX_ELECTIONS};
use super::locks::MAX_EXTRA_WAIT;
use super::state::{
    AcquireError, AdmissionPermit, Broker, ClientElection, LeaseRequest, lease_ended_early, on_limit_exceeded,
};
use crate::view::liveness::{Liveness, RecordRead, WatchPolicy};

/// The shortest time between the starts of two clients' turns in one election. Without it, two clients whose work
/// returns immediately would write to the table without a pause.
const MIN_TURN_INTERVAL: Duration = Duration::from_secs(1);

/// An admitted request for a term, with the channel on which it waits for its lease.
struct PendingRequest {
    permit: AdmissionPermit,
    request: LeaseRequest,
    reply: oneshot::Sender<LeaseOffer>,
}

impl Broker {
    /// Wins a term for a client. Dropping the future cancels the request.
    pub(crate) async fn term(self: &Arc<Self>, request: LeaseRequest) -> Result<GrantedLease, AcquireError> {
        let permit = self.admit(&request, std::slice::from_ref(&request.name))?;
        let election = self.election_for(&request)?;

        // A campaign needs time for a read and a claim, or it could never win. So a request that is first in line waits
        // for at least one operation timeout.
        let attempt_time = self.locks.timing().operation_timeout();
        let is_first_in_line = election.turn.try_lock().is_ok();
        let wait = if is_first_in_line { request.wait.max(attempt_time) } else { request.wait };
        let answer_by = Instant::now() + request.wait + MAX_EXTRA_WAIT;

        let given_up = CancellationToken::new();
        let turn_begun = CancellationToken::new();
        let (reply, offer) = oneshot::channel();
        let _give_up_on_drop = given_up.drop_guard_ref();
        let pending = PendingRequest { permit, request, reply };
        let turn = Arc::clone(self).take_turn(Arc::clone(&election), pending, given_up.clone(), turn_begun.clone());
        self.tasks.spawn(turn);

        // Report a permanent error, such as a missing permission, after the first attempt instead of after a long wait.
        let permanent_error = async {
            sleep(attempt_time).await;
            let error = election.elector().status().latest().last_error.as_ref().map(|error| error.kind);
            if error.is_none_or(|kind| kind.is_transient()) {
                std::future::pending::<()>().await;
            }
        };
        let refusal = async {
            sleep(wait).await;
            let elector = election.elector();

            // The status names no leader while the campaign takes over, and then names this process.
            let is_held = matches!(why_not_elected(&elector), AcquireError::Held { is_paused: false, .. });
            let is_held_by_other_client = elector.status().latest().is_leader() && !turn_begun.is_cancelled();
            let may_win = is_held && !is_held_by_other_client;
            if may_win && timeout_at(answer_by, self.outlast_silent_leader(&elector)).await.is_err() {
                return AcquireError::HolderMayBeDead;
            }
            why_not_elected(&election.elector())
        };
        tokio::select! { biased;
            () = self.closing.cancelled() => Err(AcquireError::Closing),
            offer = offer => offer.ok().and_then(LeaseOffer::take).ok_or_else(lease_ended_early),
            refusal = refusal => Err(refusal),
            () = permanent_error => Err(why_not_elected(&election.elector())),
        }
    }

    /// Gives the campaign the time to take over from a leader whose last heartbeat looks a lease old. Returns after one
    /// read if the leader looks alive, and otherwise at its next heartbeat.
    async fn outlast_silent_leader(&self, elector: &Elector) {
        // The campaign reads the same record, and its status reports any error.
        let key = Key::from(elector.name());
        let Ok(first) = RecordRead::fetch(&self.locks, &key, None).await else { return };
        let read = match first.liveness() {
            Liveness::Free => return,
            Liveness::Alive => Ok(first),
            Liveness::Silent | Liveness::Unknown => {
                first.watch_further(&self.locks, &key, WatchPolicy::TO_BE_CERTAIN).await
            }
        };
        let Ok(read) = read else { return };

        // If the record names this process, the campaign has won, and the lease is on its way to the client.
        let is_own = read.record.as_ref().is_some_and(|record| record.owner() == self.locks.owner());
        if read.liveness() == Liveness::Silent || is_own {
            sleep(self.locks.timing().operation_timeout()).await;
        }
    }

    /// The electors of the elections that clients have asked for, sorted by name.
    pub(crate) fn electors(&self) -> Vec<Elector> {
        let mut electors: Vec<_> = self.state().elections.values().map(|election| election.elector()).collect();
        electors.sort_by(|one, other| one.name().cmp(other.name()));
        electors
    }

    pub(crate) fn elector(&self, name: &str) -> Option<Elector> {
        self.state().elections.get(name).map(|election| election.elector())
    }

    /// Whether the sidecar has a candidate in this election, either for itself or for clients.
    pub(crate) fn knows_election(&self, name: &str) -> bool {
        self.settings.own_elections.iter().any(|own| own == name) || self.state().elections.contains_key(name)
    }

    pub(super) async fn leave_elections(&self) {
        join_all(self.electors().iter().map(Elector::shutdown)).await;
    }

    /// Returns the election that the request names, and creates it if necessary.
    fn election_for(&self, request: &LeaseRequest) -> Result<Arc<ClientElection>, AcquireError> {
        // An elector that is created during the shutdown would be missed by `leave_elections`.
        if self.is_closing() {
            return Err(AcquireError::Closing);
        }

        let elections = &mut self.state().elections;
        if let Some(election) = elections.get(&request.name) {
            return Ok(Arc::clone(election));
        }
        let elector = (self.settings.new_elector)(request).map_err(|error| self.on_library_error(&error))?;

        // At the limit, evict an election that no request uses. A paused elector stays, or its pause would be lost.
        if elections.len() >= MAX_ELECTIONS {
            let is_unused = |election: &Arc<ClientElection>| {
                Arc::strong_count(election) == 1 && !election.elector().status().latest().is_paused
            };
            let Some((_, unused)) = elections.extract_if(|_, election| is_unused(election)).next() else {
                return Err(on_limit_exceeded(LimitExceeded::Elections));
            };
            self.tasks.spawn(async move { unused.elector().shutdown().await });
        }

        let election = Arc::new(ClientElection { elector: elector.into(), turn: Mutex::default() });
        elections.insert(request.name.clone(), Arc::clone(&election));
        Ok(election)
    }

    /// Waits until all earlier clients of the election are done, and then campaigns for one term for this client.
    async fn take_turn(
        self: Arc<Self>,
        election: Arc<ClientElection>,
        pending: PendingRequest,
        given_up: CancellationToken,
        turn_begun: CancellationToken,
    ) {
        let Some(_turn) = given_up.run_until_cancelled(election.turn.lock()).await else { return };
        turn_begun.cancel();
        let elector = election.elector();
        let request = pending.request.clone();
        let turn_start = Instant::now();

        let transitions = elector.transitions();
        let Some(end) = self.lead_once(&elector, pending, given_up).await else { return };
        let reason = timeout(self.locks.timing().operation_timeout(), wait_for_release(transitions)).await;
        let has_next_client = self.has_waiter(&request.name);
        let may_lead_again = match reason {
            Ok(Some(EndReason::WorkEnded)) => true,
            Ok(Some(EndReason::WorkFailed)) => matches!(end, ClientLeaseEnd::Died),
            _ => false,
        };

        // Answer the client's release only now, because the client's exit may end the container, and so the sidecar.
        drop::<ClientLeaseEnd>(end);

        if has_next_client && may_lead_again {
            self.closing.run_until_cancelled(sleep_until(turn_start + MIN_TURN_INTERVAL)).await;
            self.replace_elector(&election, &request).await;
        }
    }

    /// Gives the next client a new elector. After a term, the old elector would let other candidates go first, but the
    /// next client has the same right to lead as they have.
    async fn replace_elector(&self, election: &ClientElection, request: &LeaseRequest) {
        let old = election.elector();
        if self.is_closing() || old.status().latest().is_paused {
            return;
        }

        // The same settings have worked before. If they fail now, the next client merely waits for the old elector.
        let Ok(new) = (self.settings.new_elector)(request) else { return };
        *election.elector.lock() = new;
        old.shutdown().await;
    }

    /// Campaigns until the client has given up, or has had one term. Returns how that term has ended.
    async fn lead_once(
        self: &Arc<Self>,
        elector: &Elector,
        pending: PendingRequest,
        given_up: CancellationToken,
    ) -> Option<ClientLeaseEnd> {
        let term_begun = CancellationToken::new();
        let term_ended = CancellationToken::new();
        let (end_sender, mut end_receiver) = oneshot::channel();

        let work = {
            // The elector may call the work again, but only the first term goes to the client.
            let mut first_term = Some((pending, end_sender));
            let broker = Arc::clone(self);
            let term_begun = term_begun.clone();
            let term_ended = term_ended.clone();
            move |leadership: Leadership| {
                term_begun.cancel();
                let first_term = first_term.take();
                let broker = Arc::clone(&broker);
                let end_on_drop = term_ended.clone().drop_guard();
                async move {
                    let _end_on_drop = end_on_drop;
                    let Some((pending, end_sender)) = first_term else { return Ok(()) };
                    let PendingRequest { permit, request, reply } = pending;

                    let end = broker.hold_for_client(&leadership.view(), permit, &request, reply).await;
                    let result = work_result(&end);
                    // The receiver outlives this work, so the send can't fail.
                    _ = end_sender.send(end);
                    result
                }
                .boxed()
            }
        };

        // A request that gives up ends the campaign, but not a term that has already begun.
        let abandoned = async {
            given_up.cancelled().await;
            if term_begun.is_cancelled() {
                term_ended.cancelled().await;
            }
        };
        // Dropping `run` leaves the campaign. After a term, the release goes on, and the next campaign waits for it.
        tokio::select! { biased;
            result = elector.run(work) => {
                if result.is_err_and(|error| error.kind() == ErrorKind::KeeperFailed) {
                    self.failed.cancel();
                }
            }
            () = term_ended.cancelled() => {}
            () = abandoned => {}
        }
        end_receiver.try_recv().ok()
    }
}

/// Waits until the next term has ended and has been released. Returns why it has ended, or `None` if the stream ends.
async fn wait_for_release(transitions: impl Stream<Item = Transition>) -> Option<EndReason> {
    let mut transitions = std::pin::pin!(transitions);
    let mut ended = None;
    loop {
        match transitions.next().await? {
            Transition::Demoted { reason, .. } => ended = Some(reason),
            Transition::Released { .. } if ended.is_some() => return ended,
            _ => {}
        }
    }
}

/// The result of the term's work. An error is recorded with the term, and lets candidates on other machines go first.
fn work_result(end: &ClientLeaseEnd) -> WorkResult {
    match end {
        ClientLeaseEnd::Released { has_failed: true, .. } => Err("the client's work has failed".into()),
        ClientLeaseEnd::Died => Err("the client's process has ended without releasing its term".into()),
        ClientLeaseEnd::Expired => Err("the client has stopped renewing".into()),
        ClientLeaseEnd::Released { has_failed: false, .. } | ClientLeaseEnd::Exited | ClientLeaseEnd::Over => Ok(()),
    }
}

fn why_not_elected(elector: &Elector) -> AcquireError {
    let status = elector.status().latest();
    match (&status.last_error, status.last_contact()) {
        (Some(error), _) => AcquireError::Failed { kind: error.kind, message: error.message.clone() },
        (None, None) => {
            AcquireError::Failed { kind: ErrorKind::Unavailable, message: "the table does not respond".into() }
        }
        (None, Some(_)) => AcquireError::Held {
            holder: status.leader.as_ref().map(|leader| leader.owner.clone()),
            is_paused: status.is_paused || status.election_pause.is_some(),
        },
    }
}
