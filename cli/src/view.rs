//! What people see of elections. The web pages and `top` show the same.
//!
//! | question | answered by |
//! | --- | --- |
//! | Which elections are there? | [`table`], or the process that takes part in them |
//! | When are their records read? | [`table_reads`], [`read_schedule`] |
//! | Does the leader live? | [`liveness`] |
//! | Who leads, and what is wrong? | [`snapshot`], [`problem`], [`failed_terms`], [`headline`] |
//! | What has just changed? | [`leader_changes`] |
//! | How was it before? | [`terms`], [`observed_history`], [`polled_term`], [`read_cache`] |
//! | Who owns which shard? | [`groups`] |
//! | What do scheduled jobs do? | [`schedules`], [`job`] |
//! | Is this name a group or a semaphore? | [`non_election_names`] |
//! | What becomes of an operator's request? | [`requests`] |

pub(crate) mod failed_terms;
pub(crate) mod groups;
mod headline;
pub(crate) mod job;
pub(crate) mod leader_changes;
mod lease;
pub(crate) mod liveness;
pub(crate) mod non_election_names;
mod observed_history;
mod polled_term;
pub(crate) mod problem;
mod process_title;
mod read_cache;
mod read_schedule;
pub(crate) mod record;
pub(crate) mod requests;
pub(crate) mod scan;
pub(crate) mod schedules;
mod snapshot;
mod table;
mod table_reads;
pub(crate) mod terms;
#[cfg(test)]
mod tests;
mod tracked_election;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::{Elector, Error, Key, LockClient, Transition};
use futures::StreamExt;
use futures::stream::{BoxStream, SelectAll};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

pub(crate) use headline::headline;
pub(crate) use lease::{RemainingLease, Renewal};
use read_cache::{MAX_WAIT, TERMS_AGE};
pub(crate) use requests::{ElectionChange, ElectionRequest, TrackRequestError, TrackedRequest, default_operator_name};
use requests::{RequestSubject, RequestTracker};
pub(crate) use snapshot::{ElectionSnapshot, ElectionState};
pub(crate) use table::{TableOptions, TableView};
pub(crate) use terms::{Term, TermEnd};
use tracked_election::{StatusSource, TrackedElection};

/// How often leases are looked at. Shorter than the shortest heartbeat, so that none is missed. Costs no request.
const SAMPLE_PERIOD: Duration = Duration::from_millis(500);
/// How many elections are reviewed at a time.
const REVIEWS: usize = 32;

type ElectionEvents = SelectAll<BoxStream<'static, (Arc<TrackedElection>, Option<Transition>)>>;

/// All elections that this process follows.
#[derive(Debug)]
pub(crate) struct View {
    /// What they belong to: a process, or a table.
    pub(crate) title: String,
    elections: Mutex<BTreeMap<String, Arc<TrackedElection>>>,
    pub(crate) groups: groups::TrackedGroups,
    pub(crate) schedules: schedules::TrackedSchedules,
    pub(crate) locks: LockClient,
    pub(crate) requests: RequestTracker,
    /// Why the table could not be listed.
    error: Mutex<Option<String>>,
    /// How many read units the last scan of the table has consumed, and the time until the next one.
    scans: Mutex<Option<(f64, Duration)>>,
    /// Rises with each change that people should see at once.
    changed: watch::Sender<u64>,
}

impl View {
    pub(crate) fn new(title: String, locks: &LockClient) -> Arc<Self> {
        let (elections, error) = (Mutex::default(), Mutex::default());
        let (locks, changed) = (locks.clone(), watch::Sender::new(0));
        let requests = RequestTracker::new(changed.clone());
        let groups = groups::TrackedGroups::new(changed.clone());
        let schedules = schedules::TrackedSchedules::new(changed.clone());
        Arc::new(Self { title, elections, groups, schedules, locks, requests, error, scans: Mutex::default(), changed })
    }

    /// The elections that this process takes part in. The future follows them until they have stopped. Call this before
    /// they start, so that no term is missing.
    pub(crate) fn of_process(
        locks: &LockClient,
        electors: Vec<Elector>,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send + use<>) {
        let view = Self::new(format!("process {}", locks.owner()), locks);
        let mut events = ElectionEvents::new();
        for elector in electors {
            let followed = Arc::new(TrackedElection::of_elector(&elector, locks));
            events.push(followed.events(elector.transitions(), elector.status()));
            view.lock().insert(elector.name().to_owned(), followed);
        }
        let follower = Arc::clone(&view);
        (view, async move {
            let mut samples = samples();
            loop {
                tokio::select! {
                    event = events.next() => match event {
                        Some((election, event)) => follower.note(&election, event.as_ref()),
                        None => return,
                    },
                    _ = samples.tick() => follower.sample(),
                }
            }
        })
    }

    /// Sorted by name.
    pub(crate) fn elections(&self) -> Vec<ElectionSnapshot> {
        let elections: Vec<_> = self.lock().values().cloned().collect();
        elections.iter().map(|election| self.snapshot(election)).collect()
    }

    pub(crate) fn election(&self, name: &str) -> Option<ElectionSnapshot> {
        let election = self.lock().get(name).cloned();
        election.map(|election| self.snapshot(&election))
    }

    fn snapshot(&self, election: &TrackedElection) -> ElectionSnapshot {
        let mut snapshot = ElectionSnapshot::new(election);
        snapshot.job_trouble = self.schedules.trouble(&snapshot);
        snapshot
    }

    /// The terms of an election, latest first. This is the only source of the history that people see.
    pub(crate) fn terms(&self, name: &str) -> Vec<Term> {
        let election = self.lock().get(name).cloned();
        election.map(|election| election.terms()).unwrap_or_default()
    }

    /// The same, and whether some may be missing. Waits for the table if its terms are old.
    pub(crate) async fn fresh_terms(&self, name: &str) -> (Vec<Term>, bool) {
        let Some((election, key)) = self.readable(name) else { return (Vec::new(), false) };
        let (terms, record) = tokio::join!(
            election.recorded.read_terms(&self.locks, &key, TERMS_AGE, MAX_WAIT),
            election.resolve(&self.locks)
        );
        if terms || record {
            self.notify();
        }
        let has_gaps = election.memory().has_gaps;
        (election.terms(), has_gaps)
    }

    /// Reads what the status of an election lacks, for the next [`snapshot`](Self::election) and [`terms`](Self::terms).
    /// Requests that follow each other cost one read.
    pub(crate) async fn refresh(self: &Arc<Self>, name: &str) {
        let Some((election, key)) = self.readable(name) else { return };
        self.schedules.get(name).inspect(schedules::TrackedSchedule::review);
        if matches!(election.source, StatusSource::Table { .. }) {
            let view = Arc::clone(self);
            let reads = tokio::spawn(async move {
                view.read_record_if_due(&election).await;
                view.read_terms_if_due(&election).await;
            });
            // The reads go on if the table is slow, and announce their results as a change.
            _ = tokio::time::timeout(MAX_WAIT, reads).await;
            return;
        }

        let is_resolved = election.resolve(&self.locks).await;
        if election.recorded.read(&self.locks, &key).await || is_resolved {
            self.notify();
        }
    }

    /// Reads what is due of all elections, so that their snapshots show failed terms and new leaders.
    pub(crate) async fn refresh_due(&self) {
        let elections: Vec<_> = self.lock().values().cloned().collect();
        let review = |election: Arc<TrackedElection>| async move {
            if matches!(election.source, StatusSource::Table { .. }) {
                let is_lock = election.recorded.record().is_some_and(|record| record::is_lock(&record));
                if election.is_active() && !is_lock {
                    self.read_terms_if_due(&election).await;
                }
            } else if election.review(&self.locks).await {
                self.notify();
            }
        };
        futures::stream::iter(elections).for_each_concurrent(REVIEWS, review).await;
    }

    /// [`refresh`](Self::refresh) in the background.
    pub(crate) fn refresh_soon(self: &Arc<Self>, name: &str) {
        let (view, name) = (Arc::clone(self), name.to_owned());
        tokio::spawn(async move { view.refresh(&name).await });
    }

    /// `None` for keys that no election can have.
    fn readable(&self, name: &str) -> Option<(Arc<TrackedElection>, Key)> {
        let election = self.lock().get(name).cloned()?;
        let key = election.key.clone()?;
        Some((election, key))
    }

    /// The latest heartbeats of an election, oldest first.
    pub(crate) fn renewals(&self, name: &str) -> Vec<Renewal> {
        let election = self.lock().get(name).cloned();
        election.map(|election| election.memory().renewals()).unwrap_or_default()
    }

    /// Why the list of elections may be old.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What the search for new names costs. `None` if the table is not scanned.
    pub(crate) fn scan_text(&self) -> Option<String> {
        let (units, pause) = (*self.scans.lock().unwrap_or_else(PoisonError::into_inner))?;
        let (a_day, pause) = (units * 86_400.0 / pause.as_secs_f64(), crate::output::format_duration(pause));
        Some(format!(
            "New names and free locks are checked by a table scan every {pause} ({a_day:.0} read units per day)."
        ))
    }

    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Reads whether a process leads an election of the table. `None` if none ever has.
    pub(crate) async fn is_led(&self, name: &str) -> Result<Option<bool>, Error> {
        Ok(self.locks.get(self.key(name)).await?.map(|record| !record.is_released()))
    }

    fn key(&self, name: &str) -> Key {
        self.lock().get(name).and_then(|election| election.key.clone()).unwrap_or_else(|| Key::new(name))
    }

    /// Instructs an election of the table, also one that is not followed here. Returns before that is over.
    pub(crate) fn instruct(&self, name: &str, order: ElectionRequest) -> Result<TrackedRequest, TrackRequestError> {
        let subject = RequestSubject::Election(order.clone());
        self.requests.follow(name, subject, |wait| order.carry_out(self.locks.clone(), self.key(name), wait))
    }

    /// The requests for an election that people should know of, latest first.
    pub(crate) fn recent_requests(&self, name: &str) -> Vec<TrackedRequest> {
        self.requests.recent(name, |subject| matches!(subject, RequestSubject::Election(_)))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<TrackedElection>>> {
        self.elections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, election: &TrackedElection, transition: Option<&Transition>) {
        election.note(transition);
        self.notify();
    }

    fn sample(&self) {
        for election in self.lock().values() {
            election.note(None);
        }
    }

    fn notify(&self) {
        self.changed.send_modify(|number| *number += 1);
    }
}

fn samples() -> tokio::time::Interval {
    let mut samples = interval(SAMPLE_PERIOD);
    samples.set_missed_tick_behavior(MissedTickBehavior::Delay);
    samples
}
