//! A command with its guard, as the program that campaigns sees them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{PipeWriter, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use nix::libc::PIPE_BUF;
use rustix::net::{Shutdown, shutdown};
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::fallback_cleanup::FallbackCleanup;
use super::guard::GuardProcess;
use super::guard_handle::GuardHandle;
use super::guard_kind::GuardKind;
use super::handshake::greet_guard;
use super::helper_process::HelperProcess;
use super::message::{FromGuard, StartMessage, ToGuard, boot_time, line};
use super::release::{ReleaseOnCrash, TreeRegistration};
use super::requirements::check_system;
use super::shim::{CommandSetup, word_variable, wrapped};
use super::terminal::{ForegroundJob, take_terminal_back, take_terminal_from};
use crate::supervisor::command_line::{CommandKind, CommandLine};
use crate::supervisor::decide::CommandEvent;

/// How long the guard may take to start.
const START: Duration = Duration::from_secs(10);
/// How long the guard may take to end when everything is dead.
const END: Duration = Duration::from_secs(1);
/// How long the guard may leave a message, if the socket is full.
const READ: Duration = Duration::from_millis(100);
/// How many processes a message names.
const NAMED: usize = 10;

/// Dropping it kills the tree: the guard notices, and a thread kills what a guard that is gone has left.
#[derive(Debug)]
pub(crate) struct ProcessTree {
    guard: Arc<GuardHandle>,
    /// The command's process group, once the guard has reported it.
    group: Option<Pid>,
    tree: Option<Arc<TreeRegistration>>,
    messages: Lines<BufReader<OwnedReadHalf>>,
    socket: OwnedWriteHalf,
    /// The thread that kills what the guard has left reads it too.
    kill_at: watch::Sender<Duration>,
    /// Dropped when no process is left, even if this value is dropped before.
    living: Option<TaskTrackerToken>,
    /// The stdin of a parked command.
    gate: Option<PipeWriter>,
    /// Children that this process had before. A shell starts some, and then replaces itself by this program.
    others: BTreeSet<i32>,
    /// Kills what the guard has left. Callers of [`next`](Self::next) may stop waiting for it, and ask again.
    rest: Option<JoinHandle<()>>,
    /// When everything is dead: how long to wait for the guard.
    end: Option<Instant>,
    /// The job whose terminal the command has got, or shares.
    job: Option<ForegroundJob>,
}

impl ProcessTree {
    /// Starts the command. It is killed at `kill_at` of `boot_time`, unless [`kill_at`](Self::set_kill_deadline) moves that time.
    /// The guard may take long to start, so that time is asked for afterwards. `pipes` replace stdout and stderr.
    pub(crate) async fn start(
        command: &CommandLine,
        pipes: Option<[PipeWriter; 2]>,
        lease: Option<&ReleaseOnCrash>,
        kill_at: impl Fn() -> Duration,
    ) -> anyhow::Result<Self> {
        check_system()?;
        let others = other_children();

        // The command has the terminal for itself.
        let job = if command.kind == CommandKind::Main { ForegroundJob::current() } else { None };
        let files =
            command.files.paths().filter(|_| matches!(command.kind, CommandKind::Main | CommandKind::FileGuard));
        // Before the guard starts, so that no other one overlooks this tree.
        let tree = lease.map(ReleaseOnCrash::register).transpose()?.map(Arc::new);
        let guard = GuardProcess {
            remove: files.map(|path| path.as_os_str().to_owned()).collect(),
            job,
            setup: CommandSetup::of(command),
            lease: tree.as_deref().map(TreeRegistration::options),
            logs_kill: matches!(command.kind, CommandKind::Main | CommandKind::Shard | CommandKind::Job)
                && !command.is_parked,
        };
        let (guard, mut stream) = spawn(&guard, command, pipes).context("can't start the guard")?;

        let (stdin, input) = stdin_of(command).context("can't start the guard")?;
        let mut open_files = vec![stdin.as_fd()];
        if let Some(tree) = &tree {
            open_files.extend(tree.files());
        }
        let greeted = tokio::time::timeout(START, greet_guard(&mut stream, &open_files)).await;
        if let Err(error) = greeted.context("the guard did not start in time")? {
            return Err(explain_failed_start(&guard, error).await);
        }
        if let Some(tree) = &tree {
            tree.set_started();
        }

        let (reader, socket) = stream.into_split();
        let mut tree = Self {
            guard: Arc::new(guard),
            group: None,
            tree,
            messages: BufReader::new(reader).lines(),
            socket,
            kill_at: watch::Sender::new(Duration::MAX),
            living: None,
            gate: input.filter(|_| command.is_parked),
            others,
            rest: None,
            end: None,
            job,
        };
        tree.set_kill_deadline(kill_at()).await;
        Ok(tree)
    }

    /// Lets a parked command start, with further variables, and kills it at `kill_at`. `false` if it has certainly not
    /// started, and never will.
    pub(crate) async fn start_parked(&mut self, variables: &[(OsString, OsString)], kill_at: Duration) -> bool {
        let Some(mut gate) = self.gate.take() else { return false };
        let text = |text: &OsString| text.to_string_lossy().into_owned();
        let variables = variables.iter().map(|(name, value)| (text(name), text(value))).collect();
        let go = line(&StartMessage { deadline: kill_at, variables });
        // Such a write is done whole or not at all, and does not wait.
        if go.len() > PIPE_BUF || boot_time() >= kill_at || self.has_guard_ended() {
            return false;
        }
        // The deadline comes before the command.
        self.kill_at.send_replace(kill_at);
        self.tell(ToGuard::KillAt(kill_at)).await && gate.write_all(&go).is_ok()
    }

    pub(crate) fn keep_until_dead(&mut self, living: TaskTrackerToken) {
        self.living = Some(living);
    }

    pub(crate) fn has_guard_ended(&mut self) -> bool {
        self.guard.has_ended()
    }

    /// Moves the time at which the guard kills everything.
    pub(crate) async fn set_kill_deadline(&mut self, time: Duration) {
        // Two readings of the clock differ a little, without a new deadline.
        let has_moved = self.kill_at.borrow().abs_diff(time) > Duration::from_millis(1);
        if has_moved {
            self.kill_at.send_replace(time);
            self.tell(ToGuard::KillAt(time)).await;
        }
    }

    pub(crate) async fn signal(&mut self, signal: i32) {
        self.tell(ToGuard::Signal(signal)).await;
    }

    pub(crate) async fn signal_leftovers(&mut self, signal: i32) {
        self.tell(ToGuard::SignalRest(signal)).await;
    }

    pub(crate) async fn forward_key(&mut self, signal: i32) {
        self.tell(ToGuard::ForwardKey(signal)).await;
    }

    pub(crate) async fn kill(&mut self) {
        self.tell(ToGuard::Kill).await;
    }

    /// Takes the terminal back although the command has left processes.
    pub(crate) fn take_terminal(&self) {
        if let Some(group) = self.group {
            take_terminal_from(group);
        }
    }

    /// Lists the living processes for the log, as in "gzip (4711), tee (4712)".
    pub(crate) async fn describe_processes(&self) -> String {
        #[cfg(target_os = "linux")]
        let mut names = {
            let is_shared = self.job.is_some_and(|job| job.is_shared);
            super::descendants::describe_tree(self.guard.pid(), if is_shared { None } else { self.group })
        };
        #[cfg(not(target_os = "linux"))]
        let mut names = super::group::describe_members(self.group).await.unwrap_or_default();

        if names.len() > NAMED {
            let others = names.split_off(NAMED);
            names.push(format!("and {} more", others.len()));
        }
        if names.is_empty() { "their names are unknown".to_owned() } else { names.join(", ") }
    }

    /// Ends a guard that does not respond, and its command.
    pub(crate) fn kill_guard(&mut self) {
        match GuardKind::chosen() {
            // The kernel then kills the command, and `next` kills the rest.
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => self.guard.signal(Signal::KILL),
            GuardKind::Portable if self.end.is_some() => {}
            // The command would outlive a killed guard. At the end of its input, a resumed guard kills the group itself.
            GuardKind::Portable => {
                // This fails only if the guard has closed the socket already.
                _ = shutdown(self.socket.as_ref(), Shutdown::Write);
                self.guard.signal(Signal::CONT);
                self.kill_rest();
            }
        }
    }

    /// Whether the message was sent. If the guard is gone, [`next`](Self::next) notices too.
    async fn tell(&mut self, message: ToGuard) -> bool {
        // Somebody may have stopped the guard. Waiting for it would keep this program from its own deadline.
        let sent = tokio::time::timeout(READ, self.socket.write_all(&line(&message))).await;
        if sent.is_err() {
            self.kill_guard();
        }
        matches!(sent, Ok(Ok(())))
    }

    /// The next event. After [`CommandEvent::AllDead`] there is none.
    ///
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> anyhow::Result<CommandEvent> {
        let end = loop {
            if let Some(end) = self.end {
                break end;
            }
            // A guard that is gone closes the socket.
            let Some(message) = self.messages.next_line().await.unwrap_or_default() else {
                self.kill_rest().await?;
                return Ok(CommandEvent::AllDead);
            };
            match serde_json::from_str(&message)? {
                FromGuard::Started { pid, group } => {
                    self.group = Pid::from_raw(group);
                    return Ok(CommandEvent::Started { pid, has_terminal: self.job.is_some() });
                }
                FromGuard::Key(signal) => return Ok(CommandEvent::Key(signal)),
                FromGuard::Exited { code, is_by_signal, has_rest } => {
                    return Ok(CommandEvent::Exited { code, is_by_signal, has_leftovers: has_rest });
                }
                FromGuard::AllDead => self.end = Some(Instant::now() + END),
            }
        };
        // It removes files now. A dead network mount must not delay the release.
        _ = timeout_at(end, self.guard.ended()).await;
        Ok(CommandEvent::AllDead)
    }

    /// Waits for the end of the guard in a thread, and kills what it has left.
    fn kill_rest(&mut self) -> &mut JoinHandle<()> {
        self.rest.get_or_insert_with(|| {
            let cleanup = FallbackCleanup {
                guard: Arc::clone(&self.guard),
                kill_at: self.kill_at.subscribe(),
                group: self.group,
                earlier_children: std::mem::take(&mut self.others),
                shares_group: self.job.is_some_and(|job| job.is_shared),
            };
            let tree = self.tree.clone();
            let living = self.living.take();

            tokio::task::spawn_blocking(move || {
                cleanup.run();
                if let Some(tree) = tree {
                    tree.set_dead();
                }
                drop(living);
            })
        })
    }
}

impl Drop for ProcessTree {
    fn drop(&mut self) {
        // The elector drops this work at the hard limit. On a busy machine, that can be between the death of the guard and
        // that of its orphans.
        if self.end.is_none() && Handle::try_current().is_ok() {
            self.kill_rest();
        }
        if self.job.is_some_and(|job| !job.is_shared) {
            take_terminal_back();
        }
    }
}

/// The children of this process that are not guards. Only a subreaper must tell them from a command's orphans.
fn other_children() -> BTreeSet<i32> {
    match GuardKind::chosen() {
        #[cfg(target_os = "linux")]
        GuardKind::Subreaper => &super::descendants::children() - &super::guard_handle::guards(),
        GuardKind::Portable => BTreeSet::new(),
    }
}

/// The command's stdin, and its other end unless the command shares the stdin of this program.
fn stdin_of(command: &CommandLine) -> std::io::Result<(OwnedFd, Option<PipeWriter>)> {
    if command.kind == CommandKind::Main {
        return Ok((std::io::stdin().as_fd().try_clone_to_owned()?, None));
    }

    // Even an empty input is a pipe, since there may be no /dev/null.
    let (stdin, mut writer) = std::io::pipe()?;
    writer.write_all(&command.input)?;
    Ok((stdin.into(), Some(writer)))
}

/// Starts the guard, and returns the socket to it.
fn spawn(
    guard: &GuardProcess,
    command: &CommandLine,
    pipes: Option<[PipeWriter; 2]>,
) -> std::io::Result<(GuardHandle, UnixStream)> {
    let mut guard = guard.start();
    // Inside another command of this program, it would be the token of the outer term.
    guard.env_remove("ELECTION_FENCING_TOKEN").env_remove("ELECTION_TOKEN_FILE").env_remove("ELECTION_SLOT");
    guard.envs(command.words.iter().enumerate().map(|(index, word)| (word_variable(index), word)));
    guard.envs(command.variables.iter().map(|(name, value)| (wrapped(name), value)));

    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let socket = UnixStream::from_std(ours)?;
    guard.stdin(OwnedFd::from(theirs));
    if let Some([stdout, stderr]) = pipes {
        guard.stdout(stdout).stderr(stderr);
    } else if command.kind == CommandKind::Hook {
        guard.stdout(std::io::stderr());
    }
    // Ctrl-C and Ctrl-Z at the terminal are for the command.
    guard.process_group(0);
    Ok((GuardHandle::spawn(guard)?, socket))
}

/// If the guard has died, its exit status says more than the error of the socket.
async fn explain_failed_start(guard: &GuardHandle, error: std::io::Error) -> anyhow::Error {
    _ = tokio::time::timeout(END, guard.ended()).await;
    match guard.exit_status() {
        Some(status) => anyhow!("the guard has ended before it could start the command: {status}"),
        None => anyhow!("can't pass the command's stdin to the guard: {error}"),
    }
}
