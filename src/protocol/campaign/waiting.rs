//! What a campaign asks of its [`Waiter`]. A campaign without one stands behind nobody, and yields to nobody.

use super::{Campaign, Reentry};
use crate::protocol::client::Client;
use crate::protocol::failure::{Failure, RequestError};
use crate::protocol::pacing::{QueuePosition, Waiter};
use crate::protocol::types::Moment;

impl<E: RequestError> Campaign<E> {
    pub(super) fn position(&self, client: &mut Client<'_, E>) -> QueuePosition {
        let wants_news = self.policy.lock().reentry == Reentry::Allowed || self.wait_deadline.watches();
        self.waiter
            .as_ref()
            .map_or(QueuePosition::Head, |waiter| waiter.position(self.policy.period(), wants_news, client))
    }

    pub(super) fn has_waited(&self) -> bool {
        self.waiter.as_ref().is_some_and(Waiter::has_waited)
    }

    /// Returns whether a waiter waits for the first time.
    pub(super) fn begin_wait(&mut self) -> bool {
        self.waiter.as_mut().is_some_and(Waiter::begin_wait)
    }

    pub(in crate::protocol) fn note_served(&mut self) {
        self.waiter.iter_mut().for_each(Waiter::served);
    }

    /// Tells the candidate how the latest turns at the lock bear on its next claim.
    pub(super) fn yield_to_others(&mut self, client: &Client<'_, E>) {
        let end = self.deadline().unwrap_or(Moment::NEVER);
        let Some(waiter) = &mut self.waiter else { return };
        self.candidate.yield_until(client.key.contention.yields_until(end));
        if waiter.take_own_release(client) && self.last_failure.is_none() {
            self.candidate.released_here();
        }
    }

    /// A read or a refused claim has shown the record.
    pub(super) fn note_demand(&mut self, client: &mut Client<'_, E>) {
        self.report_progress(client);
        let Some(waiter) = self.waiter.as_mut().filter(|_| client.held_since.is_none()) else { return };
        let wanted = waiter.observed(self.policy.poll_interval, self.policy.lock().choices, client);
        self.candidate.yield_until(client.key.contention.yields_until(self.deadline().unwrap_or(Moment::NEVER)));
        // A caller that sets a period gets exactly that.
        if self.policy.refresh.is_none() {
            self.candidate.read_early(&client.key.observation, wanted, &mut client.all_keys.early_reads, client.now);
        }
    }

    /// Tells the waiters behind this one how its latest request has ended.
    pub(super) fn report_progress(&self, client: &mut Client<'_, E>) {
        let Some(waiter) = &self.waiter else { return };
        match self.last_failure.as_ref().or(self.claim_failure.as_ref()) {
            Some(failure) => waiter.report_failure(failure, client),
            None => waiter.report_response(client),
        }
    }

    /// Whether the store has answered so recently that no request since can be overdue.
    pub(super) fn was_just_answered(&self, client: &Client<'_, E>) -> bool {
        let is_recent = |at: Moment| client.now.since(at) < self.policy.attempt_timeout;
        self.waiter.as_ref().and_then(|waiter| waiter.last_response_at(client)).is_some_and(is_recent)
    }

    /// `None` if the store has lately shown the record to a waiter of this queue, or else why not.
    pub(super) fn failure_ahead(&self, client: &Client<'_, E>) -> Option<Failure<E>> {
        self.waiter.as_ref().map_or(Some(Failure::TooSlow), |waiter| waiter.failure_ahead(self.policy.timing, client))
    }
}
