//! What operators do with a schedule: see its jobs, pause, resume, trigger, cancel and backfill them.

use std::time::{Duration, SystemTime};

use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};

use super::job_clock::JobClock;
use super::job_status::{JobStatus, RunStatus, ScheduleSummary, has_seen_pause};
use super::plan::{Backfill, Control, JobState, Occurrence, RequestKind, Timetable, TimetableError};
use super::run::run_id;
use crate::error::{Error, ErrorKind};
use crate::lease::no_randomness;
use crate::lock::{Document, LockClient, OPERATOR_PATIENCE};
use crate::protocol::{Backoff, Consistency};
use crate::store::{Key, Versioned, shortened, truncated};

/// How many records are read at once.
const READS: usize = 16;
/// How many characters of its author and reason a pause keeps. All jobs share one item.
const MAX_TEXT: usize = 1_000;
/// How long a removed job is listed although it has left nothing behind.
const REMOVED_LISTED: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Between two looks at what a leader has done.
const WATCH: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(1) };

/// Operates the jobs of a schedule from any process. The leader notices a change within its
/// [control poll](super::ScheduleBuilder::control_poll).
///
/// If DynamoDB throttles a change, or it conflicts with other writes, the change is retried for up to 15 s.
#[derive(Debug, Clone)]
pub struct ScheduleAdmin {
    locks: LockClient,
    key: Key,
    clock: JobClock,
}

/// What [`ScheduleAdmin::cancel`] has found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cancellation {
    /// The ids of the runs that the leader will stop.
    pub runs: Vec<String>,
    /// The ids of the triggered runs that had not started.
    pub withdrawn: Vec<String>,
}

/// The jobs for which a change makes sense.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AllowedJobs {
    Present,
    /// Also those that were removed.
    All,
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
        Ok(Self::of(locks, &key, JobClock::new(locks.context().clock)))
    }

    /// `key` has the client's default sort key already.
    pub(super) fn of(locks: &LockClient, key: &Key, clock: JobClock) -> Self {
        Self { locks: locks.clone(), key: key.clone(), clock }
    }

    /// Reads the names and the digest of the latest leader's jobs, from one record. Empty before the first leader.
    ///
    /// # Errors
    ///
    /// As [`jobs`](Self::jobs).
    pub async fn summary(&self) -> Result<ScheduleSummary, Error> {
        let Control { digest, jobs, paused, .. } = self.read_control().await?;
        Ok(ScheduleSummary { digest, jobs: jobs.into_iter().collect(), paused: paused.into_keys().collect() })
    }

    /// Lists all jobs of the current leader, sorted by name. A removed job is listed for a week, and for as long as it
    /// is paused or has runs left. The call reads one record per job, plus one.
    ///
    /// The schedule remembers the last 100 removed jobs.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::MalformedRecord`] or [`ErrorKind::NewerFormat`] if the list of jobs can't be read; otherwise the error
    /// of the store. [`JobStatus::error`] has what is wrong with the record of a single job.
    pub async fn jobs(&self) -> Result<Vec<JobStatus>, Error> {
        let control = self.read_control().await?;
        self.clock.correct(self.locks.context().store.host().time());
        let reads = control.known_jobs().into_iter().map(|job| self.status(job, &control));
        let read: Vec<Result<Option<JobStatus>, Error>> = futures::stream::iter(reads).buffered(READS).collect().await;
        read.into_iter().filter_map(Result::transpose).collect()
    }

    async fn status(&self, job: String, control: &Control) -> Result<Option<JobStatus>, Error> {
        let removed = control.removed.iter().find(|(name, _)| *name == job);
        let is_recent = removed.is_some_and(|(_, since)| self.now().duration_since(*since) < REMOVED_LISTED);
        let is_listed = |job: &JobStatus| is_recent || !job.is_gone();
        match self.state(&job).await {
            Ok(state) => Ok(state.map(|state| JobStatus::new(&job, &state, control, self.now())).filter(is_listed)),
            // The others can still be shown.
            Err(error) if ErrorKind::OF_RECORDS.contains(&error.kind()) => {
                Ok(control.jobs.contains(&job).then(|| JobStatus::unusable(&job, control.paused.get(&job), &error)))
            }
            Err(error) => Err(error),
        }
    }

    /// Pauses a job. `by` and `reason` are notes for other operators, and are truncated to 1,000 characters.
    ///
    /// No run starts until the job is [resumed](Self::resume), unless it is [triggered](Self::trigger). Runs in
    /// progress continue. Occurrences that become due during the pause are skipped, and counted.
    ///
    /// The pause also applies while no process leads, and it defers pending retries until it ends. A removed job can be
    /// paused too.
    ///
    /// The leader may start runs until it notices the pause: [`wait_until_paused`](Self::wait_until_paused) waits for that.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if the schedule has never had such a job; otherwise the error of the store.
    pub async fn pause(&self, job: &str, by: &str, reason: &str) -> Result<(), Error> {
        let [by, reason] = [by, reason].map(|text| shortened(text, MAX_TEXT));
        self.change(job, AllowedJobs::All, |control| control.pause(job, &by, &reason, self.now())).await
    }

    /// Waits until the [pause](Self::pause) of a job is in effect: either the leader has confirmed it, or there is no
    /// leader that could have missed it. After that no run starts, unless it is triggered.
    ///
    /// It takes up to the leader's control poll, or a lease if the leader is dead. A leader that can't reach the record of
    /// the job never confirms, so give the wait a timeout.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if the job is not paused; otherwise the error of the store.
    ///
    /// # Cancel safety
    ///
    /// It only reads.
    pub async fn wait_until_paused(&self, job: &str) -> Result<(), Error> {
        let mut first_term = None;
        for looks in 0.. {
            let (control, state) = self.look(job, looks).await?;
            if !control.paused.contains_key(job) {
                let why = format!("the job {job:?} is not paused: has somebody resumed it?");
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
            if !control.jobs.contains(job) || state.is_some_and(|state| has_seen_pause(job, &state, &control)) {
                break;
            }
            // A term that begins from now on reads the pause before it starts anything.
            let record = self.locks.tries(OPERATOR_PATIENCE).send(|| self.locks.get(self.key.clone())).await?;
            let term =
                record.filter(|record| !record.is_released() && !record.is_expired()).map(|it| it.fencing_token());
            if term.is_none_or(|term| *first_term.get_or_insert(term) != term) {
                break;
            }
        }
        Ok(())
    }

    /// Ends a pause. `false` if the job was not paused.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause).
    pub async fn resume(&self, job: &str) -> Result<bool, Error> {
        self.change(job, AllowedJobs::All, |control| control.resume(job, self.now())).await
    }

    /// Runs a job once, as soon as its other runs allow. Returns the id of the run.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause), also for a removed job. After an error of the store, the job may have been triggered:
    /// [`jobs`](Self::jobs) shows its runs.
    pub async fn trigger(&self, job: &str) -> Result<String, Error> {
        let id = self
            .change(job, AllowedJobs::Present, |control| control.request(job, RequestKind::Trigger, self.now()))
            .await?;
        Ok(format!("{job}@{}", Occurrence::Triggered(id)))
    }

    /// Stops the runs of a job that are in progress or wait for a retry, and withdraws its triggers. Later occurrences and
    /// backfills go on.
    ///
    /// When the leader notices the request, [`Run::cancelled`](super::Run::cancelled) completes. A run that has not returned
    /// after the leader's [drain timeout](crate::ElectorBuilder::drain_timeout) is dropped. It is neither retried nor
    /// repeated. [`wait_for_run`](Self::wait_for_run) waits for its end.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause).
    pub async fn cancel(&self, job: &str) -> Result<Cancellation, Error> {
        self.key.check_room_for(&self.key.job(job))?;
        let state = self.locks.tries(OPERATOR_PATIENCE).send(|| self.state(job)).await?;
        let served = state.as_ref().map(|state| state.served).unwrap_or_default();
        let runs: Vec<Occurrence> = state.iter().flat_map(|state| &state.open).map(|run| run.occurrence).collect();
        let triggers =
            self.change(job, AllowedJobs::All, |control| control.abort(job, runs.clone(), self.now())).await?;
        let withdrawn = triggers.into_iter().filter(|id| *id > served).map(|id| run_id(job, Occurrence::Triggered(id)));
        Ok(Cancellation {
            runs: runs.into_iter().map(|run| run_id(job, run)).collect(),
            withdrawn: withdrawn.collect(),
        })
    }

    /// Waits until the run with this [id](super::Run::id) has ended, including all its retries, and returns its result.
    /// If there is no leader, the call keeps waiting.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if the run is neither pending nor among the last five of its job; otherwise the
    /// error of the store.
    ///
    /// # Cancel safety
    ///
    /// It only reads.
    pub async fn wait_for_run(&self, id: &str) -> Result<RunStatus, Error> {
        let unknown = || {
            let why =
                format!("the run {:?} is neither pending nor among the last five of its job", truncated(id, MAX_TEXT));
            Error::new(ErrorKind::InvalidInput, why)
        };
        let (job, run) = id.split_once('@').ok_or_else(unknown)?;
        let run = Occurrence::parse(run).ok_or_else(unknown)?;
        let is_it = |other: Occurrence| run_id(job, other) == run_id(job, run);
        for looks in 0.. {
            let (control, state) = self.look(job, looks).await?;
            let (asked, state) =
                (control.for_job(job), state.unwrap_or_else(|| JobState::new(String::new(), self.now())));
            if state.open.iter().any(|open| is_it(open.occurrence)) {
                continue;
            }
            if let Some(ended) = state.past_with_reasons().filter(|(past, _)| is_it(past.occurrence)).last() {
                return Ok(RunStatus::past(ended));
            }
            match run {
                Occurrence::Triggered(id) if id > state.served && asked.requests.iter().any(|it| it.id == id) => {}
                Occurrence::Triggered(id) if id < asked.abort.id => {
                    return Ok(RunStatus::withdrawn(run, asked.abort.id));
                }
                _ => break,
            }
        }
        Err(unknown())
    }

    /// Reads both records of a job, after a pause that grows with the number of earlier looks. The control record comes
    /// first, so a request that the leader has removed from it is in the other one.
    async fn look(&self, job: &str, earlier: u32) -> Result<(Control, Option<JobState>), Error> {
        self.key.check_room_for(&self.key.job(job))?;
        if let Some(pauses) = earlier.checked_sub(1) {
            self.locks.pause(WATCH.pause(pauses, self.locks.context().background_random.jitter())).await?;
        }
        let mut tries = self.locks.tries(OPERATOR_PATIENCE);
        Ok((tries.send(|| self.read_control()).await?, tries.send(|| self.state(job)).await?))
    }

    /// Runs all occurrences between two times, both included, in order and as the overlap policy allows. Returns how many
    /// there are.
    ///
    /// Occurrences that have run before run again, with the same ids. They wait while the job is paused.
    ///
    /// The backfill uses the schedule that the job has at the time of this request. Regular occurrences that become due
    /// meanwhile go first. If a regular occurrence has to wait for a backfill run in progress, it is not skipped as
    /// late or as overlapping.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] for more than 10,000 occurrences, for an end before the start or in the future, and
    /// if this system lacks the job's time zone; otherwise as [`trigger`](Self::trigger).
    pub async fn backfill(&self, job: &str, from: SystemTime, until: SystemTime) -> Result<usize, Error> {
        let invalid = |why: &str| Error::new(ErrorKind::InvalidInput, format!("the backfill of {job:?} {why}"));
        let time = |time| Timestamp::try_from(time).map_err(|_| invalid("has a time that is not a valid date"));
        let (from, until) = (time(from)?, time(until)?);
        let now = self.now();
        if until < from {
            return Err(invalid("ends before it begins: give the earlier time first"));
        }
        if until > now {
            return Err(invalid("ends in the future: those occurrences run anyway"));
        }
        let state = self.locks.tries(OPERATOR_PATIENCE).send(|| self.state(job)).await?;
        let state = state.ok_or_else(|| invalid("can't begin: the job has not run yet"))?;
        if let Err(error @ (TimetableError::Zone(_) | TimetableError::NoZones(_))) =
            state.timetable.parse::<Timetable>()
        {
            return Err(invalid(&format!("can't be counted: {error}")));
        }
        let number = Backfill::new(from, until, None).remaining(&state.timetable);
        let number = number.ok_or_else(|| invalid("needs a newer version of this crate"))?;
        if number > Backfill::MAX {
            return Err(invalid("has more than 10,000 occurrences: choose a shorter range"));
        }
        if number > 0 {
            self.change(job, AllowedJobs::Present, |control| {
                control.backfill(job, &state.timetable, from, until, self.now())
            })
            .await?;
        }
        Ok(number)
    }

    /// Cancels all backfills of a job. Runs that have started go on, with their retries.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause).
    pub async fn cancel_backfill(&self, job: &str) -> Result<(), Error> {
        self.change(job, AllowedJobs::All, |control| control.cancel_backfills(job, self.now())).await
    }

    fn now(&self) -> Timestamp {
        self.clock.now()
    }

    fn control(&self) -> Document<Control> {
        Document::new(&self.locks, self.key.schedule())
    }

    async fn read_control(&self) -> Result<Control, Error> {
        Ok(self.control().read(Consistency::Strong).await?.map(|stored| stored.content).unwrap_or_default())
    }

    async fn state(&self, job: &str) -> Result<Option<JobState>, Error> {
        let record = Document::new(&self.locks, self.key.job(job));
        Ok(record.read(Consistency::Strong).await?.map(|stored| stored.content))
    }

    async fn has_record(&self, job: &str) -> Result<bool, Error> {
        self.key.check_room_for(&self.key.job(job))?;
        Ok(self.state(job).await?.is_some())
    }

    /// Changes the control record, whatever others change in it meanwhile.
    async fn change<T>(&self, job: &str, among: AllowedJobs, change: impl Fn(&mut Control) -> T) -> Result<T, Error> {
        let (record, mut tries) = (self.control(), self.locks.tries(OPERATOR_PATIENCE));
        let mark = self.locks.context().background_random.suffix().ok_or_else(no_randomness)?;
        let mut refused = None;
        loop {
            let stored = tries.send(|| record.read(Consistency::Strong)).await?;
            // The times of a pause decide what is dropped, so they follow the same clock as the leader.
            self.clock.correct(self.locks.context().store.host().time());
            let Some(Versioned { version, content: mut control }) = stored else {
                let why = format!("{} has no schedule that could be changed: has it ever had a leader?", self.key);
                return Err(Error::new(ErrorKind::InvalidInput, why));
            };
            // The response to a write was lost, and its repetition was refused because others had written since.
            if let Some(result) = refused.take().filter(|_| control.changes.contains(&mark)) {
                return Ok(result);
            }
            let is_known = control.jobs.contains(job)
                || (among == AllowedJobs::All
                    && (control.paused.contains_key(job) || tries.send(|| self.has_record(job)).await?));
            if !is_known {
                let jobs = truncated(&control.jobs.into_iter().collect::<Vec<_>>().join(", "), MAX_TEXT);
                let why = format!("the schedule of {} has no job {job:?}, but these: {jobs}", self.key);
                return Err(Error::new(ErrorKind::InvalidInput, why));
            }
            let result = change(&mut control);
            control.record_change_id(&mark);
            let error = match record.replace(Some(version), control).await {
                Ok(Ok(_)) => return Ok(result),
                Ok(Err(_)) => record.lost_race(),
                // A trigger that was applied would run its job twice if it was repeated.
                Err(error) if error.kind() == ErrorKind::Throttled && error.was_never_applied() => error,
                Err(error) => return Err(error),
            };
            refused = Some(result);
            tries.back_off(error).await?;
        }
    }
}
