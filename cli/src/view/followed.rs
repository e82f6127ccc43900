//! One election that this process follows.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::{
    Elector, Key, LockClient, MergedTransitions, Observer, Role, Status, StatusWatch, Timing, Transition,
};
use futures::StreamExt;
use futures::stream::{BoxStream, select};
use tokio::time::Instant;

use super::memory::{Memory, Renewal, Vacancy};
use super::record::{Record, State};
use super::recorded::{ASKED_AGE, Recorded};
use super::terms::Term;

/// The next leader usually follows within this time.
const HANDOFF: Duration = Duration::from_secs(3);
/// The table has the end of a term this long after it.
const RECORDING: Duration = Duration::from_secs(1);
/// A free record is read for this long after its last term. Then it is read with the table.
const RECENT: Duration = Duration::from_secs(600);
/// Followers read at least this often, however rare heartbeats are.
const SLOWEST: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) enum Event {
    Transition(Transition),
    /// Any other change of the status.
    Status,
}

/// Where the status comes from.
#[derive(Debug)]
pub(super) enum Source {
    /// This process takes part.
    Elector { elector: Elector, owner: String, timing: Timing },
    /// This process reads the record after each heartbeat.
    Observer { status: StatusWatch, record: Record, _observer: Observer },
    /// No process leads. An observer would search for heartbeats, which costs more than following them.
    Record { record: Record, read: Instant },
}

#[derive(Debug)]
pub(super) struct Followed {
    pub(super) name: String,
    /// `None` if no election can have it.
    pub(super) key: Option<Key>,
    pub(super) source: Source,
    memory: Mutex<Memory>,
    pub(super) recorded: Arc<Recorded>,
}

impl Followed {
    pub(super) fn new(name: &str, key: Option<Key>, source: Source) -> Self {
        Self { name: name.to_owned(), key, source, memory: Mutex::default(), recorded: Arc::default() }
    }

    pub(super) fn of_elector(elector: &Elector, locks: &LockClient) -> Self {
        let (owner, timing) = (locks.owner().to_owned(), locks.timing());
        let source = Source::Elector { elector: elector.clone(), owner, timing };
        Self::new(elector.name(), Some(Key::new(elector.name())), source)
    }

    /// The same election from another source, with what is known of it.
    pub(super) fn with_source(&self, source: Source) -> Self {
        let memory = Mutex::new(self.memory().clone());
        let (name, key, recorded) = (self.name.clone(), self.key.clone(), Arc::clone(&self.recorded));
        Self { name, key, source, memory, recorded }
    }

    /// All changes of an elector from now on.
    pub(super) fn elector_events(self: &Arc<Self>, elector: &Elector) -> BoxStream<'static, (Arc<Self>, Event)> {
        let transitions = elector.transitions().map(Event::Transition);
        self.events(select(transitions, elector.status().into_stream().map(|_| Event::Status)).boxed())
    }

    /// All changes of an observer of this one election.
    pub(super) fn observer_events(
        self: &Arc<Self>,
        transitions: MergedTransitions,
        status: StatusWatch,
    ) -> BoxStream<'static, (Arc<Self>, Event)> {
        self.memory().begin(&status.latest());
        let transitions = transitions.map(|change| Event::Transition(change.transition));
        self.events(select(transitions, status.into_stream().map(|_| Event::Status)).boxed())
    }

    fn events(self: &Arc<Self>, events: BoxStream<'static, Event>) -> BoxStream<'static, (Arc<Self>, Event)> {
        // An observer ends with its last clone, which must not be in its own stream.
        let election = Arc::downgrade(self);
        events.filter_map(move |event| std::future::ready(election.upgrade().map(|election| (election, event)))).boxed()
    }

    pub(super) fn note(&self, event: Event) {
        let mut memory = self.memory();
        let Some(status) = self.status() else { return };
        match (event, &self.source) {
            (Event::Transition(transition), Source::Elector { owner, .. }) => memory.add(owner, &status, &transition),
            (Event::Transition(transition), _) => memory.add("", &status, &transition),
            (Event::Status, _) => {}
        }
        self.sample(&mut memory, &status);
    }

    /// Brings the memory up to the status, which is ahead of the events. Lock the memory before you read the status, or
    /// an older one may follow a newer one.
    pub(super) fn sample(&self, memory: &mut Memory, status: &Status) {
        memory.sample(status, self.full(status), Instant::now());
    }

    /// What is left of the lease just after a heartbeat. A leader gives up earlier than others wait.
    pub(super) fn full(&self, status: &Status) -> Duration {
        match &self.source {
            Source::Elector { timing, .. } if status.role == Role::Leader => timing.validity(),
            Source::Elector { timing, .. } => timing.lease(),
            Source::Observer { record, .. } | Source::Record { record, .. } => {
                Duration::from_millis(record.lease_ms.unwrap_or_default())
            }
        }
    }

    /// For an election without an observer: what is known of it, and the age of that.
    pub(super) fn vacant_record(&self) -> Option<(Record, Duration)> {
        let Source::Record { record, read } = &self.source else { return None };
        Some(match self.recorded.record().zip(self.recorded.age()).filter(|(_, age)| *age < read.elapsed()) {
            Some((newer, age)) => (Record::named(&newer, self.name.clone()), age),
            None => (record.clone(), read.elapsed()),
        })
    }

    /// Whether it has a leader again, and needs an observer.
    pub(super) fn has_woken(&self) -> bool {
        self.vacant_record().is_some_and(|(record, _)| record.state == State::Held)
    }

    /// Whether its observer has found no leader for longer than a handoff takes.
    pub(super) fn is_deserted(&self) -> bool {
        let is_long = |vacancy: &Vacancy| vacancy.since.elapsed() > HANDOFF;
        matches!(self.source, Source::Observer { .. }) && self.memory().vacancy.as_ref().is_some_and(is_long)
    }

    /// Reads the terms after each change, and the record while a leader is awaited. Returns whether they have changed.
    pub(super) async fn review(&self, locks: &LockClient) -> bool {
        let Some(key) = &self.key else { return false };
        let (changed, vacant) = (self.memory().changed, self.vacant_record().map(|(record, _)| record));
        // A table can have thousands of free records, which must cost nothing but the listing.
        let has_news = match &vacant {
            Some(record) => {
                record.may_have_crashed
                    && !self.recorded.terms().iter().any(|it| it.fencing_token == record.fencing_token)
            }
            None => !self.recorded.is_read_since(changed.map(|changed| changed + RECORDING)),
        };
        let is_awaited = |record: &Record| {
            let is_recent = changed.is_some_and(|changed| changed.elapsed() < RECENT);
            is_recent || record.state == State::Expired || record.pause.is_some() || record.problem.is_some()
        };
        match vacant.filter(is_awaited) {
            Some(record) if !has_news => {
                let heartbeat = Duration::from_millis(record.heartbeat_ms.or(record.lease_ms).unwrap_or_default());
                self.recorded.read_record(locks, key, heartbeat.clamp(ASKED_AGE, SLOWEST)).await
            }
            _ if has_news => self.recorded.read(locks, key).await,
            _ => self.is_deserted() && self.recorded.read_record(locks, key, ASKED_AGE).await,
        }
    }

    pub(super) fn renewals(&self) -> Vec<Renewal> {
        self.memory().renewals()
    }

    pub(super) fn terms(&self) -> Vec<Term> {
        self.memory().terms(&self.recorded.terms())
    }

    pub(super) fn status(&self) -> Option<Arc<Status>> {
        match &self.source {
            Source::Elector { elector, .. } => Some(elector.status().latest()),
            Source::Observer { status, .. } => Some(status.latest()),
            Source::Record { .. } => None,
        }
    }

    pub(super) fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
