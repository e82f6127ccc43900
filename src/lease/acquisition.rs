//! The state of one acquisition until its lease is won: shared by waiting (`wait`) and claiming (`claim`).

use std::sync::Arc;

use tokio::sync::oneshot;

use super::context::Context;
use super::event::LeaseEvent;
use super::queue::Place;
use super::request::{AcquireRequest, AcquireResult};
use super::sleep::sleep_until;
use crate::error::{Error, ErrorKind};
use crate::protocol::{Candidate, ClaimFailure, Moment, Version};
use crate::store::{LeaseFormat, PastTerm};

pub(super) struct Acquisition<'a> {
    pub(super) context: Arc<Context>,
    pub(super) request: &'a mut AcquireRequest,
    pub(super) candidate: Candidate,
    /// Of a caller that waits for a lock.
    pub(super) place: Option<Place>,
    /// The lock was not to be had at once.
    pub(super) has_waited: bool,
    /// The client knows nothing of this lock, so the first response counts for [`NewKeys`](crate::protocol::NewKeys).
    pub(super) is_new_key: bool,
    /// At least one read or claim has ended, with or without an answer.
    pub(super) has_read: bool,
    /// The lock is free, and its claim waits for another request.
    pub(super) prepares_claim: bool,
    pub(super) last_error: Option<Error>,
    /// The error of the last claim, until the record shows a lease that is not over. Other reads do not explain it.
    pub(super) claim_error: Option<Error>,
    /// When the caller's time to wait is over.
    pub(super) end: Option<Moment>,
    /// The token that the fence record had before the claim.
    pub(super) sealed_token: Option<u64>,
    /// A claim succeeded, but its token could not be sealed.
    pub(super) seal_failed: bool,
    /// The version that was read last, with its additional attributes. Needed to replace them.
    pub(super) last_read: Option<(Version, Vec<String>)>,
    /// The term that the claim ends, for the history of the election.
    pub(super) last_term: Option<PastTerm>,
    /// When to check next whether this client may claim at all.
    pub(super) check_permission_at: Moment,
    /// The next read extends the wait for as long as the holder is silent.
    pub(super) takes_over_if_dead: bool,
    /// Boxed: few acquisitions have one, and every lock would reserve its size.
    pub(super) silent_holder: Option<Box<SilentHolder>>,
}

/// A holder that has written nothing since the first read, and for which the wait is extended.
pub(super) struct SilentHolder {
    pub(super) version: Version,
    /// When the wait would have ended.
    pub(super) own_end: Moment,
}

/// Waits until the caller has gone, or has withdrawn the request.
pub(super) async fn withdrawn(given_up: impl Future<Output = ()>, answer: &mut oneshot::Sender<AcquireResult>) {
    tokio::select! { biased;
        () = given_up => {}
        () = answer.closed() => {}
    }
}

impl Acquisition<'_> {
    pub(super) fn now(&self) -> Moment {
        self.context.clock.now()
    }

    pub(super) fn claim_failed(&mut self, failure: ClaimFailure) {
        self.candidate.claim_failed(failure, self.now(), self.context.random.jitter());
    }

    pub(super) fn failed(&mut self, error: Error) {
        self.has_read = true;
        self.request.observer.on_event(LeaseEvent::Failed { error: &error, renewal: false });
        self.candidate.failed(error.kind().is_transient(), self.now(), self.context.random.jitter());
        self.last_error = Some(error);
        self.report_progress();
    }

    /// Waits until the caller's time to wait is over, or the client is shut down.
    pub(super) fn out_of_time(&self) -> impl Future<Output = ()> + Send + use<> {
        let (clock, end, closing) = (self.context.clock, self.end, self.context.closing.clone());
        async move {
            tokio::select! { biased;
                () = closing.cancelled() => {}
                () = sleep_until(clock, end) => {}
            }
        }
    }

    pub(super) fn shut_down(&self) -> Error {
        Error::new(ErrorKind::ShutDown, format!("the lock client was shut down while waiting for {}", self.request.key))
    }

    pub(super) fn too_slow(&self) -> Error {
        Error::new(ErrorKind::Unavailable, format!("DynamoDB answered too slowly to acquire {}", self.request.key))
    }

    /// Whether a claim on this version gets a token that is guaranteed to be new (R6).
    pub(super) fn token_is_trusted(&self, expected: Option<&Version>) -> bool {
        self.context.with_cached(&self.request.key, |cached| cached.observation.token_is_trusted(expected))
    }

    /// The format that a claim on this version writes: that of the record, or the client's setting if there is none.
    pub(super) fn lease_format(&self, expected: Option<&Version>) -> LeaseFormat {
        let settings = &self.context.settings;
        expected.map_or(settings.lease_format, |_| self.context.lease_format(&self.request.key))
    }
}
