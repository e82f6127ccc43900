//! Jobs with their work: as users hand them to a schedule, and those that this process has now, whether it leads or not.
//! A change is checked whole before any of it applies.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::job::{Job, ValidatedJob};
use super::job_telemetry::JobTelemetry;
use super::run::Run;
use crate::elector::Elector;
use crate::error::{Error, ErrorKind};
use crate::telemetry::WarningLimit;
use crate::work::WorkResult;

/// What a job does in each run.
#[derive(Clone)]
pub(super) struct JobHandler(pub(super) Arc<dyn Fn(Run) -> BoxFuture<'static, WorkResult> + Send + Sync>);

impl JobHandler {
    pub(super) fn new<Fut>(work: impl Fn(Run) -> Fut + Send + Sync + 'static) -> Self
    where
        Fut: Future<Output = WorkResult> + Send + 'static,
    {
        Self(Arc::new(move |run| work(run).boxed()))
    }
}

impl fmt::Debug for JobHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work").finish_non_exhaustive()
    }
}

/// One version of a schedule's jobs, such as those of a file. See [`Schedule::replace_jobs`](super::Schedule::replace_jobs).
#[derive(Debug, Clone, Default)]
#[must_use = "jobs run only as part of a schedule"]
pub struct JobSet {
    jobs: Vec<(Job, JobHandler)>,
    digest: Option<String>,
}

impl JobSet {
    /// No jobs.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a job, as [`ScheduleBuilder::job`](super::ScheduleBuilder::job).
    pub fn job<F, Fut>(mut self, job: Job, work: F) -> Self
    where
        F: Fn(Run) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = WorkResult> + Send + 'static,
    {
        self.jobs.push((job, JobHandler::new(work)));
        self
    }

    /// Sets the digest, a label of up to 128 bytes for this version of the jobs. The leader stores its digest, so a
    /// follower can [read it](super::ScheduleAdmin::summary) and notice that its own jobs differ.
    pub fn digest(mut self, digest: impl Into<String>) -> Self {
        self.digest = Some(digest.into());
        self
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter().map(|(job, _)| job)
    }

    /// Adds all these jobs, and takes their digest.
    pub(super) fn append(&mut self, other: Self) {
        self.jobs.extend(other.jobs);
        self.digest = other.digest;
    }
}

/// The bytes that the list of jobs may take in an item of 400 KB. The rest is for what operators ask for.
const MAX_NAMES: usize = 380_000;
const MAX_DIGEST: usize = 128;

/// One version of a job.
#[derive(Debug)]
pub(super) struct JobDefinition {
    pub(super) job: ValidatedJob,
    pub(super) work: JobHandler,
    pub(super) reporter: JobTelemetry,
}

#[derive(Debug, Default)]
pub(super) struct RegisteredJobs {
    pub(super) jobs: BTreeMap<String, Arc<JobDefinition>>,
    pub(super) digest: Option<String>,
    /// The bytes of all names in the schedule's record.
    size: usize,
}

#[derive(Debug)]
pub(super) struct JobRegistry {
    elector: Elector,
    current: watch::Sender<RegisteredJobs>,
    /// For the clock of a test, which waits for all jobs.
    pub(super) number: Arc<AtomicUsize>,
    outage_warnings: Arc<Mutex<WarningLimit>>,
}

impl JobRegistry {
    pub(super) fn new(elector: &Elector) -> Self {
        Self {
            elector: elector.clone(),
            current: watch::Sender::default(),
            number: Arc::default(),
            outage_warnings: Arc::default(),
        }
    }

    /// Registers a job with metrics and traces.
    pub(super) fn reporter(&self, job: &str) -> JobTelemetry {
        JobTelemetry::new(self.elector.locks(), self.elector.name(), job, Arc::clone(&self.outage_warnings))
    }

    pub(super) fn watch(&self) -> watch::Receiver<RegisteredJobs> {
        self.current.subscribe()
    }

    pub(super) fn replace(&self, JobSet { jobs, digest }: JobSet) -> Result<(), Error> {
        if digest.as_ref().is_some_and(|digest| digest.len() > MAX_DIGEST) {
            let why = format!("the digest of the jobs has more than {MAX_DIGEST} bytes: use a hash");
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        let size = check_size(jobs.iter().map(|(job, _)| stored_size(job.name())).sum())?;
        let mut checked = BTreeMap::new();
        for (job, work) in jobs {
            if checked.insert(job.name().to_owned(), (self.check(&job)?, work)).is_some() {
                let why = format!("there are two jobs called {:?}: give each job a unique name", job.name());
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
        }
        self.change(|current| {
            let removed = current.jobs.values().filter(|known| !checked.contains_key(&known.job.name));
            removed.for_each(|known| known.reporter.removed());
            let jobs = checked.into_iter().map(|(name, (job, work))| (name, self.define(current, job, work))).collect();
            Some(std::mem::replace(current, RegisteredJobs { jobs, digest, size }))
        });
        Ok(())
    }

    pub(super) fn set(&self, job: &Job, work: &JobHandler) -> Result<(), Error> {
        let job = self.check(job)?;
        let mut size = Ok(0);
        self.change(|current| {
            let more = if current.jobs.contains_key(&job.name) { 0 } else { stored_size(&job.name) };
            size = check_size(current.size + more);
            (current.size, current.digest) = (*size.as_ref().ok()?, None);
            let definition = self.define(current, job, work.clone());
            Some(current.jobs.insert(definition.job.name.clone(), definition))
        });
        size.map(drop)
    }

    pub(super) fn remove(&self, name: &str) -> bool {
        self.change(|current| {
            let removed = current.jobs.remove(name)?;
            removed.reporter.removed();
            (current.size, current.digest) = (current.size - stored_size(name), None);
            Some(removed)
        })
    }

    /// `change` returns what it has replaced, or `None` if it has changed nothing. That is dropped outside of the lock,
    /// because the destructors of users' work may call the schedule.
    fn change<T>(&self, change: impl FnOnce(&mut RegisteredJobs) -> Option<T>) -> bool {
        let mut replaced = None;
        self.current.send_if_modified(|current| {
            replaced = change(current);
            // Relaxed: no other memory depends on it.
            self.number.store(current.jobs.len(), Ordering::Relaxed);
            replaced.is_some()
        })
    }

    fn check(&self, job: &Job) -> Result<ValidatedJob, Error> {
        let (job, key) = (job.check()?, self.elector.key());
        key.check_room_for(&key.job(&job.name))?;
        Ok(job)
    }

    fn define(&self, current: &RegisteredJobs, job: ValidatedJob, work: JobHandler) -> Arc<JobDefinition> {
        let known = current.jobs.get(&job.name);
        let reporter = match known {
            Some(known) => known.reporter.clone(),
            None => self.reporter(&job.name),
        };
        if let Some(why) = job.doubt.filter(|_| known.is_none_or(|known| known.job.doubt != job.doubt)) {
            reporter.doubtful(why);
        }
        Arc::new(JobDefinition { job, work, reporter })
    }
}

fn stored_size(name: &str) -> usize {
    name.len() + r#""","#.len()
}

fn check_size(size: usize) -> Result<usize, Error> {
    if size > MAX_NAMES {
        let why =
            format!("the names of the jobs need {size} of {MAX_NAMES} bytes: shorten them, or use more elections");
        return Err(Error::new(ErrorKind::InvalidInput, why));
    }
    Ok(size)
}
