//! Decides when a client closes a single connection that has failed.
//!
//! The pool hands out the connection that came back last, so a failing connection hides those that work. Closing it at
//! each error would be wrong too: chance errors would use up all connections while no new one can be opened. So a
//! connection is closed only if others have worked lately, and either a new connection has just worked or the failures
//! last.

use std::collections::BTreeMap;
use std::time::Duration;

use super::budget::{BURST, Budget};
use super::types::{FailureStreak, GiveUp};
use crate::protocol::types::Moment;

/// A single failure closes a connection only if this many others work, because the next connect may fail after all.
const MIN_WORKING: u32 = 3;

/// How long a connection counts as open after its response. That is a little less than the pool keeps an idle one.
const CONNECTION_MEMORY: Duration = Duration::from_secs(17);

#[derive(Debug, Clone)]
pub(super) struct Closings {
    attempt_timeout: Duration,
    budget: Budget,
    /// The pool's connections that were used lately, by local port.
    connections: BTreeMap<u16, Standing>,
    /// Until when new connections count as working, because one has delivered a response.
    new_connections_work_until: Moment,
}

/// What the latest results on a connection have shown.
#[derive(Debug, Clone, Copy)]
enum Standing {
    WorkedAt(Moment),
    FailsSince(Moment),
}

impl Closings {
    pub(super) fn new(attempt_timeout: Duration) -> Self {
        Self {
            attempt_timeout,
            budget: Budget::new(attempt_timeout),
            connections: BTreeMap::new(),
            new_connections_work_until: Moment::default(),
        }
    }

    pub(super) fn on_response(&mut self, port: u16, now: Moment) {
        let previous = self.connections.insert(port, Standing::WorkedAt(now));
        if previous.is_none() {
            self.on_new_connection_works(now);
            self.forget_idle_connections(now);
        }
    }

    pub(super) fn on_new_connection_works(&mut self, now: Moment) {
        self.new_connections_work_until = now.after(self.attempt_timeout);
    }

    pub(super) fn on_pool_replaced(&mut self) {
        self.connections.clear();
    }

    pub(super) fn on_failure(&mut self, port: u16, failures: FailureStreak, now: Moment) -> GiveUp {
        self.forget_idle_connections(now);
        let first_failure = match self.connections.get(&port) {
            Some(Standing::FailsSince(first_failure)) => *first_failure,
            Some(Standing::WorkedAt(_)) | None => now,
        };
        self.connections.insert(port, Standing::FailsSince(first_failure));

        let working = self.working_connections();
        let is_easily_replaced = now < self.new_connections_work_until && working >= MIN_WORKING;
        if is_easily_replaced {
            return self.close_within(BURST, now);
        }

        let keeps_failing = failures.is_lasting() && now.since(first_failure) >= self.attempt_timeout;
        if keeps_failing {
            // In an outage, all connections in use have failed by now. So no more are closed than there are spare ones.
            return self.close_within(working, now);
        }
        GiveUp::Nothing
    }

    pub(super) fn close_without_evidence(&mut self, now: Moment) -> GiveUp {
        self.close_within(BURST, now)
    }

    fn close_within(&mut self, burst: u32, now: Moment) -> GiveUp {
        if self.budget.try_spend_within(burst, now) { GiveUp::FailedConnection } else { GiveUp::Nothing }
    }

    fn working_connections(&self) -> u32 {
        let working = self.connections.values().filter(|standing| matches!(standing, Standing::WorkedAt(_)));
        u32::try_from(working.count()).unwrap_or(u32::MAX)
    }

    fn forget_idle_connections(&mut self, now: Moment) {
        self.connections.retain(|_, standing| {
            let (Standing::WorkedAt(since) | Standing::FailsSince(since)) = *standing;
            now.since(since) < CONNECTION_MEMORY
        });
    }
}
