//! Elections of clients. This process campaigns only while a client waits, and gives each term to that one client.
//!
//! A term whose client stops renewing is recorded as failed. This process then lets other machines go first, so its own
//! next client can lead only a few seconds later. Paths such as `/leader` report a `valid_for_ms` of 0 for these terms,
//! because only the client that holds the term may act.
//!
//! The paths of elections serve these too, with `?name=`, except for the streams of events. A campaign lasts at least 2
//! s with the default timing, even with `wait=0`.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Elector, ErrorKind, Leadership, WorkResult};
use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::keep::{End, Granted};
use super::limits::{Full, MAX_ELECTIONS};
use super::shared::{Broker, Candidate, Place, Refused, Wish, full, too_late};

impl Broker {
    /// Wins a term for a client. Dropping the future gives up.
    pub(crate) async fn term(self: &Arc<Self>, wish: Wish) -> Result<Granted, Refused> {
        let place = self.admit(&wish.name, std::slice::from_ref(&wish.name))?;
        let candidate = self.candidate(&wish.name)?;
        // A campaign can't be a single try. Without time for a read and a claim it would never win.
        let least = candidate.turn.try_lock().map_or(Duration::ZERO, |_| self.locks.timing().operation_timeout());
        let (given_up, (answer, granted)) = (CancellationToken::new(), oneshot::channel());
        let _wanted = given_up.drop_guard_ref();
        let request = (place, wish.ttl, answer);
        self.tasks.spawn(Arc::clone(self).lead_once(Arc::clone(&candidate), request, given_up.clone()));
        match self.unless_closing(timeout_at(Instant::now() + wish.wait.max(least), granted)).await? {
            Ok(granted) => granted.map_err(|_| too_late()),
            Err(_) => Err(why_not_elected(&candidate.elector)),
        }
    }

    /// The candidates that clients have asked for.
    pub(crate) fn electors(&self) -> Vec<Elector> {
        let mut electors: Vec<_> = self.state().elections.values().map(|it| it.elector.clone()).collect();
        electors.sort_by(|one, other| one.name().cmp(other.name()));
        electors
    }

    pub(crate) fn elector(&self, name: &str) -> Option<Elector> {
        self.state().elections.get(name).map(|candidate| candidate.elector.clone())
    }

    pub(super) async fn leave_elections(&self) {
        join_all(self.electors().iter().map(Elector::shutdown)).await;
    }

    fn candidate(&self, name: &str) -> Result<Arc<Candidate>, Refused> {
        // `leave_elections` would not know of it.
        if self.is_closing() {
            return Err(Refused::Closing);
        }
        let elections = &mut self.state().elections;
        if let Some(candidate) = elections.get(name) {
            return Ok(Arc::clone(candidate));
        }
        let elector = (self.settings.new_elector)(name).map_err(|error| self.refusal(&error))?;
        if elections.len() >= MAX_ELECTIONS {
            let is_unused =
                |it: &mut Arc<Candidate>| Arc::strong_count(it) == 1 && !it.elector.status().latest().is_paused;
            let (_, unused) =
                elections.extract_if(|_, it| is_unused(it)).next().ok_or_else(|| full(Full::Elections))?;
            self.tasks.spawn(async move { unused.elector.shutdown().await });
        }
        let candidate = Arc::new(Candidate { elector, turn: Mutex::default() });
        Ok(Arc::clone(elections.entry(name.to_owned()).or_insert(candidate)))
    }

    /// Campaigns until the client gives up, or has had one term.
    async fn lead_once(
        self: Arc<Self>,
        candidate: Arc<Candidate>,
        request: (Place, Duration, oneshot::Sender<Granted>),
        given_up: CancellationToken,
    ) {
        let Some(_turn) = given_up.run_until_cancelled(candidate.turn.lock()).await else { return };
        let (begun, ended) = (CancellationToken::new(), CancellationToken::new());
        let (mut request, broker, term) = (Some(request), Arc::clone(&self), (begun.clone(), ended.clone()));
        let work = move |leadership: Leadership| {
            term.0.cancel();
            let (request, broker, ends) = (request.take(), Arc::clone(&broker), term.1.clone().drop_guard());
            async move {
                let (_ends, Some((place, ttl, answer))) = (ends, request) else { return Ok(()) };
                result_of(&broker.keep(&leadership.view(), place, ttl, answer).await)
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
            result = candidate.elector.run(work) => {
                if result.is_err_and(|error| error.kind() == ErrorKind::KeeperFailed) {
                    self.failed.cancel();
                }
            }
            () = ended.cancelled() => {}
            () = over => {}
        }
    }
}

/// A failure is recorded with the term, and lets the candidates of other machines go first.
fn result_of(end: &End) -> WorkResult {
    match end {
        End::Released { has_failed: true, .. } => Err("the client's work has failed".into()),
        End::Expired => Err("the client has stopped renewing".into()),
        End::Released { has_failed: false, .. } | End::Over => Ok(()),
    }
}

fn why_not_elected(elector: &Elector) -> Refused {
    let status = elector.status().latest();
    match (&status.last_error, status.last_contact()) {
        (Some(error), _) => Refused::Failed { kind: error.kind, message: error.message.clone() },
        (None, None) => Refused::Failed { kind: ErrorKind::Unavailable, message: "the table does not respond".into() },
        (None, Some(_)) => Refused::Held {
            holder: status.leader.as_ref().map(|leader| leader.owner.clone()),
            is_paused: status.is_paused || status.election_pause.is_some(),
        },
    }
}
