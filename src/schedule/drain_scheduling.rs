//! While a long run delays a planned end of the term, no other process can lead. So this one goes on with the other jobs.
//!
//! It starts a job only if the run should finish at least 5 s before the drain timeout. The estimated length is twice
//! the job's longest recent successful run, or its period if it has none, and at most its timeout.
//!
//! There is no overtime while an operator has paused the election, because the operator wants all work to stop.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::elector::{Elector, LeadershipView};

/// Runs that stop when they are told to have done so by then.
const BEGINS_AFTER: Duration = Duration::from_secs(1);
/// New runs are told to stop this long before the drain timeout drops them.
const MARGIN: Duration = Duration::from_secs(5);
/// How often the time that is left is read. Timers do not count a suspend.
const RECHECK: Duration = Duration::from_millis(50);

pub(super) struct DrainScheduling {
    elector: Elector,
    /// How long runs go on after the end of the term, if not until the drain timeout.
    limit: Duration,
    term_ended: OnceLock<Instant>,
    /// For the runs that start in overtime.
    pub(super) leadership: LeadershipView,
    /// Each run from before the end holds a receiver. Later ones do not, or they could keep each other going.
    pub(super) earlier_runs: watch::Sender<()>,
    /// Each run holds a receiver. No other process can lead until all are gone.
    pub(super) all_runs: watch::Sender<()>,
    pub(super) begun: CancellationToken,
    /// It is over, or will not begin.
    pub(super) over: CancellationToken,
}

impl DrainScheduling {
    pub(super) fn new(elector: &Elector, leadership: &LeadershipView, limit: Duration) -> Self {
        let (leadership, over) = leadership.for_drain();
        let begun = CancellationToken::new();
        Self {
            elector: elector.clone(),
            limit,
            term_ended: OnceLock::new(),
            leadership,
            earlier_runs: watch::Sender::new(()),
            all_runs: watch::Sender::new(()),
            begun,
            over,
        }
    }

    /// The time that a new run has. `None` outside of overtime.
    pub(super) fn left(&self) -> Option<Duration> {
        if self.begun.is_cancelled() && !self.over.is_cancelled() { self.drain_left() } else { None }
    }

    /// Whether the term has ended in order, and still waits for a run.
    pub(super) fn is_draining(&self) -> bool {
        self.all_runs.receiver_count() > 0 && self.elector.drain_left(&self.leadership).is_some()
    }

    fn drain_left(&self) -> Option<Duration> {
        let allowed = self.limit.saturating_sub(self.term_ended.get()?.elapsed());
        self.elector.drain_left(&self.leadership)?.min(allowed).checked_sub(MARGIN)
    }

    /// Begins and ends the overtime of this term.
    pub(super) async fn follow(&self, term: &LeadershipView) {
        let _over = self.over.clone().drop_guard();
        term.cancelled().await;
        self.term_ended.get_or_init(Instant::now);
        let lasts = async {
            tokio::time::sleep(BEGINS_AFTER).await;
            if self.drain_left().is_none() {
                return;
            }
            self.until_election_has_pause(false).await;
            tokio::select! { biased;
                () = self.last_while_time_is_left() => {}
                () = self.until_election_has_pause(true) => {}
            }
        };
        tokio::select! { biased;
            () = self.earlier_runs.closed() => {}
            () = lasts => {}
        }
    }

    async fn last_while_time_is_left(&self) {
        while self.drain_left().is_some() {
            self.begun.cancel();
            tokio::time::sleep(RECHECK).await;
        }
    }

    /// Reads the election's record once per heartbeat, until it has a pause or has none. Heartbeats can't tell that: a
    /// leader hears only the first request to step down.
    async fn until_election_has_pause(&self, has_pause: bool) {
        let locks = self.elector.locks();
        loop {
            // A failed read changes nothing. The heartbeats report the outage, and end the drain if it lasts.
            if let Ok(Some(record)) = locks.get(self.elector.key().clone()).await
                && record.pause().is_some() == has_pause
            {
                return;
            }
            tokio::time::sleep(locks.timing().heartbeat()).await;
        }
    }
}
