//! One election or lock that the view tracks: its status, its cached reads and its observed history.

use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Elector, Key, LockClient, Observer, Role, Status, StatusWatch, Timing, Transition};
use futures::stream::{BoxStream, select};
use futures::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};

use super::failed_terms;
use super::liveness::{Liveness, RecordRead, WATCH_POLL_PERIOD};
use super::observed_history::ObservedHistory;
use super::operator_waits::OperatorWaits;
use super::read_cache::{MAX_RECORD_AGE, MAX_TERMS_AGE, READ_TIMEOUT, ReadCache};
use super::read_schedule::VACANT_PERIOD;
use super::record::{is_lock, stop_reason};
use super::terms::{CurrentLeadership, Term};

/// How long after the end of a term the history in the table is expected to contain that term.
const HISTORY_WRITE_DELAY: Duration = Duration::from_secs(1);
/// A new leader adds its predecessor's term to the history within this time, or not at all.
const MAX_HISTORY_WRITE_DELAY: Duration = Duration::from_secs(15);
/// A free record is polled for this long after its last change. After that, only the table scans read it.
const POLL_FREE_RECORD_FOR: Duration = Duration::from_secs(600);
/// The reads of a live holder's record are at most this far apart, unless the holder has an unusually long lease.
pub(super) const MAX_USUAL_READ_PERIOD: Duration = Duration::from_secs(10);

/// Where the status of an election comes from.
#[derive(Debug)]
pub(super) enum StatusSource {
    /// This process is a candidate in the election.
    Elector { elector: Elector, owner: String },
    /// The `watch` verb has an observer, which reads the record as often as a candidate does.
    Observer { status: StatusWatch, _observer: Observer },
    /// `ui` and `top` have no status. They use table scans and [their own reads](super::table_reads).
    Table {
        /// The error message, if a scan has found the record damaged.
        damage: Option<String>,
        /// Held during a read of the record, so that no second read starts.
        read_lock: tokio::sync::Mutex<()>,
    },
}

/// Ranks the records that have no live holder, because only a few of them can be polled. The lowest value comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PollPriority {
    changed_ago: Duration,
    /// `false` if the record has a holder that may be alive.
    pub(super) is_vacant: bool,
}

#[derive(Debug)]
pub(super) struct TrackedElection {
    pub(super) name: String,
    /// `None` if the record's key is unreadable, or is not valid for an election.
    pub(super) key: Option<Key>,
    pub(super) source: StatusSource,
    /// The timing of this process. The leader's timing may differ.
    timing: Timing,
    pub(super) operator_waits: OperatorWaits,
    history: Mutex<ObservedHistory>,
    pub(super) cache: ReadCache,
}

impl TrackedElection {
    pub(super) fn new(name: &str, key: Option<Key>, source: StatusSource, timing: Timing) -> Self {
        let history = Mutex::new(ObservedHistory::new(timing.poll()));
        let operator_waits = OperatorWaits::default();
        Self { name: name.to_owned(), key, source, timing, operator_waits, history, cache: ReadCache::default() }
    }

    pub(super) fn from_elector(elector: &Elector, locks: &LockClient) -> Self {
        let source = StatusSource::Elector { elector: elector.clone(), owner: locks.owner().to_owned() };
        Self::new(elector.name(), Some(Key::new(elector.name())), source, locks.timing())
    }

    /// Merges the election's transitions and status changes into one stream. A status change yields `None` in place of
    /// a transition.
    pub(super) fn events(
        self: &Arc<Self>,
        transitions: impl Stream<Item = Transition> + Send + 'static,
        status: StatusWatch,
    ) -> BoxStream<'static, (Arc<Self>, Option<Transition>)> {
        let election = Arc::clone(self);
        let events = select(transitions.map(Some), status.into_stream().map(|_| None));
        events.map(move |event| (Arc::clone(&election), event)).boxed()
    }

    /// Adds the transition, if any, to the history, and then takes a [sample](Self::sample).
    pub(super) fn update(&self, transition: Option<&Transition>) {
        let mut history = self.history();
        if let Some(transition) = transition {
            let own_name = if let StatusSource::Elector { owner, .. } = &self.source { owner } else { "" };
            history.on_transition(own_name, transition);
        }
        self.sample(&mut history);
    }

    /// Feeds the latest status and the latest read into the history, and returns that status. The status can be newer
    /// than the last event. The caller locks the history first, so that an older status can't follow a newer status.
    pub(super) fn sample(&self, history: &mut ObservedHistory) -> Option<Arc<Status>> {
        let status = self.status();
        if let Some(status) = &status {
            history.on_status(status, self.full_lease(status));
        }

        match self.cache.last_read() {
            Some(read) if status.is_some() => history.tracker.on_read(&read),
            Some(read) => history.on_poll(&read),
            None => {}
        }
        status
    }

    /// Whether a leader is alive, and its fencing token. Call [`sample`](Self::sample) first.
    pub(super) fn leadership(&self, history: &ObservedHistory) -> CurrentLeadership {
        let read = history.last_poll.clone().or_else(|| self.cache.last_read());
        let liveness = match (&self.source, &read) {
            (StatusSource::Table { .. }, Some(read)) if self.cache.failure().is_none() => read.liveness(),
            (StatusSource::Table { .. }, _) => Liveness::Unknown,
            _ => history.tracker.liveness(read.as_ref()),
        };

        let status_token = history.tracker.lease.as_ref().and_then(|lease| lease.leader.fencing_token);
        let record_token = read.as_ref().and_then(|read| read.record.as_ref()?.fencing_token());
        let fencing_token =
            if liveness == Liveness::Alive { status_token.or(record_token) } else { status_token.max(record_token) };

        let status_age = self.status().and_then(|status| status.last_contact());
        // A read that has found the term over does not confirm the leader that the status still shows.
        let is_term_held = |read: &RecordRead| read.held_record().is_some() && record_token <= fencing_token;
        let confirming_read = read.filter(|read| liveness != Liveness::Alive || is_term_held(read));
        let read_age = confirming_read.map(|read| read.sent.elapsed());
        let age = status_age.into_iter().chain(read_age).min().unwrap_or_default();
        CurrentLeadership { liveness, fencing_token, age }
    }

    pub(super) fn liveness(&self) -> Liveness {
        let mut history = self.history();
        self.sample(&mut history);
        self.leadership(&history).liveness
    }

    /// The time that a lease has left just after a heartbeat. For the leader itself this is the validity, which is
    /// shorter than the lease that followers wait for.
    pub(super) fn full_lease(&self, status: &Status) -> Duration {
        if status.role == Role::Leader {
            return self.timing.validity();
        }
        self.lease()
    }

    /// The lease of the latest holder.
    pub(super) fn lease(&self) -> Duration {
        self.cache.record().map_or_else(|| self.timing.lease(), |record| record.lease())
    }

    /// Whether the last read shows a holder that has given a sign of life, and whose lease has not expired.
    pub(super) fn is_active(&self) -> bool {
        self.cache.last_read().is_some_and(|read| read.is_active())
    }

    /// Whether the record has a live holder, and the direct reads keep up with its heartbeats.
    pub(super) fn is_read_at_each_heartbeat(&self) -> bool {
        let is_recent = self.cache.last_read().is_some_and(|read| read.sent.elapsed() < MAX_USUAL_READ_PERIOD);
        is_recent && self.is_active() && self.cache.failure().is_none()
    }

    /// If the status can't tell who leads and a direct read would help, returns the maximum age of that read.
    pub(super) fn max_read_age_in_doubt(&self) -> Option<Duration> {
        let is_unknown = self.liveness() == Liveness::Unknown;
        let tracker = &self.history().tracker;
        let would_read_help = match &self.source {
            // A candidate whose claims keep failing may rarely read the record, so a read helps even without contact.
            StatusSource::Elector { elector, .. } => elector.status().latest().role == Role::Follower,
            // During an outage extra reads are useless: the observer's own reads detect the recovery.
            StatusSource::Observer { .. } => tracker.has_contact() && tracker.in_doubt_for().is_some(),
            StatusSource::Table { .. } => false,
        };
        if !is_unknown || !would_read_help {
            return None;
        }

        match tracker.in_doubt_for() {
            Some(time) if tracker.has_contact() => Some(max_read_age_after(time)),
            _ => Some(MAX_RECORD_AGE),
        }
    }

    /// Reads the record if the status can't tell who leads. Returns whether the record has changed.
    pub(super) async fn read_if_in_doubt(&self, locks: &LockClient) -> bool {
        let Some((key, max_age)) = self.key.as_ref().zip(self.max_read_age_in_doubt()) else { return false };
        self.cache.refresh_record(locks, key, max_age, READ_TIMEOUT).await
    }

    /// Ranks a record that has no live holder. `None` if scans are enough, because no new holder is expected soon.
    pub(super) fn poll_priority(&self) -> Option<PollPriority> {
        let read = self.cache.last_read()?;
        let record = read.record.as_deref()?;
        let is_vacant = read.liveness().is_vacant();
        let changed = self.history().changed;
        let changed_ago = changed.map_or(POLL_FREE_RECORD_FOR, |changed| changed.elapsed().min(POLL_FREE_RECORD_FOR));

        let has_stopped = stop_reason(record).is_some() || failed_terms::find_problem(record, &[]).is_some();
        let lacks_leader = !is_lock(record) && (!record.is_released() || has_stopped);
        let expects_holder =
            changed_ago < POLL_FREE_RECORD_FOR || !is_vacant || lacks_leader || record.pause().is_some();
        // A record that could not be read is unknown until a read succeeds.
        let must_poll = expects_holder || self.cache.failure().is_some();
        if must_poll { Some(PollPriority { changed_ago, is_vacant }) } else { None }
    }

    /// Reads the record while it is unknown who leads, and the terms after each change of leader. Returns whether
    /// either has changed.
    pub(super) async fn refresh_due(&self, locks: &LockClient) -> bool {
        let Some(key) = &self.key else { return false };
        let has_record_changed = self.read_if_in_doubt(locks).await;

        let history_written = self.history().changed.map(|changed| changed + HISTORY_WRITE_DELAY);
        if self.cache.is_read_since(history_written) {
            return has_record_changed;
        }
        let has_cache_changed = self.cache.refresh(locks, key, self.max_terms_age()).await;
        has_record_changed || has_cache_changed
    }

    /// How long the cached history of terms may be used.
    pub(super) fn max_terms_age(&self) -> Duration {
        if self.are_terms_outdated() && !self.cache.has_terms_read_failed() { VACANT_PERIOD } else { MAX_TERMS_AGE }
    }

    /// Whether a term has ended or begun that the cached history may lack.
    pub(super) fn are_terms_outdated(&self) -> bool {
        let changed = self.history().changed;
        !self.cache.are_terms_read_since(changed) || self.lacks_previous_term()
    }

    /// Whether the cached history was read before a new leader had added its predecessor's term.
    fn lacks_previous_term(&self) -> bool {
        let Some(read) = self.cache.last_read() else { return false };
        let Some(record) = read.held_record().filter(|record| !is_lock(record)) else { return false };
        let Some(token) = record.fencing_token().filter(|token| *token > 1) else { return false };

        let is_new_leader = read.acquired_ago().is_some_and(|age| age < MAX_HISTORY_WRITE_DELAY);
        is_new_leader && !self.cache.terms().iter().any(|term| term.fencing_token == Some(token - 1))
    }

    pub(super) fn terms(&self) -> Vec<Term> {
        let mut history = self.history();
        self.sample(&mut history);
        history.terms(&self.cache.terms(), self.cache.last_read().as_ref(), self.leadership(&history))
    }

    pub(super) fn status(&self) -> Option<Arc<Status>> {
        match &self.source {
            StatusSource::Elector { elector, .. } => Some(elector.status().latest()),
            StatusSource::Observer { status, .. } => Some(status.latest()),
            StatusSource::Table { .. } => None,
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, ObservedHistory> {
        self.history.lock()
    }
}

/// How old the last read may be once a doubt has lasted for `doubt`. The reads back off, each at twice the doubt's age
/// at the previous read. The whole age would be too long, because a read is always younger than the doubt that caused it.
fn max_read_age_after(doubt: Duration) -> Duration {
    (doubt / 2).clamp(WATCH_POLL_PERIOD, MAX_RECORD_AGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first read can come too early to prove an expiry. `watch` reports an unknown leader after a second.
    #[test]
    fn reads_in_doubt_are_repeated_soon_and_then_back_off() {
        for first_read in (1..=250).map(Duration::from_millis) {
            let mut reads = vec![first_read];
            for doubt in (251..=20_000).map(Duration::from_millis) {
                if doubt >= reads[reads.len() - 1] + max_read_age_after(doubt) {
                    reads.push(doubt);
                }
            }

            assert!(reads[1] <= Duration::from_millis(500), "{reads:?}");
            assert!(reads.len() <= 13, "{reads:?}");
        }
    }
}
