//! The scheduled jobs of elections. They are read only while somebody looks at them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::schedule::{JobStatus, ScheduleAdmin};
use dynamo_elector::{Error, Key, LockClient};
use tokio::sync::watch;
use tokio::time::Instant;

use super::job::{JobHealth, JobView};
use super::requests::job::{JobAction, JobRequest};
use super::snapshot::ElectionSnapshot;

/// How long a reading is used: at least, and for each of its jobs. So a schedule costs about 25 reads a second at most.
const MIN_AGE: Duration = Duration::from_secs(2);
const AGE_PER_JOB: Duration = Duration::from_millis(40);
/// The same if only its summary is shown.
const LISTED_AGE: Duration = Duration::from_secs(30);
/// How many jobs in trouble a summary names.
const NAMED: usize = 3;
/// How long a response waits for the table.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// By the names of their elections.
#[derive(Debug)]
pub(crate) struct TrackedSchedules {
    all: Mutex<BTreeMap<String, Arc<TrackedSchedule>>>,
    changed: watch::Sender<u64>,
}

#[derive(Debug)]
pub(crate) struct TrackedSchedule {
    admin: ScheduleAdmin,
    latest: watch::Sender<JobsSnapshot>,
    /// When the next read may begin. It is locked during a read.
    due: Arc<tokio::sync::Mutex<Instant>>,
    changed: watch::Sender<u64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct JobsSnapshot {
    jobs: Arc<[JobStatus]>,
    /// When they were asked for.
    began: Option<Instant>,
    /// Why there is no newer reading.
    pub(crate) error: Option<String>,
}

impl TrackedSchedules {
    pub(super) fn new(changed: watch::Sender<u64>) -> Self {
        Self { all: Mutex::default(), changed }
    }

    /// These elections have a schedule.
    pub(crate) fn set(&self, locks: &LockClient, elections: impl IntoIterator<Item = (String, Key)>) {
        let mut all = self.lock();
        let new = |key| {
            let (admin, due) = (ScheduleAdmin::new(locks, key).ok()?, Arc::new(Instant::now().into()));
            Some(Arc::new(TrackedSchedule {
                admin,
                latest: watch::Sender::default(),
                due,
                changed: self.changed.clone(),
            }))
        };
        let kept = |(name, key): (String, Key)| all.get(&name).cloned().or_else(|| new(key)).map(|it| (name, it));
        *all = elections.into_iter().filter_map(kept).collect();
    }

    pub(crate) fn get(&self, election: &str) -> Option<Arc<TrackedSchedule>> {
        self.lock().get(election).cloned()
    }

    /// Reads in the background what is too old for a list of all elections.
    pub(crate) fn refresh_due(&self) {
        let is_old =
            |schedule: &&Arc<TrackedSchedule>| schedule.latest().began.is_none_or(|began| began.elapsed() > LISTED_AGE);
        self.lock().values().filter(is_old).for_each(TrackedSchedule::review);
    }

    /// The summary of an election's jobs, if one of them needs somebody.
    pub(super) fn trouble(&self, election: &ElectionSnapshot) -> Option<String> {
        let (summary, is_trouble) = self.get(&election.name)?.latest().summary(election);
        is_trouble.then_some(summary)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<TrackedSchedule>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TrackedSchedule {
    pub(crate) fn latest(&self) -> JobsSnapshot {
        self.latest.borrow().clone()
    }

    /// Reads the jobs if they are old, and waits a moment for that.
    pub(crate) async fn fresh_jobs(self: &Arc<Self>) -> JobsSnapshot {
        self.review();
        drop(tokio::time::timeout(MAX_WAIT, self.due.lock()).await);
        self.latest()
    }

    pub(super) fn review(self: &Arc<Self>) {
        let began = Instant::now();
        let Some(mut due) = Arc::clone(&self.due).try_lock_owned().ok().filter(|due| **due <= began) else { return };
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let reading = match this.admin.jobs().await {
                Ok(jobs) => JobsSnapshot { jobs: jobs.into(), began: Some(began), error: None },
                Err(error) => JobsSnapshot { error: Some(error.to_string()), ..this.latest() },
            };
            *due = Instant::now() + AGE_PER_JOB.mul_f64(reading.jobs.len() as f64).max(MIN_AGE);
            this.latest.send_replace(reading);
            // Also if the records are the same: that is how a job becomes overdue.
            this.changed.send_modify(|number| *number += 1);
        });
    }

    /// Returns when the table has the request. The next look shows it.
    pub(crate) async fn send_request(
        &self,
        action: JobAction,
        job: &str,
        by: &str,
        reason: &str,
    ) -> Result<JobRequest, Error> {
        let result = action.store(&self.admin, job, by, reason).await;
        *self.due.lock().await = Instant::now();
        result
    }
}

impl JobsSnapshot {
    pub(crate) fn is_read(&self) -> bool {
        self.began.is_some()
    }

    /// Those that need somebody first, then by name.
    pub(crate) fn jobs(&self, election: &ElectionSnapshot) -> Vec<JobView<'_>> {
        let age = self.began.map(|began| began.elapsed()).unwrap_or_default();
        let (has_no_leader, term) = (election.liveness.is_vacant(), election.fencing_token);
        let mut jobs: Vec<_> = self
            .jobs
            .iter()
            .map(|status| JobView { status, age, has_no_leader, is_retired: election.is_retired, term })
            .collect();
        jobs.sort_by_cached_key(|job| job.health());
        jobs
    }

    /// Such as `12 jobs, 2 paused: bill is failing`, and whether somebody is needed.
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
        let mut problems: Vec<_> = troubled.iter().take(NAMED).map(|job| job.problem()).collect();
        if troubled.len() > NAMED {
            problems.push(format!("and {} more", troubled.len() - NAMED));
        }
        (format!("{counts}: {}", problems.join(", ")), true)
    }
}
