//! One election that this process follows.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::{
    Elector, Key, LockClient, MergedTransitions, Observer, Role, Status, StatusWatch, Timing, Transition,
};
use futures::StreamExt;
use futures::stream::{BoxStream, select};
use tokio::time::Instant;

use super::memory::{Memory, Renewal};
use super::terms::Term;
use super::record::Record;
use super::recorded::Recorded;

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
    /// The record is read when the table is listed: it is free, or damaged.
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
        let transitions = transitions.map(|change| Event::Transition(change.transition));
        self.events(select(transitions, status.into_stream().map(|_| Event::Status)).boxed())
    }

    fn events(self: &Arc<Self>, events: BoxStream<'static, Event>) -> BoxStream<'static, (Arc<Self>, Event)> {
        // An observer ends with its last clone, which must not be in its own stream.
        let election = Arc::downgrade(self);
        events.filter_map(move |event| std::future::ready(election.upgrade().map(|election| (election, event)))).boxed()
    }

    pub(super) fn note(&self, event: Event) {
        let Some(status) = self.status() else { return };
        let mut memory = self.memory();
        match (event, &self.source) {
            (Event::Transition(transition), Source::Elector { owner, .. }) => memory.add(owner, &status, &transition),
            (Event::Transition(transition), _) => memory.add("", &status, &transition),
            (Event::Status, Source::Observer { .. }) => memory.begin(&status),
            (Event::Status, _) => {}
        }
        memory.sample(&status, self.full(&status), Instant::now());
    }

    pub(super) fn sample(&self, now: Instant) {
        if let Some(status) = self.status() {
            self.memory().sample(&status, self.full(&status), now);
        }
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

    /// Whether it was free when the table was listed, and is so no longer.
    pub(super) fn has_woken(&self) -> bool {
        matches!(self.source, Source::Record { .. }) && self.recorded.is_active()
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
