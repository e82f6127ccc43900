//! Follows the record of a lock until it can be claimed.

use std::sync::Arc;

use futures::future::OptionFuture;

use super::acquisition::Acquisition;
use super::claim::claim_failure;
use super::event::LeaseEvent;
use super::fencing::{self, FencingTokens};
use super::held_lease::HeldLease;
use super::request::{Creation, Reentry, WaitPolicy};
use super::table_monitor::check_before_claim;
use crate::error::{Error, ErrorKind};
use crate::protocol::{
    CandidateNames, ClaimFailure, Consistency, Instruction, MAX_TOKEN, Moment, Next, SLOWDOWN, SentAt, Version,
};
use crate::store::{Instruct, Key, LockRecord, StoredItem};

/// How the wait for a lock ends.
pub(super) enum WaitOutcome {
    /// The lock is free: the version that the claim replaces, and the token of the claim.
    Claim(Option<Version>, u64),
    /// This client holds the lock already, and the caller gets another handle.
    Reentered(Arc<HeldLease>),
    /// Another client holds the lock, and the caller does not wait.
    Held,
}

impl Acquisition<'_> {
    pub(super) async fn until_claim(&mut self) -> Result<WaitOutcome, Error> {
        loop {
            if self.watch_holder() {
                // The change may be the release of a claim of this acquisition that failed.
                return self.claim_error.take().map_or(Ok(WaitOutcome::Held), Err);
            }
            self.check_wait()?;
            if let Some(lock) = self.reenter() {
                return Ok(WaitOutcome::Reentered(lock));
            }
            if self.wait_behind_others().await {
                continue;
            }
            let now = self.now();
            self.candidate.set_paused(self.request.election().is_some_and(|election| election.candidacy.is_paused()));
            let (next, expired) = self.context.with_cached(&self.request.key, |cached| {
                if self.place.is_some() {
                    self.candidate.yield_until(cached.contention.yields_until(self.end.unwrap_or(Moment::NEVER)));
                }
                let expired = cached.observation.held_until().is_some_and(|until| now >= until);
                (self.candidate.next(&cached.observation, now), expired)
            });
            if expired {
                self.request.observer.on_event(LeaseEvent::Expired);
            }
            self.prepares_claim = matches!(next, Next::Claim { .. });
            match next {
                Next::Claim { expected, token } => {
                    if let Some(token) = self.check_claim(expected.as_ref(), token).await? {
                        self.prepares_claim = false;
                        return Ok(WaitOutcome::Claim(expected, token));
                    }
                }
                Next::Read(consistency) if !(self.has_read && self.request.wait_policy == WaitPolicy::Try) => {
                    self.read(consistency).await;
                }
                Next::Read(_) | Next::Wait(_) if self.request.wait_policy == WaitPolicy::Try => {
                    if let Some(error) = self.last_error.take() {
                        return Err(error);
                    }
                    if self.has_read {
                        return Ok(WaitOutcome::Held);
                    }
                    self.read(Consistency::Eventual).await;
                }
                Next::Read(_) => {}
                Next::Wait(until) if self.last_error.is_none() && self.now() >= self.check_permission_at => {
                    // Boxed: only elections get here.
                    Box::pin(self.check_permission(until)).await;
                }
                Next::Wait(until) => self.wait(until).await,
            }
        }
    }

    /// Checks whether this candidate may write, while another client leads. Otherwise a missing permission would show
    /// only when the candidate has to take over.
    ///
    /// A denial is reported, and checked again as rarely as everything else that needs an operator (R13).
    async fn check_permission(&mut self, until: Moment) {
        self.check_permission_at = self.now().after(self.context.settings.timing.poll().saturating_mul(SLOWDOWN));
        let probe = self.probe_permission();
        let permitted = tokio::select! { biased;
            // The next poll, or a takeover, does not wait for the answer.
            () = self.wait(until) => return,
            permitted = probe => permitted,
        };
        match permitted {
            Ok(()) => {
                self.check_permission_at = Moment::NEVER;
                self.context.with_cached(&self.request.key, |cached| cached.may_claim = true);
                self.request.observer.on_event(LeaseEvent::MayClaim(None));
            }
            // An outage shows nothing about permissions.
            Err(error) if error.kind().is_transient() => {}
            Err(error) => self.request.observer.on_event(LeaseEvent::MayClaim(Some(&error))),
        }
    }

    fn reenter(&self) -> Option<Arc<HeldLease>> {
        let wanted = self.request.lock().reentry == Reentry::Allowed;
        wanted.then(|| self.context.held.reenter(&self.request.key)).flatten()
    }

    /// Checks everything else that a claim needs. Returns its token, or `None` if the record must be read again first.
    async fn check_claim(&mut self, expected: Option<&Version>, token: u64) -> Result<Option<u64>, Error> {
        if expected.is_none() && self.request.lock().creation == Creation::Refused {
            // A failed read does not show that the record is absent.
            if self.has_read && self.last_error.is_none() {
                let message = format!("there is no record under {}, and none was to be created", self.request.key);
                return Err(Error::new(ErrorKind::NoRecord, message));
            }
            // The cached record may be outdated.
            self.read(Consistency::Strong).await;
            return Ok(None);
        }
        if self.request.lock().replaces_attributes
            && expected.is_some()
            && expected != self.last_read.as_ref().map(|(version, _)| version)
        {
            // The claim names the attributes that it removes, so this version must have been read.
            self.read(Consistency::Strong).await;
            return Ok(None);
        }
        if self.context.table_state.is_pending() {
            // Boxed: few acquisitions get here, and every lock would reserve its size.
            Box::pin(self.check_table()).await;
            return Ok(None);
        }
        let collision = self.collision();
        if collision.is_some() && !self.has_read {
            // The cached record may be outdated.
            self.read(Consistency::Strong).await;
            return Ok(None);
        }
        if let Some(error) = self.context.table_state.obstacle().or(collision) {
            // Nothing new is claimed in a table that no longer guarantees mutual exclusion, nor over other state.
            self.request.observer.on_event(LeaseEvent::Obstacle(Some(&error)));
            if !self.request.is_election() {
                return Err(error);
            }
            self.candidate.blocked(self.now());
            return Ok(None);
        }
        let settings = &self.context.settings;
        if self.request.is_election()
            && let Some(error) = self.fencing_obstacle(expected)
        {
            // A leadership always has a token. The record may change, so the candidate keeps polling, but rarely.
            self.request.observer.on_event(LeaseEvent::Obstacle(Some(&error)));
            self.candidate.blocked(self.now());
            return Ok(None);
        }
        if settings.fencing != FencingTokens::FenceRecord {
            return Ok(self.check_token(token, self.request.key.clone()));
        }
        match self.context.store.sealed_token(&self.request.key).await {
            Ok(sealed) => {
                self.sealed_token = sealed;
                let next = sealed.map_or(0, |sealed| sealed.saturating_add(1));
                let key = self.request.key.clone();
                Ok(self.check_token(token.max(next), if next > MAX_TOKEN { key.fence() } else { key }))
            }
            Err(error) => {
                self.cannot_claim(claim_failure(&error), error);
                Ok(None)
            }
        }
    }

    /// R14: the table is checked before the first claim, as soon as the store answers.
    async fn check_table(&mut self) {
        if !self.has_read || self.last_error.is_some() {
            return self.read(Consistency::Eventual).await;
        }
        if let Err(error) = check_before_claim(&self.context, self.request.wait_policy == WaitPolicy::Try).await {
            self.cannot_claim(ClaimFailure::NoAnswer, error);
        }
    }

    /// A request has failed that the claim needs.
    fn cannot_claim(&mut self, failure: ClaimFailure, error: Error) {
        self.claim_error = Some(error.clone());
        self.failed(error);
        self.claim_failed(failure);
    }

    /// R6: no token above the largest one is written. It could not be read again, and no later term could follow it.
    fn check_token(&mut self, token: u64, from: Key) -> Option<u64> {
        let needed = self.context.settings.fencing != FencingTokens::Disabled;
        if token <= MAX_TOKEN || !needed {
            return Some(token);
        }
        let error = fencing::exhausted(&from);
        self.request.observer.on_event(LeaseEvent::Obstacle(Some(&error)));
        self.candidate.blocked(self.now());
        self.has_read = true;
        self.last_error = Some(error);
        None
    }

    fn collision(&self) -> Option<Error> {
        let key = &self.request.key;
        self.context.with_cached(key, |cached| cached.is_side_record).then(|| {
            let message = format!("{key} has the shards, schedule or history of another election: choose another name");
            Error::new(ErrorKind::InvalidInput, message)
        })
    }

    fn fencing_obstacle(&self, expected: Option<&Version>) -> Option<Error> {
        let format = self.lease_format(expected);
        fencing::obstacle(self.context.settings.fencing, format, self.token_is_trusted(expected))
    }

    /// The error that ends the wait, if the client is shut down, an operator is needed, or the time is over.
    fn check_wait(&mut self) -> Result<(), Error> {
        if self.context.closing.is_cancelled() {
            return Err(Error::new(ErrorKind::ShutDown, "the lock client was shut down: build a new one"));
        }
        if self.request.is_election() {
            return Ok(());
        }
        if let Some(error) = self.last_error.take_if(|error| !error.kind().is_transient()) {
            return Err(error);
        }
        match self.end {
            Some(end) if self.now() >= end => {
                Err(self.last_error.take().or_else(|| self.claim_error.take()).unwrap_or_else(|| self.timed_out()))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Why the time to wait was not enough, although no request has failed.
    fn timed_out(&self) -> Error {
        match (self.prepares_claim, self.has_read) {
            (true, _) => self.too_slow(),
            (false, true) => self.context.not_free(&self.request.key),
            (false, false) => self.timed_out_in_queue(),
        }
    }

    async fn wait(&mut self, until: Moment) {
        self.has_waited = true;
        let news = OptionFuture::from(self.place.as_mut().map(|place| place.changed(true)));
        let mut jumped = self.context.jumped.subscribe();
        tokio::select! { biased;
            _ = jumped.changed() => {}
            Some(()) = news => {}
            () = self.request.candidacy_changed() => {}
            () = self.context.clock.sleep_until(until) => {}
        }
    }

    /// A request has ended. Returns whether it was the first one for a key that is new to this client.
    pub(super) fn first_response(&mut self, no_record: bool) -> bool {
        if self.is_new_key {
            self.context.new_keys.lock().found(no_record);
            self.candidate.read_first();
        }
        std::mem::take(&mut self.is_new_key)
    }

    async fn read(&mut self, consistency: Consistency) {
        // A caller that must not create the record needs to know whether it exists now.
        let consistency =
            if self.request.lock().creation == Creation::Refused { Consistency::Strong } else { consistency };
        let sent = SentAt(self.now());
        let result = self.read_record(consistency).await;
        let now = self.now();
        self.has_read = true;
        self.first_response(matches!(result, Ok(StoredItem::Absent)));
        let key = &self.request.key;
        match result {
            Ok(found) => {
                self.last_error = found.obstacle(key);
                if let (true, StoredItem::Record(record)) = (self.request.lock().replaces_attributes, &found) {
                    let names = record.attributes().keys().cloned().collect();
                    self.last_read = Some((record.observed().version, names));
                }
                self.context.observe(key, &found, sent, now, consistency, &*self.request.observer);
                if self.context.with_cached(key, |cached| cached.observation.held_until()) > Some(now) {
                    self.claim_error = None;
                }
                self.request.observer.on_event(LeaseEvent::Obstacle(self.last_error.as_ref()));
                let accepts = self.context.with_cached(key, |cached| {
                    self.candidate.answered(&cached.observation, sent, now);
                    self.candidate.nomination(&cached.observation, now).cloned()
                });
                self.note_demand(now);
                if let (Some(names), StoredItem::Record(record)) = (accepts, &found) {
                    Box::pin(self.accept(&names, record)).await;
                }
            }
            Err(error) => self.failed(error),
        }
    }

    /// R15: an operator has nominated this candidate. It asks the leader to step down for it, which also shows that it
    /// may write the record. If that fails, the next read shows the nomination again.
    async fn accept(&self, names: &CandidateNames, record: &LockRecord) {
        let is_obstructed = self.context.table_state.obstacle().is_some() || self.last_error.is_some();
        let Some(nomination) = record.nomination().filter(|_| !is_obstructed) else { return };
        let request = Instruction { candidate: Some(names.owner.to_string()), ..nomination.clone() };
        let accept = Instruct::Accept { nomination: nomination.id.clone(), request };
        if let Err(error) = self.context.store.instruct(&self.request.key, &accept).await {
            self.request.observer.on_event(LeaseEvent::Failed { error: &error, renewal: false });
        }
    }

    /// A try waits for the operation timeout at most. Its request goes on in the background and opens a connection:
    /// otherwise tries would never reach a store that takes longer to connect to.
    async fn read_record(&self, consistency: Consistency) -> Result<StoredItem, Error> {
        let key = self.request.key.clone();
        if self.request.wait_policy != WaitPolicy::Try {
            return self.context.store.read(&key, consistency, None).await;
        }
        let context = Arc::clone(&self.context);
        let reading = tokio::spawn(async move {
            tokio::select! { biased;
                () = context.closing.cancelled() => None,
                found = context.store.read(&key, consistency, None) => Some(found),
            }
        });
        let within = self.context.settings.timing.operation_timeout();
        let answered = tokio::time::timeout(within, reading).await.ok().and_then(Result::ok).flatten();
        answered.unwrap_or_else(|| Err(self.too_slow()))
    }
}
