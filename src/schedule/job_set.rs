//! Jobs with their work, as users hand them to a schedule.

use std::fmt;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::job::Job;
use super::run::Run;
use crate::elector::WorkResult;

/// What a job does in each run.
#[derive(Clone)]
pub(super) struct Work(pub(super) Arc<dyn Fn(Run) -> BoxFuture<'static, WorkResult> + Send + Sync>);

impl Work {
    pub(super) fn new<Fut>(work: impl Fn(Run) -> Fut + Send + Sync + 'static) -> Self
    where
        Fut: Future<Output = WorkResult> + Send + 'static,
    {
        Self(Arc::new(move |run| work(run).boxed()))
    }
}

impl fmt::Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work").finish_non_exhaustive()
    }
}

/// One version of a schedule's jobs, such as those of a file. See [`Schedule::replace_jobs`](super::Schedule::replace_jobs).
#[derive(Debug, Clone, Default)]
#[must_use = "jobs run only as part of a schedule"]
pub struct JobSet {
    pub(super) jobs: Vec<(Job, Work)>,
    pub(super) digest: Option<String>,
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
        self.jobs.push((job, Work::new(work)));
        self
    }

    /// Names this version, in up to 128 bytes. The leader stores its digest, so a follower can
    /// [read it](super::ScheduleAdmin::summary) and notice that its own jobs differ.
    pub fn digest(mut self, digest: impl Into<String>) -> Self {
        self.digest = Some(digest.into());
        self
    }
}
