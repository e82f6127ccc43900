//! Decides which jobs of a crontab have metrics. Each edit of an unnamed line makes a new job, so the series of removed
//! jobs would otherwise accumulate without limit.

use std::collections::BTreeSet;

use parking_lot::Mutex;

pub(super) const JOB_LABEL: &str = "job_name";
/// The value of [`JOB_LABEL`] in the series that concern the whole schedule.
const ALL_JOBS: &str = "*";
/// How many removed jobs keep their series, because their last runs may still end. `jobs list` remembers as many.
const MAX_REMOVED: usize = 100;

/// This is global like the metrics recorder. It is `None` until a crontab is in force.
static RECENT_JOBS: Mutex<Option<RecentJobs>> = Mutex::new(None);

#[derive(Debug, Default)]
struct RecentJobs {
    current: BTreeSet<String>,
    /// The latest removal comes first.
    removed: Vec<String>,
}

pub(crate) fn set_current_jobs(current: BTreeSet<String>) {
    let mut recent = RECENT_JOBS.lock();
    let before = recent.take().unwrap_or_default();

    let earlier_jobs = before.current.into_iter().chain(before.removed);
    let removed = earlier_jobs.filter(|job| !current.contains(job)).take(MAX_REMOVED).collect();
    *recent = Some(RecentJobs { current, removed });
}

/// Whether the series of `job` should be removed.
pub(super) fn is_forgotten(job: &str) -> bool {
    let recent = RECENT_JOBS.lock();
    let Some(RecentJobs { current, removed }) = &*recent else { return false };
    job != ALL_JOBS && !current.contains(job) && !removed.iter().any(|name| name == job)
}
