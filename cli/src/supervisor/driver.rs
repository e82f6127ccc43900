//! Connects an [`CommandExecution`] to its processes, its lease, the clock and the signals of this program.

use std::ffi::OsString;
use std::io::PipeReader;
use std::pin::pin;
use std::sync::Once;
use std::time::Duration;

use anyhow::Context;
use dynamo_elector::{EndReason, LeadershipView};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::ancestor_leases::AncestorLeases;
use super::command_line::{CommandKind, CommandLine, find_program};
use super::decide::{
    CommandAction, CommandEvent, CommandExecution, CommandOutcome, LeaseSnapshot, LeftoverPolicy, RunningCommand,
    StopPolicy, TermEnd,
};
use super::files::FileOptions;
use super::labeled_output::{OutputLabel, OutputTail, pipes, print_lines};
use super::lease::{Lease, either};
use super::options::StopOptions;
use super::process::{ProcessTree, ReleaseOnCrash, boot_time, check_right_to_kill, check_system};
use super::signals::StopSignals;
use super::spare::SpareProcesses;
use super::user::User;
use crate::connect::KILL_MARGIN;

/// How many of many commands may start at a time. Each start copies all open files of this program. If a thousand began
/// together, none would run before the last had been spawned, and each spawn would copy the files of all before it.
static STARTING: Semaphore = Semaphore::const_new(8);
/// A guard needs a deadline. A parked command does nothing and ends with this program, so its deadline never comes.
const PARKED: Duration = Duration::from_secs(u32::MAX as u64);

type StartFuture<'a> = BoxFuture<'a, anyhow::Result<ProcessTree>>;

/// The command and how it is stopped.
#[derive(Debug, Clone)]
pub(crate) struct Supervisor {
    command: CommandLine,
    /// What the log calls the command, if the name of its program would not identify it.
    name: Option<String>,
    policy: StopPolicy,
    leftovers: LeftoverPolicy,
    label: Option<(OutputLabel, OutputTail)>,
    background: Option<BackgroundProcesses>,
    guarded: Option<ReleaseOnCrash>,
    /// How long the lease is kept after the last process is dead.
    settle: Duration,
    pub(crate) running: watch::Sender<Option<RunningCommand>>,
    /// Whether the latest health check of the running command has passed.
    pub(super) passes_check: watch::Sender<bool>,
    stop: StopSignals,
    /// Shared with all commands that are made from this one.
    pub(crate) live_commands: LiveCommands,
}

/// The commands of one lease that still have a process, also those whose future was dropped.
#[derive(Debug, Clone)]
pub(crate) struct LiveCommands(TaskTracker);

impl Default for LiveCommands {
    fn default() -> Self {
        let commands = TaskTracker::new();
        // Then a wait ends whenever none is left. Further ones can still be added.
        commands.close();
        Self(commands)
    }
}

impl LiveCommands {
    /// Call it before the first command of a term or shard. A process that has outlived an earlier lease still acts, so
    /// this lease is held for it, and nothing starts beside it. Returns whether there was one.
    pub(crate) async fn wait_for_survivors(&self) -> bool {
        let is_any_left = !self.0.is_empty();
        if is_any_left {
            tracing::warn!("nothing starts until the processes of an earlier lease have ended");
            self.0.wait().await;
        }
        is_any_left
    }

    /// Keeps the lease from being released until the result is dropped, and then until no process is left.
    pub(super) fn hold(&self, lease: LeadershipView) -> DropGuard {
        let (living, dropped) = (self.0.clone(), CancellationToken::new());
        let guard = dropped.clone().drop_guard();
        tokio::spawn(async move {
            dropped.cancelled().await;
            living.wait().await;
            drop(lease);
        });
        guard
    }
}

/// The processes that a command leaves when it ends by itself, if they may go on.
#[derive(Debug, Clone, Default)]
pub(crate) struct BackgroundProcesses {
    /// Gets the exit code of the command when only they are left.
    pub(crate) detached: watch::Sender<Option<u8>>,
    /// Kills them at once.
    pub(crate) kill: CancellationToken,
}

impl Supervisor {
    /// `name` is that of the election or lock.
    pub(crate) fn new(
        words: Vec<OsString>,
        options: &StopOptions,
        name: &str,
        owner: &str,
        stop: &StopSignals,
    ) -> Self {
        Self {
            command: CommandLine {
                words,
                variables: vec![("ELECTION_NAME".into(), name.into()), ("ELECTION_OWNER".into(), owner.into())],
                allow_new_privileges: options.allow_new_privileges,
                blocked_signals: stop.blocked_for_command(),
                ..CommandLine::default()
            },
            name: None,
            policy: StopPolicy { signal: options.stop_signal, timeout: options.stop_timeout },
            leftovers: LeftoverPolicy::AwaitAfterSuccess(options.stop_timeout),
            label: None,
            background: None,
            guarded: None,
            settle: options.settle,
            running: watch::Sender::new(None),
            passes_check: watch::Sender::new(false),
            stop: stop.clone(),
            live_commands: LiveCommands::default(),
        }
        .with_ancestor_lease(name, owner)
    }

    /// The key of the record under which the command runs, where that differs from the name.
    pub(crate) fn with_ancestor_lease(self, key: &str, owner: &str) -> Self {
        self.with_variables([AncestorLeases::inherited().variable_with(key, owner)])
    }

    /// Files that the command finds. They are removed with its last process, even if this program is gone.
    pub(crate) fn with_files(mut self, files: &FileOptions) -> Self {
        self.command.variables.extend(files.token_file.iter().map(|file| ("ELECTION_TOKEN_FILE".into(), file.into())));
        self.command.files = files.clone();
        self
    }

    /// If this program dies, its guards release the lease.
    pub(crate) fn with_lease(mut self, lease: Option<ReleaseOnCrash>) -> Self {
        self.guarded = lease;
        self
    }

    /// Counts its processes there. No lease waits for those of a new [`LiveCommands`].
    pub(crate) fn tracked_in(self, living: LiveCommands) -> Self {
        Self { live_commands: living, ..self }
    }

    /// Another command under the same lease. Each has its own guard, and is stopped without the others.
    fn beside(&self, words: Vec<OsString>, policy: StopPolicy) -> Self {
        Self {
            command: CommandLine { words, kind: CommandKind::Hook, ..self.command.clone() },
            policy,
            running: watch::Sender::new(None),
            passes_check: watch::Sender::new(false),
            ..self.clone()
        }
    }

    /// The command of an option such as `--on-elected`. It gets no time to stop.
    pub(super) fn hook(&self, option: &str, words: Vec<OsString>) -> Self {
        let name = match &self.name {
            Some(command) => format!("{command}: {option}"),
            None => option.to_owned(),
        };
        self.beside(words, StopPolicy::default()).named(name)
    }

    /// Sets what the log calls the command, such as "job backup".
    pub(crate) fn named(self, name: String) -> Self {
        Self { name: Some(name), ..self }
    }

    pub(crate) fn with_leftovers(self, leftovers: LeftoverPolicy) -> Self {
        Self { leftovers, ..self }
    }

    /// One of many equal commands. Each has its own guard, and none has stdin or the terminal.
    pub(crate) fn for_shard(&self) -> Self {
        let mut sibling = self.beside(self.command.words.clone(), self.policy);
        sibling.command.kind = CommandKind::Shard;
        sibling
    }

    /// One run of a scheduled job. It gets no signals of this program.
    pub(crate) fn job(&self, words: Vec<OsString>, user: Option<&User>) -> Self {
        let mut job = self.beside(words, self.policy).with_leftovers(LeftoverPolicy::Kill);
        (job.command.kind, job.command.user) = (CommandKind::Job, user.cloned());
        let Some(User { name, home, .. }) = user else { return job };
        job.with_variables([("USER", name), ("LOGNAME", name)]).with_variables([("HOME", home)])
    }

    /// Adds to the environment of the command, and not to that of its guard.
    pub(crate) fn with_variables(
        mut self,
        variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
    ) -> Self {
        self.command.variables.extend(variables.into_iter().map(|(name, value)| (name.into(), value.into())));
        self
    }

    /// Marks each line that the command prints.
    pub(crate) fn with_label(self, label: OutputLabel) -> Self {
        self.with_tail(label, OutputTail::default())
    }

    /// The same, and keeps the last lines.
    pub(crate) fn with_tail(self, label: OutputLabel, tail: OutputTail) -> Self {
        Self { label: Some((label, tail)), ..self }
    }

    /// Without it, the processes that a job leaves are killed.
    pub(crate) fn with_background(self, background: BackgroundProcesses) -> Self {
        Self { background: Some(background), leftovers: LeftoverPolicy::Keep, ..self }
    }

    /// What the command reads from stdin, up to 4,096 bytes.
    pub(super) fn with_input(mut self, input: Vec<u8>) -> Self {
        self.command.input = input;
        self
    }

    /// Whether this machine can run the command. Call it before campaigning.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        check_system()?;
        check_right_to_kill(self.command.allow_new_privileges)?;
        Ok(find_program(self.command.words.first().context("there is no command")?, None)?)
    }

    /// The first word of the command, for people.
    pub(super) fn program(&self) -> String {
        self.command.words.first().map(|word| word.display().to_string()).unwrap_or_default()
    }

    /// What the log calls the command.
    pub(super) fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.program())
    }

    /// Starts the processes of one later [`run_with_spare`](Self::run_with_spare). Nothing of the command runs until then, so they need no
    /// lease.
    pub(crate) async fn prepare(self) -> anyhow::Result<SpareProcesses> {
        let (output, pipes) = self.label.as_ref().map(|_| pipes()).transpose()?.unzip();
        let command = CommandLine { is_parked: true, ..self.command };
        let start = async move {
            let tree = ProcessTree::start(&command, pipes, self.guarded.as_ref(), || boot_time() + PARKED).await?;
            Ok(SpareProcesses { tree, output, variables: command.variables.len() })
        };
        SpareProcesses::started_by(start).await
    }

    /// If there are files and no command, gives them a guard until the lease ends. It removes them if this program is
    /// killed or stands still.
    pub(super) async fn guard_files(&self, lease: &impl Lease) {
        if !self.command.words.is_empty() || self.command.files.paths().next().is_none() {
            return;
        }
        let mut guard = self.beside(vec!["files".into()], StopPolicy::default());
        (guard.command.kind, guard.command.is_parked) = (CommandKind::FileGuard, true);
        match guard.run(lease).await {
            Ok(CommandOutcome::Stopped(_)) => {}
            Ok(CommandOutcome::Exited(_)) => tracing::warn!("the guard of --leader-file and --token-file was killed"),
            // A term that is over needs no guard.
            Err(_) if !lease.is_valid() => {}
            Err(error) => tracing::warn!("if this process is killed, --leader-file and --token-file stay: {error:#}"),
        }
    }

    /// Runs the command once, and returns when no process of it is left.
    ///
    /// Dropping the future kills all of them.
    pub(crate) async fn run(&self, lease: &impl Lease) -> anyhow::Result<CommandOutcome> {
        self.run_with_spare(None, lease).await
    }

    /// The same with a spare, if it is still of use. Since it was prepared, the command may only have gained variables and
    /// changed its label.
    pub(crate) async fn run_with_spare(
        &self,
        spare: Option<SpareProcesses>,
        lease: &impl Lease,
    ) -> anyhow::Result<CommandOutcome> {
        let mut command = self.command.clone();
        command
            .variables
            .extend(lease.fencing_token().map(|token| ("ELECTION_FENCING_TOKEN".into(), token.to_string().into())));
        let deadline = || self.facts(lease).first_deadline();
        if let Some(mut spare) = spare {
            spare.tree.keep_until_dead(self.live_commands.0.token());
            if spare.tree.start_parked(&command.variables[spare.variables..], deadline()).await {
                return self.printing(spare.output, lease, async { Ok(spare.tree) }.boxed()).await;
            }
            spare.discard();
        }
        let is_one_of_many = matches!(command.kind, CommandKind::Job | CommandKind::Shard);
        let starting = if is_one_of_many { STARTING.acquire().await.ok() } else { None };
        let (output, pipes) = self.label.as_ref().map(|_| pipes()).transpose()?.unzip();
        let start = async {
            let _starting = starting;
            let mut tree = ProcessTree::start(&command, pipes, self.guarded.as_ref(), deadline).await?;
            tree.keep_until_dead(self.live_commands.0.token());
            anyhow::Ok(tree)
        };
        self.printing(output, lease, start.boxed()).await
    }

    async fn printing(
        &self,
        output: Option<[PipeReader; 2]>,
        lease: &impl Lease,
        start: StartFuture<'_>,
    ) -> anyhow::Result<CommandOutcome> {
        // Each future that is passed on would have several copies of it on the stack.
        let run = Box::pin(self.execute(lease, start));
        let Some((output, (label, tail))) = output.zip(self.label.as_ref()) else { return run.await };
        print_lines(output, label, tail, either(lease.ended(), self.stop.second_signal()), run).await?
    }

    fn facts(&self, lease: &impl Lease) -> LeaseSnapshot {
        match self.command.kind {
            CommandKind::Main | CommandKind::Shard | CommandKind::FileGuard => facts(lease, self.stop.signal()),
            // Jobs and hooks may finish during a shutdown.
            CommandKind::Job | CommandKind::Hook => facts(lease, None),
        }
    }

    async fn execute(&self, lease: &impl Lease, start: StartFuture<'_>) -> anyhow::Result<CommandOutcome> {
        let mut forwarded = match self.command.kind {
            CommandKind::Main | CommandKind::Shard => self.stop.forwarded(),
            CommandKind::Hook | CommandKind::Job | CommandKind::FileGuard => futures::stream::pending().boxed(),
        };
        let mut tree = start.await?;
        let BackgroundProcesses { detached, kill } = self.background.clone().unwrap_or_default();
        let (mut ended, mut insisted) =
            (lease.ended().fuse(), pin!(either(self.stop.second_signal(), kill.cancelled()).fuse()));
        let mut execution = CommandExecution::new(self.policy, self.leftovers);
        let shown = ClearOnDrop(&self.running);

        loop {
            let now = boot_time();
            let event = tokio::select! { biased;
                () = &mut ended => CommandEvent::MustStop,
                () = &mut insisted => CommandEvent::ForceKill,
                event = tree.next() => event?,
                signal = self.stop.key_to_forward() => CommandEvent::KeyToForward(signal),
                Some(signal) = forwarded.next() => CommandEvent::Signal(signal),
                () = tokio::time::sleep(execution.wake_at(now).saturating_sub(now)) => CommandEvent::Timer,
            };
            if self.command.kind == CommandKind::Main {
                self.stop.follow_command(event);
            }
            if event == CommandEvent::ForceKill && self.has_second_signal() {
                log_second_signal();
            }

            let actions = execution.handle(event, &self.facts(lease));
            shown.0.send_if_modified(|shown| std::mem::replace(shown, execution.running()) != *shown);
            for action in actions {
                match action {
                    CommandAction::KillAt(time) => tree.set_kill_deadline(time).await,
                    CommandAction::Signal(signal) => tree.signal(signal).await,
                    CommandAction::SignalLeftovers(signal) => tree.signal_leftovers(signal).await,
                    CommandAction::ForwardKey(signal) => tree.forward_key(signal).await,
                    CommandAction::Kill => tree.kill().await,
                    CommandAction::KillLeftovers => self.kill_leftovers(&mut tree).await,
                    CommandAction::TakeTerminal => tree.take_terminal(),
                    CommandAction::KillGuard => tree.kill_guard(),
                    CommandAction::WarnOfBackground => tracing::warn!(
                        "{} has ended, so its background processes were killed: keep a daemon in the foreground",
                        self.name()
                    ),
                    CommandAction::Detach(code) => _ = detached.send_replace(Some(code)),
                    CommandAction::WarnOfTimeout => {
                        tracing::warn!("{} has not stopped in time, and was killed", self.name())
                    }
                    // The guard prints why.
                    CommandAction::Finish(outcome) => return outcome.context("the command could not be started"),
                }
            }
        }
    }

    async fn kill_leftovers(&self, tree: &mut ProcessTree) {
        let processes = tree.describe_processes().await;
        tree.kill().await;

        // This is an error so that `-q` shows it: the exit status does not tell that work may be lost.
        tracing::error!(
            "{} has ended, and its background processes were killed because they did not finish in time: {processes}. \
             Wait for them in the command, and keep a daemon in the foreground",
            self.name()
        );
    }

    /// The signal that has asked this program to stop.
    pub(crate) fn stop_signal(&self) -> Option<i32> {
        self.stop.signal()
    }

    /// Whether a second signal has come, which kills all commands.
    pub(crate) fn has_second_signal(&self) -> bool {
        tokio::task::coop::unconstrained(self.stop.second_signal()).now_or_never().is_some()
    }

    /// Adds the state of the lease and of this program to an outcome.
    pub(crate) fn term_end(&self, lease: &impl Lease, outcome: Result<CommandOutcome, String>) -> TermEnd {
        // After this program has stood still, the keeper may not have recorded the reason yet.
        let ran_out = (!lease.is_valid()).then_some(EndReason::Deadline);
        TermEnd { outcome, reason: lease.end_reason().or(ran_out), signal: self.stop.signal() }
    }

    /// Call it before the lease is released. A run that has failed or was dropped may not have killed everything yet.
    pub(crate) async fn settle(&self, lease: &impl Lease) {
        self.live_commands.0.wait().await;
        if lease.is_valid() {
            either(tokio::time::sleep(self.settle), self.stop.second_signal()).await;
        }
    }
}

/// Logs one line, however many commands the signal kills.
fn log_second_signal() {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| tracing::error!("received a second signal: killing all commands without waiting for them"));
}

fn facts(lease: &impl Lease, signal: Option<i32>) -> LeaseSnapshot {
    // Read first: if this program stands still meanwhile, the deadline must not move with it.
    let now = boot_time();
    let deadline = now.saturating_add(lease.hard_limit_in().saturating_sub(KILL_MARGIN));
    LeaseSnapshot { now, deadline, is_valid: lease.is_valid(), end_reason: lease.end_reason(), signal }
}

/// Shows the command while it runs.
struct ClearOnDrop<'a>(&'a watch::Sender<Option<RunningCommand>>);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends at this time of [`boot_time`].
    struct Slow(Duration);

    impl Lease for Slow {
        fn fencing_token(&self) -> Option<u64> {
            None
        }

        fn is_valid(&self) -> bool {
            true
        }

        /// The program is stopped right after it has read its clock.
        fn hard_limit_in(&self) -> Duration {
            let left = self.0.saturating_sub(boot_time());
            std::thread::sleep(Duration::from_millis(100));
            left
        }

        fn ended(&self) -> BoxFuture<'static, ()> {
            futures::future::pending().boxed()
        }

        fn end_reason(&self) -> Option<EndReason> {
            None
        }
    }

    #[test]
    fn pause_does_not_move_deadline() {
        let end = boot_time() + Duration::from_secs(10);
        assert!(facts(&Slow(end), None).deadline <= end - KILL_MARGIN);
    }
}
