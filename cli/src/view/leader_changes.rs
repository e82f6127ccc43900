//! Turns the verdicts on an election into a series of statements, each of which follows from the one before.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Key, LockClient, Observer, StatusWatch, Transition};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::liveness::Liveness;
use super::record::Leader;
use super::tracked_election::{StatusSource, TrackedElection};

/// A doubt is told when it has lasted this long. Most are over after one read.
const DOUBT: Duration = Duration::from_secs(1);
/// The same before the first statement. A leader without a time in its record is known after its next heartbeat.
const FIRST_DOUBT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) enum LeaderReport {
    /// `before` has led until then.
    Changed { leader: Option<Leader>, before: Option<Leader>, is_silent: bool },
    /// With the holder that the record has named last.
    Unknown(Option<Leader>),
    /// After `Unknown`: the statement before it holds again.
    Unchanged(Option<Leader>),
}

/// An election, and what was said about it.
#[derive(Debug)]
pub(crate) struct LeaderChangeReporter {
    pub(crate) key: Key,
    election: Arc<TrackedElection>,
    has_spoken: bool,
    leader: Option<Leader>,
    /// Of the last leader that was told.
    fencing_token: Option<u64>,
    unknown_since: Option<Instant>,
    has_told_doubt: bool,
    looked: Option<Instant>,
}

impl LeaderChangeReporter {
    pub(crate) fn new(locks: &LockClient, key: Key, observer: Observer, status: StatusWatch) -> Self {
        let name = key.to_string();
        let source = StatusSource::Observer { status, _observer: observer };
        let election = Arc::new(TrackedElection::new(&name, Some(key.clone()), source, locks.timing()));
        Self {
            key,
            election,
            has_spoken: false,
            leader: None,
            fencing_token: None,
            unknown_since: None,
            has_told_doubt: false,
            looked: None,
        }
    }

    /// The read that the verdict needs now, if any. Call [`review`](Self::review) after it.
    pub(crate) fn due_read(&mut self, locks: &LockClient) -> Option<BoxFuture<'static, ()>> {
        self.election.look_due().filter(|age| self.looked.is_none_or(|looked| looked.elapsed() >= *age))?;
        self.looked = Some(Instant::now());
        let (election, locks) = (Arc::clone(&self.election), locks.clone());
        Some(async move { _ = election.resolve(&locks).await }.boxed())
    }

    /// Tells of a leader whose term was over before it could be reviewed.
    pub(crate) fn on_transition(&mut self, transition: &Transition) -> Option<LeaderReport> {
        let Transition::LeaderChanged { leader: Some(leader), epoch, .. } = transition else { return None };
        self.election.note(None);
        let is_over = self.election.status().is_some_and(|status| status.epoch > *epoch);
        let is_new = self.fencing_token < leader.fencing_token;
        let is_seen = self.election.memory().witness.has_seen_all();
        (is_over && is_new && is_seen).then(|| self.tell(Some(Leader::from(&**leader)), false)).flatten()
    }

    /// What has changed since the last statement.
    pub(crate) fn poll(&mut self) -> Option<LeaderReport> {
        let liveness = self.election.liveness();
        let holder = self.election.memory().witness.lease.as_ref().map(|lease| Leader::from(&*lease.leader));
        match liveness {
            Liveness::Alive => self.tell(holder, false),
            Liveness::Free => self.tell(None, false),
            Liveness::Silent => {
                // It may have died before this process started, or have come and gone in a blind time.
                let dead = self.election.recorded.look().as_ref().and_then(Leader::new);
                if !self.has_spoken || self.leader.is_some() {
                    self.leader = dead;
                }
                self.tell(None, true)
            }
            Liveness::Unknown => {
                let time_limit = if self.has_spoken { DOUBT } else { FIRST_DOUBT };
                let is_due = self.unknown_since.get_or_insert_with(Instant::now).elapsed() >= time_limit;
                (is_due && !std::mem::replace(&mut self.has_told_doubt, true)).then_some(LeaderReport::Unknown(holder))
            }
        }
    }

    fn tell(&mut self, leader: Option<Leader>, is_silent: bool) -> Option<LeaderReport> {
        self.unknown_since = None;
        self.fencing_token = leader.as_ref().map_or(self.fencing_token, |leader| leader.fencing_token);
        let (had_doubt, had_spoken) =
            (std::mem::take(&mut self.has_told_doubt), std::mem::replace(&mut self.has_spoken, true));
        let term = |leader: &Option<Leader>| leader.as_ref().map(|it| (it.owner.clone(), it.fencing_token));
        let address = |leader: &Option<Leader>| leader.as_ref().and_then(|it| it.advertised.clone());
        let before = std::mem::replace(&mut self.leader, leader.clone());
        let is_same_term = term(&before) == term(&leader);
        if had_spoken && is_same_term && address(&before) == address(&leader) {
            return had_doubt.then_some(LeaderReport::Unchanged(leader));
        }
        Some(LeaderReport::Changed { leader, before: before.filter(|_| !is_same_term), is_silent })
    }
}
