//! The supervisor's handle for a running command, its descendants and its guard.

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
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf, pipe};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::fallback_cleanup::FallbackCleanup;
use super::guard::GuardProcess;
use super::guard_handle::GuardHandle;
use super::guard_kind::GuardKind;
use super::handshake::greet_guard;
use super::helper_process::HelperProcess;
use super::message::{FromGuard, StartMessage, ToGuard, encode_line};
use super::release::{ReleaseOnCrash, TreeRegistration};
use super::requirements::check_system;
use super::send_signal::SignalTarget;
use super::shim::{CommandSetup, prefixed_variable, word_variable};
use super::start_error::TemporaryStartError;
use super::terminal::{ForegroundJob, take_terminal_back, take_terminal_from};
use crate::supervisor::clock::boot_time;
use crate::supervisor::command_line::{CommandKind, CommandLine};
use crate::supervisor::decide::{CommandEvent, Leftover};

/// How long the guard may take to start.
const GUARD_START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the supervisor waits for the guard to exit, once no process of the command is left.
const GUARD_EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a message to the guard may wait for room in the socket. After that, the guard counts as unresponsive.
const SEND_TIMEOUT: Duration = Duration::from_millis(100);

/// A command and its descendants, which run under a guard.
///
/// Dropping the value kills them: the guard sees its socket close, and a [`FallbackCleanup`] covers a dead guard.
#[derive(Debug)]
pub(crate) struct ProcessTree {
    guard: Arc<GuardHandle>,
    /// The process group in which the command has started. It is only compared, and never signalled.
    start_group: Option<Pid>,
    /// The groups that belong to the command alone, until the guard reports them as empty. The last has the command's
    /// own id, and exists only if the command leads a group.
    groups: Vec<Pid>,
    /// Set if guards release the lease after the supervisor's death.
    registration: Option<Arc<TreeRegistration>>,
    messages: Lines<BufReader<OwnedReadHalf>>,
    socket: OwnedWriteHalf,
    /// The last deadline that was sent to the guard. The [`FallbackCleanup`] reads it from its thread.
    kill_at: watch::Sender<Duration>,
    /// Held until no process is left. If this value is dropped earlier, the token moves to the cleanup thread.
    liveness_token: Option<TaskTrackerToken>,
    /// The pipe to a parked shim, on which [`start_parked`](Self::start_parked) sends the start message.
    start_pipe: Option<PipeWriter>,
    /// The task that writes the command's input.
    _input_writer: Option<AbortOnDropHandle<()>>,
    /// Children that the supervisor had before the guard started, such as those of a shell that has `exec`ed it.
    earlier_children: BTreeSet<i32>,
    /// The thread that runs the [`FallbackCleanup`]. It is stored so that [`next`](Self::next) is cancel safe.
    cleanup: Option<JoinHandle<()>>,
    /// Whether [`next`](Self::next) has reported that the guard ended before its processes.
    has_reported_lost_guard: bool,
    /// Why the guard has not started the command.
    start_error: Option<TemporaryStartError>,
    /// Set once the guard has reported that all processes are dead. The supervisor waits until then for its exit.
    guard_exit_deadline: Option<Instant>,
    /// The foreground job whose terminal the command has taken over, or shares.
    job: Option<ForegroundJob>,
    /// The oldest leftover that was no idle program at the last look.
    working_leftover: Option<Leftover>,
}

impl ProcessTree {
    /// Starts the command under a new guard. `pipes` replace the command's stdout and stderr.
    ///
    /// `kill_at` returns the first kill deadline, on the clock of [`boot_time`]. It is called only when the guard is
    /// ready, because the lease may be renewed while the guard starts.
    pub(crate) async fn start(
        command: &CommandLine,
        pipes: Option<[PipeWriter; 2]>,
        lease: Option<&ReleaseOnCrash>,
        kill_at: impl Fn() -> Duration,
    ) -> anyhow::Result<Self> {
        check_system()?;
        let earlier_children = other_children();

        // Only the main command gets the terminal.
        let job = if command.kind == CommandKind::Main { ForegroundJob::current() } else { None };
        let guards_files = matches!(command.kind, CommandKind::Main | CommandKind::FileGuard);
        let files = if guards_files { command.files.names() } else { Vec::new() };

        // Register the tree before its guard starts, so that no other guard can release the lease while the tree lives.
        let registration = lease.map(ReleaseOnCrash::register).transpose()?.map(Arc::new);
        let guard = GuardProcess {
            files,
            job,
            setup: CommandSetup::of(command),
            lease: registration.as_deref().map(TreeRegistration::options),
            logs_kill: matches!(command.kind, CommandKind::Main | CommandKind::Shard | CommandKind::Job)
                && !command.is_parked,
            reports_signal: command.kind == CommandKind::Job,
        };
        let (guard, mut stream) = spawn_guard(&guard, command, pipes).context("can't start the guard")?;

        let (stdin, stdin_writer) = stdin_of(command).context("can't start the guard")?;
        let mut open_files = vec![stdin.as_fd()];
        if let Some(registration) = &registration {
            open_files.extend(registration.files());
        }
        let greeted = tokio::time::timeout(GUARD_START_TIMEOUT, greet_guard(&mut stream, &open_files)).await;
        if let Err(error) = greeted.map_err(|_| TemporaryStartError::GuardLate)? {
            return Err(explain_failed_start(&guard, error).await);
        }
        if let Some(registration) = &registration {
            registration.mark_started();
        }

        let mut start_pipe = None;
        let mut input_writer = None;
        match stdin_writer {
            Some(pipe) if command.is_parked => start_pipe = Some(pipe),
            Some(pipe) if !command.input.is_empty() => input_writer = Some(write_input(pipe, command.input.clone())?),
            // Close the pipe now, so that the command sees the end of its input.
            pipe => drop(pipe),
        }

        let (reader, socket) = stream.into_split();
        let mut tree = Self {
            guard: Arc::new(guard),
            start_group: None,
            groups: Vec::new(),
            registration,
            messages: BufReader::new(reader).lines(),
            socket,
            kill_at: watch::Sender::new(Duration::MAX),
            liveness_token: None,
            start_pipe,
            _input_writer: input_writer,
            earlier_children,
            cleanup: None,
            has_reported_lost_guard: false,
            start_error: None,
            guard_exit_deadline: None,
            job,
            working_leftover: None,
        };
        tree.set_kill_deadline(kill_at()).await;
        Ok(tree)
    }

    /// Starts a parked command with additional variables, and with `kill_at` as its kill deadline. Returns `false` only
    /// if the command has not started and never will.
    pub(crate) async fn start_parked(&mut self, variables: &[(OsString, OsString)], kill_at: Duration) -> bool {
        let Some(mut start_pipe) = self.start_pipe.take() else { return false };
        let text = |text: &OsString| text.to_string_lossy().into_owned();
        let variables = variables.iter().map(|(name, value)| (text(name), text(value))).collect();
        let message = encode_line(&StartMessage { deadline: kill_at, variables });

        // A write of up to `PIPE_BUF` bytes to the empty pipe is atomic, and does not block.
        if message.len() > PIPE_BUF || boot_time() >= kill_at || self.has_guard_ended() {
            return false;
        }

        // Send the deadline to the guard first, so that the command never runs under the deadline of the parked shim.
        self.kill_at.send_replace(kill_at);
        if !self.send(ToGuard::KillAt(kill_at)).await {
            return false;
        }
        start_pipe.write_all(&message).is_ok()
    }

    /// Holds `token` until no process of the tree is left.
    pub(crate) fn keep_until_dead(&mut self, token: TaskTrackerToken) {
        self.liveness_token = Some(token);
    }

    pub(crate) fn has_guard_ended(&mut self) -> bool {
        self.guard.has_ended()
    }

    /// Moves the time at which the guard kills the command and its descendants.
    pub(crate) async fn set_kill_deadline(&mut self, time: Duration) {
        // Ignore tiny changes, because two conversions of the same deadline to this clock differ slightly.
        let has_moved = self.kill_at.borrow().abs_diff(time) > Duration::from_millis(1);
        if has_moved {
            self.kill_at.send_replace(time);
            self.send(ToGuard::KillAt(time)).await;
        }
    }

    pub(crate) async fn signal(&mut self, signal: i32) {
        self.send(ToGuard::Signal(signal)).await;
    }

    pub(crate) async fn signal_leftovers(&mut self, signal: i32) {
        self.send(ToGuard::SignalRest(signal)).await;
    }

    pub(crate) async fn forward_key(&mut self, signal: i32) {
        self.send(ToGuard::ForwardKey(signal)).await;
    }

    pub(crate) async fn kill(&mut self) {
        self.send(ToGuard::Kill).await;
    }

    /// Takes the terminal back from the processes that the command has left in its group.
    pub(crate) fn take_terminal(&self) {
        if let Some(group) = self.start_group {
            take_terminal_from(group);
        }
    }

    /// Lists the living processes. If they can't be listed, the list has one process without a name or an id.
    pub(crate) async fn leftovers(&self) -> Vec<Leftover> {
        #[cfg(target_os = "linux")]
        let leftovers = super::descendants::list_leftovers(self.guard.pid(), &self.groups);
        #[cfg(not(target_os = "linux"))]
        let leftovers = super::group::list_members(&self.groups).await.unwrap_or_else(|| vec![Leftover::default()]);
        leftovers
    }

    /// Like [`leftovers`](Self::leftovers), but also finds out who writes to their stdin, if the system shows that.
    pub(crate) async fn leftovers_with_inputs(&self) -> Vec<Leftover> {
        let leftovers = self.leftovers().await;
        #[cfg(target_os = "linux")]
        let leftovers = super::descendants::with_input_writers(leftovers);
        leftovers
    }

    /// Whether processes are left, and each of them is an [idle program](Leftover::only_waits).
    pub(crate) async fn has_only_idle_programs(&mut self) -> bool {
        // Many runs may have background processes, and a list of the leftovers reads the whole process table.
        #[cfg(target_os = "linux")]
        if self.working_leftover.as_ref().is_some_and(super::descendants::runs_same_program) {
            return false;
        }

        let leftovers = self.leftovers().await;
        let working = leftovers.iter().filter(|leftover| !leftover.only_waits());
        self.working_leftover = working.min_by_key(|leftover| leftover.start_order).cloned();
        !leftovers.is_empty() && self.working_leftover.is_none()
    }

    /// Sends SIGTERM to one of the [`leftovers`](Self::leftovers). Call it right after listing them, because the kernel
    /// may reuse the id of a process that has exited.
    pub(crate) fn terminate(leftover: &Leftover) {
        if let Some(pid) = Pid::from_raw(leftover.pid) {
            SignalTarget::Process(pid).send_or_report(Signal::TERM);
        }
    }

    /// Ends a guard that does not respond, and its command.
    pub(crate) fn kill_guard(&mut self) {
        match GuardKind::chosen() {
            // The kernel then kills the command, and `next` starts the cleanup that kills the descendants.
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => self.guard.signal(Signal::KILL),
            GuardKind::Portable if self.guard_exit_deadline.is_some() => {}
            // The command would outlive a killed portable guard. So close the socket and resume the guard, which then
            // kills the groups itself.
            GuardKind::Portable => {
                // This fails only if the guard has closed the socket already.
                _ = shutdown(self.socket.as_ref(), Shutdown::Write);
                self.guard.signal(Signal::CONT);
                self.start_cleanup();
            }
        }
    }

    /// Sends a message to the guard, and returns whether it was sent. Callers may ignore a failure, because
    /// [`next`](Self::next) also notices a dead guard.
    async fn send(&mut self, message: ToGuard) -> bool {
        // The guard may be stopped. Waiting for it without a limit would make the supervisor miss its own deadline.
        let sent = tokio::time::timeout(SEND_TIMEOUT, self.socket.write_all(&encode_line(&message))).await;
        if sent.is_err() {
            self.kill_guard();
        }
        matches!(sent, Ok(Ok(())))
    }

    /// Waits for the next event of the command. [`CommandEvent::AllDead`] is the last one, unless the guard reports a
    /// [`TemporaryStartError`].
    ///
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> anyhow::Result<CommandEvent> {
        let exit_deadline = loop {
            if let Some(exit_deadline) = self.guard_exit_deadline {
                break exit_deadline;
            }

            // If the socket closes before `AllDead`, the guard has failed and may have left processes behind.
            let Some(message) = self.messages.next_line().await.unwrap_or_default() else {
                if !std::mem::replace(&mut self.has_reported_lost_guard, true) {
                    self.start_cleanup();
                    return Ok(CommandEvent::KilledByGuard);
                }
                self.start_cleanup().await?;
                return Ok(CommandEvent::AllDead);
            };
            match serde_json::from_str(&message)? {
                FromGuard::Started { pid, group } => {
                    self.record_groups(pid, group);
                    return Ok(CommandEvent::Started { pid, has_terminal: self.job.is_some() });
                }
                FromGuard::NotStarted(error) => {
                    self.start_error = Some(error);
                    self.guard_exit_deadline = Some(Instant::now() + GUARD_EXIT_TIMEOUT);
                }
                FromGuard::Signalled => return Ok(CommandEvent::GuardSignalled),
                FromGuard::DeadlinePassed => return Ok(CommandEvent::KilledByGuard),
                FromGuard::GroupEnded(ended) => self.groups.retain(|group| group.as_raw_nonzero().get() != ended),
                FromGuard::Key(signal) => return Ok(CommandEvent::Key(signal)),
                FromGuard::Exited { code, is_by_signal, has_rest } => {
                    return Ok(CommandEvent::Exited { code, is_by_signal, has_leftovers: has_rest });
                }
                FromGuard::AllDead => self.guard_exit_deadline = Some(Instant::now() + GUARD_EXIT_TIMEOUT),
            }
        };

        // The guard now removes the term's files. The wait is limited, so that a hung mount can't delay the release.
        _ = timeout_at(exit_deadline, self.guard.ended()).await;
        match self.start_error {
            Some(error) => Err(error.into()),
            None => Ok(CommandEvent::AllDead),
        }
    }

    fn record_groups(&mut self, command: i32, start_group: i32) {
        self.start_group = Pid::from_raw(start_group);
        if start_group != command && !self.shares_group() {
            self.groups.extend(self.start_group);
        }
        self.groups.extend(Pid::from_raw(command));
    }

    /// Whether the command has started in the supervisor's own process group.
    fn shares_group(&self) -> bool {
        self.job.is_some_and(|job| job.is_shared)
    }

    /// Starts the [`FallbackCleanup`] in a thread, unless it has been started already. Returns that thread's handle.
    fn start_cleanup(&mut self) -> &mut JoinHandle<()> {
        let shares_group = self.shares_group();
        self.cleanup.get_or_insert_with(|| {
            let cleanup = FallbackCleanup {
                guard: Arc::clone(&self.guard),
                kill_at: self.kill_at.subscribe(),
                groups: self.groups.clone(),
                earlier_children: std::mem::take(&mut self.earlier_children),
                shares_group,
            };
            let registration = self.registration.clone();
            let liveness_token = self.liveness_token.take();

            tokio::task::spawn_blocking(move || {
                cleanup.run();
                if let Some(registration) = registration {
                    registration.mark_dead();
                }
                drop(liveness_token);
            })
        })
    }
}

impl Drop for ProcessTree {
    fn drop(&mut self) {
        // The elector drops its work, and so this tree, at the hard deadline. On a busy machine, the guard may be dead
        // by then while its orphans still live, so the cleanup must run.
        if self.guard_exit_deadline.is_none() && Handle::try_current().is_ok() {
            self.start_cleanup();
        }
        if self.job.is_some_and(|job| !job.is_shared) {
            take_terminal_back();
        }
    }
}

/// The supervisor's children that are not guards. Only a subreaper needs to tell them from a command's orphans.
fn other_children() -> BTreeSet<i32> {
    match GuardKind::chosen() {
        #[cfg(target_os = "linux")]
        GuardKind::Subreaper => &super::descendants::children() - &super::guard_handle::guard_pids(),
        GuardKind::Portable => BTreeSet::new(),
    }
}

/// Returns the command's stdin. If that is a new pipe rather than the supervisor's stdin, also returns its write end.
fn stdin_of(command: &CommandLine) -> std::io::Result<(OwnedFd, Option<PipeWriter>)> {
    if command.kind == CommandKind::Main {
        return Ok((std::io::stdin().as_fd().try_clone_to_owned()?, None));
    }

    // Even an empty input is a pipe, since there may be no /dev/null.
    let (stdin, writer) = std::io::pipe()?;
    if let Some(user) = &command.user {
        user.give_pipe(&stdin)?;
    }
    Ok((stdin.into(), Some(writer)))
}

/// Starts a task that writes `input` and then closes the pipe. A direct write could block the supervisor, because a
/// pipe may hold as little as 512 bytes.
fn write_input(pipe: PipeWriter, input: Vec<u8>) -> std::io::Result<AbortOnDropHandle<()>> {
    let mut pipe = pipe::Sender::from_owned_fd(pipe.into())?;
    let task = tokio::spawn(async move {
        // An error is ignored, because the command need not read its input.
        _ = pipe.write_all(&input).await;
    });
    Ok(AbortOnDropHandle::new(task))
}

/// Starts the guard, and returns the socket to it.
fn spawn_guard(
    guard: &GuardProcess,
    command: &CommandLine,
    pipes: Option<[PipeWriter; 2]>,
) -> std::io::Result<(GuardHandle, UnixStream)> {
    let mut guard = guard.command();

    // If the supervisor itself runs under another supervisor, these variables describe the outer term.
    guard.env_remove("ELECTION_FENCING_TOKEN").env_remove("ELECTION_TOKEN_FILE").env_remove("ELECTION_SLOT");
    guard.envs(command.words.iter().enumerate().map(|(index, word)| (word_variable(index), word)));
    guard.envs(command.variables.iter().map(|(name, value)| (prefixed_variable(name), value)));

    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let socket = UnixStream::from_std(ours)?;
    guard.stdin(OwnedFd::from(theirs));
    if let Some([stdout, stderr]) = pipes {
        if let Some(user) = &command.user {
            user.give_pipe(&stdout)?;
            user.give_pipe(&stderr)?;
        }
        guard.stdout(stdout).stderr(stderr);
    } else if command.kind == CommandKind::Hook {
        guard.stdout(std::io::stderr());
    }

    // In a group of its own, the guard gets neither Ctrl-C nor Ctrl-Z, which are meant for the command.
    guard.process_group(0);
    Ok((GuardHandle::spawn(guard)?, socket))
}

/// Builds the error for a failed handshake. If the guard has died, its exit status says more than the socket's error.
async fn explain_failed_start(guard: &GuardHandle, error: std::io::Error) -> anyhow::Error {
    _ = tokio::time::timeout(GUARD_EXIT_TIMEOUT, guard.ended()).await;
    let Some(status) = guard.exit_status() else {
        return anyhow::Error::new(error).context("can't pass the command's stdin to the guard");
    };

    match TemporaryStartError::of_guard_exit(status) {
        Some(cause) => cause.into(),
        None => anyhow!("the guard has ended before it could start the command: {status}"),
    }
}
