//! What operators do with a schedule: see its jobs, pause, resume, trigger and backfill them.

use std::time::SystemTime;

use futures::StreamExt;
use jiff::Timestamp;

use super::job_clock::JobClock;
use super::job_status::JobStatus;
use super::ledger::Record;
use super::plan::{Backfill, Control, JobState, Occurrence, RequestKind, Timetable};
use crate::error::{Error, ErrorKind};
use crate::lock::LockClient;
use crate::store::Key;

/// How often a change is tried while others change the same record.
const MAX_TRIES: usize = 10;
/// How many records are read at once.
const READS: usize = 16;
/// A backfill has at most this many occurrences: more are probably a mistake.
const MAX_BACKFILL: usize = 10_000;

/// Operates the jobs of a schedule from any process. The leader notices a change within its
/// [control poll](super::ScheduleBuilder::control_poll).
#[derive(Debug, Clone)]
pub struct ScheduleAdmin {
    locks: LockClient,
    key: Key,
}

impl ScheduleAdmin {
    /// Operates the schedule of this election.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if the name can't be a key.
    pub fn new(locks: &LockClient, election: impl Into<Key>) -> Result<Self, Error> {
        let key = locks.key(election.into())?;
        key.check_room_for(&key.schedule())?;
        Ok(Self::of(locks, &key))
    }

    /// `key` has the client's default sort key already.
    pub(super) fn of(locks: &LockClient, key: &Key) -> Self {
        Self { locks: locks.clone(), key: key.clone() }
    }

    /// Shows all jobs of the present leader, in the order of their names. It reads one record for each job, and one more.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::MalformedRecord`] or [`ErrorKind::NewerFormat`] if the list of jobs can't be read; otherwise the error
    /// of the store. [`JobStatus::error`] has what is wrong with the record of a single job.
    pub async fn jobs(&self) -> Result<Vec<JobStatus>, Error> {
        let control = self.control().read::<Control>().await?.map(|stored| stored.content).unwrap_or_default();
        let reads = control.jobs.iter().map(|job| async {
            let pause = control.paused.get(job);
            match self.state(job).await {
                Ok(state) => Ok(state.map(|state| JobStatus::new(job, &state, pause))),
                // The others can still be shown.
                Err(error) if ErrorKind::OF_RECORDS.contains(&error.kind()) => {
                    Ok(Some(JobStatus::unusable(job, pause, &error)))
                }
                Err(error) => Err(error),
            }
        });
        let read: Vec<Result<Option<JobStatus>, Error>> = futures::stream::iter(reads).buffered(READS).collect().await;
        read.into_iter().filter_map(Result::transpose).collect()
    }

    /// Pauses a job. `by` and `reason` are for other people.
    ///
    /// No run starts until the job is [resumed](Self::resume), except those that are [triggered](Self::trigger). Runs in
    /// progress go on. What is due meanwhile is left out, and counted.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if the schedule has no such job; otherwise the error of the store.
    pub async fn pause(&self, job: &str, by: &str, reason: &str) -> Result<(), Error> {
        let now = self.now();
        self.change(job, |control| control.pause(job, by, reason, now)).await
    }

    /// Ends a pause. `false` if the job was not paused.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause).
    pub async fn resume(&self, job: &str) -> Result<bool, Error> {
        let now = self.now();
        self.change(job, |control| control.resume(job, now)).await
    }

    /// Runs a job once, as soon as its other runs allow. Returns the id of the run.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause). After an error of the store, the job may have been triggered:
    /// [`jobs`](Self::jobs) shows its runs.
    pub async fn trigger(&self, job: &str) -> Result<String, Error> {
        let now = self.now();
        let id = self.change(job, |control| control.request(job, RequestKind::Trigger, now)).await?;
        Ok(format!("{job}@{}", Occurrence::Triggered(id)))
    }

    /// Runs all occurrences between two times, both included, in order and as the overlap policy allows. Returns how many
    /// there are.
    ///
    /// Occurrences that have run before run again, with the same ids. They wait while the job is paused.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] for more than 10,000 occurrences, and for an end in the future; otherwise as
    /// [`trigger`](Self::trigger).
    pub async fn backfill(&self, job: &str, from: SystemTime, until: SystemTime) -> Result<usize, Error> {
        let invalid = |why: &str| Error::new(ErrorKind::InvalidInput, format!("the backfill of {job:?} {why}"));
        let time = |time| Timestamp::try_from(time).map_err(|_| invalid("has a time that is no date"));
        let (from, until) = (time(from)?, time(until)?);
        let now = self.now();
        if until > now {
            return Err(invalid("ends in the future: those occurrences run anyway"));
        }
        let state = self.state(job).await?.ok_or_else(|| invalid("can't begin: the job has not run yet"))?;
        let timetable: Timetable =
            state.timetable.parse().map_err(|_| invalid("needs a newer version of this crate"))?;
        let range = Backfill::new(from, until);
        let number = timetable.between(range.after, range.until).take(MAX_BACKFILL + 1).count();
        if number > MAX_BACKFILL {
            return Err(invalid("has more than 10,000 occurrences: choose a shorter range"));
        }
        if number > 0 {
            self.change(job, |control| control.request(job, RequestKind::Backfill(from, until), now)).await?;
        }
        Ok(number)
    }

    fn now(&self) -> Timestamp {
        JobClock::new(self.locks.context().clock).now()
    }

    fn control(&self) -> Record {
        Record { locks: self.locks.clone(), key: self.key.schedule() }
    }

    async fn state(&self, job: &str) -> Result<Option<JobState>, Error> {
        let record = Record { locks: self.locks.clone(), key: self.key.job(job) };
        Ok(record.read().await?.map(|stored| stored.content))
    }

    /// Changes the control record, whatever others change in it meanwhile.
    async fn change<T>(&self, job: &str, change: impl Fn(&mut Control) -> T) -> Result<T, Error> {
        let record = self.control();
        let mut stored = record.read::<Control>().await?;
        for _ in 0..MAX_TRIES {
            let Some((version, mut control)) = stored.map(|stored| (stored.version, stored.content)) else { break };
            if !control.jobs.contains(job) {
                let jobs = control.jobs.into_iter().collect::<Vec<_>>().join(", ");
                let why = format!("the schedule of {} has no job {job:?}, but these: {jobs}", self.key);
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
            let result = change(&mut control);
            match record.replace(Some(version), control).await? {
                Ok(_) => return Ok(result),
                Err(other) => stored = other,
            }
        }
        let why = format!("{} has no schedule that could be changed: has it ever had a leader?", self.key);
        Err(Error::new(ErrorKind::InvalidInput, why))
    }
}
