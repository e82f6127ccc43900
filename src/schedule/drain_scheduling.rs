//! Keeps starting short jobs while the leader drains.
//!
//! After a planned end of its term, the leader holds the lease until its runs have ended, so no other process can lead.
//! One long run would therefore stop all other jobs. To prevent that, the draining leader still starts a job if the run
//! should finish at least 5 s before the drain timeout. The estimated length of a run is twice the job's longest recent
//! successful run, or the job's period if it has no such run, and at most the job's timeout.
//!
//! No job starts in the drain while an operator has paused the election, because the operator wants all work to stop.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::elector::{Elector, LeadershipView};

/// A draining leader begins to start short jobs again this long after the end of its term. Runs that obey their
/// cancellation token have stopped by then, so a quick handoff starts no further runs.
const START_DELAY: Duration = Duration::from_secs(1);
/// Runs that started during the drain are told to stop this long before the drain timeout drops them.
const STOP_MARGIN: Duration = Duration::from_secs(5);
/// The remaining drain time is polled at this period, because a single timer would not count a suspend of the machine.
const RECHECK_PERIOD: Duration = Duration::from_millis(50);

/// Tracks the runs that the drain of one term waits for, and decides when new runs may start during that drain.
pub(super) struct DrainScheduling {
    elector: Elector,
    /// See [`ScheduleBuilder::drain_limit`](super::ScheduleBuilder::drain_limit).
    drain_limit: Duration,
    term_ended_at: OnceLock<Instant>,
    /// The leadership for runs that start during the drain. Its cancellation token is `ended`.
    pub(super) leadership: LeadershipView,
    /// Each run that started before the drain holds a receiver, and the draining leader stops starting new runs when
    /// all receivers are dropped. Later runs hold no receiver, or they could prolong the drain for each other.
    pub(super) runs_before_drain: watch::Sender<()>,
    /// Every run holds a receiver. The drain waits until all receivers are dropped.
    pub(super) all_runs: watch::Sender<()>,
    /// Fires when the draining leader may begin to start short runs again.
    pub(super) started: CancellationToken,
    /// Fires when the draining leader may start no more runs, or when it is certain that it will start none.
    pub(super) ended: CancellationToken,
}

impl DrainScheduling {
    pub(super) fn new(elector: &Elector, leadership: &LeadershipView, drain_limit: Duration) -> Self {
        let (leadership, ended) = leadership.for_drain();
        Self {
            elector: elector.clone(),
            drain_limit,
            term_ended_at: OnceLock::new(),
            leadership,
            runs_before_drain: watch::Sender::new(()),
            all_runs: watch::Sender::new(()),
            started: CancellationToken::new(),
            ended,
        }
    }

    /// The time in which a new run would have to finish. `None` unless the leader is draining and may currently start
    /// short runs.
    pub(super) fn time_left(&self) -> Option<Duration> {
        let is_active = self.started.is_cancelled() && !self.ended.is_cancelled();
        if is_active { self.time_until_margin() } else { None }
    }

    /// Whether the term has had a planned end, and still waits for a run.
    pub(super) fn is_draining(&self) -> bool {
        self.all_runs.receiver_count() > 0 && self.elector.drain_left(&self.leadership).is_some()
    }

    /// The remaining drain time, less [`STOP_MARGIN`]. `None` if the term is not draining, or the margin is reached.
    fn time_until_margin(&self) -> Option<Duration> {
        let drained_for = self.term_ended_at.get()?.elapsed();
        let until_limit = self.drain_limit.saturating_sub(drained_for);
        let until_timeout = self.elector.drain_left(&self.leadership)?;
        until_timeout.min(until_limit).checked_sub(STOP_MARGIN)
    }

    /// Waits for the end of the term, then fires `started` if runs may start during the drain, and fires `ended` when
    /// no more may start.
    pub(super) async fn run(&self, term: &LeadershipView) {
        let _end_on_return = self.ended.clone().drop_guard();
        term.cancelled().await;
        self.term_ended_at.get_or_init(Instant::now);

        let allow_new_runs = async {
            tokio::time::sleep(START_DELAY).await;
            if self.time_until_margin().is_none() {
                return;
            }

            self.wait_for_election_pause(false).await;
            tokio::select! { biased;
                () = self.stay_active_until_margin() => {}
                () = self.wait_for_election_pause(true) => {}
            }
        };
        tokio::select! { biased;
            () = self.runs_before_drain.closed() => {}
            () = allow_new_runs => {}
        }
    }

    /// Fires `started` if any time is left, and returns when that time is used up.
    async fn stay_active_until_margin(&self) {
        while self.time_until_margin().is_some() {
            self.started.cancel();
            tokio::time::sleep(RECHECK_PERIOD).await;
        }
    }

    /// Waits until the election is paused, or with `false` until it is not. This polls the election's record, because
    /// the leader's heartbeats reveal only an operator's first request to step down, and so could miss a pause that
    /// follows it.
    async fn wait_for_election_pause(&self, is_paused: bool) {
        let locks = self.elector.locks();
        loop {
            // A failed read is ignored. The heartbeats report the outage, and end the drain if the outage lasts.
            if let Ok(Some(record)) = locks.get(self.elector.key().clone()).await
                && record.pause().is_some() == is_paused
            {
                return;
            }
            tokio::time::sleep(locks.timing().heartbeat()).await;
        }
    }
}
