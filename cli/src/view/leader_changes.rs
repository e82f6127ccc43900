//! Turns the liveness of an election into the stream of leader changes that the `watch` verb prints.
//!
//! Each report is consistent with the previous report, and no state is reported twice in a row.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Key, LockClient, Observer, StatusWatch, Transition};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::liveness::Liveness;
use super::record::Leader;
use super::tracked_election::{StatusSource, TrackedElection};

/// The leader is reported as unknown only after this long, because one more read usually resolves the doubt.
const UNKNOWN_REPORT_DELAY: Duration = Duration::from_secs(1);
/// The delay is longer before the first report, because a leader that writes no timestamps is known to be alive only
/// after its next heartbeat.
const FIRST_UNKNOWN_REPORT_DELAY: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) enum LeaderReport {
    /// The leader or its advertised data has changed. `before` is the leader whose term has ended, if any.
    Changed { leader: Option<Leader>, before: Option<Leader>, is_silent: bool },
    /// It is not known whether any process leads. The value is the last holder that the record has named.
    Unknown(Option<Leader>),
    /// Follows `Unknown` if the leader turns out to be the same as before.
    Unchanged(Option<Leader>),
}

/// Tracks one election, and remembers what was last reported about it.
#[derive(Debug)]
pub(crate) struct LeaderChangeReporter {
    pub(crate) key: Key,
    election: Arc<TrackedElection>,
    /// Whether a leader, or the lack of a leader, has ever been reported.
    has_reported: bool,
    /// The leader in the last report.
    leader: Option<Leader>,
    /// The fencing token of the last reported leader. It is kept while no process leads.
    fencing_token: Option<u64>,
    unknown_since: Option<Instant>,
    has_reported_unknown: bool,
    last_read_started: Option<Instant>,
}

impl LeaderChangeReporter {
    pub(crate) fn new(locks: &LockClient, key: Key, observer: Observer, status: StatusWatch) -> Self {
        let name = key.to_string();
        let source = StatusSource::Observer { status, _observer: observer };
        let election = Arc::new(TrackedElection::new(&name, Some(key.clone()), source, locks.timing()));
        Self {
            key,
            election,
            has_reported: false,
            leader: None,
            fencing_token: None,
            unknown_since: None,
            has_reported_unknown: false,
            last_read_started: None,
        }
    }

    /// Returns a direct read of the record, if one is needed to tell who leads. Call [`poll`](Self::poll) when the read
    /// has completed.
    pub(crate) fn due_read(&mut self, locks: &LockClient) -> Option<BoxFuture<'static, ()>> {
        let max_age = self.election.max_read_age_in_doubt()?;
        if self.last_read_started.is_some_and(|started| started.elapsed() < max_age) {
            return None;
        }
        self.last_read_started = Some(Instant::now());

        let election = Arc::clone(&self.election);
        let locks = locks.clone();
        Some(async move { _ = election.read_if_in_doubt(&locks).await }.boxed())
    }

    /// Reports a leader whose term was so short that it ended before [`poll`](Self::poll) could see it.
    pub(crate) fn on_transition(&mut self, transition: &Transition) -> Option<LeaderReport> {
        let Transition::LeaderChanged { leader: Some(leader), epoch, .. } = transition else { return None };
        self.election.update(None);

        let is_over = self.election.status().is_some_and(|status| status.epoch > *epoch);
        let is_unreported = self.fencing_token < leader.fencing_token;
        let is_up_to_date = self.election.history().tracker.is_up_to_date();
        if is_over && is_unreported && is_up_to_date { self.report(Some(Leader::from(&**leader)), false) } else { None }
    }

    /// Reports the change since the last report, if there is any.
    pub(crate) fn poll(&mut self) -> Option<LeaderReport> {
        let liveness = self.election.liveness();
        let holder = self.election.history().tracker.lease.as_ref().map(|lease| Leader::from(&*lease.leader));
        match liveness {
            Liveness::Alive => self.report(holder, false),
            Liveness::Free => self.report(None, false),
            Liveness::Silent => {
                // The dead holder may never have been reported: it may have died before this process started, or have
                // led only during an outage. So take the holder from the record.
                let dead = self.election.cache.last_read().as_ref().and_then(Leader::from_read);
                if !self.has_reported || self.leader.is_some() {
                    self.leader = dead;
                }
                self.report(None, true)
            }
            Liveness::Unknown => {
                let delay = if self.has_reported { UNKNOWN_REPORT_DELAY } else { FIRST_UNKNOWN_REPORT_DELAY };
                let unknown_for = self.unknown_since.get_or_insert_with(Instant::now).elapsed();
                if unknown_for < delay || self.has_reported_unknown {
                    return None;
                }
                self.has_reported_unknown = true;
                Some(LeaderReport::Unknown(holder))
            }
        }
    }

    /// Records that `leader` leads now. Returns `None` if the last report already says so.
    fn report(&mut self, leader: Option<Leader>, is_silent: bool) -> Option<LeaderReport> {
        self.unknown_since = None;
        if let Some(leader) = &leader {
            self.fencing_token = leader.fencing_token;
        }
        let had_reported_unknown = std::mem::take(&mut self.has_reported_unknown);
        let had_reported = std::mem::replace(&mut self.has_reported, true);
        let before = std::mem::replace(&mut self.leader, leader.clone());

        let term = |leader: &Option<Leader>| leader.as_ref().map(|leader| (leader.owner.clone(), leader.fencing_token));
        let advertised = |leader: &Option<Leader>| leader.as_ref().and_then(|leader| leader.advertised.clone());
        let is_same_term = term(&before) == term(&leader);
        if had_reported && is_same_term && advertised(&before) == advertised(&leader) {
            return if had_reported_unknown { Some(LeaderReport::Unchanged(leader)) } else { None };
        }

        let before = if is_same_term { None } else { before };
        Some(LeaderReport::Changed { leader, before, is_silent })
    }
}
