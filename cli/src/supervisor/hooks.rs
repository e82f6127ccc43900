//! What happens at the begin and at the end of a term.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use dynamo_elector::{EndReason, LeadershipView};
use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use tokio::sync::{Mutex, oneshot};
use tokio_util::sync::CancellationToken;

use super::command_line::{CannotRun, Shell};
use super::driver::{LiveCommands, Supervisor};
use super::files::{FileOptions, LeaderFiles, RemoveOnDrop};
use super::lease::{InterruptibleLease, Lease, either};

#[derive(Debug, Args)]
#[command(next_help_heading = "Files and hooks")]
pub(crate) struct HookOptions {
    #[command(flatten)]
    pub(crate) files: FileOptions,
    /// A shell command to run first when this process is elected. If it fails, leadership is released.
    #[arg(long, value_name = "COMMAND")]
    on_elected: Option<String>,
    /// A shell command to run after each term. Another process may already be leading.
    #[arg(long, value_name = "COMMAND")]
    on_lost: Option<String>,
    /// How long a hook may run before it is killed.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = crate::input::duration)]
    pub(crate) hook_timeout: Duration,
}

impl HookOptions {
    pub(crate) fn is_any_wanted(&self) -> bool {
        self.on_elected.is_some() || self.on_lost.is_some() || self.files.paths().next().is_some()
    }

    /// Like [`Supervisor::check`], but `--on-elected` may still install the program, or mount its folder.
    pub(crate) fn check_command(&self, command: &Supervisor) -> anyhow::Result<()> {
        let program = command.program();
        let may_come = self.on_elected.as_ref().is_some_and(|line| program.contains('/') || line.contains(&program));
        match command.check() {
            Err(error) if may_come && error.is::<CannotRun>() => {
                tracing::warn!("{error}; --on-elected must provide it")
            }
            checked => checked?,
        }
        Ok(())
    }
}

/// A line for the shell, with a limit of time.
#[derive(Debug, Clone)]
pub(crate) struct Hook {
    supervisor: Supervisor,
    timeout: Duration,
}

impl Hook {
    pub(crate) fn new(
        option: &'static str,
        line: &str,
        timeout: Duration,
        supervisor: &Supervisor,
    ) -> anyhow::Result<Self> {
        let supervisor = supervisor.hook(option, Shell::find(None, None).context(option)?.words(line));
        supervisor.check().context(option)?;
        Ok(Self { supervisor, timeout })
    }

    /// Succeeds if the hook does. No process of it is left then.
    pub(crate) async fn run(&self, lease: &impl Lease) -> anyhow::Result<()> {
        let name = self.supervisor.name();
        let limit = tokio::time::sleep(self.timeout).shared();
        let outcome =
            self.supervisor.run(&InterruptibleLease::new(lease, limit.clone())).await.context(name.clone())?;

        // The time limit sends SIGKILL. So after status 0, it can only have hit background processes.
        if outcome.code() != 0 {
            ensure!(limit.now_or_never().is_none(), "{name} has not ended within {:?}", self.timeout);
            bail!("{name} has ended with {}", crate::exit::describe(outcome.code()));
        }
        Ok(())
    }

    /// Runs it whether or not this process leads, with these variables and up to 4,096 bytes on stdin.
    pub(crate) async fn run_with_input(&self, variables: Vec<(&str, String)>, input: String) -> anyhow::Result<()> {
        let supervisor = self.supervisor.clone().with_variables(variables).with_input(input.into_bytes());
        Self { supervisor, ..*self }.run_without_lease(None).await
    }

    /// No term waits for its processes.
    async fn run_without_lease(self, fencing_token: Option<u64>) -> anyhow::Result<()> {
        let hook = Self { supervisor: self.supervisor.tracked_in(LiveCommands::default()), ..self };
        hook.run(&NoLease { fencing_token, time: hook.timeout }).await
    }
}

/// The terms of one election.
#[derive(Debug)]
pub(crate) struct TermRunner {
    /// Without a command, it never runs.
    command: Supervisor,
    files: LeaderFiles,
    on_elected: Option<Hook>,
    on_lost: Option<Hook>,
    /// Locked from the begin of a term until `on_lost` has ended. So hooks of two terms never run at the same time.
    current: Arc<Mutex<()>>,
}

impl TermRunner {
    /// `supervisor` is that of the command, if there is one.
    pub(crate) fn new(files: LeaderFiles, options: &HookOptions, supervisor: &Supervisor) -> anyhow::Result<Self> {
        let hook = |option, line: &Option<String>| {
            line.as_ref().map(|line| Hook::new(option, line, options.hook_timeout, supervisor)).transpose()
        };
        Ok(Self {
            command: supervisor.clone(),
            files,
            on_elected: hook("--on-elected", &options.on_elected)?,
            on_lost: hook("--on-lost", &options.on_lost)?,
            current: Arc::default(),
        })
    }

    /// Does the work of a term, with the files and hooks around it.
    pub(crate) async fn run<T: Send>(
        &self,
        view: &LeadershipView,
        work: impl Future<Output = anyhow::Result<T>> + Send,
    ) -> anyhow::Result<T> {
        let term = view.guard(Arc::clone(&self.current).lock_owned()).await?;
        // If the lease is lost, this future may be dropped before it ends. That is the end of the term too.
        let _held = self.command.live_commands.hold(view.clone());
        let (_ends, ended) = oneshot::channel::<()>();
        if let Some(hook) = self.on_lost.clone() {
            let fencing_token = Some(view.fencing_token());
            tokio::spawn(async move {
                _ = ended.await;
                // A process that can't be killed must not keep this machine from the next term.
                let done =
                    tokio::time::timeout(hook.timeout.saturating_mul(2), hook.run_without_lease(fencing_token)).await;
                if let Ok(Err(error)) = done {
                    tracing::error!("{error:#}");
                }
                drop(term);
            });
        }
        let done = self.lead(view, work).await;
        self.command.settle(view).await;
        done
    }

    async fn lead<T: Send>(
        &self,
        view: &LeadershipView,
        work: impl Future<Output = anyhow::Result<T>> + Send,
    ) -> anyhow::Result<T> {
        if self.command.live_commands.wait_for_survivors().await {
            view.ensure(Duration::ZERO)?;
        }
        if let Some(hook) = &self.on_elected {
            let done = hook.run(view).await;
            // The end of a term kills the hook, which is no failure.
            view.ensure(Duration::ZERO)?;
            done?;
        }
        // The elector drops this future if the lease was lost long ago. The guard removes the files too, but only if it has
        // the time.
        let _files = RemoveOnDrop(&self.files);
        let mut work = std::pin::pin!(async {
            self.files.write(view.fencing_token()).await?;
            let done = CancellationToken::new();
            let lease = InterruptibleLease::new(view, done.clone().cancelled_owned());
            tokio::join!(biased; work.inspect(|_| done.cancel()), Box::pin(self.command.guard_files(&lease))).0
        });
        let mut command = self.command.running.subscribe();
        let done = tokio::select! { biased;
            done = &mut work => Some(done),
            () = view.cancelled() => None,
            // A health check may have stopped it.
            _ = command.wait_for(|command| command.is_some_and(|command| command.is_stopping)) => None,
        };
        // Others see the end when the work does, and before the release.
        let rest = async {
            match done {
                Some(done) => done,
                None => work.await,
            }
        };
        tokio::join!(self.files.remove(), rest).1
    }

    /// Waits for the last hook. Nothing is left of a term when this program ends.
    pub(crate) async fn close(&self, insisted: impl Future<Output = ()>) {
        self.files.remove().await;
        either(insisted, self.current.lock().map(drop)).await;
    }
}

/// For a hook that depends on no lease, such as that of a term that is over.
struct NoLease {
    fencing_token: Option<u64>,
    /// How long the guard lets the hook run if this program stands still.
    time: Duration,
}

impl Lease for NoLease {
    fn fencing_token(&self) -> Option<u64> {
        self.fencing_token
    }

    fn is_valid(&self) -> bool {
        true
    }

    fn hard_limit_in(&self) -> Duration {
        self.time
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        pending().boxed()
    }

    fn end_reason(&self) -> Option<EndReason> {
        None
    }
}
