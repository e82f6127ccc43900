//! The signals of this program: some stop it, and the others are for its command.
//!
//! The kernel drops a signal for the first process of a container unless that process handles or blocks it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use futures::stream::{self, BoxStream, StreamExt};
use nix::libc::{self, SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGQUIT, SIGTERM, SIGTSTP, SIGURG, SIGUSR1, SIGUSR2};
use nix::sys::signal::{SIGTTOU, SigSet, SigmaskHow};
use rustix::process::{Signal, kill_current_process_group};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::decide::{CommandEvent, CtrlCTarget, SignalSender, StopRequests};
use super::process::boot_time;
use crate::output::report_in_background;

/// The signal mask with which this process was started.
static INHERITED_MASK: OnceLock<SigSet> = OnceLock::new();
/// The listener of this process, which [`die_if_interrupted`] needs after the verb has returned.
static LISTENER: OnceLock<StopSignals> = OnceLock::new();

/// Those that the command gets from this program. Without a command, they have no effect.
const FORWARDED: &[i32] = &[
    SIGHUP,
    SIGUSR1,
    SIGUSR2,
    SIGALRM,
    SIGIO,
    SIGPROF,
    SIGURG,
    libc::SIGVTALRM,
    libc::SIGWINCH,
    #[cfg(target_os = "linux")]
    libc::SIGPWR,
];

/// Those that stop this program in order.
fn stopping() -> impl Iterator<Item = i32> {
    let named = [SIGTERM, SIGINT, SIGQUIT].into_iter();
    // Safe Rust can't forward them. They end a process by default, and some images stop with one.
    #[cfg(target_os = "linux")]
    let named = named.chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    named
}

/// Keeps all signals pending until [`StopSignals::listen`] or [`release_signals`].
pub(crate) fn hold_signals() {
    // It fails only for a wrong argument.
    if let Ok(inherited) = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK) {
        INHERITED_MASK.get_or_init(|| inherited);
    }
}

/// For a verb that supervises nothing.
pub(crate) fn release_signals() {
    _ = SigSet::all().thread_unblock();
}

/// Blocks these signals in the calling thread, and no others.
pub(super) fn block_only(signals: &[i32]) {
    _ = set_of(signals).thread_set_mask();
}

fn set_of(signals: &[i32]) -> SigSet {
    signals.iter().filter_map(|signal| nix::sys::signal::Signal::try_from(*signal).ok()).collect()
}

/// Ends this process by SIGINT if Ctrl-C has interrupted it, so that a calling script stops too. Call it last, with the
/// status that the process would exit with.
pub(crate) fn die_if_interrupted(code: u8) {
    let Some(listener) = LISTENER.get() else { return };
    listener.read_pending();

    // The first process of a container can't die of its own signal.
    if listener.requests.borrow().must_die_of_sigint(code) && std::process::id() != 1 {
        // It fails only for an unknown signal.
        _ = signal_hook::low_level::emulate_default_handler(SIGINT);
    }
}

/// Requests to stop: a signal, or the end of the terminal. The first one stops in order, the second one at once.
#[derive(Debug, Clone)]
pub(crate) struct StopSignals {
    requests: watch::Sender<StopRequests>,
    /// What the signal handler has stored, and `requests` does not know yet.
    pending: Arc<Mutex<SignalsInfo<WithRawSiginfo>>>,
    /// The signal handler sets this flag, which saves a system call in each step of each command.
    has_pending: Arc<AtomicBool>,
    forwarded: Vec<i32>,
    blocked_for_command: Vec<i32>,
}

impl StopSignals {
    /// Call it before anything that takes time. `chosen` is `--stop-signal`.
    pub(crate) fn listen(chosen: Option<i32>) -> std::io::Result<Self> {
        Self::start(chosen, CtrlCTarget::Program, &[])
    }

    /// The same for `lock`. Its command handles Ctrl-C itself, and inherits which signals are ignored or blocked. The stop
    /// signal is the exception, because it must reach the command.
    pub(crate) fn listen_for_lock(chosen: Option<i32>) -> std::io::Result<Self> {
        let stop_signal = chosen.unwrap_or(SIGTERM);
        let mut inheritable = vec![SIGINT, SIGQUIT, SIGTERM];
        inheritable.retain(|signal| *signal != stop_signal);
        let mut listener = Self::start(chosen, CtrlCTarget::Command, &inheritable)?;

        let blocked = INHERITED_MASK.get().into_iter().flatten().map(|signal| signal as i32);
        listener.blocked_for_command = blocked.filter(|signal| *signal != stop_signal).collect();
        Ok(listener)
    }

    /// A handler would keep commands from inheriting that a signal is ignored. So an ignored signal gets no handler, unless
    /// it stops this program and is not `inheritable`.
    fn start(chosen: Option<i32>, keys_for: CtrlCTarget, inheritable: &[i32]) -> std::io::Result<Self> {
        let ignored = ignored();
        let is_ignored = |signal: &i32| ignored >> (signal - 1) & 1 == 1;
        // The image's STOPSIGNAL arrives here. If it were only forwarded, the command would end and start again.
        let chosen = chosen.filter(|signal| std::process::id() == 1 && FORWARDED.contains(signal));
        let (ignored_stops, stops): (Vec<i32>, Vec<i32>) =
            stopping().chain(chosen).partition(|signal| inheritable.contains(signal) && is_ignored(signal));
        let mut forwarded = FORWARDED.to_vec();
        forwarded.retain(|signal| !is_ignored(signal) && !stops.contains(signal));

        // The actions of a signal run in the order of their registration: store it, set the flag, wake the task.
        let pending = SignalsInfo::<WithRawSiginfo>::new(std::iter::empty::<i32>())?;
        let has_pending = Arc::default();
        for &signal in &stops {
            // An emulator may keep a real-time signal for itself.
            if pending.add_signal(signal).is_ok() {
                signal_hook::flag::register(signal, Arc::clone(&has_pending))?;
            }
        }
        let mut handled = [stops, forwarded.clone()].concat();
        if !is_ignored(&SIGTSTP) {
            handled.push(SIGTSTP);
        }

        let listener = Self {
            requests: watch::Sender::new(StopRequests::new(keys_for)),
            pending: Arc::new(Mutex::new(pending)),
            has_pending,
            forwarded,
            blocked_for_command: Vec::new(),
        };
        tokio::spawn(listener.clone().handle(stream_of(handled.into_iter()), has_terminal()));
        #[cfg(target_os = "linux")]
        listener.receive_ignored(&ignored_stops)?;
        LISTENER.get_or_init(|| listener.clone());

        // With SIGTTOU blocked, this program can write to the terminal, and take it back, while the command has it.
        (set_of(&ignored_stops) | SIGTTOU).thread_set_mask()?;
        Ok(listener)
    }

    async fn handle(self, mut signals: BoxStream<'static, i32>, had_terminal: bool) {
        while let Some(signal) = signals.next().await {
            self.read_pending();
            // The kernel and a shell may both send SIGHUP, so it is never a second request.
            if signal == SIGHUP && had_terminal && !has_terminal() && self.signal().is_none() {
                self.receive(signal, SignalSender::Process);
            } else if signal == SIGTSTP {
                refuse_to_stop();
            }
        }
    }

    /// Lets `kill -INT` stop this program although SIGINT stays ignored, as it is after `&` in a script. Linux queues an
    /// ignored signal while it is blocked.
    #[cfg(target_os = "linux")]
    fn receive_ignored(&self, signals: &[i32]) -> std::io::Result<()> {
        use nix::sys::signalfd::{SfdFlags, SignalFd};

        if signals.is_empty() {
            return Ok(());
        }
        let queue = SignalFd::with_flags(&set_of(signals), SfdFlags::SFD_CLOEXEC)?;
        let listener = self.clone();

        std::thread::Builder::new().spawn(move || {
            loop {
                match queue.read_signal() {
                    Ok(Some(info)) if info.ssi_code != libc::SI_KERNEL => {
                        listener.receive(info.ssi_signo.cast_signed(), SignalSender::Process);
                    }
                    // The caller has asked for Ctrl-C to be ignored.
                    Ok(_) | Err(nix::Error::EINTR) => {}
                    Err(error) => return tracing::error!("can't receive the signals that were ignored: {error}"),
                }
            }
        })?;
        Ok(())
    }

    fn receive(&self, signal: i32, sender: SignalSender) {
        self.requests.send_modify(|requests| requests.receive(signal, sender, boot_time()));
    }

    /// Not only the task calls this, because a command that got the same signal may end before the task runs.
    fn read_pending(&self) {
        if !self.has_pending.swap(false, Ordering::SeqCst) {
            return;
        }
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        for info in pending.pending() {
            self.receive(info.si_signo, sender_of(&info));
        }
    }

    /// Takes each event of the main command, because the meaning of Ctrl-C depends on whether that command runs.
    pub(super) fn follow_command(&self, event: CommandEvent) {
        self.read_pending();
        match event {
            CommandEvent::Started { .. } => self.requests.send_modify(StopRequests::command_started),
            CommandEvent::Key(signal) => {
                self.receive(signal, SignalSender::Keyboard);
                // A calling script must get the key too. The copy for this program counts as an echo.
                signal_own_group(if signal == SIGINT { Signal::INT } else { Signal::QUIT });
                self.read_pending();
            }
            CommandEvent::KeyToForward(_) => self.requests.send_modify(StopRequests::key_forwarded),
            CommandEvent::Exited { code, is_by_signal, .. } => {
                self.requests.send_modify(|requests| requests.command_ended(code, is_by_signal));
            }
            CommandEvent::Timer
            | CommandEvent::MustStop
            | CommandEvent::ForceKill
            | CommandEvent::Signal(_)
            | CommandEvent::AllDead => {}
        }
    }

    /// The first one, if there was one.
    pub(crate) fn signal(&self) -> Option<i32> {
        self.read_pending();
        self.requests.borrow().first()
    }

    /// Waits for the first one.
    pub(crate) async fn received(&self) -> i32 {
        self.wait_for(StopRequests::first).await
    }

    /// Waits for a key that is meant for the main command.
    pub(super) async fn key_to_forward(&self) -> i32 {
        self.wait_for(StopRequests::key_to_forward).await
    }

    async fn wait_for(&self, find: fn(&StopRequests) -> Option<i32>) -> i32 {
        self.read_pending();
        let mut requests = self.requests.subscribe();
        loop {
            if let Some(signal) = find(&requests.borrow_and_update()) {
                return signal;
            }
            // The channel stays open, since `self` has its sender.
            _ = requests.changed().await;
        }
    }

    /// Waits for the second one.
    pub(crate) async fn second_signal(&self) {
        _ = self.requests.subscribe().wait_for(StopRequests::has_second).await;
    }

    /// Whether the command has received Ctrl-C or `Ctrl-\` without being stopped for it.
    pub(crate) fn has_left_key_to_command(&self) -> bool {
        self.requests.borrow().has_left_key_to_command()
    }

    /// Does `work`, unless a signal comes before it is done.
    pub(crate) async fn unless_received<T>(&self, work: impl Future<Output = T>) -> Result<T, i32> {
        tokio::select! { biased;
            signal = self.received() => Err(signal),
            done = work => self.signal().map_or(Ok(done), Err),
        }
    }

    /// The signals for a command, from now on.
    pub(super) fn forwarded(&self) -> BoxStream<'static, i32> {
        stream_of(self.forwarded.iter().copied())
    }

    pub(super) fn blocked_for_command(&self) -> Vec<i32> {
        self.blocked_for_command.clone()
    }
}

pub(super) fn sender_of(info: &libc::siginfo_t) -> SignalSender {
    let has_key = matches!(info.si_signo, SIGINT | SIGQUIT);
    if has_key && is_from_terminal(info) { SignalSender::Keyboard } else { SignalSender::Process }
}

#[cfg(target_os = "linux")]
fn is_from_terminal(info: &libc::siginfo_t) -> bool {
    info.si_code == libc::SI_KERNEL
}

/// macOS does not mark the terminal's signals: their sender is the terminal emulator, or unknown. So a signal counts as
/// typed if this process is in the foreground, and the sender is not in its session.
#[cfg(not(target_os = "linux"))]
fn is_from_terminal(info: &libc::siginfo_t) -> bool {
    use rustix::process::{Pid, getpgrp, getsid};

    let Ok(terminal) = std::fs::File::open("/dev/tty") else { return false };
    let is_from_session = Pid::from_raw(info.si_pid).is_some_and(|sender| getsid(Some(sender)) == getsid(None));
    rustix::termios::tcgetpgrp(terminal) == Ok(getpgrp()) && !is_from_session
}

fn stream_of(numbers: impl Iterator<Item = i32>) -> BoxStream<'static, i32> {
    let streams = numbers.filter_map(|number| {
        // An emulator may keep a real-time signal for itself.
        let mut signal = signal(SignalKind::from_raw(number)).ok()?;
        Some(stream::poll_fn(move |context| signal.poll_recv(context)).map(move |()| number))
    });
    stream::select_all(streams).boxed()
}

/// A suspended command would stand still while its lease is renewed, and no other process could lead.
fn refuse_to_stop() {
    report_in_background("can't be suspended, because it may hold a lease. Press Ctrl-C to end it.");
    // The terminal may have stopped the command and others in this group.
    signal_own_group(Signal::CONT);
}

fn signal_own_group(signal: Signal) {
    if let Err(error) = kill_current_process_group(signal) {
        report_in_background(format!("can't send signal {} to this process's group: {error}", signal.as_raw()));
    }
}

/// Whether a terminal controls this process. Its stdin may be a file.
fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// The mask of signals that this program was started to ignore, as by `nohup`. Without a handler of this program, the
/// command ignores them too.
#[cfg(target_os = "linux")]
fn ignored() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default()
}

/// Without `/proc`, safe Rust can't read a disposition. So a shell tries out the one that `nohup` changes.
#[cfg(not(target_os = "linux"))]
fn ignored() -> u64 {
    // The shell inherits the signal mask too. Changing it fails only for a wrong argument.
    let hangup = set_of(&[SIGHUP]);
    _ = hangup.thread_unblock();
    let status = std::process::Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).env_clear().status();
    _ = hangup.thread_block();

    if status.is_ok_and(|status| status.success()) { 1 << (SIGHUP - 1) } else { 0 }
}
