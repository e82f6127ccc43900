//! Claims a free lock, and takes back a claim that failed.

use std::pin::pin;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::acquisition::{Acquisition, withdrawn};
use super::driver::LeaseDriver;
use super::event::LeaseEvent;
use super::fencing::{self, FencingTokens};
use super::random::no_randomness;
use super::record_cache::CachedRecord;
use super::request::{AcquireResult, WaitPolicy};
use super::seal::seal;
use super::term_history::record_in_background;
use crate::error::{Error, ErrorKind};
use crate::panics::catch_panic;
use crate::protocol::{CLAIM_TRIES, ClaimFailure, Holder, Moment, ObserveOutcome, Phase, Version, Write, WriteKind};
use crate::store::{PastTerm, RecordFields, Urgency};

/// How a claim ends.
pub(super) enum Claim {
    Won,
    TryAgain,
    /// With the error that ended it, or `None` if the caller has gone.
    GiveUp(Option<Error>),
}

/// What a failed request means for the next claim.
pub(super) fn claim_failure(error: &Error) -> ClaimFailure {
    match error.kind() {
        ErrorKind::Throttled => ClaimFailure::Throttled,
        kind if kind.is_transient() => ClaimFailure::NoAnswer,
        _ => ClaimFailure::NeedsOperator,
    }
}

impl Acquisition<'_> {
    /// What a claim on this version writes besides the lease.
    fn fields(&self, expected: Option<&Version>, token_trusted: bool) -> RecordFields {
        let (settings, request) = (&self.context.settings, &self.request);
        let others = self.last_read.iter().flat_map(|(_, names)| names);
        let replaced = others.filter(|name| !request.lock().attributes.iter().any(|(kept, _)| kept == *name));
        RecordFields {
            owner: settings.owner.clone(),
            lease_format: self.lease_format(expected),
            data: request.data.clone(),
            candidate: request
                .election()
                .and_then(|election| election.names.as_ref())
                .map(|names| Arc::clone(&names.id)),
            attributes: request.lock().attributes.clone(),
            removed: request.lock().removed.iter().chain(replaced).cloned().collect(),
            acquired_at: self.context.clock.wall_text(),
            token: fencing::token_change(settings.fencing, token_trusted),
            sealed: None,
            end: None,
            is_crash: false,
            delete_on_release: settings.delete_on_release || request.lock().delete_on_release,
        }
    }

    /// Sends a claim that cannot be applied, because its condition names a version that was never written. The answer
    /// shows whether this client may claim.
    pub(super) fn probe_permission(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (context, key, fields) = (Arc::clone(&self.context), self.request.key.clone(), self.fields(None, true));
        async move {
            let version = context.background_random.version().ok_or_else(no_randomness)?;
            let names = std::iter::once(version.clone()).collect();
            let kind = WriteKind::Claim { token: 0 };
            let write = Write { kind, ..Write::release(version, names, context.settings.timing.lease()) };
            let permit = context.store.permit(None).await?;
            context.store.write(permit, &key, &write, &fields, Urgency::Low).await.map(|_| ())
        }
    }

    pub(super) fn begin_claim(&mut self, expected: Option<Version>, token: u64) -> LeaseDriver {
        self.last_term = self.term_that_ends(expected.as_ref());
        let settings = &self.context.settings;
        let token_trusted = self.token_is_trusted(expected.as_ref());
        let fields = self.fields(expected.as_ref(), token_trusted);
        let pauses = self.context.with_cached(&self.request.key, |cached| cached.observation.ended_pauses());
        let holder =
            Holder::claim(expected, token, settings.holder_timing(settings.timing), self.now()).after_pauses(pauses);
        let (holder, release_file) = match self.request.election() {
            Some(election) => (holder.polled_every(election.polled_every).listening(), election.release_file.clone()),
            // R15: nobody can ask a lock to step down, since its user may be in the middle of something.
            None => (holder, None),
        };
        let observer = Arc::clone(&self.request.observer);
        LeaseDriver::new(Arc::clone(&self.context), self.request.key.clone(), holder, token_trusted, fields, observer)
            .with_release_file(release_file)
    }

    /// The term that a claim on this version ends. Only elections have a history.
    fn term_that_ends(&self, expected: Option<&Version>) -> Option<PastTerm> {
        let version = expected.filter(|_| self.request.is_election())?;
        let seen = |cached: &mut CachedRecord| cached.seen.as_ref()?.replaced_by_claim_on(version);
        self.context.with_cached(&self.request.key, seen)
    }

    pub(super) async fn claim(
        &mut self,
        driver: &mut LeaseDriver,
        answer: &mut oneshot::Sender<AcquireResult>,
    ) -> Claim {
        let (closing, began) = (self.context.closing.clone(), self.now());
        while driver.phase() == Phase::Claiming {
            let out_of_time = self.out_of_time();
            tokio::select! { biased;
                () = withdrawn(self.request.given_up(), answer) => return Claim::GiveUp(None),
                () = closing.cancelled() => return Claim::GiveUp(Some(self.shut_down())),
                () = out_of_time => return Claim::GiveUp(Some(self.claim_cut_short(began))),
                () = driver.turn() => {}
            }
            if let Some(error) = driver.last_error.take() {
                self.has_read = true;
                self.first_response(false);
                let transient = error.kind().is_transient();
                self.claim_failed(claim_failure(&error));
                self.report_failure(&error);
                let tries = if self.request.wait_policy == WaitPolicy::Try { 1 } else { CLAIM_TRIES };
                // A claim that the store refused is not repeated here, and leaves nothing to take back.
                if !transient || error.was_never_applied() || driver.holder().misses() >= tries {
                    self.request.observer.on_event(LeaseEvent::Claimed { outcome: "failed" });
                    return Claim::GiveUp(Some(error));
                }
            }
        }
        if driver.phase() == Phase::Holding {
            return self.won(driver, answer).await;
        }
        self.request.observer.on_event(LeaseEvent::Claimed { outcome: "refused" });
        if self.first_response(false) && driver.phase() == Phase::Refused {
            // A wrong guess is no lost race: the acquisition begins as for any record that the client has seen.
            return Claim::TryAgain;
        }
        self.has_read = true;
        (self.last_error, self.claim_error) = (None, None);
        let observed = if driver.phase() == Phase::Refused { driver.last_observed } else { ObserveOutcome::Same };
        let now = self.now();
        self.candidate.refused(observed, now);
        self.context.with_cached(&self.request.key, |cached| cached.contention.lost());
        self.note_demand(now);
        if driver.phase() == Phase::Refused { Claim::TryAgain } else { Claim::GiveUp(Some(self.too_slow())) }
    }

    /// The caller's time is over during a claim. The store is not to blame if the time went into waiting for the lock.
    fn claim_cut_short(&mut self, began: Moment) -> Error {
        let is_overdue = self.now().since(began) >= self.context.settings.timing.attempt_timeout();
        match self.claim_error.take() {
            Some(error) => error,
            None if self.has_waited && !is_overdue => self.timed_out_in_queue(),
            None => self.too_slow(),
        }
    }

    /// The claim succeeded. R6: if tokens come from a fence record, the caller gets the lock only with a sealed one.
    async fn won(&mut self, driver: &mut LeaseDriver, answer: &mut oneshot::Sender<AcquireResult>) -> Claim {
        // The record has forgotten that term, whatever becomes of this one.
        if let Some(term) = self.last_term.take() {
            record_in_background(&self.context, &self.request.key, term, &self.request.observer);
        }
        if self.context.settings.fencing == FencingTokens::FenceRecord {
            let (context, closing) = (Arc::clone(&self.context), self.context.closing.clone());
            if self.request.wait_policy == WaitPolicy::Try {
                // A try waits for one read, one claim, and one operation that seals the token.
                self.end = Some(self.now().after(context.settings.timing.operation_timeout()));
            }
            let out_of_time = self.out_of_time();
            let sealed = tokio::select! { biased;
                () = withdrawn(self.request.given_up(), answer) => return Claim::GiveUp(None),
                () = closing.cancelled() => return Claim::GiveUp(Some(self.shut_down())),
                () = out_of_time => return Claim::GiveUp(Some(self.too_slow())),
                // Boxed: most clients seal nothing, and every lock would reserve its size.
                sealed = Box::pin(seal(&context, &self.request.key, driver, self.sealed_token)) => sealed,
            };
            if let Err(error) = sealed {
                self.failed(error.clone());
                self.seal_failed = true;
                self.request.observer.on_event(LeaseEvent::Claimed { outcome: "failed" });
                return Claim::GiveUp(Some(error));
            }
            let now = self.now();
            driver.holder().expire(now);
            if driver.phase() != Phase::Holding {
                return Claim::GiveUp(Some(self.too_slow()));
            }
        }
        self.context.with_cached(&self.request.key, |cached| cached.may_claim = true);
        self.request.observer.on_event(LeaseEvent::Claimed { outcome: "acquired" });
        Claim::Won
    }

    /// Takes back a claim that failed: it may have been applied, and would then block the key for a lease.
    ///
    /// In an outage that takes as long as a lease. So the caller gets its answer, and this returns `None`, as soon as
    /// no time is left for another claim.
    pub(super) async fn take_back(
        &mut self,
        driver: &mut LeaseDriver,
        answer: oneshot::Sender<AcquireResult>,
    ) -> Option<oneshot::Sender<AcquireResult>> {
        let election = self.request.is_election();
        let permanent = self.last_error.as_ref().is_some_and(|error| !error.kind().is_transient());
        let is_last_claim = self.request.wait_policy == WaitPolicy::Try || permanent;
        let mut release = pin!(release_claim(driver));
        if election || !is_last_claim {
            let out_of_time = self.out_of_time();
            tokio::select! { biased;
                () = &mut release => return Some(answer),
                () = out_of_time, if !election => {}
            }
        }
        let closing = self.context.closing.is_cancelled();
        let error = self.last_error.take().filter(|_| !closing);
        let result = Err(error.unwrap_or_else(|| if closing { self.shut_down() } else { self.too_slow() }));
        // The caller may have gone meanwhile.
        catch_panic(|| drop(answer.send(result)));
        release.await;
        None
    }
}

/// Releases a lease whose claim may have been applied, though its caller never got it.
pub(super) async fn release_claim(driver: &mut LeaseDriver) {
    if driver.wrote_nothing() {
        // A store that refuses writes gets no release of a claim that it refused.
        return driver.holder().abandon();
    }
    let now = driver.clock().now();
    driver.keep_data();
    driver.record_end(None);
    driver.holder().work_ended(now);
    driver.finish().await;
}
