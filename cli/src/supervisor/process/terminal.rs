//! Gives the command the terminal, as a shell does for a job.
//!
//! The command's process group becomes the terminal's foreground group, so that the guard can kill all of it at one moment.
//! Ctrl-C then reaches that group only. A small process leads it, and forwards the signals to this program's own group.

use std::fs::File;
use std::io::{IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{ExitCode, Stdio};

use anyhow::Context;
use nix::sys::signal::{SIGTTOU, SigSet};
use rustix::fs::{FileType, fstat};
use rustix::process::{Pid, Signal, getpgid, getpgrp};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;

use super::group::ProcessGroup;
use super::kind::GuardKind;
use super::role::Role;
use super::send::Target;
use crate::exit;
use crate::output::report;

/// Signals that a terminal sends to its foreground group.
const OF_TERMINAL: [i32; 4] = [SIGINT, SIGQUIT, SIGTSTP, SIGHUP];
/// The guard's request to end. Nobody else sends it.
const END: Signal = Signal::URG;

/// Leads the command's process group. The guard starts it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GroupLeader {
    /// The process group that gets the terminal's signals too.
    job: i32,
}

impl Role for GroupLeader {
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
pub(super) struct Job {
    /// Its process group.
    pub(super) group: i32,
    /// Other processes may need the terminal too, such as a pager at the end of a pipeline.
    pub(super) is_shared: bool,
}

impl Job {
    pub(super) fn current() -> Option<Self> {
        // In another PID namespace, there may be no number for the group.
        if !is_in_foreground() {
            return None;
        }

        let group = getpgrp().as_raw_nonzero().get();
        match GuardKind::chosen() {
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => Some(Self { group, is_shared: super::kill::members(getpgrp()) > 1 }),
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

/// Starts the leader of the command's process group, and returns when that group has the terminal.
pub(super) fn start_leader(job: i32) -> anyhow::Result<Pid> {
    let mut leader = GroupLeader { job }.start().process_group(0).stdout(Stdio::piped()).spawn()?;
    let mut ready = leader.stdout.take().context("no pipe")?;
    ready.read_exact(&mut [0]).context("can't give the terminal to the command")?;
    Ok(Pid::from_child(&leader))
}

/// The leader forwards the signals that it has got so far, and then exits.
pub(super) fn ask_leader_to_end(leader: Pid) {
    Target::Process(leader).send_or_report(END);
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
    let mut signals = Signals::new(OF_TERMINAL.into_iter().chain([END.as_raw(), SIGTERM, SIGUSR1, SIGUSR2]))?;
    // The guard blocks all signals.
    SigSet::from(SIGTTOU).thread_set_mask()?;
    take_terminal()?;
    // The guard waits for it, and then starts the command.
    std::io::stdout().write_all(b"\n")?;
    // Those of the terminal come before `END`, in the order above.
    let signals = signals.forever().take_while(|signal| *signal != END.as_raw());
    for signal in signals.filter(|signal| OF_TERMINAL.contains(signal)) {
        // That group may be gone. Then the guard kills this process soon.
        if let Some((job, signal)) = Pid::from_raw(job).zip(Signal::from_named_raw(signal)) {
            Target::Group(job).send_or_report(signal);
        }
    }
    Ok(())
}
