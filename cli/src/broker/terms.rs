//! Elections of clients. This process campaigns only while a client waits, and gives each term to that one client.
//!
//! A term whose client stops renewing is recorded as failed. This process then lets other machines go first, so its own
//! next client can lead only a few seconds later. Paths such as `/leader` report a `valid_for_ms` of 0 for these terms,
//! because only the client that holds the term may act.
//!
//! The paths of elections serve these too, with `?name=`, except for the streams of events. A campaign lasts at least 2
//! s with the default timing, even with `wait=0`.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dynamo_elector::{Elector, EndReason, ErrorKind, Leadership, Transition, WorkResult};
use futures::future::join_all;
use futures::{FutureExt, Stream, StreamExt};
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::lease_task::{ClientLeaseEnd, GrantedLease, LeaseOffer};
use super::limits::{LimitExceeded, MAX_ELECTIONS};
use super::state::{AcquireError, AdmissionPermit, Broker, ClientElection, LeaseRequest, full, too_late};

/// Between the beginnings of two terms that follow each other here. Otherwise two clients whose work returns at once
/// would write without a pause.
const SHORTEST_TURN: Duration = Duration::from_secs(1);

impl Broker {
    /// Wins a term for a client. Dropping the future gives up.
    pub(crate) async fn term(self: &Arc<Self>, wish: LeaseRequest) -> Result<GrantedLease, AcquireError> {
        let place = self.admit(&wish.name, std::slice::from_ref(&wish.name))?;
        let candidate = self.candidate(&wish)?;
        // A campaign can't be a single try. Without time for a read and a claim it would never win.
        let attempt = self.locks.timing().operation_timeout();
        let wait = wish.wait.max(candidate.turn.try_lock().map_or(Duration::ZERO, |_| attempt));
        let (given_up, (answer, offer)) = (CancellationToken::new(), oneshot::channel());
        let _wanted = given_up.drop_guard_ref();
        self.tasks.spawn(Arc::clone(self).take_turn(Arc::clone(&candidate), (place, wish, answer), given_up.clone()));
        // The client learns of a missing permission after the first attempt, not after a long wait.
        let hopeless = async {
            sleep(attempt).await;
            let error = candidate.elector().status().latest().last_error.as_ref().map(|error| error.kind);
            if error.is_none_or(|kind| kind.is_transient()) {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! { biased;
            () = self.closing.cancelled() => Err(AcquireError::Closing),
            offer = offer => offer.ok().and_then(LeaseOffer::take).ok_or_else(too_late),
            () = sleep(wait) => Err(why_not_elected(&candidate.elector())),
            () = hopeless => Err(why_not_elected(&candidate.elector())),
        }
    }

    /// The candidates that clients have asked for.
    pub(crate) fn electors(&self) -> Vec<Elector> {
        let mut electors: Vec<_> = self.state().elections.values().map(|it| it.elector()).collect();
        electors.sort_by(|one, other| one.name().cmp(other.name()));
        electors
    }

    pub(crate) fn elector(&self, name: &str) -> Option<Elector> {
        self.state().elections.get(name).map(|candidate| candidate.elector())
    }

    /// Whether this process has a candidate for it: its own, or one for clients.
    pub(crate) fn knows_election(&self, name: &str) -> bool {
        self.settings.own_elections.iter().any(|own| own == name) || self.state().elections.contains_key(name)
    }

    pub(super) async fn leave_elections(&self) {
        join_all(self.electors().iter().map(Elector::shutdown)).await;
    }

    fn candidate(&self, wish: &LeaseRequest) -> Result<Arc<ClientElection>, AcquireError> {
        // `leave_elections` would not know of it.
        if self.is_closing() {
            return Err(AcquireError::Closing);
        }
        let elections = &mut self.state().elections;
        if let Some(candidate) = elections.get(&wish.name) {
            return Ok(Arc::clone(candidate));
        }
        let elector = (self.settings.new_elector)(wish).map_err(|error| self.refusal(&error))?;
        if elections.len() >= MAX_ELECTIONS {
            let is_unused =
                |it: &mut Arc<ClientElection>| Arc::strong_count(it) == 1 && !it.elector().status().latest().is_paused;
            let (_, unused) =
                elections.extract_if(|_, it| is_unused(it)).next().ok_or_else(|| full(LimitExceeded::Elections))?;
            self.tasks.spawn(async move { unused.elector().shutdown().await });
        }
        let candidate = Arc::new(ClientElection { elector: elector.into(), turn: Mutex::default() });
        Ok(Arc::clone(elections.entry(wish.name.clone()).or_insert(candidate)))
    }

    /// Waits for the clients that came first, and lets this one lead.
    async fn take_turn(
        self: Arc<Self>,
        candidate: Arc<ClientElection>,
        request: PendingRequest,
        given_up: CancellationToken,
    ) {
        let Some(_turn) = given_up.run_until_cancelled(candidate.turn.lock()).await else { return };
        let (elector, wish, began) = (candidate.elector(), request.1.clone(), Instant::now());
        let transitions = elector.transitions();
        let Some(end) = self.lead_once(&elector, request, given_up).await else { return };
        let reason = timeout(self.locks.timing().operation_timeout(), released(transitions)).await;
        let is_awaited = self.has_waiter(&wish.name);
        // Only now is a client's release answered. Its exit may be the end of the container, and so of this process.
        drop::<ClientLeaseEnd>(end);
        if is_awaited && reason == Ok(Some(EndReason::WorkEnded)) {
            self.closing.run_until_cancelled(sleep_until(began + SHORTEST_TURN)).await;
            self.begin_anew(&candidate, &wish).await;
        }
    }

    /// After a term, an elector lets the others go first. The next client is one of those others, so it gets a new elector.
    async fn begin_anew(&self, candidate: &ClientElection, wish: &LeaseRequest) {
        let old = candidate.elector();
        if self.is_closing() || old.status().latest().is_paused {
            return;
        }
        // The same settings have worked before. Without a new one, the next client only waits longer.
        let Ok(new) = (self.settings.new_elector)(wish) else { return };
        *candidate.elector.lock().unwrap_or_else(PoisonError::into_inner) = new;
        old.shutdown().await;
    }

    /// Campaigns until the client gives up, or has had one term.
    async fn lead_once(
        self: &Arc<Self>,
        elector: &Elector,
        request: PendingRequest,
        given_up: CancellationToken,
    ) -> Option<ClientLeaseEnd> {
        let (begun, ended) = (CancellationToken::new(), CancellationToken::new());
        let (report, mut reported) = oneshot::channel();
        let (mut request, broker, term) = (Some((request, report)), Arc::clone(self), (begun.clone(), ended.clone()));
        let work = move |leadership: Leadership| {
            term.0.cancel();
            let (request, broker, ends) = (request.take(), Arc::clone(&broker), term.1.clone().drop_guard());
            async move {
                let (_ends, Some(((place, wish, answer), report))) = (ends, request) else { return Ok(()) };
                let end = broker.keep(&leadership.view(), place, &wish, answer).await;
                let result = result_of(&end);
                // The receiver outlives this work.
                _ = report.send(end);
                result
            }
            .boxed()
        };
        let over = async {
            given_up.cancelled().await;
            if begun.is_cancelled() {
                ended.cancelled().await;
            }
        };
        // Dropping `run` leaves the campaign. After a term, the release goes on, and the next campaign waits for it.
        tokio::select! { biased;
            result = elector.run(work) => {
                if result.is_err_and(|error| error.kind() == ErrorKind::KeeperFailed) {
                    self.failed.cancel();
                }
            }
            () = ended.cancelled() => {}
            () = over => {}
        }
        reported.try_recv().ok()
    }
}

type PendingRequest = (AdmissionPermit, LeaseRequest, oneshot::Sender<LeaseOffer>);

/// Waits until the next term has ended and its release is over. Returns why it has ended, if that was seen.
async fn released(transitions: impl Stream<Item = Transition>) -> Option<EndReason> {
    let (mut transitions, mut ended) = (std::pin::pin!(transitions), None);
    loop {
        match transitions.next().await? {
            Transition::Demoted { reason, .. } => ended = Some(reason),
            Transition::Released { .. } if ended.is_some() => return ended,
            _ => {}
        }
    }
}

/// A failure is recorded with the term, and lets the candidates of other machines go first.
fn result_of(end: &ClientLeaseEnd) -> WorkResult {
    match end {
        ClientLeaseEnd::Released { has_failed: true, .. } => Err("the client's work has failed".into()),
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
