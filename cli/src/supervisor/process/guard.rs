//! The guard process, which kills the command and its descendants when the deadline passes or the supervisor is gone.
//!
//! The guard is a separate, single-threaded process, so that it keeps working when the supervisor is stopped or
//! blocked. It fails closed: unless the supervisor keeps moving the deadline, the guard kills the command.
//!
//! Both [kinds of guard](GuardKind) run this code. They differ only in how they find the command's descendants.

use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use jiff::Timestamp;
use nix::sys::signal::{SIGCHLD, SigSet};
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpgid, getpid, setpgid, setpriority_process, setsid, wait,
};
use rustix::stdio::dup2_stdin;
use serde::{Deserialize, Serialize};

#[cfg(target_os = "linux")]
use super::descendants::{kill_descendants, open_proc, signal_descendants};
use super::group::{PROBE_INTERVAL, ProcessGroup, are_all_dead, kill_groups};
use super::guard_kind::GuardKind;
use super::guarded_files::GuardedFiles;
use super::handshake::greet_supervisor;
use super::helper_process::HelperProcess;
use super::kill_deadline::KillDeadline;
use super::message::{FromGuard, ToGuard, encode_line};
use super::release::{LeaseReleaser, LeaseReleaserOptions};
use super::send_signal::SignalTarget;
use super::shim::{CommandSetup, ExecShim};
use super::start_error::{SHORTAGE_EXIT_CODE, TemporaryStartError};
use super::terminal::{ForegroundJob, KeySignalPipe, ask_leader_to_end, start_leader};
use crate::exit;
use crate::output::{report, report_with_timeout};
use crate::supervisor::clock::boot_time;
use crate::supervisor::files::FileNames;
use crate::supervisor::signals::{hold_signals, take_pending_stop_signal};

/// The largest number of children that the guard reaps between two checks of the deadline.
const REAP_BATCH: usize = 256;
/// How long the guard waits for the terminal's group leader to exit. The wait is limited because it may be stopped.
const LEADER_EXIT_TIMEOUT: Duration = Duration::from_millis(500);
/// The time between SIGSTOP and SIGKILL at the deadline. It is well within
/// [`KILL_MARGIN`](crate::connect::KILL_MARGIN).
const FREEZE_TIME: Duration = Duration::from_millis(15);
/// How long a stalled reader of stderr may delay the guard's exit.
const EXIT_LOG_TIMEOUT: Duration = Duration::from_millis(100);

/// The settings with which the supervisor starts a guard.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GuardProcess {
    /// Files to publish before the command starts, and to remove once it is dead.
    pub(super) files: Vec<FileNames>,
    /// The terminal's foreground job. The command takes the terminal from this job, or joins the job if it is shared.
    pub(super) job: Option<ForegroundJob>,
    pub(super) setup: CommandSetup,
    /// Set if the last guard should release the lease after the supervisor has died.
    pub(super) lease: Option<LeaseReleaserOptions>,
    /// Whether the guard logs a kill at the deadline. A suspended supervisor can't know when its command was killed.
    pub(super) logs_kill: bool,
    /// Whether the guard reports a stop signal that it has received itself.
    pub(super) reports_signal: bool,
}

impl HelperProcess for GuardProcess {
    const NAME: &'static str = "__guard";

    fn run(mut self) -> ExitCode {
        // A service manager may signal all processes at once. The guard must survive, so that the command can drain.
        hold_signals();
        let files = match GuardedFiles::open(std::mem::take(&mut self.files)) {
            Ok(files) => files,
            Err(error) => {
                report(format_args!("the guard has failed: {error:#}"));
                return ExitCode::from(exit::FAILED);
            }
        };

        let mut releaser = None;
        let mut processes = GuardedProcesses {
            command: None,
            groups: Vec::new(),
            leader: None,
            keys: KeySignalPipe::default(),
            foreground: None,
        };
        let result = catch_unwind(AssertUnwindSafe(|| guard_command(&self, &files, &mut processes, &mut releaser)));

        // Kill the processes after an error or a panic too, because they must not run without a guard.
        processes.kill(|_| {});
        if let Some(releaser) = &releaser {
            releaser.mark_tree_dead();
        }
        files.remove();
        let released = releaser.map_or(Ok(()), LeaseReleaser::release_if_last);

        if let Ok(Ok(Some(killed_at))) = result
            && self.logs_kill
        {
            let message = format!("the guard killed the command at {killed_at:.3}, at the end of its lease");
            report_with_timeout(message, EXIT_LOG_TIMEOUT);
        }
        match result.map(|result| result.and(released)) {
            Ok(Ok(())) => return ExitCode::SUCCESS,
            Ok(Err(error)) if error.is::<TemporaryStartError>() => return ExitCode::from(SHORTAGE_EXIT_CODE),
            Ok(Err(error)) => report(format_args!("the guard has failed: {error:#}")),
            // The panic hook has already printed the message.
            Err(_) => {}
        }
        ExitCode::from(exit::FAILED)
    }
}

/// Starts the command, and watches it until all its processes are dead. The caller owns `processes` and `releaser`, so
/// that it can clean up after an error.
///
/// If the command was still running at the deadline, returns the time by which all its processes were dead.
fn guard_command(
    options: &GuardProcess,
    leader_files: &GuardedFiles,
    processes: &mut GuardedProcesses,
    releaser: &mut Option<LeaseReleaser>,
) -> anyhow::Result<Option<Timestamp>> {
    #[cfg(target_os = "linux")]
    if GuardKind::chosen() == GuardKind::Subreaper {
        // With another name, the guard survives `pkill dynamo-elector`. It must outlive its supervisor.
        rustix::thread::set_name(c"elector-guard")?;
        // The guard adopts the command's orphans, so that no descendant can escape.
        rustix::process::set_child_subreaper(Some(getpid())).context("this system has no subreapers")?;
        open_proc().context("can't open /proc").map_err(TemporaryStartError::recognise)?;
    }

    // SIGCHLD makes this socket readable, so that one `poll` can wait for both children and messages.
    let (sigchld, sigchld_writer) = UnixStream::pair().map_err(TemporaryStartError::recognise)?;
    sigchld.set_nonblocking(true)?;
    signal_hook::low_level::pipe::register(SIGCHLD as i32, sigchld_writer)?;
    SigSet::from(SIGCHLD).thread_unblock()?;

    let (socket, files) = greet_supervisor().context("the process that started this guard has exited")?;
    if let Some(options) = &options.lease {
        *releaser = Some(LeaseReleaser::new(&socket, files, options.clone())?);
    }
    let mut supervisor = SupervisorConnection { socket, received: Vec::new() };

    // The command must never run without a deadline, so wait for the first deadline before starting it.
    let first_deadline = supervisor.read_first_deadline()?;
    if boot_time() < first_deadline {
        leader_files.publish()?;
    }
    let (mut deadline, started) = match processes.start(options, first_deadline) {
        Ok(started) => started,
        Err(error) if processes.command.is_some() => return Err(error),
        Err(error) => {
            let cause = TemporaryStartError::behind(&error).ok_or(error)?;
            processes.kill(|_| {});
            supervisor.send(FromGuard::NotStarted(cause));
            return Ok(None);
        }
    };
    if options.setup.is_parked {
        // Close the guard's copy of the shim's stdin, so that the start message fails to send if the shim is dead.
        dup2_stdin(&sigchld)?;
    }
    supervisor.send(started);

    // On a busy machine, the guard must wake up in time and kill faster than the command forks. Raising the priority
    // needs a privilege, so a failure is ignored.
    _ = setpriority_process(None, -20);

    processes.watch(options, &mut supervisor, &mut deadline, &sigchld)?;
    let ran_until_deadline = processes.command.is_some() && deadline.has_passed();
    processes.kill(|status| supervisor.send(exit_message(status, false)));

    // Mark the tree as dead first, because after `AllDead` the supervisor may reuse its slot for the next tree.
    if let Some(releaser) = releaser {
        releaser.mark_tree_dead();
    }
    supervisor.send(FromGuard::AllDead);
    Ok(if ran_until_deadline { Some(Timestamp::now()) } else { None })
}

/// The processes that the guard may signal. Each id is forgotten as soon as the kernel may reuse it.
struct GuardedProcesses {
    command: Option<Pid>,
    /// The group in which the command has started, unless that is a job with other programs in it, and then the group
    /// that has the command's own id. The command may create that group at any time, and no other process can.
    groups: Vec<ProcessGroup>,
    /// The [`TerminalGroupLeader`](super::terminal::TerminalGroupLeader), which forwards the terminal's signals.
    leader: Option<Pid>,
    keys: KeySignalPipe,
    /// The terminal's foreground group, if the command was started in it. It is only compared, and never signalled.
    foreground: Option<Pid>,
}

/// Whether any of the command's processes are left after a round of reaping.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RemainingProcesses {
    Nothing,
    Living,
    /// The round has stopped after [`REAP_BATCH`] children, so there may be more to reap.
    Unknown,
}

impl GuardedProcesses {
    /// Starts the command. Returns its deadline, and the message that reports the start.
    fn start(&mut self, options: &GuardProcess, kill_at: Duration) -> anyhow::Result<(KillDeadline, FromGuard)> {
        let deadline = KillDeadline::new(kill_at)?;

        let mut shared_group = None;
        match options.job {
            Some(job) if job.is_shared => shared_group = Pid::from_raw(job.group),
            Some(job) => {
                let (leader, keys) = start_leader(job.group)?;
                self.leader = Some(leader);
                self.keys = keys;
                self.groups.push(ProcessGroup::new(leader));
            }
            None => {}
        }

        ensure!(!deadline.has_passed(), TemporaryStartError::DeadlinePassed);
        let shim = ExecShim { guard: getpid().as_raw_nonzero().get(), setup: options.setup.clone() };

        // Without the terminal there is no group to join, and the command becomes the leader of a new group.
        let group = self.leader.or(shared_group);
        self.foreground = group;
        let child = shim.command().process_group(Pid::as_raw(group)).spawn()?;
        let command = Pid::from_child(&child);
        let group = group.unwrap_or(command);
        self.command = Some(command);
        self.groups.push(ProcessGroup::new(command));

        leave_session(group)?;
        // Ctrl-Z may have stopped the command before its group was orphaned.
        SignalTarget::Process(command).send_or_report(Signal::CONT);
        let started = FromGuard::Started { pid: command.as_raw_nonzero().get(), group: group.as_raw_nonzero().get() };
        Ok((deadline, started))
    }

    /// Reaps children and handles the supervisor's messages, until no process is left or all must be killed.
    fn watch(
        &mut self,
        options: &GuardProcess,
        supervisor: &mut SupervisorConnection,
        deadline: &mut KillDeadline,
        sigchld: &UnixStream,
    ) -> anyhow::Result<()> {
        let mut remaining = RemainingProcesses::Living;
        while remaining != RemainingProcesses::Nothing {
            // The portable guard gets no SIGCHLD for the processes that the command has left.
            let must_probe_group = self.command.is_none() && GuardKind::chosen() == GuardKind::Portable;
            let timeout = if remaining == RemainingProcesses::Unknown {
                Some(Duration::ZERO)
            } else if must_probe_group {
                Some(PROBE_INTERVAL)
            } else {
                None
            };
            let mut files = vec![supervisor.socket.as_fd(), sigchld.as_fd()];
            files.extend(self.keys.file());
            deadline.wait(&files, timeout)?;

            // Check the deadline before reading messages, so that a flood of messages can't delay the kill.
            if deadline.has_passed() {
                self.freeze();
                self.report_deadline(supervisor, sigchld);
                break;
            }
            let may_keep_running = supervisor.handle_messages(deadline, self)?;
            if !may_keep_running {
                break;
            }

            let mut command_status = None;
            remaining = self.reap(sigchld, &mut command_status);
            if command_status.is_some() {
                self.end_leader(deadline, sigchld)?;
                remaining = self.reap(sigchld, &mut None);
            }

            // If this guard is killed, the supervisor signals the groups. So it must learn which ids may be reused.
            if remaining != RemainingProcesses::Nothing {
                for group in self.take_empty_groups() {
                    supervisor.send(FromGuard::GroupEnded(group.as_raw_nonzero().get()));
                }
            }

            // Report signals and keys before the exit, because the supervisor must know what has ended the command.
            let has_work_ended = command_status.is_some() || remaining == RemainingProcesses::Nothing;
            if has_work_ended && options.reports_signal && take_pending_stop_signal()? {
                supervisor.send(FromGuard::Signalled);
            }
            for signal in self.keys.read() {
                supervisor.send(FromGuard::Key(signal));
            }
            if let Some(status) = command_status {
                supervisor.send(exit_message(status, remaining != RemainingProcesses::Nothing));
            }
        }
        Ok(())
    }

    /// Tells the supervisor whether the deadline cuts any work. A guard that has got no CPU time may find that the
    /// command has long since exited by itself.
    fn report_deadline(&mut self, supervisor: &mut SupervisorConnection, sigchld: &UnixStream) {
        let mut command_status = None;
        let has_rest = self.reap(sigchld, &mut command_status) != RemainingProcesses::Nothing;

        if let Some(status) = command_status {
            supervisor.send(exit_message(status, has_rest));
        }
        if has_rest {
            supervisor.send(FromGuard::DeadlinePassed);
        }
    }

    /// Asks the group leader to exit after the command has ended, and waits for it. A leader that was killed instead
    /// might not yet have forwarded the Ctrl-C that has ended the command.
    fn end_leader(&mut self, deadline: &KillDeadline, sigchld: &UnixStream) -> std::io::Result<()> {
        let Some(leader) = self.leader else { return Ok(()) };
        ask_leader_to_end(leader);

        let start = Instant::now();
        while self.leader.is_some() && start.elapsed() < LEADER_EXIT_TIMEOUT && !deadline.has_passed() {
            deadline.wait(&[sigchld.as_fd()], Some(PROBE_INTERVAL))?;
            self.reap(sigchld, &mut None);
        }
        Ok(())
    }

    /// Sends SIGSTOP to all processes, and then sleeps briefly so that other guards get the CPU to do the same.
    ///
    /// All guards of a lease have the same deadline, and killing a process takes far more CPU time than stopping it. If
    /// each guard killed immediately, the commands of the last guards would run until most other commands were dead.
    fn freeze(&self) {
        #[cfg(target_os = "linux")]
        for group in &self.groups {
            group.signal_if_child_is_member(Signal::STOP);
        }
        self.signal_all(Signal::STOP);
        std::thread::sleep(FREEZE_TIME);
    }

    /// Sends a key's signal to the command's group, if the terminal has not done so. That happens if the command was
    /// started without the terminal, or has created its own group, as `timeout` does.
    fn forward_key(&self, signal: Signal) {
        if let Some(command) = self.command
            && let Ok(group) = getpgid(Some(command))
            && Some(group) != self.foreground
        {
            SignalTarget::Group(group).send_or_report(signal);
        }
    }

    fn signal_all(&self, signal: Signal) {
        match GuardKind::chosen() {
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => signal_descendants(signal),
            GuardKind::Portable => {
                for group in &self.groups {
                    group.signal(signal);
                }
            }
        }
    }

    /// Kills all processes, and returns when none is left. If the command was not reaped before, `on_command_exit` is
    /// called with its status.
    fn kill(&mut self, mut on_command_exit: impl FnMut(WaitStatus)) {
        let mut groups = std::mem::take(&mut self.groups);
        let command = self.command.take();
        let mut reaped = |pid, status| {
            if Some(pid) == command {
                on_command_exit(status);
            }
        };

        match GuardKind::chosen() {
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => {
                // Kill the groups first, because finding all descendants takes long on a busy machine.
                for group in &groups {
                    group.signal_if_child_is_member(Signal::KILL);
                }
                kill_descendants(reaped);
            }
            GuardKind::Portable => {
                // The command may be in neither group. Its id is safe to signal, because it is an unreaped child.
                if let Some(command) = command {
                    SignalTarget::Process(command).send_or_report(Signal::KILL);
                }
                kill_groups(&mut groups, || {
                    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
                        reaped(pid, status);
                    }
                });
                while let Ok(Some((pid, status))) = rustix::io::retry_on_intr(|| wait(WaitOptions::empty())) {
                    reaped(pid, status);
                }
            }
        }
    }

    /// Reaps the children that have exited, without blocking. Sets `command_status` if the command is one of them.
    fn reap(&mut self, mut sigchld: &UnixStream, command_status: &mut Option<WaitStatus>) -> RemainingProcesses {
        // Drain the socket before reaping, so that a child that exits from now on wakes the next wait.
        _ = sigchld.read(&mut [0; 1_024]);

        let remaining = self.reap_batch(command_status);
        for group in &mut self.groups {
            // While the command is unreaped, its id is safe, and it may still create the group with that id.
            if group.id() != self.command {
                group.forget_if_empty();
            }
        }

        // The portable guard adopts no orphans, so the command's descendants may live although the guard has no child.
        let has_no_children = remaining == RemainingProcesses::Nothing;
        if has_no_children && GuardKind::chosen() == GuardKind::Portable && !are_all_dead(&mut self.groups) {
            return RemainingProcesses::Living;
        }
        remaining
    }

    /// Removes the groups that were found empty, and returns their former ids.
    fn take_empty_groups(&mut self) -> Vec<Pid> {
        self.groups.extract_if(.., |group| group.id().is_none()).map(|group| group.former_id()).collect()
    }

    /// Reaps up to [`REAP_BATCH`] children, and forgets their ids. The result covers only the guard's own children.
    fn reap_batch(&mut self, command_status: &mut Option<WaitStatus>) -> RemainingProcesses {
        for _ in 0..REAP_BATCH {
            let (pid, status) = match wait(WaitOptions::NOHANG) {
                Ok(Some(child)) => child,
                Ok(None) => return RemainingProcesses::Living,
                Err(_) => return RemainingProcesses::Nothing,
            };

            if self.leader == Some(pid) {
                self.leader = None;
            }
            if self.command == Some(pid) {
                self.command = None;
                *command_status = Some(status);
            }
        }
        RemainingProcesses::Unknown
    }
}

/// Moves the guard out of the command's session, which makes the command's process group an orphaned group.
///
/// A terminal can't stop an orphaned group. So neither Ctrl-Z nor a read in the background suspends the command while
/// the supervisor keeps renewing its lease.
fn leave_session(group: Pid) -> anyhow::Result<()> {
    // The guard leads a group, and `setsid` fails for a group leader. So it joins the command's group first.
    setpgid(None, Some(group)).context("can't join the command's process group")?;
    setsid().context("can't leave the command's session")?;
    Ok(())
}

fn exit_message(status: WaitStatus, has_rest: bool) -> FromGuard {
    FromGuard::Exited { code: exit_code(status), is_by_signal: status.signaled(), has_rest }
}

/// Converts a status to the exit code that a shell would report, which is 128 + N after signal N.
fn exit_code(status: WaitStatus) -> u8 {
    let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
    status.terminating_signal().map(exit::of_signal).or(code).unwrap_or(exit::FAILED)
}

/// The guard's end of the socket to the supervisor.
struct SupervisorConnection {
    socket: UnixStream,
    /// Bytes that were read from the socket, but do not form a complete message yet.
    received: Vec<u8>,
}

impl SupervisorConnection {
    /// Blocks until the first message has arrived. It reads byte by byte, so that later messages stay in the socket
    /// until the command has started.
    fn read_first_deadline(&mut self) -> anyhow::Result<Duration> {
        let mut message = Vec::new();
        let mut byte = [0];
        while byte != *b"\n" {
            self.socket.read_exact(&mut byte).context("the process that started this guard has exited")?;
            message.extend(byte);
        }

        // From now on reads must not block, or an incomplete message could make the guard miss its deadline.
        self.socket.set_nonblocking(true)?;
        let ToGuard::KillAt(deadline) = serde_json::from_slice(&message)? else { bail!("no deadline") };
        Ok(deadline)
    }

    /// Sends a message. Errors are ignored, because the supervisor may be dead.
    fn send(&mut self, message: FromGuard) {
        _ = self.socket.write_all(&encode_line(&message));
    }

    /// Executes the messages that have arrived. Returns `false` if all processes must be killed.
    fn handle_messages(&mut self, deadline: &mut KillDeadline, processes: &GuardedProcesses) -> anyhow::Result<bool> {
        let mut buffer = [0; 1_024];
        loop {
            match self.socket.read(&mut buffer) {
                Ok(length @ 1..) => self.received.extend(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The supervisor has died, or has closed the socket.
                Ok(0) | Err(_) => return Ok(false),
            }
        }

        let complete_length = self.received.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let messages: Vec<u8> = self.received.drain(..complete_length).collect();
        for message in messages.split(|byte| *byte == b'\n').filter(|message| !message.is_empty()) {
            match serde_json::from_slice(message)? {
                ToGuard::KillAt(time) => deadline.move_to(time)?,
                ToGuard::Signal(signal) => {
                    if let Some(command) = processes.command {
                        SignalTarget::Process(command).send_or_report(to_signal(signal)?);
                    }
                }
                ToGuard::SignalRest(signal) => processes.signal_all(to_signal(signal)?),
                ToGuard::ForwardKey(signal) => processes.forward_key(to_signal(signal)?),
                ToGuard::Kill => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// Converts the number of a signal. Real-time signals are rejected, but the supervisor never sends them.
fn to_signal(signal: i32) -> anyhow::Result<Signal> {
    Signal::from_named_raw(signal).with_context(|| format!("there is no signal {signal}"))
}
