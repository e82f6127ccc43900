//! Which new jobs wait for the runs of which removed ones (S4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::edited_group::EditedGroup;
use super::job_rename::JobIdentity;

/// For how long after its removal a job's runs hold up new jobs. If the two are unrelated, this delay is all the harm.
/// If they are the same and the run takes longer, it overlaps with the next one.
const PATIENCE: Duration = Duration::from_secs(600);

/// The jobs that a leader has lost lately, and whose runs no job has taken over. A new job may be one of them after an
/// edit, and must not run beside itself. So it waits for their runs, for which nobody has to know which one it is.
///
/// `R` tells the caller whether a job still has runs.
#[derive(Debug)]
pub(crate) struct RemovedJobs<R> {
    gone: Vec<RemovedJob<R>>,
    /// For each line that is about to be added, its group.
    groups: BTreeMap<String, Arc<EditedGroup>>,
}

#[derive(Debug)]
struct RemovedJob<R> {
    name: String,
    timetable: String,
    /// The only name under which its work can return. `None`: any.
    alias: Option<String>,
    /// Its work goes on in a group with the same timetable, so no line of another timetable waits for it.
    is_in_group: bool,
    /// The jobs that wait for it.
    waiting: BTreeSet<String>,
    until: Timestamp,
    runs: R,
}

impl<R> RemovedJob<R> {
    /// Whether one of these jobs is this one, or waits for it.
    fn concerns(&self, jobs: &[String]) -> bool {
        jobs.iter().any(|job| *job == self.name || self.waiting.contains(job))
    }
}

impl<R: Clone> RemovedJobs<R> {
    pub(crate) fn new() -> Self {
        Self { gone: Vec::new(), groups: BTreeMap::new() }
    }

    /// The leader no longer has this job.
    pub(crate) fn add(&mut self, job: JobIdentity<'_>, runs: R, now: Timestamp) {
        self.gone.retain(|gone| gone.until > now);
        for gone in self.gone.iter_mut().filter(|gone| gone.waiting.contains(job.name)) {
            // The job may return with another timetable.
            gone.is_in_group = false;
        }

        // A job that its author has named keeps that name when it is edited. It can only go back to its former name.
        let alias = job.replaces.filter(|_| !job.is_derived).map(str::to_owned);
        if job.is_derived || alias.is_some() {
            self.gone.push(RemovedJob {
                name: job.name.to_owned(),
                timetable: job.timetable.to_owned(),
                alias,
                is_in_group: false,
                waiting: BTreeSet::new(),
                until: now.checked_add(PATIENCE).unwrap_or(now),
                runs,
            });
        }
    }

    /// These jobs have returned, or a successor has their runs. Its overlap policy applies, and no other job waits.
    pub(crate) fn forget(&mut self, is_back: impl Fn(&str) -> bool) {
        self.gone.retain(|gone| !is_back(&gone.name));
    }

    /// The jobs that are added next include the new lines of these groups.
    pub(crate) fn set_groups(&mut self, groups: Vec<EditedGroup>) {
        self.groups.clear();
        for group in groups.into_iter().map(Arc::new) {
            for gone in &mut self.gone {
                if gone.timetable == group.timetable && group.old.contains(&gone.name) {
                    gone.is_in_group = !group.has_shrunk();
                }
            }
            for name in &group.new {
                self.groups.insert(name.clone(), Arc::clone(&group));
            }
        }
    }

    /// The runs that an added job waits for, and until when. `former`: the names of the jobs that it replaces.
    pub(crate) fn runs_awaited_by(&mut self, job: JobIdentity<'_>, former: &[String]) -> Vec<(R, Timestamp)> {
        let group = self.groups.remove(job.name);
        let is_from_group = group.as_ref().is_some_and(|group| !group.has_grown());

        let mut awaited = Vec::new();
        for gone in &mut self.gone {
            let may_be_it = match &gone.alias {
                Some(alias) => alias == job.name,
                // A job that replaces another is known to be that one, and waits only for what that one would.
                None if !former.is_empty() => false,
                None if gone.timetable == job.timetable => true,
                None => !gone.is_in_group && !is_from_group,
            };
            if may_be_it || gone.concerns(former) || group.as_ref().is_some_and(|group| gone.concerns(&group.old)) {
                gone.waiting.insert(job.name.to_owned());
                awaited.push((gone.runs.clone(), gone.until));
            }
        }
        awaited
    }
}
