//! Runs one job while this process leads. It does what [`JobTerm`] returns, and decides nothing itself.

use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::{Id, JoinSet};
use tokio_util::sync::CancellationToken;

use super::definitions::{Definition, Work};
use super::failure::{OnFailure, TIMED_OUT};
use super::job_clock::JobClock;
use super::overtime::Overtime;
use super::plan::{
    JobControl, JobState, JobTerm, News, Occurrence, OpenRun, Planner, RunEnd, Step, Transfer, transfer,
};
use super::reporter::Reporter;
use super::run::{Link, Run};
use crate::elector::{Elector, LeadershipView};
use crate::error::{Error, ErrorKind};
use crate::lock::Document;
use crate::protocol::{Backoff, Consistency, Fitness, Version};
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
pub(super) struct Orders {
    /// It changes when another job takes the place of this one, and goes on with its runs.
    pub(super) name: String,
    /// The former names whose records move to this one.
    pub(super) replaces: Vec<String>,
    /// `None`: it was removed.
    pub(super) definition: Option<Arc<Definition>>,
    pub(super) control: JobControl,
}

impl PartialEq for Orders {
    fn eq(&self, other: &Self) -> bool {
        let version = |orders: &Self| orders.definition.as_ref().map(Arc::as_ptr);
        self.name == other.name && version(self) == version(other) && self.control == other.control
    }
}

/// How far a job has followed its operators.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    /// The id of the last request that it has served.
    pub(super) served: Timestamp,
    /// The id of the end of the last pause that it has followed.
    pub(super) resumed: Timestamp,
}

/// What all jobs of one term share.
pub(super) struct JobDriver {
    pub(super) elector: Elector,
    pub(super) leadership: LeadershipView,
    pub(super) overtime: Overtime,
    pub(super) clock: JobClock,
    /// How long it may take to notice that the clock was set, or that a failing store works again.
    pub(super) control_poll: Duration,
    pub(super) on_failure: OnFailure,
    /// What the control record may not show yet.
    pub(super) progress: Mutex<BTreeMap<String, Progress>>,
    /// A record was refused in a way that may concern this process alone.
    pub(super) refused: Notify,
}

/// The job during one term.
struct Leading<'a> {
    driver: &'a JobDriver,
    overtime: &'a Overtime,
    leadership: &'a LeadershipView,
    name: String,
    /// The former names whose records have not moved yet. The job does nothing else until they have.
    former: Vec<String>,
    record: Document<JobState>,
    reporter: Reporter,
    orders: watch::Receiver<Orders>,
    /// The latest one, also after the job was removed.
    definition: Arc<Definition>,
    has_retired: bool,
    /// As `job` knows it.
    is_draining: bool,
    /// Requests in a row that have failed.
    failures: u32,
    job: JobTerm,
    /// The version of the record that `job` knows.
    version: Option<Version>,
    /// The last state that was reported.
    reported: Option<JobState>,
    /// Dropping it aborts all runs.
    tasks: JoinSet<Outcome>,
    runs: HashMap<Id, (Occurrence, Arc<Link>)>,
    /// How attempts have ended, until the record shows it.
    outcomes: BTreeMap<Occurrence, Outcome>,
}

impl JobDriver {
    /// Runs a job until it is removed or the term ends, and waits for the end of its runs. Returns its name if it has
    /// [retired](Step::Retire).
    pub(super) async fn lead(&self, definition: Arc<Definition>, orders: watch::Receiver<Orders>) -> Option<String> {
        let (timetable, policy) = (definition.job.timetable.clone(), definition.job.policy);
        let planner = Planner { timetable, policy, token: self.leadership.fencing_token() };
        let Orders { name, replaces: former, .. } = orders.borrow().clone();
        let host = truncated(self.elector.candidate_name(), MAX_HOST);
        let mut leading = Leading {
            driver: self,
            overtime: &self.overtime,
            leadership: &self.leadership,
            record: self.record(&name),
            name,
            former,
            reporter: definition.reporter.clone(),
            orders,
            definition,
            has_retired: false,
            is_draining: false,
            failures: 0,
            job: JobTerm::new(planner).added_at(self.clock.now()).on_host(host),
            version: None,
            reported: None,
            tasks: JoinSet::new(),
            runs: HashMap::new(),
            outcomes: BTreeMap::new(),
        };
        leading.reporter.led();
        while leading.step().await {}
        leading.has_retired.then_some(leading.name)
    }

    pub(super) fn record(&self, job: &str) -> Document<JobState> {
        Document::new(self.elector.locks(), self.elector.key().job(job))
    }

    /// A request for a record of the schedule has failed.
    pub(super) fn failed(&self, reporter: &Reporter, error: &Error) {
        reporter.store_failed(error);
        if Fitness::after(Some(error)) == Fitness::Unfit {
            self.refused.notify_one();
        }
    }

    /// Moves the record of a job to its new name. `false` if another write came first.
    async fn move_record(&self, from: &str, to: &str) -> Result<bool, Error> {
        let (from, to) = (self.record(from), self.record(to));
        let old = match from.read(Consistency::Strong).await {
            Ok(Some(old)) => old,
            // A damaged record must not stop the job that replaces it.
            Err(error) if !ErrorKind::OF_RECORDS.contains(&error.kind()) => return Err(error),
            _ => return Ok(true),
        };
        let (version, new) = to.read(Consistency::Strong).await?.map(|new| (new.version, new.content)).unzip();
        let Some(Transfer { copy, rest }) = transfer(&old.content, new.as_ref(), self.leadership.fencing_token())
        else {
            return Ok(true);
        };
        if let Some(copy) = copy
            && to.replace(version, copy).await?.is_err()
        {
            return Ok(false);
        }
        Ok(from.replace(Some(old.version), rest).await?.is_ok())
    }
}

impl Leading<'_> {
    /// Does the next step. `false` if nothing is left to do in this term.
    async fn step(&mut self) -> bool {
        self.notice_end();
        let Orders { name, replaces, definition, control } = self.orders.borrow_and_update().clone();
        let now = self.driver.clock.now();
        self.is_draining = self.overtime.is_draining();
        self.job.set_draining(self.is_draining, now);
        if name != self.name {
            (self.record, self.name, self.former) = (self.driver.record(&name), name, replaces);
            self.job.on_failure();
        }
        if let Some(former) = self.former.first() {
            match self.driver.move_record(former, &self.name).await {
                Ok(true) => self.reporter.replaced(&self.former.remove(0), &self.name),
                Ok(false) => {}
                Err(error) => return self.failed(&error).await,
            }
            return true;
        }
        if let Some(definition) = definition {
            if definition.job.name != self.definition.job.name {
                self.reporter = definition.reporter.clone();
            }
            if !definition.reporter.is(&self.definition.reporter) {
                // It was away, however briefly, and its gauges need the record again.
                self.job.remove();
            }
            self.job.set(definition.job.timetable.clone(), definition.job.policy, definition.job.timeout);
            self.definition = definition;
        } else {
            self.job.remove();
        }
        match self.job.next(&control, now) {
            Step::Read => match self.record.read(Consistency::Strong).await {
                Ok(stored) => self.known(stored),
                Err(error) => return self.failed(&error).await,
            },
            Step::Write(state) => match self.record.replace(self.version.clone(), *state).await {
                Ok(written) => self.known(written.map_or_else(|other| other, Some)),
                Err(error) => return self.failed(&error).await,
            },
            Step::Start(run) => self.start(&run),
            Step::Cancel(occurrence) => self.link(occurrence).for_each(|link| link.dismiss()),
            Step::Abort(occurrence) => {
                for link in self.link(occurrence) {
                    link.dismiss();
                    link.aborted.cancel();
                }
            }
            Step::Wait(until) => self.wait(until).await,
            Step::Done if !self.is_leading() && !self.overtime.over.is_cancelled() => self.wait(None).await,
            Step::Done if !self.is_leading() => return false,
            Step::Done if self.driver.elector.is_leaving() => self.leadership.cancelled().await,
            Step::Done => return self.superseded().await,
            Step::Retire => self.has_retired = true,
        }
        !self.has_retired
    }

    fn is_leading(&self) -> bool {
        self.leadership.ensure(Duration::ZERO).is_ok()
    }

    /// No run starts after the end of the term was announced, except in overtime: it might not finish.
    fn notice_end(&mut self) {
        if let Some(left) = self.overtime.left() {
            self.job.go_on(left);
        } else if !self.is_leading() || self.driver.elector.is_leaving() {
            self.job.end();
        }
    }

    fn known(&mut self, stored: Option<Versioned<JobState>>) {
        let (version, state) = stored.map(|stored| (stored.version, stored.content)).unzip();
        (self.version, self.failures) = (version, 0);
        // What the next leader has written is its own news.
        if let Some(state) = state.as_ref().filter(|state| state.token <= self.leadership.fencing_token()) {
            let timetable = &self.definition.job.timetable;
            let next = match &state.gaps[..] {
                [] => timetable.next_after(state.decided),
                gaps => timetable.without(gaps).next_after(state.decided),
            };
            self.reporter.changed(self.reported.as_ref(), state, next);
            let progress = Progress { served: state.served, resumed: state.resumed };
            self.driver.progress.lock().insert(self.name.clone(), progress);
            self.tell_of_failures(state);
            self.reported = Some(state.clone());
        }
        self.job.on_record(state, self.driver.clock.now());
    }

    /// Each failure is told by the leader that has recorded it, so no two tell the same.
    fn tell_of_failures(&mut self, state: &JobState) {
        let (token, on_failure) = (self.leadership.fencing_token(), &self.driver.on_failure);
        if let Some(before) = self.reported.as_ref().filter(|_| state.token == token) {
            let News { ended, missed, .. } = News::between(before, state);
            ended
                .iter()
                .for_each(|run| on_failure.ended(&self.name, state, run, self.outcomes.remove(&run.occurrence)));
            missed.into_iter().for_each(|(why, number)| on_failure.missed(&self.name, state, why, number));
        }
        self.outcomes.retain(|run, _| state.open.iter().any(|open| open.occurrence == *run && open.is_in_progress()));
    }

    /// The store has failed, or the record can't be used. `false` if there is no time to try again.
    async fn failed(&mut self, error: &Error) -> bool {
        self.job.on_failure();
        self.driver.failed(&self.reporter, error);
        let poll = self.record.locks.timing().poll();
        let jitter = self.record.locks.context().background_random.jitter();
        tokio::time::sleep(Backoff { first: poll / 4, longest: poll * 2 }.pause(self.failures, jitter)).await;
        self.failures = self.failures.saturating_add(1);
        self.is_leading() || !self.runs.is_empty() || !self.overtime.over.is_cancelled()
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
                     or restored? Under a new name the job begins anew",
                    self.leadership.fencing_token(),
                    self.record.key,
                );
                self.failed(&Error::new(ErrorKind::MalformedRecord, why)).await
            }
        }
    }

    /// Starts a run that the record shows as started.
    fn start(&mut self, run: &OpenRun) {
        // The term may have ended during the write. Then the next leader decides.
        self.notice_end();
        let Overtime { earlier_runs, all_runs, .. } = self.overtime;
        let (leadership, drains) = if self.is_leading() {
            (self.leadership.clone(), vec![all_runs.clone(), earlier_runs.clone()])
        } else if self.overtime.left().is_some() {
            (self.overtime.leadership.clone(), vec![all_runs.clone()])
        } else {
            self.job.end();
            return self.job.on_run_end(run.occurrence, RunEnd::Stopped(None));
        };
        let (occurrence, link) = (run.occurrence, Link::new(leadership.token(), drains));
        self.reporter.started(run);
        let run = Run::new(&self.name, run, leadership.clone(), Arc::clone(&link));
        let (span, lingering) = (RunSpan::new(run.id(), run.attempt()), run.linger());
        let (Work(work), timeout) = (self.definition.work.clone(), self.definition.job.timeout);
        let limit = time_limit(timeout, link.aborted.clone(), self.driver.elector.drain_timeout());
        let run = async move {
            let _lingering = lingering;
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

    fn link(&self, occurrence: Occurrence) -> impl Iterator<Item = &Arc<Link>> {
        self.runs.values().filter(move |(run, _)| *run == occurrence).map(|(_, link)| link)
    }

    /// The task of a run has ended. `None`: a subscriber has panicked.
    fn ended(&mut self, task: Id, outcome: Option<Outcome>) {
        let Some((occurrence, link)) = self.runs.remove(&task) else { return };
        // A run that has stopped because the term ends has not failed.
        self.notice_end();
        let stored = |why: &str| {
            self.reporter.failed(occurrence, &truncated(why, MAX_LOGGED));
            truncated(why, MAX_STORED)
        };
        let end = match &outcome {
            Some(Outcome::Ended) => RunEnd::Succeeded,
            Some(Outcome::Stopped) => RunEnd::Stopped(None),
            Some(Outcome::Failed(failure)) => link.failure(stored(failure.why())),
            Some(Outcome::TimedOut) => RunEnd::Failed(stored(TIMED_OUT)),
            None => RunEnd::Failed(stored("it panicked")),
        };
        self.job.on_run_end(occurrence, end);
        self.outcomes.extend(outcome.map(|outcome| (occurrence, outcome)));
    }

    /// Waits until something changes, and not past `until`.
    async fn wait(&mut self, until: Option<Timestamp>) {
        let (is_leading, is_busy) = (self.is_leading(), !self.runs.is_empty());
        let Overtime { begun, over, all_runs, .. } = self.overtime;
        tokio::select! { biased;
            Some(ended) = self.tasks.join_next_with_id() => match ended {
                Ok((task, outcome)) => self.ended(task, Some(outcome)),
                Err(error) => self.ended(error.id(), None),
            },
            () = all_runs.closed(), if self.is_draining => {}
            () = self.leadership.cancelled(), if is_leading => {}
            () = begun.cancelled(), if !is_leading && !begun.is_cancelled() => {}
            () = over.cancelled(), if !is_leading && !over.is_cancelled() => {}
            Ok(()) = self.orders.changed() => {}
            () = self.driver.clock.wait(until, self.driver.control_poll, is_busy) => {}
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
