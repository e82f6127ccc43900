//! Reads and caches the scheduled jobs of elections. The jobs are read only while a page or `top` displays them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::schedule::JobStatus;
use dynamo_elector::{ErrorKind, Key, LockClient};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::job::{JobHealth, JobView};
use super::latest_term::LatestTerm;
use super::liveness::Liveness;
use super::read_progress::{Patience, ReadFailure, ReadProgress, read_once};
use super::schedule_target::ScheduleTarget;
use super::snapshot::ElectionSnapshot;

/// The shortest delay between two reads of a schedule.
const MIN_READ_DELAY: Duration = Duration::from_secs(2);
/// The delay between reads grows by this much per job, so that a schedule costs at most about 25 reads a second.
const READ_DELAY_PER_JOB: Duration = Duration::from_millis(40);
/// The bounds of how long the cached jobs are used if only their summary is displayed.
const MIN_SUMMARY_AGE: Duration = Duration::from_secs(5);
const MAX_SUMMARY_AGE: Duration = Duration::from_secs(30);
/// How many reads per second all summaries together may spend on being younger than [`MAX_SUMMARY_AGE`].
const EXTRA_SUMMARY_READS: f64 = 0.4;
/// How many troubled jobs a summary lists by name.
const MAX_NAMED_JOBS: usize = 3;
/// The time after which a read of the jobs is overdue grows by this much per job.
const READ_TIME_PER_JOB: Duration = Duration::from_millis(10);
/// How many jobs the library reads at the same time.
const JOBS_PER_ROUND: usize = 16;
/// A read of the jobs gets the time for at least this many rounds.
const MIN_ROUNDS: u32 = 4;
/// How long a page waits for the jobs if it has no recent read to show.
const FIRST_LOOK: Patience = Patience::for_requests(3);

#[derive(Debug)]
pub(crate) struct TrackedSchedules {
    by_election: Mutex<BTreeMap<String, Arc<TrackedSchedule>>>,
    changed: watch::Sender<u64>,
}

#[derive(Debug)]
pub(crate) struct TrackedSchedule {
    pub(crate) target: ScheduleTarget,
    latest: watch::Sender<JobsSnapshot>,
    progress: ReadProgress,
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
    /// Why the jobs can't be read now.
    pub(crate) error: Option<ReadFailure>,
}

impl TrackedSchedules {
    pub(super) fn new(changed: watch::Sender<u64>) -> Self {
        Self { by_election: Mutex::default(), changed }
    }

    /// Tracks the schedules of exactly these elections. A schedule that is already tracked keeps its cached jobs.
    pub(crate) fn set(&self, locks: &LockClient, elections: impl IntoIterator<Item = (String, Key)>) {
        let elections: BTreeMap<_, _> = elections.into_iter().collect();
        self.by_election.lock().retain(|name, _| elections.contains_key(name));
        self.add(locks, elections);
    }

    /// Tracks the schedules of these elections too.
    pub(super) fn add(&self, locks: &LockClient, elections: impl IntoIterator<Item = (String, Key)>) {
        let mut tracked = self.by_election.lock();
        for (name, key) in elections {
            if let Ok(target) = ScheduleTarget::new(locks, key) {
                tracked.entry(name).or_insert_with(|| Arc::new(TrackedSchedule::new(target, self.changed.clone())));
            }
        }
    }

    pub(crate) fn get(&self, election: &str) -> Option<Arc<TrackedSchedule>> {
        self.by_election.lock().get(election).cloned()
    }

    /// Starts a background read of each schedule whose summary is too old for the list of all elections.
    pub(crate) fn refresh_due(&self) {
        let schedules = self.by_election.lock();
        // A schedule has one record per job, and one that lists the jobs.
        let records = schedules.values().map(|schedule| schedule.latest.borrow().jobs.len() + 1).sum();
        let max_age = max_summary_age(records);

        for schedule in schedules.values() {
            let latest = schedule.latest();
            if latest.error.is_some() || latest.read_at.is_none_or(|at| at.elapsed() > max_age) {
                schedule.start_read_if_due();
            }
        }
    }

    /// Like [`TrackedSchedule::fresh_jobs`], for each schedule that has no recent read.
    pub(crate) async fn wait_for_unread(&self) {
        let unread: Vec<_> =
            self.by_election.lock().values().filter(|schedule| !schedule.latest().is_read()).cloned().collect();
        futures::future::join_all(unread.iter().map(TrackedSchedule::fresh_jobs)).await;
    }

    /// The [age](ReadProgress::age) of the jobs of each election whose name is wanted.
    pub(super) fn ages(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Option<Duration>> {
        let schedules = self.by_election.lock();
        let wanted = schedules.iter().filter(|(name, _)| is_wanted(name));
        wanted.map(|(_, schedule)| schedule.progress.age(schedule.latest().read_at)).collect()
    }

    /// The summary of an election's jobs. `None` unless a job needs an operator's attention.
    pub(super) fn trouble(&self, election: &ElectionSnapshot) -> Option<String> {
        let (summary, is_trouble) = self.get(&election.name)?.latest().summary(election);
        if is_trouble { Some(summary) } else { None }
    }
}

/// How long the summaries are used if all schedules together have this many records.
fn max_summary_age(records: usize) -> Duration {
    let reads_per_record = 1.0 / MAX_SUMMARY_AGE.as_secs_f64() + EXTRA_SUMMARY_READS / records.max(1) as f64;
    Duration::from_secs_f64(1.0 / reads_per_record).max(MIN_SUMMARY_AGE)
}

impl TrackedSchedule {
    fn new(target: ScheduleTarget, changed: watch::Sender<u64>) -> Self {
        let next_read = Arc::new(tokio::sync::Mutex::new(Instant::now()));
        Self { target, latest: watch::Sender::default(), progress: ReadProgress::default(), next_read, changed }
    }

    pub(crate) fn latest(&self) -> JobsSnapshot {
        let error = self.progress.failure();
        JobsSnapshot { error, ..self.latest.borrow().clone() }
    }

    /// Reads the jobs if the cache is old. If the read takes long, returns the cached jobs.
    pub(crate) async fn fresh_jobs(self: &Arc<Self>) -> JobsSnapshot {
        self.start_read_if_due();
        let patience = if self.latest().is_read() { Patience::ONE_REQUEST } else { FIRST_LOOK };
        // The mutex becomes free when the read has ended.
        self.progress.wait_for_page(patience, self.next_read.lock()).await;
        self.latest()
    }

    /// Reads one job, without the cache.
    pub(crate) async fn read_job(&self, job: &str) -> Result<Option<JobStatus>, ReadFailure> {
        // The list of the jobs comes first, and then the record of this job.
        read_once(Patience::for_requests(2), self.target.admin.job(job)).await
    }

    pub(super) fn start_read_if_due(self: &Arc<Self>) {
        let now = Instant::now();
        let Ok(mut next_read) = Arc::clone(&self.next_read).try_lock_owned() else { return };
        if *next_read > now {
            return;
        }

        let this = Arc::clone(self);
        tokio::spawn(async move {
            let in_flight = this.progress.begin(this.latest().patience());
            match this.target.admin.jobs().await {
                Ok(jobs) => {
                    this.latest.send_replace(JobsSnapshot { jobs: jobs.into(), read_at: Some(now), error: None });
                    in_flight.end(None);
                    *next_read = Instant::now() + this.latest().read_delay();
                }
                Err(error) => {
                    in_flight.end(Some(ReadFailure::from(&error)));
                    // A throttled read may have consumed much capacity. Other errors usually end it at the first record.
                    let is_throttled = error.kind() == ErrorKind::Throttled;
                    *next_read =
                        Instant::now() + if is_throttled { this.latest().read_delay() } else { MIN_READ_DELAY };
                }
            }
            // Notify even if no record has changed, because an unchanged record is what makes a job overdue.
            this.changed.send_modify(|count| *count += 1);
        });
    }

    /// Lets the next read begin immediately, so that it shows a write of this process.
    pub(crate) async fn expire(&self) {
        *self.next_read.lock().await = Instant::now();
    }
}

impl JobsSnapshot {
    /// Whether there is a recent read. There is none after a time in which nobody has looked at the jobs.
    pub(crate) fn is_read(&self) -> bool {
        let max_age = MAX_SUMMARY_AGE.max(self.read_delay()) + 2 * self.patience().least;
        self.read_at.is_some_and(|at| at.elapsed() < max_age)
    }

    fn read_delay(&self) -> Duration {
        READ_DELAY_PER_JOB.mul_f64(self.jobs.len() as f64).max(MIN_READ_DELAY)
    }

    fn patience(&self) -> Patience {
        // The list of the jobs comes first. Before the first read, their number is unknown.
        let rounds = u32::try_from(self.jobs.len().div_ceil(JOBS_PER_ROUND)).unwrap_or(u32::MAX).max(MIN_ROUNDS);
        Patience::for_requests(rounds.saturating_add(1)).extended_by(READ_TIME_PER_JOB.mul_f64(self.jobs.len() as f64))
    }

    /// The jobs, sorted by urgency and then by name.
    pub(crate) fn jobs(&self, election: &ElectionSnapshot) -> Vec<JobView<'_>> {
        let age = self.read_at.map(|at| at.elapsed()).unwrap_or_default();
        let is_unknown = self.error.is_some() || !self.is_read();
        let to_view = |status| JobView {
            status,
            is_unknown,
            age,
            has_no_leader: election.liveness.is_vacant(),
            is_leader_unknown: election.liveness == Liveness::Unknown,
            is_retired: election.is_retired,
            election_paused_ago: election.paused_ago,
            latest_term: LatestTerm::new(election.fencing_token, election.liveness),
        };

        let mut jobs: Vec<_> = self.jobs.iter().map(to_view).collect();
        jobs.sort_by_cached_key(|job| job.health());
        jobs
    }

    /// Returns a summary such as `12 jobs, 2 paused: bill is failing`, and whether an operator's attention is needed.
    pub(crate) fn summary(&self, election: &ElectionSnapshot) -> (String, bool) {
        if let Some(error) = &self.error {
            return (format!("The jobs can't be read, so their state is unknown: {error}"), true);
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
        let retrying = jobs.iter().filter(|job| job.health() == JobHealth::Healthy && job.waits_for_retry()).count();
        if retrying > 0 {
            counts = format!("{counts}, {retrying} retrying");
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summaries_cost_at_most_one_extra_read_in_two_seconds() {
        for records in [2, 6, 21, 101, 10_000] {
            let reads_per_second = |period: Duration| records as f64 / period.as_secs_f64();
            let extra = reads_per_second(max_summary_age(records)) - reads_per_second(MAX_SUMMARY_AGE);
            assert!((0.0..0.5).contains(&extra), "{extra} reads per second for {records} records");
        }
    }
}
