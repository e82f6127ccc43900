//! How a campaign uses its [`Waiter`]. A campaign without a waiter is never queued, and never lets others go first.

use std::time::Duration;

use super::{Campaign, Reentry};
use crate::protocol::client::Client;
use crate::protocol::failure::{Failure, RequestError};
use crate::protocol::pacing::{QueuePosition, Waiter};
use crate::protocol::types::Moment;

impl<E: RequestError> Campaign<E> {
    pub(super) fn position(&self, client: &mut Client<'_, E>) -> QueuePosition {
        let Some(waiter) = &self.waiter else { return QueuePosition::Head };

        // The head's requests can end the wait of a caller that may re-enter the lock, or that watches for heartbeats.
        let wants_outcomes = self.policy.lock().reentry == Reentry::Allowed || self.wait_deadline.watches();
        waiter.position(self.policy.read_interval(), wants_outcomes, client)
    }

    pub(super) fn has_waited(&self) -> bool {
        self.waiter.as_ref().is_some_and(Waiter::has_waited)
    }

    /// Notes that the caller has to wait. Returns `true` the first time, and only for a queued caller.
    pub(super) fn begin_wait(&mut self) -> bool {
        match &mut self.waiter {
            Some(waiter) => waiter.begin_wait(),
            None => false,
        }
    }

    /// Notes that the caller has got a lock, so that the queue does not take its leaving as a sign of overload.
    pub(in crate::protocol) fn note_served(&mut self) {
        if let Some(waiter) = &mut self.waiter {
            waiter.served();
        }
    }

    /// Tells the candidate until when other clients go first, and whether this client has just released the lock.
    pub(super) fn yield_to_others(&mut self, client: &Client<'_, E>) {
        let deadline = self.deadline().unwrap_or(Moment::NEVER);
        let Some(waiter) = &mut self.waiter else { return };
        self.candidate.yield_until(client.key.contention.yields_until(deadline));

        let has_client_released = waiter.take_own_release(client);
        if has_client_released && self.last_failure.is_none() {
            self.candidate.released_here();
        }
    }

    /// Reports to the queue that a read or a refused claim has shown the record. Unless this client holds the lock,
    /// also plans the next read by how busy the lock is.
    pub(super) fn note_record_seen(&mut self, client: &mut Client<'_, E>) {
        self.report_progress(client);
        if client.held_since.is_some() {
            return;
        }
        let Some(waiter) = &mut self.waiter else { return };

        let next_read = waiter.observed(self.policy.poll_interval, self.policy.lock().choices, client);
        let deadline = self.deadline().unwrap_or(Moment::NEVER);
        self.candidate.yield_until(client.key.contention.yields_until(deadline));

        // A caller that has set its own read interval gets no early reads.
        if self.policy.refresh.is_none() {
            self.candidate.read_early(&client.key.observation, next_read, &mut client.all_keys.early_reads, client.now);
        }
    }

    /// Tells the waiters behind this campaign how its latest request has ended.
    pub(super) fn report_progress(&self, client: &mut Client<'_, E>) {
        let Some(waiter) = &self.waiter else { return };
        match self.last_failure.as_ref().or(self.claim_failure.as_ref()) {
            Some(failure) => waiter.report_failure(failure, client),
            None => waiter.report_response(client),
        }
    }

    /// Whether the queue has had a response so recently that no request sent since can be overdue.
    pub(super) fn has_recent_response(&self, client: &Client<'_, E>) -> bool {
        let Some(waiter) = &self.waiter else { return false };
        waiter.last_response_at(client).is_some_and(|at| client.now.since(at) < self.policy.attempt_timeout)
    }

    /// How long ago the queue's latest request had its response, or `None` if it has failed. A try has no queue, and
    /// decides right after its own response.
    pub(super) fn time_since_response(&self, client: &Client<'_, E>) -> Option<Duration> {
        match &self.waiter {
            Some(waiter) => waiter.last_response_at(client).map(|at| client.now.since(at)),
            None => Some(Duration::ZERO),
        }
    }

    /// The failure that keeps the head of the queue from reading the record. `None` if the head has had a response
    /// recently. A campaign without a queue has no such evidence, so it gets [`Failure::TooSlow`].
    pub(super) fn failure_ahead(&self, client: &Client<'_, E>) -> Option<Failure<E>> {
        match &self.waiter {
            Some(waiter) => waiter.failure_ahead(self.policy.timing, client),
            None => Some(Failure::TooSlow),
        }
    }
}
