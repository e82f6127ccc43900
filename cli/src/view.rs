//! The model of elections that is shown to people. The web pages and `top` both render this model.
//!
//! | question | answered by |
//! | --- | --- |
//! | Which elections are there? | [`table`], [`scan`], [`once_record`] and [`discovery`], or the electors of this process |
//! | What is kept for each election? | [`tracked_election`] |
//! | When are the records read? | [`table_reads`], [`read_schedule`], [`read_cache`], [`operator_waits`] |
//! | When is a state unknown? | [`read_progress`] |
//! | What does a page need, and is it current? | [`freshness`] |
//! | Is the leader alive? | [`liveness`] |
//! | Who leads, and what is wrong? | [`snapshot`], [`record`], [`problem`], [`failed_terms`], [`headline`], [`mark`] |
//! | Which changes of leader does `watch` print? | [`leader_changes`] |
//! | Which terms came before? | [`terms`], [`observed_history`], [`polled_term`] |
//! | Who owns which shard? | [`groups`] |
//! | How are the scheduled jobs doing? | [`schedules`], [`schedule_target`], [`job`], [`latest_term`] |
//! | Does a name belong to a shard group or a semaphore? | [`non_election_names`] |
//! | Is a name both an election and a shard group? | [`same_name`] |

mod discovery;
pub(crate) mod failed_terms;
mod freshness;
pub(crate) mod groups;
mod headline;
pub(crate) mod job;
pub(crate) mod latest_term;
pub(crate) mod leader_changes;
mod lease;
pub(crate) mod liveness;
mod mark;
pub(crate) mod non_election_names;
mod observed_history;
pub(crate) mod once_record;
mod operator_waits;
mod polled_term;
pub(crate) mod problem;
mod process_title;
mod read_cache;
mod read_progress;
mod read_schedule;
pub(crate) mod record;
pub(crate) mod same_name;
pub(crate) mod scan;
mod schedule_target;
pub(crate) mod schedules;
pub(crate) mod slow_stop;
mod snapshot;
mod table;
mod table_reads;
pub(crate) mod terms;
#[cfg(test)]
mod tests;
mod tracked_election;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::{Elector, Error, Key, LockClient, LockRecord, Transition};
use futures::StreamExt;
use futures::stream::{BoxStream, SelectAll};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

pub(crate) use freshness::{Freshness, Subject};
pub(crate) use headline::headline;
pub(crate) use lease::{RemainingLease, Renewal};
pub(crate) use mark::Mark;
use read_cache::READ_TIMEOUT;
pub(crate) use read_progress::{Patience, ReadFailure, read_once};
pub(crate) use schedule_target::ScheduleTarget;
pub(crate) use snapshot::ElectionSnapshot;
pub(crate) use table::{TableOptions, TableView};
pub(crate) use terms::{Term, TermEnd};
use tracked_election::{StatusSource, TrackedElection};

/// How often the status of each election is sampled, which sends no request. This is shorter than the shortest
/// heartbeat period, so that no heartbeat is missed.
const SAMPLE_PERIOD: Duration = Duration::from_millis(500);
/// How many elections are refreshed concurrently.
const MAX_CONCURRENT_REFRESHES: usize = 32;

type ElectionEvents = SelectAll<BoxStream<'static, (Arc<TrackedElection>, Option<Transition>)>>;

/// All elections, shard groups and schedules that this process tracks.
#[derive(Debug)]
pub(crate) struct View {
    /// Names the process or the table that the elections belong to.
    pub(crate) title: String,
    elections: Mutex<BTreeMap<String, Arc<TrackedElection>>>,
    pub(crate) groups: groups::TrackedGroups,
    pub(crate) schedules: schedules::TrackedSchedules,
    pub(crate) locks: LockClient,
    pub(crate) discovery: discovery::Discovery,
    /// Set while none of the records that `ui` or `top` polls can be read.
    failure_of_all_reads: Mutex<Option<ReadFailure>>,
    /// A counter that is incremented with each change that must be displayed immediately.
    changed: watch::Sender<u64>,
}

impl View {
    pub(crate) fn new(title: String, locks: &LockClient) -> Arc<Self> {
        let changed = watch::Sender::new(0);
        Arc::new(Self {
            title,
            elections: Mutex::default(),
            groups: groups::TrackedGroups::new(changed.clone()),
            schedules: schedules::TrackedSchedules::new(changed.clone()),
            locks: locks.clone(),
            discovery: discovery::Discovery::default(),
            failure_of_all_reads: Mutex::default(),
            changed,
        })
    }

    /// Returns a view of this process's own elections, and a future that updates the view until all electors have
    /// stopped. Call this before the electors start, so that no term is missed.
    pub(crate) fn of_process(
        locks: &LockClient,
        electors: Vec<Elector>,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send + use<>) {
        let view = Self::new(format!("process {}", locks.owner()), locks);
        let mut events = ElectionEvents::new();
        for elector in electors {
            let election = Arc::new(TrackedElection::from_elector(&elector, locks));
            events.push(election.events(elector.transitions(), elector.status()));
            view.lock().insert(elector.name().to_owned(), election);
        }

        let updates = Arc::clone(&view).follow_events(events);
        (view, updates)
    }

    async fn follow_events(self: Arc<Self>, mut events: ElectionEvents) {
        let mut ticks = sample_interval();
        loop {
            tokio::select! {
                event = events.next() => {
                    let Some((election, transition)) = event else { return };
                    election.update(transition.as_ref());
                    self.notify();
                }
                _ = ticks.tick() => self.sample_all(),
            }
        }
    }

    /// Snapshots of all elections, sorted by name.
    pub(crate) fn elections(&self) -> Vec<ElectionSnapshot> {
        let is_table_unreadable = self.error().is_some();
        self.all_tracked().iter().map(|election| self.snapshot(election, is_table_unreadable)).collect()
    }

    pub(crate) fn election(&self, name: &str) -> Option<ElectionSnapshot> {
        self.tracked(name).map(|election| self.snapshot(&election, self.error().is_some()))
    }

    fn snapshot(&self, election: &TrackedElection, is_table_unreadable: bool) -> ElectionSnapshot {
        let mut snapshot = ElectionSnapshot::new(election, is_table_unreadable);
        snapshot.job_trouble = self.schedules.trouble(&snapshot);
        if self.groups.has_owners(&snapshot.name) {
            snapshot.apply_working_group();
        }
        snapshot
    }

    /// The terms of an election, latest first. This sends no request.
    pub(crate) fn terms(&self, name: &str) -> Vec<Term> {
        self.tracked(name).map(|election| election.terms()).unwrap_or_default()
    }

    /// Like [`terms`](Self::terms), but first reads the table if the cached terms are old. Also returns whether terms
    /// may be missing.
    pub(crate) async fn fresh_terms(&self, name: &str) -> (Vec<Term>, bool) {
        let Some((election, key)) = self.tracked_with_key(name) else { return (Vec::new(), false) };
        let (have_terms_changed, has_record_changed) = tokio::join!(
            election.cache.refresh_terms(&self.locks, &key, election.max_terms_age(), READ_TIMEOUT),
            election.read_if_in_doubt(&self.locks)
        );
        if have_terms_changed || has_record_changed {
            self.notify();
        }

        let has_gaps = election.history().has_gaps;
        (election.terms(), has_gaps)
    }

    /// Reads the record and the history of an election, for the next call of [`election`](Self::election) or
    /// [`terms`](Self::terms). The reads are cached, so calls in quick succession cost only one read.
    pub(crate) async fn refresh(self: &Arc<Self>, name: &str) {
        let Some((election, key)) = self.tracked_with_key(name) else { return };
        if let Some(schedule) = self.schedules.get(name) {
            schedule.start_read_if_due();
        }

        if let StatusSource::Table { read_lock, .. } = &election.source {
            // If the table is slow, the task keeps running after the wait, and announces its results as a change.
            let (view, read) = (Arc::clone(self), Arc::clone(&election));
            let task = tokio::spawn(async move {
                view.read_record_if_due(&read).await;
                view.read_record_for_viewer(&read).await;
                view.read_terms_if_due(&read).await;
            });
            let until_read = async {
                _ = task.await;
                drop(read_lock.lock().await);
            };
            election.cache.record_progress().wait_for_page(Patience::ONE_REQUEST, until_read).await;
            return;
        }

        let has_record_changed = election.read_if_in_doubt(&self.locks).await;
        let has_cache_changed = election.cache.refresh(&self.locks, &key, election.max_terms_age()).await;
        if has_record_changed || has_cache_changed {
            self.notify();
        }
    }

    /// Performs the reads that are due for all elections, so that their snapshots show failed terms and new leaders.
    pub(crate) async fn refresh_due(&self) {
        let refresh = |election: Arc<TrackedElection>| async move {
            if matches!(election.source, StatusSource::Table { .. }) {
                let is_lock = election.cache.record().is_some_and(|record| record::is_lock(&record));
                if election.is_active() && !is_lock {
                    self.read_terms_if_due(&election).await;
                }
            } else if election.refresh_due(&self.locks).await {
                self.notify();
            }
        };
        futures::stream::iter(self.all_tracked()).for_each_concurrent(MAX_CONCURRENT_REFRESHES, refresh).await;
    }

    /// Runs [`refresh`](Self::refresh) in a background task.
    pub(crate) fn refresh_soon(self: &Arc<Self>, name: &str) {
        let view = Arc::clone(self);
        let name = name.to_owned();
        tokio::spawn(async move { view.refresh(&name).await });
    }

    /// The latest heartbeats and lost leases of an election, oldest first.
    pub(crate) fn renewals(&self, name: &str) -> Vec<Renewal> {
        let Some(election) = self.tracked(name) else { return Vec::new() };
        let heartbeats = election.history().renewals();
        lease::with_losses(heartbeats, &election.terms(), election.lease())
    }

    /// Why the table can't be read. The lists may then be incomplete, and the records that are not polled are unknown.
    pub(crate) fn error(&self) -> Option<ReadFailure> {
        let of_reads = self.failure_of_all_reads.lock().clone();
        self.discovery.progress.failure().or(of_reads)
    }

    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// The counter behind [`changes`](Self::changes), for what is displayed beside the view.
    pub(crate) fn change_counter(&self) -> watch::Sender<u64> {
        self.changed.clone()
    }

    /// Reads whether an election's record is held. `None` if the table has no such record.
    pub(crate) async fn is_led(&self, name: &str) -> Result<Option<bool>, Error> {
        let record = self.locks.get(self.key(name)).await?;
        Ok(record.map(|record| !record.is_released()))
    }

    /// Reads an election's record, without the cache.
    pub(crate) async fn read_record(&self, name: &str) -> Result<Option<LockRecord>, ReadFailure> {
        read_once(Patience::ONE_REQUEST, self.locks.get(self.key(name))).await
    }

    /// Reads an election's record more often until the result is dropped. `None` if the election is not tracked.
    pub(crate) fn begin_operator_wait(&self, name: &str) -> Option<operator_waits::OperatorWait> {
        self.tracked(name).map(|election| election.operator_waits.begin())
    }

    pub(crate) fn key(&self, name: &str) -> Key {
        self.lock().get(name).and_then(|election| election.key.clone()).unwrap_or_else(|| Key::new(name))
    }

    fn tracked(&self, name: &str) -> Option<Arc<TrackedElection>> {
        self.lock().get(name).cloned()
    }

    /// `None` if the election is not tracked, or has no valid key with which to read it.
    fn tracked_with_key(&self, name: &str) -> Option<(Arc<TrackedElection>, Key)> {
        let election = self.tracked(name)?;
        let key = election.key.clone()?;
        Some((election, key))
    }

    fn all_tracked(&self) -> Vec<Arc<TrackedElection>> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<TrackedElection>>> {
        self.elections.lock()
    }

    fn sample_all(&self) {
        for election in self.lock().values() {
            election.update(None);
        }
    }

    fn notify(&self) {
        self.changed.send_modify(|count| *count += 1);
    }
}

fn sample_interval() -> tokio::time::Interval {
    let mut ticks = interval(SAMPLE_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
