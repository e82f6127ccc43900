//! Decides when a client tries a new connection, and when that connection replaces the whole pool.
//!
//! A failure or an overdue response makes the pool a suspect. The next request is then a *trial*: it is sent on a new
//! connection, while the pool serves all other requests. If the trial fails too, the pool stays.

use std::time::Duration;

use super::budget::Budget;
use super::types::{ConnectionHealth, FailureStreak, GiveUp, Route};
use crate::protocol::types::Moment;

/// A pool that still delivers responses is replaced at most once in this time, because most of its connections may work.
const WORKING_POOL_SPACING: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub(super) struct Trials {
    attempt_timeout: Duration,
    budget: Budget,
    is_pool_suspect: bool,
    /// When the first trial began, of those since the last response on any connection.
    unanswered_since: Option<Moment>,
    /// Until when the pool counts as working, because it has delivered a response.
    pool_works_until: Moment,
    /// Until when a failure on the pool counts as the cause of a trial, instead of an overdue response.
    pool_fails_until: Moment,
    /// Until when a working pool is not replaced.
    working_pool_stays_until: Moment,
}

impl Trials {
    pub(super) fn new(attempt_timeout: Duration) -> Self {
        Self {
            attempt_timeout,
            budget: Budget::new(attempt_timeout),
            is_pool_suspect: false,
            unanswered_since: None,
            pool_works_until: Moment::default(),
            pool_fails_until: Moment::default(),
            working_pool_stays_until: Moment::default(),
        }
    }

    pub(super) fn suspect_pool(&mut self) {
        self.is_pool_suspect = true;
    }

    pub(super) fn route(&mut self, now: Moment) -> Route {
        let is_pool_suspect = std::mem::take(&mut self.is_pool_suspect);
        if !is_pool_suspect {
            return Route::Pool;
        }

        // While nothing responds, a request uses up a connection on either route, so a trial adds no handshake. And only a
        // trial is sure to notice the end of such an outage, because the pool may be full of dead connections.
        let is_free = self.unanswered_since.is_some_and(|since| now.since(since) >= self.attempt_timeout);
        if is_free || self.budget.try_spend(now) {
            self.unanswered_since.get_or_insert(now);
            Route::Trial
        } else {
            Route::Pool
        }
    }

    pub(super) fn on_pool_response(&mut self, now: Moment) {
        self.unanswered_since = None;
        self.pool_works_until = now.after(self.attempt_timeout);
    }

    pub(super) fn on_pool_failure(&mut self, now: Moment) {
        self.unanswered_since = None;
        self.pool_fails_until = now.after(self.attempt_timeout);
        self.suspect_pool();
    }

    pub(super) fn on_trial_result(&mut self, health: ConnectionHealth, failures: FailureStreak, now: Moment) -> GiveUp {
        self.unanswered_since = None;

        let pool_works = now < self.pool_works_until;
        let replaces_pool = match health {
            ConnectionHealth::Fails => false,
            // Throttling makes requests overdue on any connection, so a refused trial is no better than a pool that responds.
            ConnectionHealth::DeliversRefusal => !pool_works,
            ConnectionHealth::Works => !pool_works || self.may_replace_working_pool(failures, now),
        };
        if !replaces_pool {
            return GiveUp::Nothing;
        }

        self.is_pool_suspect = false;
        self.pool_works_until = now.after(self.attempt_timeout);
        self.working_pool_stays_until = now.after(WORKING_POOL_SPACING);
        GiveUp::Pool
    }

    fn may_replace_working_pool(&self, failures: FailureStreak, now: Moment) -> bool {
        // If only some connections fail, a new pool would be no better. Those connections are closed one by one.
        let fails_in_part = now < self.pool_fails_until && !failures.is_lasting();
        !fails_in_part && now >= self.working_pool_stays_until
    }
}
