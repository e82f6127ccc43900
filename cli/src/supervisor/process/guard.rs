//! Kills the command and all its descendants when its deadline passes, and when the program that campaigns is gone.
//!
//! It is a process of its own with one thread, so that nothing that stops the other program stops it. It fails closed:
//! without a new deadline, it kills.
//!
//! Both [kinds of guard](GuardKind) run this code. They differ only in how they find the command's descendants.

use std::ffi::OsString;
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
use super::group::{PROBE, ProcessGroup};
use super::guard_kind::GuardKind;
use super::handshake::greet_supervisor;
use super::helper_process::HelperProcess;
use super::kill_deadline::KillDeadline;
use super::message::{FromGuard, ToGuard, line};
use super::release::{LeaseReleaser, LeaseReleaserOptions};
use super::send_signal::SignalTarget;
use super::shim::{CommandSetup, ExecShim};
use super::terminal::{ForegroundJob, KeySignalPipe, ask_leader_to_end, start_leader};
use crate::exit;
use crate::output::{report, report_with_timeout};
use crate::supervisor::files::prepare_file_removal;
use crate::supervisor::signals::hold_signals;

/// How many children are reaped before the deadline is read again.
const BATCH: usize = 256;
/// How long the leader of the command's group may take to end. Somebody may have stopped it.
const LAST_SIGNALS: Duration = Duration::from_millis(500);
/// From the stop at the deadline to the kill: well within [`KILL_MARGIN`](crate::connect::KILL_MARGIN).
const FROZEN: Duration = Duration::from_millis(15);
/// How long a reader of stderr that stands still may delay this process's exit.
const LAST_LINE: Duration = Duration::from_millis(100);

/// The program that campaigns starts it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GuardProcess {
    /// Files that must not outlive the command. Their names may be any bytes.
    pub(super) remove: Vec<OsString>,
    /// The command's group gets the terminal from this job, or joins it if other processes there may need the terminal.
    pub(super) job: Option<ForegroundJob>,
    pub(super) setup: CommandSetup,
    /// If the other program dies, the last guard releases its lease.
    pub(super) lease: Option<LeaseReleaserOptions>,
    /// Whether to log a kill at the deadline. A frozen supervisor can't know when its command has stopped.
    pub(super) logs_kill: bool,
}

impl HelperProcess for GuardProcess {
    const NAME: &'static str = "__guard";

    fn run(mut self) -> ExitCode {
        // A service manager may signal all processes at once. The command still gets its time to stop.
        hold_signals();
        let remove_files = match prepare_file_removal(std::mem::take(&mut self.remove)) {
            Ok(remove_files) => remove_files,
            Err(error) => {
                report(format_args!("the guard has failed: {error:#}"));
                return ExitCode::from(exit::FAILED);
            }
        };

        let mut lease = None;
        let mut tree = GuardedProcesses {
            command: None,
            group: ProcessGroup::new(None),
            leader: None,
            keys: KeySignalPipe::default(),
            foreground: None,
        };
        let result = catch_unwind(AssertUnwindSafe(|| guard(&self, &mut tree, &mut lease)));

        // Whatever has failed, nothing may go on without a guard.
        tree.kill(|_| {});
        if let Some(lease) = &lease {
            lease.set_dead();
        }
        remove_files();

        let released = lease.map_or(Ok(()), LeaseReleaser::release_if_last);
        if let Ok(Ok(Some(killed_at))) = result
            && self.logs_kill
        {
            report_with_timeout(
                format!("the guard killed the command at {killed_at:.3}, at the end of its lease"),
                LAST_LINE,
            );
        }
        match result.map(|result| result.and(released)) {
            Ok(Ok(())) => return ExitCode::SUCCESS,
            Ok(Err(error)) => report(format_args!("the guard has failed: {error:#}")),
            // The panic has printed its message.
            Err(_) => {}
        }
        ExitCode::from(exit::FAILED)
    }
}

/// Starts the command and watches it. The caller owns `tree` and `lease`, so that it can clean up after a failure.
///
/// If the command still ran at the deadline, returns when all its processes were dead.
fn guard(
    options: &GuardProcess,
    tree: &mut GuardedProcesses,
    lease: &mut Option<LeaseReleaser>,
) -> anyhow::Result<Option<Timestamp>> {
    #[cfg(target_os = "linux")]
    if GuardKind::chosen() == GuardKind::Subreaper {
        // So `pkill dynamo-elector` does not hit the guard, which must outlive its supervisor.
        rustix::thread::set_name(c"elector-guard")?;
        // Orphans become children of this process, so that none escapes.
        rustix::process::set_child_subreaper(Some(getpid())).context("this system has no subreapers")?;
        open_proc().context("can't open /proc")?;
    }

    let (child_ended, wake) = UnixStream::pair()?;
    child_ended.set_nonblocking(true)?;
    signal_hook::low_level::pipe::register(SIGCHLD as i32, wake)?;
    SigSet::from(SIGCHLD).thread_unblock()?;

    let (socket, files) = greet_supervisor().context("the process that started this guard has exited")?;
    if let Some(options) = &options.lease {
        *lease = Some(LeaseReleaser::new(&socket, files, options.clone())?);
    }
    let mut supervisor = SupervisorConnection { socket, partial: Vec::new() };

    // The deadline comes before the command.
    let mut deadline = KillDeadline::new(supervisor.first_deadline()?)?;
    let started = tree.start(options, &deadline)?;
    if options.setup.is_parked {
        // Then only the shim reads that pipe, and the write that lets it go fails if it is dead.
        dup2_stdin(&child_ended)?;
    }
    supervisor.tell(started);
    // On a busy machine, this process must wake up in time, and kill faster than others fork. Only some users may do this.
    _ = setpriority_process(None, -20);

    tree.watch(&mut supervisor, &mut deadline, &child_ended)?;
    let ran_until_deadline = tree.command.is_some() && deadline.has_passed();
    tree.kill(|status| supervisor.tell(exited(status, false)));

    // The supervisor may start the next tree as soon as it knows.
    if let Some(lease) = lease {
        lease.set_dead();
    }
    supervisor.tell(FromGuard::AllDead);
    Ok(if ran_until_deadline { Some(Timestamp::now()) } else { None })
}

/// The ids that may be signalled. Each is forgotten as soon as the kernel may reuse it.
struct GuardedProcesses {
    command: Option<Pid>,
    /// The command's group. It counts as empty if other programs share it.
    group: ProcessGroup,
    /// The process that forwards the terminal's signals.
    leader: Option<Pid>,
    keys: KeySignalPipe,
    /// The terminal's foreground group, if the command was started in it. It is only compared, and never signalled.
    foreground: Option<Pid>,
}

/// Which processes are left after reaping.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RemainingProcesses {
    Nothing,
    Living,
    /// The batch was full.
    Unknown,
}

impl GuardedProcesses {
    /// Starts the command, and returns the message that reports the start.
    fn start(&mut self, options: &GuardProcess, deadline: &KillDeadline) -> anyhow::Result<FromGuard> {
        let mut shared_group = None;
        match options.job {
            Some(job) if job.is_shared => shared_group = Pid::from_raw(job.group),
            Some(job) => {
                let (leader, keys) = start_leader(job.group)?;
                self.leader = Some(leader);
                self.keys = keys;
                self.group = ProcessGroup::new(self.leader);
            }
            None => {}
        }

        ensure!(!deadline.has_passed(), "the lease ran out before the command could start");
        let shim = ExecShim { guard: getpid().as_raw_nonzero().get(), setup: options.setup.clone() };
        // Without the terminal, the command leads its own group.
        let group = self.leader.or(shared_group);
        self.foreground = group;
        let command = Pid::from_child(&shim.start().process_group(Pid::as_raw(group)).spawn()?);
        let group = group.unwrap_or(command);
        self.command = Some(command);
        if shared_group.is_none() {
            self.group = ProcessGroup::new(Some(group));
        }

        leave_session(group)?;
        // Ctrl-Z may have stopped the command before its group was orphaned.
        SignalTarget::Process(command).send_or_report(Signal::CONT);
        Ok(FromGuard::Started { pid: command.as_raw_nonzero().get(), group: group.as_raw_nonzero().get() })
    }

    /// Reaps and obeys, until no process is left or all must be killed.
    fn watch(
        &mut self,
        supervisor: &mut SupervisorConnection,
        deadline: &mut KillDeadline,
        child_ended: &UnixStream,
    ) -> anyhow::Result<()> {
        let mut left = RemainingProcesses::Living;
        while left != RemainingProcesses::Nothing {
            let timeout = if left == RemainingProcesses::Unknown {
                Some(Duration::ZERO)
            } else if self.command.is_none() {
                Some(PROBE)
            } else {
                None
            };
            let mut files = vec![supervisor.socket.as_fd(), child_ended.as_fd()];
            files.extend(self.keys.file());
            deadline.wait(&files, timeout)?;

            // The deadline first: a flood of messages must not delay it.
            if deadline.has_passed() {
                self.freeze();
                break;
            }
            if !supervisor.obey(deadline, self)? {
                break;
            }

            let mut status = None;
            left = self.reap(child_ended, &mut status);
            if status.is_some() {
                self.end_leader(deadline, child_ended)?;
                left = self.reap(child_ended, &mut None);
            }

            // Keys come first, because one of them may have ended the command.
            for signal in self.keys.read() {
                supervisor.tell(FromGuard::Key(signal));
            }
            if let Some(status) = status {
                supervisor.tell(exited(status, left != RemainingProcesses::Nothing));
            }
        }
        Ok(())
    }

    /// The command has ended, perhaps by Ctrl-C. Lets the group's leader forward that signal before it is killed.
    fn end_leader(&mut self, deadline: &KillDeadline, child_ended: &UnixStream) -> std::io::Result<()> {
        let Some(leader) = self.leader else { return Ok(()) };
        ask_leader_to_end(leader);

        let start = Instant::now();
        while self.leader.is_some() && start.elapsed() < LAST_SIGNALS && !deadline.has_passed() {
            deadline.wait(&[child_ended.as_fd()], Some(PROBE))?;
            self.reap(child_ended, &mut None);
        }
        Ok(())
    }

    /// Stops all processes, and leaves the processors to other guards for a moment.
    ///
    /// All guards of a lease have the same deadline. A death takes far more processor time than a stop, so if each guard
    /// killed at once, the commands of the last ones would act until most others were dead.
    fn freeze(&self) {
        self.group.signal(Signal::STOP);
        self.signal_all(Signal::STOP);
        std::thread::sleep(FROZEN);
    }

    /// Ctrl-C misses a command that was started without the terminal, or that has made its own group, as `timeout` does.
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
            GuardKind::Portable => self.group.signal(signal),
        }
    }

    /// Kills all processes, and returns when none is left. `command_ended` gets the status, if the command still ran.
    fn kill(&mut self, mut command_ended: impl FnMut(WaitStatus)) {
        let mut group = std::mem::replace(&mut self.group, ProcessGroup::new(None));
        let command = self.command.take();
        let mut reaped = |pid, status| {
            if Some(pid) == command {
                command_ended(status);
            }
        };

        match GuardKind::chosen() {
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => {
                // On a busy machine, it takes long to find all descendants.
                group.signal(Signal::KILL);
                kill_descendants(reaped);
            }
            GuardKind::Portable => {
                // The command itself may have left the group. As an unreaped child, it can be signalled all the same.
                if let Some(command) = command {
                    SignalTarget::Process(command).send_or_report(Signal::KILL);
                }
                group.kill(|| {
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

    /// Sets `command_status` if the command is among the dead.
    fn reap(&mut self, mut child_ended: &UnixStream, command_status: &mut Option<WaitStatus>) -> RemainingProcesses {
        // The socket is emptied first, so that a child that ends from now on wakes the next wait.
        _ = child_ended.read(&mut [0; 1_024]);

        let left = (0..BATCH).find_map(|_| match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                self.leader.take_if(|leader| *leader == pid);
                if self.command.take_if(|command| *command == pid).is_some() {
                    *command_status = Some(status);
                }
                None
            }
            Ok(None) => Some(RemainingProcesses::Living),
            Err(_) => Some(RemainingProcesses::Nothing),
        });
        self.group.forget_if_empty();

        // The portable guard adopts no orphans, so the command's descendants are not its children.
        if left == Some(RemainingProcesses::Nothing)
            && GuardKind::chosen() == GuardKind::Portable
            && !self.group.is_dead()
        {
            return RemainingProcesses::Living;
        }
        left.unwrap_or(RemainingProcesses::Unknown)
    }
}

/// Leaves the session of the command, so that the command's process group is orphaned: it has no parent in its session.
/// A terminal can't stop such a group. So neither Ctrl-Z nor a read in the background suspends a command whose lease is
/// renewed.
fn leave_session(group: Pid) -> anyhow::Result<()> {
    // The leader of a group can't leave its session. So this process joins the command's group for a moment.
    setpgid(None, Some(group)).context("can't join the command's process group")?;
    setsid().context("can't leave the command's session")?;
    Ok(())
}

fn exited(status: WaitStatus, has_rest: bool) -> FromGuard {
    FromGuard::Exited { code: exit_code(status), is_by_signal: status.signaled(), has_rest }
}

/// As shells report it.
fn exit_code(status: WaitStatus) -> u8 {
    let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
    status.terminating_signal().map(exit::of_signal).or(code).unwrap_or(exit::FAILED)
}

/// The program that campaigns.
struct SupervisorConnection {
    socket: UnixStream,
    /// What has arrived of the next message.
    partial: Vec<u8>,
}

impl SupervisorConnection {
    /// Waits for the first message. Later ones stay in the socket, since they are about the command.
    fn first_deadline(&mut self) -> anyhow::Result<Duration> {
        let (mut message, mut byte) = (Vec::new(), [0]);
        while byte != *b"\n" {
            self.socket.read_exact(&mut byte).context("the process that started this guard has exited")?;
            message.extend(byte);
        }
        // A message that arrives in parts must not keep the guard from its deadline.
        self.socket.set_nonblocking(true)?;
        let ToGuard::KillAt(deadline) = serde_json::from_slice(&message)? else { bail!("no deadline") };
        Ok(deadline)
    }

    /// Nobody may listen any more.
    fn tell(&mut self, message: FromGuard) {
        _ = self.socket.write_all(&line(&message));
    }

    /// Does what has arrived. `false` if everything must be killed.
    fn obey(&mut self, deadline: &mut KillDeadline, tree: &GuardedProcesses) -> anyhow::Result<bool> {
        let mut buffer = [0; 1_024];
        loop {
            match self.socket.read(&mut buffer) {
                Ok(length @ 1..) => self.partial.extend(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // That program is gone.
                Ok(0) | Err(_) => return Ok(false),
            }
        }
        let complete = self.partial.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let messages: Vec<u8> = self.partial.drain(..complete).collect();
        for message in messages.split(|byte| *byte == b'\n').filter(|message| !message.is_empty()) {
            match serde_json::from_slice(message)? {
                ToGuard::KillAt(time) => deadline.move_to(time)?,
                ToGuard::Signal(signal) => {
                    // It may have ended.
                    if let Some(command) = tree.command {
                        SignalTarget::Process(command).send_or_report(named(signal)?);
                    }
                }
                ToGuard::SignalRest(signal) => tree.signal_all(named(signal)?),
                ToGuard::ForwardKey(signal) => tree.forward_key(named(signal)?),
                ToGuard::Kill => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// The other program sends only signals that have a name.
fn named(signal: i32) -> anyhow::Result<Signal> {
    Signal::from_named_raw(signal).with_context(|| format!("there is no signal {signal}"))
}
