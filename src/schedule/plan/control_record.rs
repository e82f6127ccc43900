//! What operators ask for, as the control record of a schedule keeps it. The leader reads it again and again.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::job_rename::{JobIdentity, JobRename, RenameSource, stem};
use super::occurrence::Occurrence;

/// How many removed jobs the record remembers.
const MAX_REMOVED: usize = 100;
/// How many changes by operators it remembers. So many may come between a write and its repetition.
const MAX_CHANGES: usize = 16;

/// The control record of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Control {
    /// The jobs of the present leader.
    pub(crate) jobs: BTreeSet<String>,
    /// What the leader calls this version of its jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) digest: Option<String>,
    /// Paused jobs. They stay paused if a leader does not know them, as during a rollout.
    pub(crate) paused: BTreeMap<String, Pause>,
    /// The id of the request that ended the last pause of each job. Perhaps nobody has led during that pause.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) resumed: BTreeMap<String, Timestamp>,
    /// The pauses that are over and that no leader has followed yet: when each began, and the id of its end.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) pauses: BTreeMap<String, Vec<(Timestamp, Timestamp)>>,
    /// The id of the request that last cancelled the backfills of each job.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) cancelled: BTreeMap<String, Timestamp>,
    /// The latest request of each job to stop its runs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) aborted: BTreeMap<String, Abort>,
    /// The former names of each job whose records may not have moved yet, the oldest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) replaced: BTreeMap<String, Vec<String>>,
    /// Those of the former names that were guessed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) guessed: BTreeSet<String>,
    /// Random marks of the latest changes by operators. A write whose response was lost is recognised by its mark.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) changes: Vec<String>,
    /// Jobs that leaders no longer have, and since when, the latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) removed: Vec<(String, Timestamp)>,
    /// When jobs came back. Only earlier releases add to it, and may not have applied it to the records of those jobs yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) returned: BTreeMap<String, Timestamp>,
    /// Requests that the leader may not have served yet, in order.
    pub(crate) requests: Vec<Request>,
    /// The id of the latest request. Ids increase, whatever the clocks of the operators show.
    #[serde(rename = "lastRequest")]
    pub(crate) last_request: Timestamp,
}

/// A request to stop runs. It names them, so that it hits no later run, however late a leader reads it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Abort {
    pub(crate) id: Timestamp,
    pub(crate) runs: Vec<Occurrence>,
}

impl Abort {
    /// Whether this run must stop. `served` is the last request that its job has served.
    pub(crate) fn hits(&self, run: Occurrence, served: Timestamp) -> bool {
        match run {
            // A leader may have started it before it saw that the trigger is withdrawn.
            Occurrence::Triggered(id) => id < self.id,
            // A later backfill may have the same occurrence.
            Occurrence::Backfilled(_) => served < self.id && self.runs.contains(&run),
            Occurrence::Scheduled(_) => self.runs.contains(&run),
        }
    }
}

/// Who has paused a job, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pause {
    pub(crate) by: String,
    pub(crate) reason: String,
    pub(crate) since: Timestamp,
    /// The job that was paused, if this one has its pause only by a guess.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inherited: Option<String>,
    /// The timetable that the job had when it was paused, if its name is derived. See [`Control::pauses_needing_timetable`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timetable: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    /// When it was made, in milliseconds. No two requests of a schedule have the same.
    pub(crate) id: Timestamp,
    pub(crate) job: String,
    pub(crate) kind: RequestKind,
    /// The timetable by which the occurrences of a backfill were counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timetable: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RequestKind {
    /// Run the job once, as soon as no other run is in its way.
    Trigger,
    /// Run all occurrences from the first time until the second one.
    Backfill(Timestamp, Timestamp),
}

/// What operators ask of one job.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct JobControl {
    pub(crate) is_paused: bool,
    /// The id of the request that ended the last pause.
    pub(crate) resumed: Timestamp,
    pub(crate) pauses: Vec<(Timestamp, Timestamp)>,
    pub(crate) cancelled: Timestamp,
    pub(crate) abort: Abort,
    /// In the order of their ids.
    pub(crate) requests: Vec<Request>,
}

impl Control {
    pub(crate) fn for_job(&self, job: &str) -> JobControl {
        let requests = self.requests.iter().filter(|request| request.job == job);
        JobControl {
            is_paused: self.paused.contains_key(job),
            resumed: self.resumed.get(job).copied().unwrap_or_default(),
            pauses: self.pauses.get(job).cloned().unwrap_or_default(),
            cancelled: self.cancelled.get(job).copied().unwrap_or_default(),
            abort: self.aborted.get(job).cloned().unwrap_or_default(),
            requests: requests.cloned().collect(),
        }
    }

    pub(crate) fn pause(&mut self, job: &str, by: &str, reason: &str, since: Timestamp) {
        let since = self.paused.get(job).map_or(since, |pause| pause.since);
        let (by, reason) = (by.to_owned(), reason.to_owned());
        self.paused.insert(job.to_owned(), Pause { by, reason, since, inherited: None, timetable: None });
    }

    /// `false` if the job was not paused.
    pub(crate) fn resume(&mut self, job: &str, now: Timestamp) -> bool {
        let Some(pause) = self.paused.remove(job) else { return false };
        let id = self.next_id(now);
        self.resumed.insert(job.to_owned(), id);
        self.pauses.entry(job.to_owned()).or_default().push((pause.since, id));
        true
    }

    /// The leader has these jobs now.
    pub(crate) fn set_jobs(&mut self, jobs: BTreeSet<String>, now: Timestamp) {
        let earlier = std::mem::replace(&mut self.jobs, jobs).into_iter().map(|job| (job, now));
        let earlier = earlier.chain(self.removed.drain(..));
        self.removed = earlier.filter(|(job, _)| !self.jobs.contains(job)).take(MAX_REMOVED).collect();
        self.replaced.retain(|job, _| self.jobs.contains(job));
        self.guessed.retain(|name| self.replaced.values().any(|former| former.contains(name)));
        self.aborted.retain(|job, _| self.jobs.contains(job) || self.removed.iter().any(|(name, _)| name == job));
    }

    /// The jobs whose records, if they have any, must [start afresh](super::reset_restored_job), and from when.
    pub(crate) fn take_restored_jobs(
        &mut self,
        added: &[JobIdentity<'_>],
        now: Timestamp,
    ) -> BTreeMap<String, Timestamp> {
        let mut returns = std::mem::take(&mut self.returned);
        // A time in the future would stop the job until then.
        returns.retain(|_, at| *at <= now);
        let is_first_start = self.jobs.is_empty() && self.removed.is_empty();
        // Such a job has not been away: its record still serves a successor.
        let is_moving = |name: &str| self.replaced.values().flatten().any(|former| former == name);
        let added = added.iter().filter(|job| job.is_derived && !is_first_start && !is_moving(job.name));
        returns.extend(added.map(|job| (job.name.to_owned(), now)));
        returns
    }

    /// The paused jobs whose [`Pause::timetable`] the leader with these `jobs` has to fill in. An edit can give a derived
    /// name to another line, or the line another name, and the timetable lets operators see that.
    pub(crate) fn pauses_needing_timetable(&self, jobs: &[JobIdentity<'_>]) -> Vec<String> {
        let is_derived = |name: &str| match jobs.iter().find(|job| job.name == name) {
            Some(job) => job.is_derived,
            None => stem(name).is_some() && jobs.iter().any(|job| job.is_derived),
        };
        let unpinned = self.paused.iter().filter(|(_, pause)| pause.timetable.is_none()).map(|(name, _)| name);
        unpinned.filter(|name| self.jobs.contains(*name) && is_derived(name)).cloned().collect()
    }

    /// The former names of a job whose records may not have moved yet, the oldest first.
    pub(crate) fn former_names(&self, job: &str) -> &[String] {
        self.replaced.get(job).map_or(&[], Vec::as_slice)
    }

    /// Why the job with this former name was taken for its successor.
    pub(crate) fn rename_source(&self, former: &str) -> RenameSource {
        if self.guessed.contains(former) { RenameSource::Guessed } else { RenameSource::Declared }
    }

    /// A job has a new name. What operators have asked of it goes along, except that no guess passes on a request to run
    /// it (S9). Call it before [`set_jobs`](Self::set_jobs).
    pub(crate) fn rename(&mut self, JobRename { old, new, source }: &JobRename) {
        fn carry<T>(map: &mut BTreeMap<String, T>, old: &str, new: &str) {
            if let Some(value) = map.remove(old) {
                map.insert(new.to_owned(), value);
            }
        }
        self.guessed.remove(old);
        if *source == RenameSource::Guessed {
            self.guessed.insert(old.clone());
            self.requests.retain(|request| request.job != *old);
            if let Some(pause) = self.paused.get_mut(old) {
                // If the job that was paused has returned, the pause is its own again.
                let paused = pause.inherited.take().unwrap_or_else(|| old.clone());
                pause.inherited = Some(paused).filter(|paused| paused != new);
            }
        }
        carry(&mut self.paused, old, new);
        carry(&mut self.resumed, old, new);
        carry(&mut self.pauses, old, new);
        carry(&mut self.cancelled, old, new);
        carry(&mut self.aborted, old, new);
        self.requests
            .iter_mut()
            .filter(|request| request.job == *old)
            .for_each(|request| new.clone_into(&mut request.job));
        let mut former = self.replaced.remove(old).unwrap_or_default();
        former.retain(|name| name != new);
        former.push(old.to_owned());
        self.replaced.insert(new.to_owned(), former);
        self.jobs.remove(old);
    }

    /// Stops these runs of a job, and withdraws its triggers. Returns the ids of those.
    pub(crate) fn abort(&mut self, job: &str, runs: Vec<Occurrence>, now: Timestamp) -> Vec<Timestamp> {
        let id = self.next_id(now);
        self.aborted.insert(job.to_owned(), Abort { id, runs });
        let is_trigger = |request: &mut Request| request.job == job && request.kind == RequestKind::Trigger;
        self.requests.extract_if(.., is_trigger).map(|request| request.id).collect()
    }

    /// Notes the mark of a change by an operator.
    pub(crate) fn record_change_id(&mut self, change: &str) {
        self.changes.push(change.to_owned());
        self.changes.drain(..self.changes.len().saturating_sub(MAX_CHANGES));
    }

    /// All jobs of which the record knows.
    pub(crate) fn known_jobs(&self) -> BTreeSet<String> {
        let requested = self.requests.iter().map(|request| &request.job);
        let removed = self.removed.iter().map(|(job, _)| job);
        self.jobs.iter().chain(removed).chain(self.paused.keys()).chain(requested).cloned().collect()
    }

    /// Asks for the occurrences that this timetable has from the first time until the second one.
    pub(crate) fn backfill(&mut self, job: &str, timetable: &str, from: Timestamp, until: Timestamp, now: Timestamp) {
        let (id, kind) = (self.next_id(now), RequestKind::Backfill(from, until));
        self.requests.push(Request { id, job: job.to_owned(), kind, timetable: Some(timetable.to_owned()) });
    }

    pub(crate) fn cancel_backfills(&mut self, job: &str, now: Timestamp) {
        self.requests.retain(|request| request.job != job || request.kind == RequestKind::Trigger);
        let id = self.next_id(now);
        self.cancelled.insert(job.to_owned(), id);
    }

    /// Adds a request and returns its id.
    pub(crate) fn request(&mut self, job: &str, kind: RequestKind, now: Timestamp) -> Timestamp {
        let id = self.next_id(now);
        self.requests.push(Request { id, job: job.to_owned(), kind, timetable: None });
        id
    }

    fn next_id(&mut self, now: Timestamp) -> Timestamp {
        let next = self.last_request.checked_add(SignedDuration::from_millis(1)).unwrap_or(now);
        self.last_request = now.max(next);
        self.last_request
    }

    /// Removes the pauses of a job if its record shows the end of the last one.
    pub(crate) fn remove_applied_pauses(&mut self, job: &str, resumed: Timestamp) {
        if self.resumed.get(job).is_some_and(|last| *last <= resumed) {
            self.pauses.remove(job);
        }
    }

    /// Removes the requests that jobs have served: for each job, all until this id.
    pub(crate) fn remove_served(&mut self, served: &BTreeMap<String, Timestamp>) {
        self.requests.retain(|request| served.get(&request.job).is_none_or(|last| request.id > *last));
    }
}
