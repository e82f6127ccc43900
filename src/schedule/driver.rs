//! Runs one job while this process leads. It does what [`JobTerm`] returns, and decides nothing itself.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{Id, JoinSet};
use tokio_util::sync::CancellationToken;

use super::job::CheckedJob;
use super::job_clock::JobClock;
use super::ledger::{Record, Stored};
use super::overtime::Overtime;
use super::plan::{Control, JobState, JobTerm, Occurrence, OpenRun, Planner, Step};
use super::reporter::Reporter;
use super::run::Run;
use crate::elector::{Elector, LeadershipView, WorkResult};
use crate::error::{Error, ErrorKind};
use crate::panics::describe_panic;
use crate::protocol::Version;
use crate::store::{error_chain, truncated};
use crate::telemetry::RunSpan;

/// How many characters of a run's error the log gets, and how many the record.
const MAX_LOGGED: usize = 2_000;
const MAX_STORED: usize = 160;

pub(super) type Work = Arc<dyn Fn(Run) -> BoxFuture<'static, WorkResult> + Send + Sync>;

/// One job of a schedule.
pub(super) struct JobDriver {
    pub(super) elector: Elector,
    pub(super) record: Record,
    pub(super) job: CheckedJob,
    pub(super) work: Work,
    pub(super) clock: JobClock,
    /// How long it may take to notice that the clock was set, or that a failing store works again.
    pub(super) control_poll: Duration,
    pub(super) reporter: Reporter,
    /// The id of the last request of an operator that this job has served.
    pub(super) served: Mutex<Timestamp>,
    /// The id of the end of the last pause that it has followed.
    pub(super) resumed: Mutex<Timestamp>,
}

impl std::fmt::Debug for JobDriver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JobDriver").field("job", &self.job).finish_non_exhaustive()
    }
}

/// The job during one term.
struct Leading<'a> {
    driver: &'a JobDriver,
    overtime: &'a Overtime,
    leadership: LeadershipView,
    control: watch::Receiver<Control>,
    job: JobTerm,
    /// The version of the record that `job` knows.
    version: Option<Version>,
    /// The last state that was reported.
    reported: Option<JobState>,
    /// Returns why the run has failed. Dropping it aborts all runs.
    tasks: JoinSet<Result<(), String>>,
    runs: HashMap<Id, (Occurrence, CancellationToken)>,
}

impl JobDriver {
    /// Runs the job until the term ends, and waits for the end of its runs.
    pub(super) async fn lead(
        &self,
        leadership: LeadershipView,
        control: watch::Receiver<Control>,
        overtime: &Overtime,
    ) {
        let (timetable, policy) = (self.job.timetable.clone(), self.job.policy);
        let planner = Planner { timetable, policy, token: leadership.fencing_token() };
        let mut leading = Leading {
            driver: self,
            overtime,
            leadership,
            control,
            job: JobTerm::new(planner).with_timeout(self.job.timeout),
            version: None,
            reported: None,
            tasks: JoinSet::new(),
            runs: HashMap::new(),
        };
        self.reporter.led();
        while leading.step().await {}
    }
}

impl Leading<'_> {
    /// Does the next step. `false` if nothing is left to do in this term.
    async fn step(&mut self) -> bool {
        self.notice_end();
        let control = self.control.borrow_and_update().of(&self.driver.job.name);
        let now = self.driver.clock.now();
        match self.job.next(&control, now) {
            Step::Read => match self.driver.record.read().await {
                Ok(stored) => self.known(stored),
                Err(error) => return self.failed(&error).await,
            },
            Step::Write(state) => match self.driver.record.replace(self.version.clone(), *state).await {
                Ok(written) => self.known(written.map_or_else(|other| other, Some)),
                Err(error) => return self.failed(&error).await,
            },
            Step::Start(run) => self.start(&run),
            Step::Cancel(occurrence) => {
                self.runs.values().filter(|(run, _)| *run == occurrence).for_each(|(_, token)| token.cancel());
            }
            Step::Wait(until) => self.wait(until).await,
            Step::Done if !self.is_leading() && !self.overtime.over.is_cancelled() => self.wait(None).await,
            Step::Done if !self.is_leading() => return false,
            Step::Done if self.driver.elector.is_leaving() => self.leadership.cancelled().await,
            Step::Done => return self.superseded().await,
        }
        true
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

    fn known(&mut self, stored: Option<Stored<JobState>>) {
        let (version, state) = stored.map(|stored| (stored.version, stored.content)).unzip();
        self.version = version;
        // What the next leader has written is its own news.
        if let Some(state) = state.as_ref().filter(|state| state.token <= self.leadership.fencing_token()) {
            let timetable = &self.driver.job.timetable;
            let next = match &state.gaps[..] {
                [] => timetable.next_after(state.decided),
                gaps => timetable.without(gaps).next_after(state.decided),
            };
            self.driver.reporter.changed(self.reported.as_ref(), state, next);
            *self.driver.served.lock() = state.served;
            *self.driver.resumed.lock() = state.resumed;
            self.reported = Some(state.clone());
        }
        self.job.on_record(state, self.driver.clock.now());
    }

    /// The store has failed, or the record can't be used. `false` if there is no time to try again.
    async fn failed(&mut self, error: &Error) -> bool {
        self.job.on_failure();
        self.driver.reporter.store_failed(error);
        let pause = self.driver.record.locks.timing().poll();
        tokio::time::sleep(pause).await;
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
                     or restored? Delete the job's record to begin anew",
                    self.leadership.fencing_token(),
                    self.driver.record.key,
                );
                self.failed(&Error::new(ErrorKind::MalformedRecord, why)).await
            }
        }
    }

    /// Starts a run that the record shows as started.
    fn start(&mut self, run: &OpenRun) {
        // The term may have ended during the write. Then the next leader decides.
        self.notice_end();
        let (leadership, earlier) = if self.is_leading() {
            (self.leadership.clone(), Some(self.overtime.earlier_runs.subscribe()))
        } else if self.overtime.left().is_some() {
            (self.overtime.leadership.clone(), None)
        } else {
            self.job.end();
            return self.job.on_run_end(run.occurrence, false);
        };
        let (occurrence, token) = (run.occurrence, leadership.token());
        self.driver.reporter.started(run);
        let run = Run::new(&self.driver.job.name, run, leadership, token.clone());
        let (reporter, span) = (self.driver.reporter.clone(), RunSpan::new(run.id(), run.attempt()));
        let (work, timeout) = (Arc::clone(&self.driver.work), self.driver.job.timeout);
        let run = async move {
            let _earlier = earlier;
            run_work(work, run, timeout).await.map_err(|why| {
                reporter.failed(occurrence, &truncated(&why, MAX_LOGGED));
                truncated(&why, MAX_STORED)
            })
        };
        let task = self.tasks.spawn(span.around(run));
        self.runs.insert(task.id(), (occurrence, token));
    }

    /// Waits until something changes, and not past `until`.
    async fn wait(&mut self, until: Option<Timestamp>) {
        let (is_leading, is_busy) = (self.is_leading(), !self.runs.is_empty());
        let Overtime { begun, over, .. } = self.overtime;
        tokio::select! { biased;
            Some(ended) = self.tasks.join_next_with_id() => {
                // A subscriber or a destructor has panicked: the run has failed.
                let (task, result) = ended.unwrap_or_else(|error| (error.id(), Err("it panicked".to_owned())));
                if let Some((occurrence, _)) = self.runs.remove(&task) {
                    // A run that has stopped because the term ends has not failed.
                    self.notice_end();
                    match result {
                        Ok(()) => self.job.on_run_end(occurrence, true),
                        Err(why) => self.job.on_run_failure(occurrence, why),
                    }
                }
            }
            () = self.leadership.cancelled(), if is_leading => {}
            () = begun.cancelled(), if !is_leading && !begun.is_cancelled() => {}
            () = over.cancelled(), if !is_leading && !over.is_cancelled() => {}
            Ok(()) = self.control.changed() => {}
            () = self.driver.clock.wait(until, self.driver.control_poll, is_busy) => {}
        }
    }
}

/// Runs user code to its end. `Err` has the reason for people.
async fn run_work(work: Work, run: Run, timeout: Option<Duration>) -> Result<(), String> {
    // Also what runs before the future of the work exists, and its destructors.
    let work = AssertUnwindSafe(async move { work(run).await.map_err(|error| error_chain(&*error)) }).catch_unwind();
    let result = match timeout {
        Some(timeout) => tokio::time::timeout(timeout, work).await,
        None => Ok(work.await),
    };
    match result {
        Ok(Ok(result)) => result,
        Ok(Err(panic)) => Err(format!("it panicked: {}", describe_panic(panic))),
        Err(_) => Err("it exceeded its timeout and was dropped".to_owned()),
    }
}
