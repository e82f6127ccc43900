//! One election that this process follows.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::{Elector, Key, LockClient, Observer, Role, Status, StatusWatch, Timing, Transition};
use futures::stream::{BoxStream, select};
use futures::{Stream, StreamExt};

use super::failed_terms;
use super::liveness::{Liveness, PAUSE};
use super::observed_history::ObservedHistory;
use super::read_cache::{ASKED_AGE, MAX_WAIT, ReadCache};
use super::record::{is_lock, stop_reason};
use super::terms::{CurrentLeadership, Term};

/// The table has the end of a term this long after it.
const RECORDING: Duration = Duration::from_secs(1);
/// A free record is read for this long after its last term. Then it is read with the table.
const RECENT: Duration = Duration::from_secs(600);

/// Where the status comes from.
#[derive(Debug)]
pub(super) enum StatusSource {
    /// This process takes part.
    Elector { elector: Elector, owner: String },
    /// `watch` follows the election as closely as a candidate does.
    Observer { status: StatusWatch, _observer: Observer },
    /// `ui` and `top` have no status, only scans and [their own reads](super::table_reads).
    Table {
        damage: Option<String>,
        /// Locked during a read of the record.
        reading: tokio::sync::Mutex<()>,
    },
}

#[derive(Debug)]
pub(super) struct TrackedElection {
    pub(super) name: String,
    /// `None` if no election can have it.
    pub(super) key: Option<Key>,
    pub(super) source: StatusSource,
    /// Of this process.
    timing: Timing,
    memory: Mutex<ObservedHistory>,
    pub(super) recorded: ReadCache,
}

impl TrackedElection {
    pub(super) fn new(name: &str, key: Option<Key>, source: StatusSource, timing: Timing) -> Self {
        let memory = Mutex::new(ObservedHistory::new(timing.poll()));
        Self { name: name.to_owned(), key, source, timing, memory, recorded: ReadCache::default() }
    }

    pub(super) fn of_elector(elector: &Elector, locks: &LockClient) -> Self {
        let source = StatusSource::Elector { elector: elector.clone(), owner: locks.owner().to_owned() };
        Self::new(elector.name(), Some(Key::new(elector.name())), source, locks.timing())
    }

    /// All changes from now on. `None` is a change of the status that is no transition.
    pub(super) fn events(
        self: &Arc<Self>,
        transitions: impl Stream<Item = Transition> + Send + 'static,
        status: StatusWatch,
    ) -> BoxStream<'static, (Arc<Self>, Option<Transition>)> {
        let election = Arc::clone(self);
        let events = select(transitions.map(Some), status.into_stream().map(|_| None));
        events.map(move |event| (Arc::clone(&election), event)).boxed()
    }

    pub(super) fn note(&self, transition: Option<&Transition>) {
        let mut memory = self.memory();
        if let Some(transition) = transition {
            memory.add(if let StatusSource::Elector { owner, .. } = &self.source { owner } else { "" }, transition);
        }
        self.sample(&mut memory);
    }

    /// Brings the memory up to the status, which is ahead of the events, and returns that status. The memory is locked
    /// first, so that no older status follows a newer one.
    pub(super) fn sample(&self, memory: &mut ObservedHistory) -> Option<Arc<Status>> {
        let status = self.status().inspect(|status| memory.sample(status, self.full(status)));
        match self.recorded.look() {
            Some(look) if status.is_some() => memory.witness.note(&look),
            Some(look) => memory.note_read(&look),
            None => {}
        }
        status
    }

    /// The verdict, after a [sample](Self::sample).
    pub(super) fn present(&self, memory: &ObservedHistory) -> CurrentLeadership {
        let look = memory.last_read.clone().or_else(|| self.recorded.look());
        let liveness = match (&self.source, &look) {
            (StatusSource::Table { .. }, Some(look)) if self.recorded.failure().is_none() => look.liveness(),
            (StatusSource::Table { .. }, _) => Liveness::Unknown,
            _ => memory.witness.liveness(look.as_ref()),
        };
        let seen = memory.witness.lease.as_ref().and_then(|lease| lease.leader.fencing_token);
        let read = look.as_ref().and_then(|look| look.record.as_ref()?.fencing_token());
        let contact = self.status().and_then(|status| status.last_contact());
        let age = contact.into_iter().chain(look.map(|look| look.sent.elapsed())).min().unwrap_or_default();
        CurrentLeadership {
            liveness,
            fencing_token: if liveness == Liveness::Alive { seen.or(read) } else { seen.max(read) },
            age,
        }
    }

    pub(super) fn liveness(&self) -> Liveness {
        let mut memory = self.memory();
        self.sample(&mut memory);
        self.present(&memory).liveness
    }

    /// What is left of the lease just after a heartbeat. A leader gives up earlier than others wait.
    pub(super) fn full(&self, status: &Status) -> Duration {
        if status.role == Role::Leader {
            return self.timing.validity();
        }
        self.recorded.record().map_or_else(|| self.timing.lease(), |record| record.lease())
    }

    /// Whether the last read shows a holder whose heartbeats are worth following.
    pub(super) fn is_active(&self) -> bool {
        self.recorded.look().is_some_and(|look| look.is_active())
    }

    /// How old the last look may be, if only a look can tell who leads.
    pub(super) fn look_due(&self) -> Option<Duration> {
        let is_unknown = self.liveness() == Liveness::Unknown;
        let witness = &self.memory().witness;
        let is_of_use = match &self.source {
            // A candidate whose claims fail may read rarely.
            StatusSource::Elector { elector, .. } => elector.status().latest().role == Role::Follower,
            // While the table is silent, the observer's own reads find out when that ends.
            StatusSource::Observer { .. } => witness.has_sight() && witness.in_doubt_for().is_some(),
            StatusSource::Table { .. } => false,
        };
        let doubt = witness.in_doubt_for().filter(|_| witness.has_sight());
        (is_unknown && is_of_use).then(|| doubt.map_or(ASKED_AGE, |time| time.clamp(PAUSE, ASKED_AGE)))
    }

    /// Reads the record if the verdict needs that. Returns whether it has changed.
    pub(super) async fn resolve(&self, locks: &LockClient) -> bool {
        let Some((key, age)) = self.key.as_ref().zip(self.look_due()) else { return false };
        self.recorded.read_record(locks, key, age, MAX_WAIT).await
    }

    /// For a record without a live holder that may soon have one: its rank among those. The latest change comes first,
    /// and then a holder in doubt.
    pub(super) fn awaited(&self) -> Option<(Duration, bool)> {
        let look = self.recorded.look()?;
        let (record, is_vacant) = (look.record.as_deref()?, look.liveness().is_vacant());
        let changed = self.memory().changed.map_or(RECENT, |changed| changed.elapsed().min(RECENT));
        let has_stopped = stop_reason(record).is_some() || failed_terms::find(record, &[]).is_some();
        let lacks_leader = !is_lock(record) && (!record.is_released() || has_stopped);
        (changed < RECENT || !is_vacant || lacks_leader || record.pause().is_some()).then_some((changed, is_vacant))
    }

    /// Reads the terms after each change, and the record while no leader is seen. Returns whether they have changed.
    pub(super) async fn review(&self, locks: &LockClient) -> bool {
        let Some(key) = &self.key else { return false };
        let is_resolved = self.resolve(locks).await;
        let recorded = self.memory().changed.map(|changed| changed + RECORDING);
        let has_changed = !self.recorded.is_read_since(recorded) && self.recorded.read(locks, key).await;
        is_resolved || has_changed
    }

    pub(super) fn terms(&self) -> Vec<Term> {
        let mut memory = self.memory();
        self.sample(&mut memory);
        memory.terms(&self.recorded.terms(), self.recorded.look().as_ref(), self.present(&memory))
    }

    pub(super) fn status(&self) -> Option<Arc<Status>> {
        match &self.source {
            StatusSource::Elector { elector, .. } => Some(elector.status().latest()),
            StatusSource::Observer { status, .. } => Some(status.latest()),
            StatusSource::Table { .. } => None,
        }
    }

    pub(super) fn memory(&self) -> MutexGuard<'_, ObservedHistory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
