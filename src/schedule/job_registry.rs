//! The jobs that this process would run as leader, each with its handler. Users change them with a [`JobSet`], or one
//! job at a time. A change is validated completely before any part of it is applied.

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

/// The job label of metrics and log lines that concern the whole schedule. It is not a valid name for a job.
pub(super) const ALL_JOBS: &str = "*";

/// The user's function that is called for each run of a job.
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

/// One version of a schedule's jobs, such as the jobs of a configuration file. See
/// [`Schedule::replace_jobs`](super::Schedule::replace_jobs).
#[derive(Debug, Clone, Default)]
#[must_use = "jobs run only as part of a schedule"]
pub struct JobSet {
    jobs: Vec<(Job, JobHandler)>,
    digest: Option<String>,
}

impl JobSet {
    /// Creates a set without jobs.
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
    #[doc(hidden)]
    pub fn digest(mut self, digest: impl Into<String>) -> Self {
        self.digest = Some(digest.into());
        self
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter().map(|(job, _)| job)
    }

    /// Adds all jobs of `other`, and replaces this set's digest (the label of the jobs' version) with that of `other`,
    /// even if `other` has none.
    pub(super) fn append(&mut self, other: Self) {
        self.jobs.extend(other.jobs);
        self.digest = other.digest;
    }
}

/// The job names may take this many bytes of the control record, a DynamoDB item of at most 400 KB. The rest is
/// reserved for operators' requests.
const MAX_NAMES_BYTES: usize = 380_000;
const MAX_DIGEST_BYTES: usize = 128;

/// One version of a job. Each change of the job creates a new definition.
#[derive(Debug)]
pub(super) struct JobDefinition {
    pub(super) job: ValidatedJob,
    pub(super) handler: JobHandler,
    pub(super) telemetry: JobTelemetry,
}

/// The content of a [`JobRegistry`] at one moment.
#[derive(Debug, Default)]
pub(super) struct RegisteredJobs {
    pub(super) jobs: BTreeMap<String, Arc<JobDefinition>>,
    pub(super) digest: Option<String>,
    /// The number of bytes that all job names take in the control record.
    names_size: usize,
}

/// Holds the jobs of a schedule, and notifies the scheduler when they change.
#[derive(Debug)]
pub(super) struct JobRegistry {
    elector: Elector,
    registered: watch::Sender<RegisteredJobs>,
    /// The number of jobs. A test clock needs this number, because it advances only when all jobs are idle.
    pub(super) job_count: Arc<AtomicUsize>,
    outage_warnings: Arc<Mutex<WarningLimit>>,
}

impl JobRegistry {
    pub(super) fn new(elector: &Elector) -> Self {
        Self {
            elector: elector.clone(),
            registered: watch::Sender::default(),
            job_count: Arc::default(),
            outage_warnings: Arc::default(),
        }
    }

    /// Registers a job with the telemetry thread.
    pub(super) fn new_telemetry(&self, job: &str) -> JobTelemetry {
        JobTelemetry::new(self.elector.locks(), self.elector.name(), job, Arc::clone(&self.outage_warnings))
    }

    pub(super) fn watch(&self) -> watch::Receiver<RegisteredJobs> {
        self.registered.subscribe()
    }

    /// Replaces all jobs.
    pub(super) fn replace(&self, JobSet { jobs, digest }: JobSet) -> Result<(), Error> {
        if digest.as_ref().is_some_and(|digest| digest.len() > MAX_DIGEST_BYTES) {
            let why = format!("the digest of the jobs has more than {MAX_DIGEST_BYTES} bytes: use a hash");
            return Err(Error::new(ErrorKind::InvalidInput, why));
        }
        let names_size = jobs.iter().map(|(job, _)| stored_size(job.name())).sum();
        check_names_size(names_size)?;

        let mut new_jobs = BTreeMap::new();
        for (job, handler) in jobs {
            let validated = self.validate(&job)?;
            let is_duplicate = new_jobs.insert(job.name().to_owned(), (validated, handler)).is_some();
            if is_duplicate {
                let why = format!("there are two jobs called {:?}: give each job a unique name", job.name());
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
        }

        self.modify(|registered| {
            for old in registered.jobs.values().filter(|old| !new_jobs.contains_key(&old.job.name)) {
                old.telemetry.job_removed();
            }

            let mut jobs = BTreeMap::new();
            for (name, (job, handler)) in new_jobs {
                jobs.insert(name, self.new_definition(registered, job, handler));
            }
            Some(std::mem::replace(registered, RegisteredJobs { jobs, digest, names_size }))
        });
        Ok(())
    }

    /// Adds a job, or replaces the job with the same name.
    pub(super) fn set(&self, job: &Job, handler: &JobHandler) -> Result<(), Error> {
        let job = self.validate(job)?;

        let mut result = Ok(());
        self.modify(|registered| {
            let mut names_size = registered.names_size;
            if !registered.jobs.contains_key(&job.name) {
                names_size += stored_size(&job.name);
            }
            result = check_names_size(names_size);
            if result.is_err() {
                return None;
            }

            registered.names_size = names_size;
            registered.digest = None;
            let definition = self.new_definition(registered, job, handler.clone());
            Some(registered.jobs.insert(definition.job.name.clone(), definition))
        });
        result
    }

    /// Removes a job. Returns `false` if there is no such job.
    pub(super) fn remove(&self, name: &str) -> bool {
        self.modify(|registered| {
            let removed = registered.jobs.remove(name)?;
            removed.telemetry.job_removed();
            registered.names_size -= stored_size(name);
            registered.digest = None;
            Some(removed)
        })
    }

    /// Calls `change` under the lock of the channel, and returns whether the jobs have changed.
    ///
    /// `change` returns the values that it has replaced, or `None` if it has changed nothing. Those values are dropped
    /// after the lock is released, because the destructor of a user's handler may call the schedule.
    fn modify<T>(&self, change: impl FnOnce(&mut RegisteredJobs) -> Option<T>) -> bool {
        let mut replaced = None;
        self.registered.send_if_modified(|registered| {
            replaced = change(registered);
            // `Relaxed` is enough, because no other memory depends on the count.
            self.job_count.store(registered.jobs.len(), Ordering::Relaxed);
            replaced.is_some()
        })
    }

    /// Validates the job's settings, and the length of its record's key.
    fn validate(&self, job: &Job) -> Result<ValidatedJob, Error> {
        let job = job.to_validated()?;
        let key = self.elector.key();
        key.check_room_for(&key.job(&job.name))?;
        Ok(job)
    }

    /// Creates the next version of a job. It keeps the telemetry of the registered job with the same name.
    fn new_definition(
        &self,
        registered: &RegisteredJobs,
        job: ValidatedJob,
        handler: JobHandler,
    ) -> Arc<JobDefinition> {
        let previous = registered.jobs.get(&job.name);
        let telemetry = match previous {
            Some(previous) => previous.telemetry.clone(),
            None => self.new_telemetry(&job.name),
        };

        let has_warned = previous.is_some_and(|previous| previous.job.warning == job.warning);
        if !has_warned && let Some(warning) = job.warning {
            telemetry.ambiguous_expression(warning);
        }
        Arc::new(JobDefinition { job, handler, telemetry })
    }
}

/// The bytes that a name takes in a JSON array, including two quotes and a comma.
fn stored_size(name: &str) -> usize {
    name.len() + r#""","#.len()
}

fn check_names_size(size: usize) -> Result<(), Error> {
    if size > MAX_NAMES_BYTES {
        let why = format!(
            "the names of the jobs need {size} of {MAX_NAMES_BYTES} bytes: shorten them, or use more elections"
        );
        return Err(Error::new(ErrorKind::InvalidInput, why));
    }
    Ok(())
}
