//! Gives the command the terminal, as a shell does for a job.
//!
//! The command needs its own process group, so that the guard can kill it atomically. That group becomes the terminal's
//! foreground group, so the terminal's signals no longer reach the supervisor. A helper process therefore leads the
//! group, and forwards those signals to the supervisor's group. It reports Ctrl-C, `Ctrl-\` and Ctrl-Z through the
//! guard instead, so that the supervisor can tell typed keys from signals that a process has sent.

use std::fs::File;
use std::io::{ErrorKind, IsTerminal, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdout, ExitCode, Stdio};

use anyhow::Context;
use nix::sys::signal::{SIGTTOU, SigSet};
use rustix::fs::{FileType, fstat};
use rustix::process::{Pid, Signal, getpgrp};
use rustix::termios::tcsetpgrp;
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::group::ProcessGroup;
use super::guard_kind::GuardKind;
use super::helper_process::HelperProcess;
use super::send_signal::SignalTarget;
use crate::exit;
use crate::output::report;
use crate::supervisor::controlling_terminal::{foreground_group, is_in_foreground};
use crate::supervisor::decide::SignalSender;
use crate::supervisor::signals::sender_of;

/// Signals that a terminal sends to its foreground group.
const TERMINAL_SIGNALS: [i32; 4] = [SIGINT, SIGQUIT, SIGTSTP, SIGHUP];
/// The signal with which the guard asks the group leader to exit. No other process is expected to send it.
const EXIT_SIGNAL: Signal = Signal::URG;

/// The helper process that leads the command's process group, and forwards the terminal's signals. The guard starts it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TerminalGroupLeader {
    /// The supervisor's process group, to which the signals are forwarded.
    job: i32,
}

impl HelperProcess for TerminalGroupLeader {
    const NAME: &'static str = "__terminal";

    fn run(self) -> ExitCode {
        match forward_signals(self.job) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                report(format_args!("can't give the terminal to the command: {error}"));
                ExitCode::from(exit::FAILED)
            }
        }
    }
}

/// The shell job to which the supervisor belongs, if that job is in the terminal's foreground.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct ForegroundJob {
    /// The id of the job's process group.
    pub(super) group: i32,
    /// Whether the job has other processes that may need the terminal too, such as a pager at the end of a pipeline.
    pub(super) is_shared: bool,
}

impl ForegroundJob {
    pub(super) fn current() -> Option<Self> {
        // This check comes before `getpgrp`, because it also rules out a group that has no id in this PID namespace.
        if !is_in_foreground() {
            return None;
        }

        let group = getpgrp().as_raw_nonzero().get();
        match GuardKind::chosen() {
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => Some(Self { group, is_shared: super::descendants::count_members(getpgrp()) > 1 }),
            // The portable guard needs the command in a group of its own, and only one group can have the terminal.
            GuardKind::Portable if may_others_need_terminal() => None,
            GuardKind::Portable => Some(Self { group, is_shared: false }),
        }
    }
}

/// Whether the supervisor may be part of a pipeline, or a background command of a script. This is guessed from the
/// standard streams, because POSIX has no call that lists the members of a process group.
fn may_others_need_terminal() -> bool {
    !std::io::stdin().is_terminal() || is_pipe(std::io::stdout()) || is_pipe(std::io::stderr())
}

/// Whether the stream is a pipe or a socket. Some shells connect a pipeline with sockets.
fn is_pipe(stream: impl AsFd) -> bool {
    fstat(stream).is_ok_and(|stat| matches!(FileType::from_raw_mode(stat.st_mode), FileType::Fifo | FileType::Socket))
}

/// Makes the group of the calling process the terminal's foreground group. The caller must block `SIGTTOU`.
fn take_terminal() -> std::io::Result<()> {
    Ok(tcsetpgrp(File::open("/dev/tty")?, getpgrp())?)
}

/// Takes the terminal back if its foreground group is dead. A living group keeps the terminal, because that group may
/// be the shell, which takes the terminal when the supervisor is stopped.
pub(super) fn take_terminal_back() {
    if foreground_group().is_none_or(|group| ProcessGroup::new(group).is_dead()) {
        // An error is ignored, because the terminal may have been closed.
        _ = take_terminal();
    }
}

/// Takes the terminal from the processes that a command has left in its group.
pub(super) fn take_terminal_from(group: Pid) {
    if foreground_group() == Some(group) {
        // An error is ignored, because the terminal may have been closed.
        _ = take_terminal();
    }
}

/// The pipe on which a group's leader reports the keys that send signals. Each byte is the number of a signal.
#[derive(Debug, Default)]
pub(super) struct KeySignalPipe(Option<ChildStdout>);

impl KeySignalPipe {
    /// The pipe to poll. `None` if there is no group leader, or if the leader has exited.
    pub(super) fn file(&self) -> Option<BorrowedFd<'_>> {
        self.0.as_ref().map(AsFd::as_fd)
    }

    /// Returns the signals that were reported since the last call. It never waits.
    pub(super) fn read(&mut self) -> Vec<i32> {
        let Some(pipe) = &mut self.0 else { return Vec::new() };
        let mut signals = [0; 64];
        match pipe.read(&mut signals) {
            Ok(length @ 1..) => return signals[..length].iter().copied().map(i32::from).collect(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => self.0 = None,
        }
        Vec::new()
    }
}

/// Starts the leader of the command's process group, and returns when that group has the terminal.
pub(super) fn start_leader(job: i32) -> anyhow::Result<(Pid, KeySignalPipe)> {
    let mut leader = TerminalGroupLeader { job }.command().process_group(0).stdout(Stdio::piped()).spawn()?;
    let mut pipe = leader.stdout.take().context("no pipe")?;
    pipe.read_exact(&mut [0]).context("can't give the terminal to the command")?;
    rustix::io::ioctl_fionbio(&pipe, true)?;
    Ok((Pid::from_child(&leader), KeySignalPipe(Some(pipe))))
}

/// Asks the group leader to forward the signals that it has received so far, and then to exit.
pub(super) fn ask_leader_to_end(leader: Pid) {
    SignalTarget::Process(leader).send_or_report(EXIT_SIGNAL);
}

fn forward_signals(job: i32) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    if GuardKind::chosen() == GuardKind::Subreaper {
        // With another name, the group leader survives `pkill dynamo-elector`.
        rustix::thread::set_name(c"elector-tty")?;
        // If somebody kills the guard, the kernel kills this process.
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    }

    // Handle SIGTERM, SIGUSR1 and SIGUSR2 only to survive them, because the command may send them to its whole group.
    let handled = TERMINAL_SIGNALS.into_iter().chain([EXIT_SIGNAL.as_raw(), SIGTERM, SIGUSR1, SIGUSR2]);
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(handled)?;
    // Replace the mask inherited from the guard, which blocks all signals. `take_terminal` needs SIGTTOU blocked.
    SigSet::from(SIGTTOU).thread_set_mask()?;

    take_terminal()?;
    // The guard waits for this byte before it starts the command.
    std::io::stdout().write_all(b"\n")?;

    // Pending signals arrive in the order of their numbers, so on Linux the terminal's signals precede `EXIT_SIGNAL`.
    for info in signals.forever() {
        let signal = info.si_signo;
        if signal == EXIT_SIGNAL.as_raw() {
            break;
        }
        if !TERMINAL_SIGNALS.contains(&signal) {
            continue;
        }

        if sender_of(&info) == SignalSender::Keyboard {
            let byte = u8::try_from(signal).map_err(std::io::Error::other)?;
            rustix::io::write(std::io::stdout(), &[byte])?;
            continue;
        }

        // The supervisor's group may be gone. In that case the guard is about to kill this process.
        if let Some(job) = Pid::from_raw(job)
            && let Some(signal) = Signal::from_named_raw(signal)
        {
            SignalTarget::Group(job).send_or_report(signal);
        }
    }
    Ok(())
}
