//! Makes each run of a job a supervised command, and says when it must stop.

use std::ffi::OsString;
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

use crate::crontab::{Crontab, Entry};
use crate::output::{LogFormat, millis};
use crate::supervisor::{Label, Lease, Outcome, Supervisor};

/// How often the lease is read during the drain. Its token has fired already, and can't report a loss.
const RECHECK: Duration = Duration::from_millis(20);

pub(super) struct Runner {
    supervisor: Supervisor,
    /// `None`: output is passed on as it is.
    format: Option<LogFormat>,
    drain: Duration,
    /// Whether the runs of the latest term must stop.
    is_over: watch::Sender<bool>,
}

impl Runner {
    pub(super) fn new(supervisor: Supervisor, format: Option<LogFormat>, drain: Duration) -> Self {
        Self { supervisor, format, drain, is_over: watch::Sender::new(false) }
    }

    pub(super) fn jobs(self: &Arc<Self>, crontab: &Arc<Crontab>) -> anyhow::Result<JobSet> {
        let mut jobs = JobSet::new().digest(&crontab.digest);
        for (index, entry) in crontab.entries.iter().enumerate() {
            let (runner, crontab, shell) = (Arc::clone(self), Arc::clone(crontab), crontab.shell(entry)?);
            jobs = jobs.job(entry.job(), move |run| {
                let entry = &crontab.entries[index];
                let command = runner.command(shell.words(&entry.command), &crontab, entry, &run);
                let stop = must_stop(run.clone(), entry.options.timeout, runner.is_over.subscribe());
                execute(command, RunLease { run, stop: stop.boxed().shared() })
            });
        }
        Ok(jobs)
    }

    /// Runs the jobs for one term. Returns when all their processes are dead.
    pub(super) async fn lead(&self, schedule: &Schedule, term: &LeadershipView) -> anyhow::Result<()> {
        self.is_over.send_replace(false);
        let drain = async {
            term.cancelled().await;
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

    fn command(&self, words: Vec<OsString>, crontab: &Crontab, entry: &Entry, run: &Run) -> Supervisor {
        let scheduled_at = Timestamp::try_from(run.scheduled_at()).unwrap_or_default();
        let command = self
            .supervisor
            .job(words, entry.user.as_ref().map(|name| &crontab.users[name]))
            .with_variables(crontab.variables(entry).iter().cloned())
            .with_variables([
                ("JOB_NAME", entry.name.clone()),
                ("JOB_RUN_ID", run.id().to_owned()),
                ("JOB_SCHEDULED_AT", format!("{scheduled_at:.0}")),
                ("JOB_ATTEMPT", run.attempt().to_string()),
            ]);
        match self.format {
            None => command,
            Some(LogFormat::Text) => command.with_label(Label::Prefix(entry.name.clone())),
            Some(LogFormat::Json) => {
                let fields = [
                    ("job", Value::from(&*entry.name)),
                    ("run_id", run.id().into()),
                    ("attempt", run.attempt().into()),
                ];
                command
                    .with_label(Label::Json(fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()))
            }
        }
    }
}

/// Returns the reason.
async fn must_stop(run: Run, timeout: Duration, mut is_over: watch::Receiver<bool>) -> &'static str {
    let replaced = async {
        run.cancelled().await;
        if run.leadership().end_reason().is_some() {
            // The drain begins.
            pending::<()>().await;
        }
    };
    tokio::select! { biased;
        _ = is_over.wait_for(|is_over| *is_over) => "at the end of the term",
        () = replaced => "for a newer run",
        () = sleep(timeout) => "at its timeout",
    }
}

async fn execute(command: Supervisor, lease: RunLease) -> WorkResult {
    let (run_id, attempt, start) = (lease.run.id(), lease.run.attempt(), Instant::now());
    tracing::info!(%run_id, attempt, "command started");
    let outcome = command.run(&lease).await?;
    tracing::info!(%run_id, attempt, code = outcome.code(), duration_ms = millis(start.elapsed()), "command ended");
    match outcome {
        Outcome::Exited(0) => Ok(()),
        Outcome::Exited(code) => Err(format!("exit code {code}").into()),
        // Even with code 0, its work may be incomplete.
        Outcome::Stopped(code) => {
            let why = lease.stop.peek().unwrap_or(&"at the end of the term");
            Err(format!("stopped {why}, with exit code {code}").into())
        }
    }
}

/// The term as one run sees it: it lasts through the drain.
struct RunLease {
    run: Run,
    stop: Shared<BoxFuture<'static, &'static str>>,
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
