//! Runs one job while this process leads. It does what [`JobTerm`] returns, and decides nothing itself.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::{Id, JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use super::drain_scheduling::DrainScheduling;
use super::failure::{FailureCallback, TIMED_OUT};
use super::job_clock::JobClock;
use super::job_record::JobRecord;
use super::job_registry::{JobDefinition, JobHandler};
use super::job_telemetry::JobTelemetry;
use super::plan::{
    EditedGroup, FailureReport, FailureTracker, JobControl, JobState, JobStep, JobTerm, Occurrence, OpenRun, Planner,
    RecordMove, RenameSource, RunEnd, plan_record_move,
};
use super::post_term_writes::PostTermWrites;
use super::run::{Run, RunSignals};
use crate::elector::{Elector, LeadershipView};
use crate::error::{Error, ErrorKind};
use crate::lock::Document;
use crate::protocol::{Backoff, Consistency, EndReason, Fitness};
use crate::store::{Versioned, truncated};
use crate::telemetry::RunSpan;
use crate::work::{self, Outcome};

/// How many characters of a run's error the log gets, and how many the record.
const MAX_LOGGED: usize = 2_000;
const MAX_STORED: usize = 160;
/// How many characters of the name of its host a record gets.
const MAX_HOST: usize = 64;

/// What one job is to do.
#[derive(Clone)]
pub(super) struct JobAssignment {
    /// It changes when another job takes the place of this one, and goes on with its runs.
    pub(super) name: String,
    /// The former names whose records move to this one.
    pub(super) replaces: Vec<(String, RenameSource)>,
    /// `None`: it was removed.
    pub(super) definition: Option<Arc<JobDefinition>>,
    pub(super) control: JobControl,
    /// It changes with the name, and when the job returns.
    pub(super) stay: Arc<RunDependencies>,
}

/// A job from when it is added to a term until it is removed or renamed.
pub(super) struct RunDependencies {
    /// The job has a receiver while it has a run, or may start one.
    pub(super) runs: watch::Sender<()>,
    /// The runs of removed jobs that it waits for, and until when.
    pub(super) awaited: Vec<(watch::Sender<()>, Timestamp)>,
}

impl PartialEq for JobAssignment {
    fn eq(&self, other: &Self) -> bool {
        let version = |orders: &Self| orders.definition.as_ref().map(Arc::as_ptr);
        self.name == other.name && version(self) == version(other) && self.control == other.control
    }
}

/// How far a job has followed its operators.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ServedRequests {
    /// The id of the last request that it has served.
    pub(super) served: Timestamp,
    /// The id of the end of the last pause that it has followed.
    pub(super) resumed: Timestamp,
}

/// What all jobs of one term share.
pub(super) struct TermContext {
    pub(super) elector: Elector,
    pub(super) leadership: LeadershipView,
    pub(super) overtime: DrainScheduling,
    pub(super) clock: JobClock,
    /// How long it may take to notice that the clock was set, or that a failing store works again.
    pub(super) control_poll: Duration,
    pub(super) on_failure: FailureCallback,
    pub(super) epilogues: Arc<PostTermWrites>,
    /// The jobs for which this term has seen to it that users hear what a removal leaves undone.
    pub(super) followed: Mutex<BTreeSet<String>>,
    /// The groups of the latest change of the jobs, until their new lines are led.
    pub(super) edited_groups: Mutex<Vec<EditedGroup>>,
    /// What the control record may not show yet.
    pub(super) progress: Mutex<BTreeMap<String, ServedRequests>>,
    /// A record was refused in a way that may concern this process alone.
    pub(super) refused: Notify,
}

/// The job during one term.
struct JobDriver<'a> {
    driver: &'a TermContext,
    overtime: &'a DrainScheduling,
    leadership: &'a LeadershipView,
    books: JobRecord,
    /// The former names whose records have not moved yet. The job does nothing else until they have.
    former: Vec<(String, RenameSource)>,
    orders: watch::Receiver<JobAssignment>,
    /// The latest one, also after the job was removed.
    definition: Arc<JobDefinition>,
    /// Shows new jobs that this one may still start a run. See [`RunDependencies::runs`].
    may_start: Option<watch::Receiver<()>>,
    /// The runs of the removed job that it waits for.
    awaited: Option<watch::Sender<()>>,
    has_retired: bool,
    /// As `job` knows it.
    is_draining: bool,
    /// Whether its record is from the future, as it was reported.
    is_ahead: bool,
    /// Requests in a row that have failed.
    failures: u32,
    /// Dropping it aborts all runs.
    tasks: JoinSet<Outcome>,
    runs: HashMap<Id, (Occurrence, Arc<RunSignals>)>,
    /// The runs that have succeeded, and whose background work goes on.
    background: Vec<(Occurrence, Arc<RunSignals>)>,
}

impl TermContext {
    /// Runs a job until it is removed or the term ends, and waits for the end of its runs. If it has [retired](JobStep::Retire),
    /// returns its name and what it leaves undone.
    pub(super) async fn lead(
        &self,
        definition: Arc<JobDefinition>,
        orders: watch::Receiver<JobAssignment>,
    ) -> Option<(String, Vec<FailureReport>)> {
        let (timetable, token) = (definition.job.timetable.clone(), self.leadership.fencing_token());
        let planner = Planner { timetable: timetable.clone(), policy: definition.job.policy, token };
        let JobAssignment { name, replaces: former, .. } = orders.borrow().clone();
        let host = truncated(self.elector.candidate_name(), MAX_HOST);
        let books = JobRecord {
            record: self.record(&name),
            name,
            token,
            timetable,
            version: None,
            job: JobTerm::new(planner).added_at(self.clock.now()).on_host(host),
            failure_tracker: FailureTracker::new(token),
            outcomes: BTreeMap::new(),
            clock: self.clock.clone(),
            reporter: definition.reporter.clone(),
            on_failure: self.on_failure.clone(),
        };
        let mut leading = JobDriver {
            driver: self,
            overtime: &self.overtime,
            leadership: &self.leadership,
            books,
            former,
            orders,
            definition,
            may_start: None,
            awaited: None,
            has_retired: false,
            is_draining: false,
            is_ahead: false,
            failures: 0,
            tasks: JoinSet::new(),
            runs: HashMap::new(),
            background: Vec::new(),
        };
        leading.books.reporter.led();
        while leading.step().await {}
        leading.has_retired.then(|| (leading.books.name.clone(), leading.books.failure_tracker.on_retirement()))
    }

    pub(super) fn record(&self, job: &str) -> Document<JobState> {
        Document::new(self.elector.locks(), self.elector.key().job(job))
    }

    /// Takes a damaged record for a missing one, because it must not stop other jobs.
    pub(super) async fn read_intact(&self, job: &str) -> Result<Option<Versioned<JobState>>, Error> {
        match self.record(job).read(Consistency::Strong).await {
            Err(error) if ErrorKind::OF_RECORDS.contains(&error.kind()) => Ok(None),
            read => read,
        }
    }

    /// A request for a record of the schedule has failed.
    pub(super) fn failed(&self, reporter: &JobTelemetry, error: &Error) {
        reporter.store_failed(error);
        if Fitness::after(Some(error)) == Fitness::Unfit {
            self.refused.notify_one();
        }
    }

    /// Moves the record of a job to its new name. `false` if another write came first.
    async fn move_record(&self, from: &str, to: &str, source: RenameSource) -> Result<bool, Error> {
        let Some(old) = self.read_intact(from).await? else { return Ok(true) };
        let (from, to) = (self.record(from), self.record(to));
        let (version, new) = to.read(Consistency::Strong).await?.map(|new| (new.version, new.content)).unzip();
        let Some(RecordMove { copy, tombstone }) =
            plan_record_move(&old.content, new.as_ref(), self.leadership.fencing_token(), source)
        else {
            return Ok(true);
        };
        if let Some(copy) = copy
            && to.replace(version, copy).await?.is_err()
        {
            return Ok(false);
        }
        Ok(from.replace(Some(old.version), tombstone).await?.is_ok())
    }
}

impl JobDriver<'_> {
    /// Does the next step. `false` if nothing is left to do in this term.
    async fn step(&mut self) -> bool {
        self.notice_end();
        self.collect();
        let JobAssignment { name, replaces, definition, control, stay } = self.orders.borrow_and_update().clone();
        let now = self.driver.clock.now();
        self.is_draining = self.overtime.is_draining();
        self.books.job.set_draining(self.is_draining, now);
        if name != self.books.name {
            self.books.record = self.driver.record(&name);
            self.books.name = name;
            self.former = replaces;
            self.books.job.forget_record();
        }
        if let Some((former, source)) = self.former.first() {
            match self.driver.move_record(former, &self.books.name, *source).await {
                Ok(true) => self.books.reporter.replaced(&self.former.remove(0).0, &self.books.name),
                Ok(false) => {}
                Err(error) => return self.failed(&error).await,
            }
            return true;
        }
        self.follow(definition);
        self.await_others(&stay, now);
        self.notice_future();
        match self.books.job.next(&control, now) {
            JobStep::Read => {
                let read = self.books.read().await;
                return self.answered(read).await;
            }
            JobStep::Write(state) => {
                let written = self.books.write(*state).await;
                return self.answered(written).await;
            }
            JobStep::Start(run) => self.start(&run),
            JobStep::Cancel(occurrence) => self.link(occurrence).for_each(|link| link.dismiss()),
            JobStep::Abort(occurrence) => {
                for link in self.link(occurrence) {
                    link.dismiss();
                    link.aborted.cancel();
                }
            }
            JobStep::Wait(until) => self.wait(until).await,
            JobStep::Done if !self.is_leading() && !self.overtime.over.is_cancelled() => self.wait(None).await,
            JobStep::Done if !self.is_leading() => return false,
            JobStep::Done if self.driver.elector.is_leaving() => self.leadership.cancelled().await,
            JobStep::Done => return self.superseded().await,
            JobStep::Retire => self.has_retired = true,
        }
        !self.has_retired
    }

    fn is_leading(&self) -> bool {
        self.leadership.ensure(Duration::ZERO).is_ok()
    }

    /// No run starts after the end of the term was announced, except in overtime: it might not finish.
    fn notice_end(&mut self) {
        if let Some(left) = self.overtime.left() {
            self.books.job.allow_runs_within(left);
        } else if !self.is_leading() || self.driver.elector.is_leaving() {
            self.books.job.on_term_ending();
        }
    }

    /// The job has this version now, or was removed.
    fn follow(&mut self, definition: Option<Arc<JobDefinition>>) {
        let Some(definition) = definition else { return self.books.job.remove() };
        if definition.job.name != self.definition.job.name {
            self.books.reporter = definition.reporter.clone();
        }
        if !definition.reporter.is(&self.definition.reporter) {
            // It was away, however briefly, and its gauges need the record again.
            self.books.job.remove();
        }
        if !Arc::ptr_eq(&definition, &self.definition) {
            self.books.timetable = definition.job.timetable.clone();
        }
        self.books.job.set_definition(definition.job.timetable.clone(), definition.job.policy, definition.job.timeout);
        self.definition = definition;
    }

    /// Makes the job wait for the runs of removed ones, and new ones for this job.
    fn await_others(&mut self, stay: &RunDependencies, now: Timestamp) {
        self.may_start = (!self.books.job.has_stopped()).then(|| stay.runs.subscribe());
        let in_progress = stay.awaited.iter().filter(|(runs, until)| !runs.is_closed() && *until > now);
        let (awaited, until) = in_progress.max_by_key(|(_, until)| *until).cloned().unzip();
        if let Some(until) = until.filter(|_| self.awaited.is_none()) {
            self.books.reporter.stands_by(until);
        }
        self.awaited = awaited;
        self.books.job.wait_for_removed_jobs(until, now);
    }

    /// A record from the future gets no writes, so nothing else would report that it is one, or is one no more.
    fn notice_future(&mut self) {
        let Some(state) = self.books.failure_tracker.last_record() else { return };
        let is_ahead = self.books.ahead_until(state).is_some();
        if std::mem::replace(&mut self.is_ahead, is_ahead) != is_ahead {
            self.books.report(state);
        }
    }

    /// A request for the record is over. `false` if there is no time to try again.
    async fn answered(&mut self, result: Result<(), Error>) -> bool {
        if let Err(error) = result {
            return self.failed(&error).await;
        }
        self.failures = 0;
        if let Some(state) = self.books.failure_tracker.last_record() {
            let progress = ServedRequests { served: state.served, resumed: state.resumed };
            self.driver.progress.lock().insert(self.books.name.clone(), progress);
            self.driver.followed.lock().insert(self.books.name.clone());
        }
        true
    }

    /// The store has failed, or the record can't be used. `false` if there is no time to try again.
    async fn failed(&mut self, error: &Error) -> bool {
        self.books.job.forget_record();
        self.driver.failed(&self.books.reporter, error);
        let poll = self.books.record.locks.timing().poll();
        let jitter = self.books.record.locks.context().background_random.jitter();
        tokio::time::sleep(Backoff { first: poll / 4, longest: poll * 2 }.pause(self.failures, jitter)).await;
        self.failures = self.failures.saturating_add(1);
        let has_work = !self.runs.is_empty() || !self.background.is_empty();
        self.is_leading() || has_work || !self.overtime.over.is_cancelled()
    }

    /// The record has a larger fencing token than this leader. Usually another process leads, and the elector notices that
    /// in a moment.
    async fn superseded(&mut self) -> bool {
        let patience = tokio::time::sleep(self.driver.control_poll);
        tokio::select! { biased;
            () = self.leadership.cancelled() => true,
            () = patience => {
                let why = format!(
                    "a leader with a larger fencing token than {} has written {}: was the record of the election deleted \
                     or restored? Rename the job to start it with a new record",
                    self.leadership.fencing_token(),
                    self.books.record.key,
                );
                self.failed(&Error::new(ErrorKind::MalformedRecord, why)).await
            }
        }
    }

    /// Starts a run that the record shows as started.
    fn start(&mut self, run: &OpenRun) {
        // The term may have ended during the write. Then the next leader decides.
        self.notice_end();
        let DrainScheduling { earlier_runs, all_runs, .. } = self.overtime;
        let (leadership, drains) = if self.is_leading() {
            (self.leadership.clone(), vec![all_runs.clone(), earlier_runs.clone()])
        } else if self.overtime.left().is_some() {
            (self.overtime.leadership.clone(), vec![all_runs.clone()])
        } else {
            self.books.job.on_term_ending();
            return self.books.job.on_run_end(run.occurrence, RunEnd::Stopped(None));
        };
        let (occurrence, link) = (run.occurrence, RunSignals::new(leadership.token(), drains));
        self.books.reporter.started(run);
        let run = Run::new(&self.books.name, run, leadership.clone(), Arc::clone(&link));
        let (span, drain) = (RunSpan::new(run.id(), run.attempt()), link.hold_drain());
        let (JobHandler(work), timeout) = (self.definition.work.clone(), self.definition.job.timeout);
        let limit = time_limit(timeout, link.aborted.clone(), self.driver.elector.drain_timeout());
        let run = async move {
            let _drain = drain;
            // In a block, because what runs before the future of the work exists may panic, too.
            let attempt = async { leadership.within_hard_limit(pin!(async move { work(run).await })).await };
            let outcome = work::run(attempt, limit, || leadership.must_stop()).await;
            // Only the next leader takes up a run that has stopped. If this term goes on, the job's retries apply instead.
            if matches!(outcome, Outcome::Stopped) && leadership.goes_on().await {
                return Outcome::Failed(work::Failure::new(
                    "it has stopped because heartbeats were missing".to_owned(),
                ));
            }
            outcome
        };
        let task = self.tasks.spawn(span.around(run));
        self.runs.insert(task.id(), (occurrence, link));
    }

    fn link(&self, occurrence: Occurrence) -> impl Iterator<Item = &Arc<RunSignals>> {
        self.runs.values().filter(move |(run, _)| *run == occurrence).map(|(_, link)| link)
    }

    /// Notes the ends of runs and of background work. They also come while the job waits for the store.
    fn collect(&mut self) {
        while let Some(ended) = self.tasks.try_join_next_with_id() {
            self.ended(ended);
        }
        let over: Vec<_> = self.background.extract_if(.., |(_, link)| link.background.is_closed()).collect();
        for (occurrence, link) in over {
            let error = link.background_error.lock().take();
            let failure = error.map(work::Failure::of_error);
            // A backfill may have repeated the occurrence. Both runs then share one entry in the record.
            if failure.is_some() || self.background.iter().all(|(other, _)| *other != occurrence) {
                let why = failure.as_ref().map(|failure| truncated(failure.why(), MAX_STORED));
                self.books.job.on_background_end(occurrence, why);
                self.books.outcomes.extend(failure.map(|failure| (occurrence, Outcome::Failed(failure))));
            }
        }
    }

    /// The task of a run has ended. It has an error if a subscriber has panicked.
    fn ended(&mut self, ended: Result<(Id, Outcome), JoinError>) {
        let (task, outcome) = ended.map_or_else(|error| (error.id(), None), |(task, outcome)| (task, Some(outcome)));
        let Some((occurrence, link)) = self.runs.remove(&task) else { return };
        // A run that has stopped because the term ends has not failed.
        self.notice_end();
        let stored = |why: &str| {
            self.books.reporter.failed(occurrence, &truncated(why, MAX_LOGGED));
            truncated(why, MAX_STORED)
        };
        let end = match &outcome {
            Some(Outcome::Ended) if link.has_background() => RunEnd::LeftBackgroundWork,
            Some(Outcome::Ended) => RunEnd::Succeeded,
            Some(Outcome::Stopped) => RunEnd::Stopped(None),
            Some(Outcome::Failed(failure)) => link.failure(stored(failure.why())),
            Some(Outcome::TimedOut) => RunEnd::Failed(stored(TIMED_OUT)),
            None => RunEnd::Failed(stored("it panicked")),
        };
        if end == RunEnd::LeftBackgroundWork {
            self.background.push((occurrence, link));
        }
        self.books.job.on_run_end(occurrence, end);
        self.books.outcomes.extend(outcome.map(|outcome| (occurrence, outcome)));
    }

    /// Waits until something changes, and not past `until`.
    async fn wait(&mut self, until: Option<Timestamp>) {
        let (is_leading, is_busy) = (self.is_leading(), !self.runs.is_empty());
        let DrainScheduling { begun, over, all_runs, .. } = self.overtime;
        let others = self.background.iter().map(|(_, link)| &link.background).chain(&self.awaited);
        let others: Vec<watch::Sender<()>> = others.cloned().collect();
        let other_work = async { _ = select_all(others.iter().map(|work| Box::pin(work.closed()))).await };
        tokio::select! { biased;
            Some(ended) = self.tasks.join_next_with_id() => self.ended(ended),
            () = other_work, if !others.is_empty() => {}
            () = all_runs.closed(), if self.is_draining => {}
            () = self.leadership.cancelled(), if is_leading => {}
            () = begun.cancelled(), if !is_leading && !begun.is_cancelled() => {}
            () = over.cancelled(), if !is_leading && !over.is_cancelled() => {}
            Ok(()) = self.orders.changed() => {}
            () = self.driver.clock.wait(until, self.driver.control_poll, is_busy) => {}
        }
    }
}

/// After the loss of the lease, the job is dropped wherever it waits. So this is the one place that sees each end.
impl Drop for JobDriver<'_> {
    fn drop(&mut self) {
        if self.has_retired {
            return;
        }
        self.collect();
        self.books.job.on_term_over();
        let control = self.orders.borrow().control.clone();
        let is_leaving = !self.leadership.end_reason().is_some_and(EndReason::is_forced);
        let summary =
            self.books.failure_tracker.on_term_end(&self.books.job, &control, is_leaving, self.driver.clock.now());
        self.books.tell(summary.failures);
        summary.successes.into_iter().for_each(|run| self.books.reporter.unrecorded(run));
        if summary.has_unrecorded_results {
            self.driver.epilogues.begin(self.books.take(), control);
        }
    }
}

/// Ends when an attempt is dropped: at its timeout, or when it has had `grace` to stop for an operator.
async fn time_limit(timeout: Option<Duration>, aborted: CancellationToken, grace: Duration) {
    let aborted = async {
        aborted.cancelled().await;
        tokio::time::sleep(grace).await;
    };
    match timeout {
        Some(timeout) => drop(tokio::time::timeout(timeout, aborted).await),
        None => aborted.await,
    }
}
