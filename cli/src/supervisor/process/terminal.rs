//! Gives the command the terminal, as a shell does for a job.
//!
//! The command's process group becomes the terminal's foreground group, so that the guard can kill all of it at one moment.
//! Ctrl-C then reaches that group only. A small process leads it, and forwards the signals to this program's own group.
//! It reports typed keys through the guard instead, so that this program can tell them from signals that a process sends.

use std::fs::File;
use std::io::{ErrorKind, IsTerminal, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdout, ExitCode, Stdio};

use anyhow::Context;
use nix::sys::signal::{SIGTTOU, SigSet};
use rustix::fs::{FileType, fstat};
use rustix::process::{Pid, Signal, getpgid, getpgrp};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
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
use crate::supervisor::decide::SignalSender;
use crate::supervisor::signals::sender_of;

/// Signals that a terminal sends to its foreground group.
const OF_TERMINAL: [i32; 4] = [SIGINT, SIGQUIT, SIGTSTP, SIGHUP];
/// The guard's request to end. Nobody else sends it.
const END: Signal = Signal::URG;

/// Leads the command's process group. The guard starts it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TerminalGroupLeader {
    /// The process group that gets the terminal's signals too.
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

/// Whether Ctrl-C at the terminal reaches this process.
fn is_in_foreground() -> bool {
    foreground_group().is_some_and(|group| getpgid(None) == Ok(group))
}

fn foreground_group() -> Option<Pid> {
    tcgetpgrp(File::open("/dev/tty").ok()?).ok()
}

/// The terminal's job, if the program that campaigns belongs to it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct ForegroundJob {
    /// Its process group.
    pub(super) group: i32,
    /// Other processes may need the terminal too, such as a pager at the end of a pipeline.
    pub(super) is_shared: bool,
}

impl ForegroundJob {
    pub(super) fn current() -> Option<Self> {
        // In another PID namespace, there may be no number for the group.
        if !is_in_foreground() {
            return None;
        }

        let group = getpgrp().as_raw_nonzero().get();
        match GuardKind::chosen() {
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => Some(Self { group, is_shared: super::descendants::members(getpgrp()) > 1 }),
            // The portable guard needs the command in a group of its own, and only one group can have the terminal.
            GuardKind::Portable if may_others_need_terminal() => None,
            GuardKind::Portable => Some(Self { group, is_shared: false }),
        }
    }
}

/// Whether this process may be part of a pipeline, or a background command of a script. POSIX can't list a group.
fn may_others_need_terminal() -> bool {
    !std::io::stdin().is_terminal() || is_pipe(std::io::stdout()) || is_pipe(std::io::stderr())
}

/// Some shells connect a pipeline with sockets.
fn is_pipe(stream: impl AsFd) -> bool {
    fstat(stream).is_ok_and(|stat| matches!(FileType::from_raw_mode(stat.st_mode), FileType::Fifo | FileType::Socket))
}

/// Makes the group of the calling process the terminal's foreground group. The caller must block `SIGTTOU`.
fn take_terminal() -> std::io::Result<()> {
    Ok(tcsetpgrp(File::open("/dev/tty")?, getpgrp())?)
}

/// Takes the terminal back from a command that is dead. After somebody has stopped this program, a shell may have it.
pub(super) fn take_terminal_back() {
    if ProcessGroup::new(foreground_group()).is_dead() {
        // The terminal may be gone.
        _ = take_terminal();
    }
}

/// Takes the terminal from the processes that a command has left in its group.
pub(super) fn take_terminal_from(group: Pid) {
    if foreground_group() == Some(group) {
        // The terminal may be gone.
        _ = take_terminal();
    }
}

/// The pipe on which a group's leader reports Ctrl-C and `Ctrl-\`. Each byte is the number of a signal.
#[derive(Debug, Default)]
pub(super) struct KeySignalPipe(Option<ChildStdout>);

impl KeySignalPipe {
    /// `None` if there is no leader, or if it has ended.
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
    let mut leader = TerminalGroupLeader { job }.start().process_group(0).stdout(Stdio::piped()).spawn()?;
    let mut pipe = leader.stdout.take().context("no pipe")?;
    pipe.read_exact(&mut [0]).context("can't give the terminal to the command")?;
    rustix::io::ioctl_fionbio(&pipe, true)?;
    Ok((Pid::from_child(&leader), KeySignalPipe(Some(pipe))))
}

/// The leader forwards the signals that it has got so far, and then exits.
pub(super) fn ask_leader_to_end(leader: Pid) {
    SignalTarget::Process(leader).send_or_report(END);
}

fn forward_signals(job: i32) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    if GuardKind::chosen() == GuardKind::Subreaper {
        // `pkill dynamo-elector` is not meant for this process.
        rustix::thread::set_name(c"elector-tty")?;
        // If somebody kills the guard, the kernel kills this process.
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    }

    // The command may send the others to its whole group. This process outlives them.
    let mut signals =
        SignalsInfo::<WithRawSiginfo>::new(OF_TERMINAL.into_iter().chain([END.as_raw(), SIGTERM, SIGUSR1, SIGUSR2]))?;
    // The guard blocks all signals.
    SigSet::from(SIGTTOU).thread_set_mask()?;
    take_terminal()?;
    // The guard waits for it, and then starts the command.
    std::io::stdout().write_all(b"\n")?;

    // Those of the terminal come before `END`, in the order above.
    let signals = signals.forever().take_while(|info| info.si_signo != END.as_raw());
    for info in signals.filter(|info| OF_TERMINAL.contains(&info.si_signo)) {
        let signal = info.si_signo;
        if sender_of(&info) == SignalSender::Keyboard {
            let byte = u8::try_from(signal).map_err(std::io::Error::other)?;
            rustix::io::write(std::io::stdout(), &[byte])?;
            continue;
        }

        // That group may be gone. Then the guard kills this process soon.
        if let Some((job, signal)) = Pid::from_raw(job).zip(Signal::from_named_raw(signal)) {
            SignalTarget::Group(job).send_or_report(signal);
        }
    }
    Ok(())
}
