//! Decides which new jobs must wait for the runs of recently removed jobs (S4).
//!
//! A new job may be a removed job after an edit, and a job must not overlap with itself. The leader can't always tell
//! which removed job a new job was, so the new job waits for the runs of every removed job that it could be.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::edited_group::EditedGroup;
use super::job_rename::JobIdentity;

/// For how long after a job's removal its runs can delay new jobs. The limit bounds the delay of an unrelated job. In
/// return, a run that takes longer can overlap with the first run of the edited job.
const MAX_WAIT: Duration = Duration::from_secs(600);

/// The recently removed jobs whose runs new jobs may have to wait for. A job that is known to be renamed is not among
/// them, because the job with the new name takes over its runs.
///
/// `R` is a handle with which the caller can check whether a removed job still has runs.
#[derive(Debug)]
pub(crate) struct RemovedJobs<R> {
    jobs: Vec<RemovedJob<R>>,
    /// For each crontab line that is about to be added, by name: the removed and added lines with the same timetable,
    /// if an edit has changed several such lines and the leader can't pair them.
    groups: BTreeMap<String, Arc<EditedGroup>>,
}

#[derive(Debug)]
struct RemovedJob<R> {
    name: String,
    timetable: String,
    /// The only name under which a new job can be this removed job: the former name that this job had declared, as in a
    /// rollback. `None` if this job's name is derived from its command, so that an edit can give it any name.
    returns_as: Option<String>,
    /// Whether this job's crontab line is taken to be among the new lines with the same timetable, because the edit has
    /// added at least as many such lines as it removed (see [`EditedGroup`]). New lines with other timetables are then
    /// assumed to be other jobs, and need not wait for its runs.
    is_in_group: bool,
    /// The names of the new jobs that wait for this job's runs.
    waiters: BTreeSet<String>,
    /// When new jobs stop waiting for this job's runs.
    wait_until: Timestamp,
    runs: R,
}

impl<R> RemovedJob<R> {
    /// Whether `names` includes this job or a job that waits for it.
    fn involves_any(&self, names: &[String]) -> bool {
        names.iter().any(|name| *name == self.name || self.waiters.contains(name))
    }
}

impl<R: Clone> RemovedJobs<R> {
    pub(crate) fn new() -> Self {
        Self { jobs: Vec::new(), groups: BTreeMap::new() }
    }

    /// Records that `job` has been removed.
    pub(crate) fn add(&mut self, job: JobIdentity<'_>, runs: R, now: Timestamp) {
        self.jobs.retain(|removed| removed.wait_until > now);
        for removed in self.jobs.iter_mut().filter(|removed| removed.waiters.contains(job.name)) {
            // `job` may have been the edited version of `removed`, and may now be added again with another timetable.
            // So new jobs with any timetable must wait for `removed` again.
            removed.is_in_group = false;
        }

        // A job with an explicit name keeps that name when it is edited. Its name can only change back to the declared
        // former name, as in a rollback.
        let returns_as = if job.is_derived { None } else { job.replaces.map(str::to_owned) };
        if job.is_derived || returns_as.is_some() {
            self.jobs.push(RemovedJob {
                name: job.name.to_owned(),
                timetable: job.timetable.to_owned(),
                returns_as,
                is_in_group: false,
                waiters: BTreeSet::new(),
                wait_until: now.checked_add(MAX_WAIT).unwrap_or(now),
                runs,
            });
        }
    }

    /// Forgets the removed jobs that have been restored or renamed. Their runs fall under the overlap policy of the
    /// restored or renamed job, so no other job has to wait for them.
    pub(crate) fn forget(&mut self, is_back: impl Fn(&str) -> bool) {
        self.jobs.retain(|removed| !is_back(&removed.name));
    }

    /// Notes which crontab lines are about to be added in place of removed lines with the same timetable. Each
    /// [`EditedGroup`] holds the old and the new lines of one timetable.
    pub(crate) fn set_groups(&mut self, groups: Vec<EditedGroup>) {
        self.groups.clear();
        for group in groups.into_iter().map(Arc::new) {
            for removed in &mut self.jobs {
                if removed.timetable == group.timetable && group.old.contains(&removed.name) {
                    removed.is_in_group = !group.has_shrunk();
                }
            }
            for name in &group.new {
                self.groups.insert(name.clone(), Arc::clone(&group));
            }
        }
    }

    /// Returns the runs for which the newly added `job` must wait, each with the deadline of the wait. `former_names`
    /// are the names of the jobs that `job` replaces.
    pub(crate) fn runs_awaited_by(&mut self, job: JobIdentity<'_>, former_names: &[String]) -> Vec<(R, Timestamp)> {
        let group = self.groups.remove(job.name);
        let is_from_group = group.as_ref().is_some_and(|group| !group.has_grown());

        let mut awaited = Vec::new();
        for removed in &mut self.jobs {
            let may_be_same_job = match &removed.returns_as {
                Some(name) => name == job.name,
                // `job` is a renamed job, so the leader knows which job it was. It only waits for its former names and
                // for the jobs that they waited for, which `inherits_wait` covers.
                None if !former_names.is_empty() => false,
                None if removed.timetable == job.timetable => true,
                None => !removed.is_in_group && !is_from_group,
            };
            let inherits_wait = removed.involves_any(former_names)
                || group.as_ref().is_some_and(|group| removed.involves_any(&group.old));

            if may_be_same_job || inherits_wait {
                removed.waiters.insert(job.name.to_owned());
                awaited.push((removed.runs.clone(), removed.wait_until));
            }
        }
        awaited
    }
}
