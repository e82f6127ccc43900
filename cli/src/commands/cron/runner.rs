//! Makes each run of a job a supervised command, and says when it must stop.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dynamo_elector::schedule::{JobSet, Run, Schedule};
use dynamo_elector::{EndReason, LeadershipView, WorkResult};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, pending};
use jiff::Timestamp;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::sleep;

use super::background_limit::BackgroundRunLimiter;
use super::failures::{CommandError, FailureReporter};
use super::spares::{self, SpareSlot, SpareSlots};
use crate::crontab::{BackgroundPolicy, Crontab};
use crate::exit;
use crate::output::{LogFormat, millis};
use crate::supervisor::{BackgroundProcesses, CommandOutcome, Lease, OutputLabel, OutputTail, Supervisor, either};

/// How often the lease is read during the drain. Its token has fired already, and can't report a loss.
const RECHECK: Duration = Duration::from_millis(20);

pub(super) struct JobRunner {
    supervisor: Arc<Supervisor>,
    /// `None`: output is passed on as it is.
    format: Option<LogFormat>,
    drain: Duration,
    /// Whether the runs of the latest term must stop.
    is_over: watch::Sender<bool>,
    failures: Arc<FailureReporter>,
    crowd: BackgroundRunLimiter,
    slots: watch::Sender<SpareSlots>,
}

impl JobRunner {
    pub(super) fn new(
        supervisor: Supervisor,
        format: Option<LogFormat>,
        drain: Duration,
        failures: Arc<FailureReporter>,
    ) -> Self {
        let (supervisor, is_over, crowd, slots) = (
            Arc::new(supervisor),
            watch::Sender::new(false),
            BackgroundRunLimiter::default(),
            watch::Sender::default(),
        );
        Self { supervisor, format, drain, is_over, failures, crowd, slots }
    }

    pub(super) fn jobs(self: &Arc<Self>, crontab: &Arc<Crontab>) -> anyhow::Result<JobSet> {
        let (mut jobs, mut slots) = (JobSet::new().digest(&crontab.digest), SpareSlots::new());
        for (index, entry) in crontab.entries.iter().enumerate() {
            let slot = Arc::new(SpareSlot::new(entry.job(), self.command_of(crontab, index)?));
            slots.push(Arc::clone(&slot));
            let (runner, crontab) = (Arc::clone(self), Arc::clone(crontab));
            jobs = jobs.job(entry.job(), move |run| {
                let entry = &crontab.entries[index];
                let stop = must_stop(run.clone(), entry.options.timeout, runner.is_over.subscribe());
                let lease = RunLease { run, stop: stop.boxed().shared() };
                Arc::clone(&runner).execute(entry.name.clone(), entry.options.background, Arc::clone(&slot), lease)
            });
        }
        self.slots.send_replace(slots);
        self.failures.define(crontab);
        Ok(jobs)
    }

    /// Runs the jobs for one term. Returns when all their processes are dead.
    pub(super) async fn lead(&self, schedule: &Schedule, term: &LeadershipView) -> anyhow::Result<()> {
        self.is_over.send_replace(false);
        let drain = async {
            either(term.cancelled(), spares::keep(self.slots.subscribe())).await;
            let start = Instant::now();
            while term.is_valid() && start.elapsed() < self.drain {
                sleep(RECHECK).await;
            }
            self.is_over.send_replace(true);
            pending().await
        };
        tokio::select! { biased;
            never = drain => never,
            () = schedule.lead(term.clone()) => Ok(()),
        }
    }

    /// Returns when the command has ended. What it has left in the background may go on.
    async fn execute(
        self: Arc<Self>,
        job: String,
        leftovers: BackgroundPolicy,
        slot: Arc<SpareSlot>,
        lease: RunLease,
    ) -> WorkResult {
        let ((command, spare, _running), tail) = (slot.take(), OutputTail::default());
        let command = self.for_run(command, &job, &lease.run, tail.clone());
        let (run_id, attempt, start) = (lease.run.id(), lease.run.attempt(), Instant::now());
        tracing::info!(%run_id, attempt, "command started");
        let (background, own_lease) = (BackgroundProcesses::default(), lease.clone());
        let mut detached = background.detached.subscribe();
        let command =
            if leftovers == BackgroundPolicy::Keep { command.with_background(background.clone()) } else { command };
        let mut all = async move { command.run_with_spare(spare, &own_lease).await }.boxed();
        let outcome = tokio::select! { biased;
            outcome = &mut all => outcome.map_err(|error| lease.run.own_failure(error))?,
            Ok(()) = detached.changed() => {
                self.crowd.join(&job, background.kill.clone());
                let (this, lease, tail, lingering) = (Arc::clone(&self), lease.clone(), tail.clone(), lease.run.linger());
                let code = detached.borrow().unwrap_or(exit::FAILED);
                tokio::spawn(async move {
                    let _gone = background.kill.drop_guard_ref();
                    let ended = all.await;
                    match this.background_error(&lease, ended.err(), background.kill.is_cancelled(), tail) {
                        None => tracing::info!(run_id = %lease.run.id(), "background processes ended"),
                        Some(error) if code == 0 => lingering.interrupted(error),
                        // The schedule follows only the background work of attempts that have succeeded.
                        Some(error) => this.failures.of_background(job, &lease.run, error),
                    }
                });
                CommandOutcome::Exited(code)
            }
        };
        tracing::info!(%run_id, attempt, code = outcome.code(), duration_ms = millis(start.elapsed()), "command ended");
        let (stop, code) = match outcome {
            CommandOutcome::Exited(0) => return Ok(()),
            // A service manager may signal all processes at once.
            CommandOutcome::Exited(code) if self.supervisor.stop_signal().map(exit::of_signal) == Some(code) => {
                (Some(RunStopReason::EndOfTerm), code)
            }
            CommandOutcome::Exited(code) => (None, code),
            // Even with code 0, its work may be incomplete.
            CommandOutcome::Stopped(code) => {
                (Some(lease.stop.peek().copied().unwrap_or(RunStopReason::EndOfTerm)), code)
            }
        };
        let stopped = |stop: RunStopReason| format!("stopped {}, with exit code {code}", stop.text());
        let error = CommandError {
            why: stop.map_or_else(|| exit::describe(code), stopped),
            code: Some(code),
            has_timed_out: stop == Some(RunStopReason::Timeout),
            tail,
        };
        Err(if matches!(stop, None | Some(RunStopReason::Timeout)) {
            lease.run.own_failure(error)
        } else {
            error.into()
        })
    }

    /// The background processes of a run are gone. Nobody knows their exit codes, so only a stop is a failure.
    fn background_error(
        &self,
        lease: &RunLease,
        error: Option<anyhow::Error>,
        was_crowded_out: bool,
        tail: OutputTail,
    ) -> Option<CommandError> {
        let is_over = !lease.is_valid() || self.supervisor.has_second_signal();
        let stop = lease.stop.peek().copied().or(is_over.then_some(RunStopReason::EndOfTerm));
        let why = match (stop, error) {
            (Some(stop), _) => stop.text().to_owned(),
            (None, Some(error)) => format!("after an error: {error:#}"),
            (None, None) if was_crowded_out => "because too many runs have left processes behind".to_owned(),
            (None, None) => return None,
        };
        let why = format!("its background processes were stopped {why}");
        Some(CommandError { why, code: None, has_timed_out: stop == Some(RunStopReason::Timeout), tail })
    }

    /// Makes the command of an entry, without what only a run knows.
    fn command_of(&self, crontab: &Arc<Crontab>, index: usize) -> anyhow::Result<impl Fn() -> Supervisor + use<>> {
        let (supervisor, crontab) = (Arc::clone(&self.supervisor), Arc::clone(crontab));
        let (shell, is_read) =
            (crontab.shell(&crontab.entries[index])?, self.format.is_some() || self.failures.has_hook());
        Ok(move || {
            let entry = &crontab.entries[index];
            let command = supervisor
                .job(shell.words(&entry.command), entry.user.as_ref().map(|name| &crontab.users[name]))
                .named(format!("job {}", entry.name))
                .with_variables(crontab.variables(entry).iter().cloned())
                .with_variables([("JOB_NAME", &entry.name)]);
            if is_read { command.with_label(OutputLabel::Raw) } else { command }
        })
    }

    /// Adds what only a run knows.
    fn for_run(&self, command: Supervisor, job: &str, run: &Run, tail: OutputTail) -> Supervisor {
        let scheduled_at = Timestamp::try_from(run.scheduled_at()).unwrap_or_default();
        let command = command.with_variables([
            ("JOB_RUN_ID", run.id().to_owned()),
            ("JOB_SCHEDULED_AT", format!("{scheduled_at:.0}")),
            ("JOB_ATTEMPT", run.attempt().to_string()),
        ]);
        let label = match self.format {
            None if !self.failures.has_hook() => return command,
            None => OutputLabel::Raw,
            Some(LogFormat::Text) => OutputLabel::Prefix(job.to_owned()),
            Some(LogFormat::Json) => {
                let fields =
                    [("job", Value::from(job)), ("run_id", run.id().into()), ("attempt", run.attempt().into())];
                let fields = fields.into_iter().map(|(key, value)| (key.to_owned(), value));
                OutputLabel::Json(fields.collect())
            }
        };
        if self.failures.has_hook() { command.with_tail(label, tail) } else { command.with_label(label) }
    }
}

/// Why a command is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunStopReason {
    EndOfTerm,
    /// For a newer run, or for an operator.
    Dismissed,
    Timeout,
}

impl RunStopReason {
    fn text(self) -> &'static str {
        match self {
            Self::EndOfTerm => "at the end of the term",
            Self::Dismissed => "on request",
            Self::Timeout => "at its timeout",
        }
    }
}

async fn must_stop(run: Run, timeout: Duration, mut is_over: watch::Receiver<bool>) -> RunStopReason {
    tokio::select! { biased;
        _ = is_over.wait_for(|is_over| *is_over) => RunStopReason::EndOfTerm,
        () = run.dismissed() => RunStopReason::Dismissed,
        () = sleep(timeout) => RunStopReason::Timeout,
    }
}

/// The term as one run sees it: it lasts through the drain.
#[derive(Clone)]
struct RunLease {
    run: Run,
    stop: Shared<BoxFuture<'static, RunStopReason>>,
}

impl Lease for RunLease {
    fn fencing_token(&self) -> Option<u64> {
        Some(self.run.fencing_token())
    }

    fn is_valid(&self) -> bool {
        self.run.leadership().is_valid()
    }

    fn hard_limit_in(&self) -> Duration {
        // After a voluntary end, the reason does not show how the lease was lost. Another process may lead already.
        let is_lost_in_drain = !self.is_valid() && self.end_reason().is_some_and(|reason| !reason.is_forced());
        if is_lost_in_drain { Duration::ZERO } else { self.run.leadership().hard_limit_in() }
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        self.stop.clone().map(drop).boxed()
    }

    fn end_reason(&self) -> Option<EndReason> {
        self.run.leadership().end_reason()
    }
}
