//! Reads and caches the scheduled jobs of elections. The jobs are read only while a page or `top` displays them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::schedule::JobStatus;
use dynamo_elector::{Error, Key, LockClient};
use tokio::sync::watch;
use tokio::time::Instant;

use super::job::{JobHealth, JobView};
use super::requests::ScheduleTarget;
use super::requests::job::{JobAction, JobRequest};
use super::snapshot::ElectionSnapshot;

/// The shortest delay between two reads of a schedule.
const MIN_READ_DELAY: Duration = Duration::from_secs(2);
/// The delay between reads grows by this much per job, so that a schedule costs at most about 25 reads a second.
const READ_DELAY_PER_JOB: Duration = Duration::from_millis(40);
/// How long the cached jobs are used if only their summary is displayed.
const MAX_SUMMARY_AGE: Duration = Duration::from_secs(30);
/// How many troubled jobs a summary lists by name.
const MAX_NAMED_JOBS: usize = 3;
/// How long an HTTP response may be delayed by a read of the jobs.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct TrackedSchedules {
    by_election: Mutex<BTreeMap<String, Arc<TrackedSchedule>>>,
    changed: watch::Sender<u64>,
}

#[derive(Debug)]
pub(crate) struct TrackedSchedule {
    target: ScheduleTarget,
    latest: watch::Sender<JobsSnapshot>,
    /// The earliest time of the next read. This mutex is held during a read.
    next_read: Arc<tokio::sync::Mutex<Instant>>,
    changed: watch::Sender<u64>,
}

/// The jobs of one schedule, from the last successful read.
#[derive(Debug, Clone, Default)]
pub(crate) struct JobsSnapshot {
    jobs: Arc<[JobStatus]>,
    /// When the read of `jobs` began. `None` until a read has succeeded.
    read_at: Option<Instant>,
    /// Why the latest read failed.
    pub(crate) error: Option<String>,
}

impl TrackedSchedules {
    pub(super) fn new(changed: watch::Sender<u64>) -> Self {
        Self { by_election: Mutex::default(), changed }
    }

    /// Tracks the schedules of exactly these elections. A schedule that is already tracked keeps its cached jobs.
    pub(crate) fn set(&self, locks: &LockClient, elections: impl IntoIterator<Item = (String, Key)>) {
        let mut tracked = self.lock();
        let known = std::mem::take(&mut *tracked);
        for (name, key) in elections {
            if let Some(schedule) = known.get(&name) {
                tracked.insert(name, Arc::clone(schedule));
            } else if let Ok(target) = ScheduleTarget::new(locks, key) {
                tracked.insert(name, Arc::new(TrackedSchedule::new(target, self.changed.clone())));
            }
        }
    }

    pub(crate) fn get(&self, election: &str) -> Option<Arc<TrackedSchedule>> {
        self.lock().get(election).cloned()
    }

    /// Starts a background read of each schedule whose summary is too old for the list of all elections.
    pub(crate) fn refresh_due(&self) {
        for schedule in self.lock().values() {
            if schedule.latest().read_at.is_none_or(|at| at.elapsed() > MAX_SUMMARY_AGE) {
                schedule.start_read_if_due();
            }
        }
    }

    /// The summary of an election's jobs. `None` unless a job needs an operator's attention.
    pub(super) fn trouble(&self, election: &ElectionSnapshot) -> Option<String> {
        let (summary, is_trouble) = self.get(&election.name)?.latest().summary(election);
        if is_trouble { Some(summary) } else { None }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<TrackedSchedule>>> {
        self.by_election.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TrackedSchedule {
    fn new(target: ScheduleTarget, changed: watch::Sender<u64>) -> Self {
        let next_read = Arc::new(tokio::sync::Mutex::new(Instant::now()));
        Self { target, latest: watch::Sender::default(), next_read, changed }
    }

    pub(crate) fn latest(&self) -> JobsSnapshot {
        self.latest.borrow().clone()
    }

    /// Reads the jobs if the cache is old. If the read takes longer than [`READ_TIMEOUT`], returns the cached jobs.
    pub(crate) async fn fresh_jobs(self: &Arc<Self>) -> JobsSnapshot {
        self.start_read_if_due();
        // The mutex becomes free when the read has ended.
        drop(tokio::time::timeout(READ_TIMEOUT, self.next_read.lock()).await);
        self.latest()
    }

    pub(super) fn start_read_if_due(self: &Arc<Self>) {
        let now = Instant::now();
        let Ok(mut next_read) = Arc::clone(&self.next_read).try_lock_owned() else { return };
        if *next_read > now {
            return;
        }

        let this = Arc::clone(self);
        tokio::spawn(async move {
            let snapshot = match this.target.admin.jobs().await {
                Ok(jobs) => JobsSnapshot { jobs: jobs.into(), read_at: Some(now), error: None },
                Err(error) => JobsSnapshot { error: Some(error.to_string()), ..this.latest() },
            };
            let delay = READ_DELAY_PER_JOB.mul_f64(snapshot.jobs.len() as f64).max(MIN_READ_DELAY);
            *next_read = Instant::now() + delay;
            this.latest.send_replace(snapshot);
            // Notify even if no record has changed, because an unchanged record is what makes a job overdue.
            this.changed.send_modify(|count| *count += 1);
        });
    }

    /// Writes an operator's request to the table, and expires the cache so that the next read shows the request.
    pub(crate) async fn send_request(
        &self,
        action: JobAction,
        job: &str,
        by: &str,
        reason: &str,
    ) -> Result<JobRequest, Error> {
        let result = action.store(&self.target, job, by, reason).await;
        *self.next_read.lock().await = Instant::now();
        result
    }
}

impl JobsSnapshot {
    pub(crate) fn is_read(&self) -> bool {
        self.read_at.is_some()
    }

    /// The jobs, sorted by urgency and then by name.
    pub(crate) fn jobs(&self, election: &ElectionSnapshot) -> Vec<JobView<'_>> {
        let age = self.read_at.map(|at| at.elapsed()).unwrap_or_default();
        let to_view = |status| JobView {
            status,
            age,
            has_no_leader: election.liveness.is_vacant(),
            is_retired: election.is_retired,
            election_paused_ago: election.paused_ago,
            term: election.fencing_token,
        };

        let mut jobs: Vec<_> = self.jobs.iter().map(to_view).collect();
        jobs.sort_by_cached_key(|job| job.health());
        jobs
    }

    /// Returns a summary such as `12 jobs, 2 paused: bill is failing`, and whether an operator's attention is needed.
    pub(crate) fn summary(&self, election: &ElectionSnapshot) -> (String, bool) {
        if let Some(error) = &self.error {
            return (format!("The jobs can't be read: {error}"), true);
        }
        if !self.is_read() {
            return ("Reading the jobs".to_owned(), false);
        }

        let jobs = self.jobs(election);
        let present = self.jobs.iter().filter(|job| !job.is_removed).count();
        let paused = jobs.iter().filter(|job| job.health() == JobHealth::Paused).count();
        let mut counts = format!("{present} job{}", if present == 1 { "" } else { "s" });
        if paused > 0 {
            counts = format!("{counts}, {paused} paused");
        }

        let troubled: Vec<_> = jobs.into_iter().filter(|job| job.health().is_trouble()).collect();
        if troubled.is_empty() {
            return (counts, false);
        }
        let mut problems: Vec<_> = troubled.iter().take(MAX_NAMED_JOBS).map(|job| job.problem()).collect();
        if troubled.len() > MAX_NAMED_JOBS {
            problems.push(format!("and {} more", troubled.len() - MAX_NAMED_JOBS));
        }
        (format!("{counts}: {}", problems.join(", ")), true)
    }
}
