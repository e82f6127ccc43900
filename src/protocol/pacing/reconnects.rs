//! Decides when a client gives up connections (R11): only after a new connection has delivered a response.
//!
//! A connection may fail for good, for example because a NAT has forgotten it, or because the server behind it is being
//! drained. A new connection then saves the lease. But open connections may also be all that still works, as in an outage
//! of DNS. So a failure only makes the pool of connections a suspect. The next request is then a *trial*: it is sent on a
//! new connection, while the pool serves all other requests. If the trial fails too, the pool stays as it is.
//!
//! Trials have a budget, because in an outage they would otherwise add a handshake to each request.

use std::time::Duration;

use crate::protocol::invariant::invariant;
use crate::protocol::types::Moment;

/// How many trials the budget allows at once. After those, it allows one per attempt timeout.
const BURST: u32 = 16;

/// A pool that still delivers responses is replaced at most once in this time, because most of its connections may work.
const WORKING_POOL_SPACING: Duration = Duration::from_secs(20);

/// Where one HTTP request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Pool,
    /// On a new connection, outside of the pool.
    Trial,
}

/// What a request has shown about its connection. A request that got no connection shows nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionHealth {
    /// The connection has delivered a result.
    Works,
    /// The connection has delivered an error that another connection would deliver too, such as throttling.
    DeliversRefusal,
    /// The connection has broken, or has delivered a server's error.
    Fails,
}

/// Which connections the driver must close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GiveUp {
    Nothing,
    /// The connection whose failure has caused the trial.
    FailedConnection,
    /// All connections of the pool. The trial's connection begins the next pool.
    Pool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Reconnects {
    attempt_timeout: Duration,
    is_pool_suspect: bool,
    /// When the budget, a token bucket, is full again.
    budget_full_at: Moment,
    /// When the first trial began, of those since the last response on any connection.
    unanswered_since: Option<Moment>,
    /// Until when the pool counts as working, because it has delivered a response.
    pool_works_until: Moment,
    /// Until when a working pool is not replaced.
    working_pool_stays_until: Moment,
}

impl Reconnects {
    pub(crate) fn new(attempt_timeout: Duration) -> Self {
        Self { attempt_timeout, ..Self::default() }
    }

    /// Makes the next request a trial, if the budget allows one.
    pub(crate) fn suspect_pool(&mut self) {
        self.is_pool_suspect = true;
    }

    /// Chooses the route of a request that is sent now.
    pub(crate) fn route(&mut self, now: Moment) -> Route {
        let is_pool_suspect = std::mem::take(&mut self.is_pool_suspect);
        if !is_pool_suspect {
            return Route::Pool;
        }

        // While nothing responds, a request uses up a connection on either route, so a trial adds no handshake. And only a
        // trial is sure to notice the end of such an outage, because the pool may be full of dead connections.
        let is_free = self.unanswered_since.is_some_and(|since| now.since(since) >= self.attempt_timeout);
        if is_free || self.try_spend(now) {
            self.unanswered_since.get_or_insert(now);
            Route::Trial
        } else {
            Route::Pool
        }
    }

    pub(crate) fn on_pool_result(&mut self, health: ConnectionHealth, now: Moment) {
        self.unanswered_since = None;

        match health {
            ConnectionHealth::Works | ConnectionHealth::DeliversRefusal => {
                self.pool_works_until = now.after(self.attempt_timeout);
            }
            ConnectionHealth::Fails => self.suspect_pool(),
        }
    }

    pub(crate) fn on_trial_result(&mut self, health: ConnectionHealth, now: Moment) -> GiveUp {
        self.unanswered_since = None;

        if health == ConnectionHealth::Fails {
            return GiveUp::Nothing;
        }

        // Throttling makes requests overdue on any connection, so a refused trial is no better than a pool that responds.
        let may_replace_working_pool = health == ConnectionHealth::Works && now >= self.working_pool_stays_until;
        if now < self.pool_works_until && !may_replace_working_pool {
            return GiveUp::FailedConnection;
        }

        self.is_pool_suspect = false;
        self.pool_works_until = now.after(self.attempt_timeout);
        self.working_pool_stays_until = now.after(WORKING_POOL_SPACING);
        GiveUp::Pool
    }

    /// Spends one new connection from the budget. Returns `false` if none is left.
    pub(crate) fn try_spend(&mut self, now: Moment) -> bool {
        let capacity = self.attempt_timeout.saturating_mul(BURST);
        invariant!(self.budget_full_at.since(now) <= capacity, "R11: the budget of connections is never overdrawn");

        let full_at = self.budget_full_at.max(now).after(self.attempt_timeout);
        if full_at.since(now) > capacity {
            return false;
        }

        self.budget_full_at = full_at;
        true
    }
}
