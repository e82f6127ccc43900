//! Handles the signals that this program receives. Stop signals shut it down, and others are forwarded to its command.
//!
//! This program may be PID 1 of a container. The kernel drops each signal that PID 1 neither handles nor blocks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use nix::libc::{self, SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGQUIT, SIGTERM, SIGTSTP, SIGURG, SIGUSR1, SIGUSR2};
use nix::sys::signal::{SIGTTOU, SigSet, SigmaskHow};
use parking_lot::Mutex;
use rustix::process::{Signal, kill_current_process_group};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::clock::boot_time;
use super::controlling_terminal::{has_terminal, is_in_foreground, is_terminal_closed};
use super::decide::{
    CTRL_Z_WINDOW, CommandEvent, CtrlCTarget, SighupMeaning, SignalSender, StopRequests, SuspendAnswer,
};
use crate::output::{copy_to_terminal, report_in_background};

/// The signal mask with which this process was started.
static INHERITED_MASK: OnceLock<SigSet> = OnceLock::new();
/// This process's signal listener, which [`die_if_interrupted`] needs after the subcommand has returned.
static LISTENER: OnceLock<StopSignals> = OnceLock::new();

/// The signals that are forwarded to the command. They have no effect while no command runs.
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

/// The signals that shut this program down gracefully.
fn stop_signals() -> impl Iterator<Item = i32> {
    let signals = [SIGTERM, SIGINT, SIGQUIT].into_iter();
    // Real-time signals are stop signals, because safe Rust can't forward them. They end a process by default, and some
    // images use one as their STOPSIGNAL.
    #[cfg(target_os = "linux")]
    let signals = signals.chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    signals
}

/// Blocks all signals, so that they stay pending until [`StopSignals::listen`] or [`release_signals`] is called.
pub(crate) fn hold_signals() {
    // Changing the signal mask fails only for an invalid argument.
    if let Ok(inherited) = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK) {
        INHERITED_MASK.get_or_init(|| inherited);
    }
}

/// Unblocks all signals, for a subcommand that supervises nothing.
pub(crate) fn release_signals() {
    _ = SigSet::all().thread_unblock();
}

/// Whether a stop signal has arrived since the last call. This is for a process that [holds](hold_signals) all signals.
///
/// The first call installs handlers, which later children would inherit as the default action.
pub(super) fn take_pending_stop_signal() -> std::io::Result<bool> {
    const SIGNALS: [i32; 3] = [SIGTERM, SIGINT, SIGQUIT];
    static HAS_ARRIVED: OnceLock<Arc<AtomicBool>> = OnceLock::new();

    let is_first_call = HAS_ARRIVED.get().is_none();
    let has_arrived = HAS_ARRIVED.get_or_init(Arc::default);
    if is_first_call {
        for signal in SIGNALS {
            signal_hook::flag::register(signal, Arc::clone(has_arrived))?;
        }
    }

    // Safe Rust can't read the pending signals. But the kernel delivers them before the call that unblocks them returns.
    set_of(&SIGNALS).thread_unblock()?;
    set_of(&SIGNALS).thread_block()?;
    Ok(has_arrived.swap(false, Ordering::SeqCst))
}

/// Sets the calling thread's signal mask to exactly these signals.
pub(super) fn block_only(signals: &[i32]) {
    _ = set_of(signals).thread_set_mask();
}

fn set_of(signals: &[i32]) -> SigSet {
    signals.iter().filter_map(|signal| nix::sys::signal::Signal::try_from(*signal).ok()).collect()
}

/// Kills this process with SIGINT if Ctrl-C has interrupted it, so that a calling script stops too. Call this just
/// before exiting, with the intended exit code.
pub(crate) fn die_if_interrupted(code: u8) {
    let Some(listener) = LISTENER.get() else { return };
    listener.read_pending();

    // PID 1 of a container can't kill itself with a signal.
    if listener.requests.borrow().must_die_of_sigint(code) && std::process::id() != 1 {
        // This call fails only for an unknown signal.
        _ = signal_hook::low_level::emulate_default_handler(SIGINT);
    }
}

/// Listens for requests to stop this program, which are stop signals and the hangup of the terminal. The first request
/// starts a graceful shutdown, and the second kills all commands.
#[derive(Debug, Clone)]
pub(crate) struct StopSignals {
    requests: watch::Sender<StopRequests>,
    /// The signals that the signal handler has stored, and that have not been moved to `requests` yet.
    pending: Arc<Mutex<SignalsInfo<WithRawSiginfo>>>,
    /// Set by the signal handler. Checking this flag before `pending` saves a system call in each step of each command.
    has_pending: Arc<AtomicBool>,
    forwarded: Vec<i32>,
    blocked_for_command: Vec<i32>,
    /// Whether this program was started to ignore SIGTSTP.
    ignores_ctrl_z: bool,
}

impl StopSignals {
    /// Starts listening. Call this before any slow operation, because signals are blocked until then. `chosen` is the
    /// value of `--stop-signal`.
    pub(crate) fn listen(chosen: Option<i32>) -> std::io::Result<Self> {
        Self::start(chosen, CtrlCTarget::Program, &[])
    }

    /// Like [`listen`](Self::listen), but for `lock`. The command handles Ctrl-C itself, and inherits which signals are
    /// ignored or blocked. The stop signal is never inherited as ignored or blocked, because it must reach the command.
    pub(crate) fn listen_for_lock(chosen: Option<i32>) -> std::io::Result<Self> {
        let stop_signal = chosen.unwrap_or(SIGTERM);
        let mut inheritable = vec![SIGINT, SIGQUIT, SIGTERM];
        inheritable.retain(|signal| *signal != stop_signal);
        let mut listener = Self::start(chosen, CtrlCTarget::Command, &inheritable)?;

        let blocked = INHERITED_MASK.get().into_iter().flatten().map(|signal| signal as i32);
        listener.blocked_for_command = blocked.filter(|signal| *signal != stop_signal).collect();
        Ok(listener)
    }

    /// Installs the signal handlers. A signal that this program was started to ignore gets no handler, because commands
    /// would then no longer inherit it as ignored. The exception is a stop signal that is not in `inheritable`.
    fn start(chosen: Option<i32>, ctrl_c_target: CtrlCTarget, inheritable: &[i32]) -> std::io::Result<Self> {
        let ignored = ignored_mask();
        let is_ignored = |signal: &i32| ignored >> (signal - 1) & 1 == 1;

        // In a container, the chosen stop signal is probably the image's STOPSIGNAL, which PID 1 receives. If that
        // signal were only forwarded, the command would exit and be restarted.
        let chosen = chosen.filter(|signal| std::process::id() == 1 && FORWARDED.contains(signal));
        let (ignored_stops, stops): (Vec<i32>, Vec<i32>) =
            stop_signals().chain(chosen).partition(|signal| inheritable.contains(signal) && is_ignored(signal));
        let mut forwarded = FORWARDED.to_vec();
        forwarded.retain(|signal| !is_ignored(signal) && !stops.contains(signal));

        let ignores_ctrl_z = is_ignored(&SIGTSTP);
        let mut stored = stops;
        if !ignores_ctrl_z {
            stored.push(SIGTSTP);
        }

        // A signal's handlers run in the order of their registration: store the signal, set the flag, wake the task.
        let pending = SignalsInfo::<WithRawSiginfo>::new(std::iter::empty::<i32>())?;
        let has_pending = Arc::default();
        for &signal in &stored {
            // A failure is tolerated, because an emulator may reserve a real-time signal for itself.
            if pending.add_signal(signal).is_ok() {
                signal_hook::flag::register(signal, Arc::clone(&has_pending))?;
            }
        }
        let handled = [stored, forwarded.clone()].concat();

        let listener = Self {
            requests: watch::Sender::new(StopRequests::new(ctrl_c_target)),
            pending: Arc::new(Mutex::new(pending)),
            has_pending,
            forwarded,
            blocked_for_command: Vec::new(),
            ignores_ctrl_z,
        };
        tokio::spawn(listener.clone().read_on_arrival(stream_of(handled.into_iter())));
        if listener.forwarded.contains(&SIGHUP) && has_terminal() {
            tokio::spawn(listener.clone().stop_at_hangup(signal(SignalKind::hangup())?));
        }
        #[cfg(target_os = "linux")]
        listener.receive_ignored(&ignored_stops)?;
        LISTENER.get_or_init(|| listener.clone());

        // Block SIGTTOU, so that this program can write to the terminal and take it back while the command is in the
        // foreground.
        (set_of(&ignored_stops) | SIGTTOU).thread_set_mask()?;
        Ok(listener)
    }

    async fn read_on_arrival(self, mut signals: BoxStream<'static, i32>) {
        while signals.next().await.is_some() {
            self.read_pending();
        }
    }

    /// Requests a stop if the terminal is closed before a SIGHUP, or shortly after it.
    async fn stop_at_hangup(self, mut sighups: tokio::signal::unix::Signal) {
        sighups.recv().await;
        let mut signalled_at = boot_time();

        loop {
            let elapsed = boot_time().saturating_sub(signalled_at);
            let pause = match SighupMeaning::after_probe(elapsed, is_terminal_closed()) {
                SighupMeaning::Hangup => break,
                SighupMeaning::Reload => Duration::MAX,
                SighupMeaning::Undecided(pause) => pause,
            };
            if tokio::time::timeout(pause, sighups.recv()).await.is_ok() {
                signalled_at = boot_time();
            }
        }

        // A hangup never counts as a second request, so the command keeps its time to stop.
        if self.signal().is_none() {
            self.receive(SIGHUP, SignalSender::Process);
        }
    }

    /// Lets `kill -INT` stop this program although SIGINT stays ignored, as it is after `&` in a script. This works
    /// because Linux queues an ignored signal while the signal is blocked.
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
                    // A signal from the terminal is dropped, because the parent process wanted Ctrl-C to be ignored.
                    Ok(_) | Err(nix::Error::EINTR) => {}
                    Err(error) => return tracing::error!("can't receive the signals that were ignored: {error}"),
                }
            }
        })?;
        Ok(())
    }

    fn receive(&self, signal: i32, sender: SignalSender) {
        if signal == SIGTSTP {
            self.refuse_to_suspend(sender);
        } else {
            self.requests.send_modify(|requests| requests.receive(signal, sender, boot_time()));
        }
    }

    /// Undoes Ctrl-Z. A suspended command would do no work while its lease is renewed, so no other process could take
    /// over.
    fn refuse_to_suspend(&self, sender: SignalSender) {
        const REFUSAL: &str = "can't be suspended, because it may hold a lease.";

        let mut answer = SuspendAnswer::PressCtrlC;
        self.requests.send_modify(|requests| answer = requests.receive_suspend(sender, boot_time()));
        let message = match answer {
            SuspendAnswer::Refused => REFUSAL.to_owned(),
            SuspendAnswer::PressCtrlC => format!("{REFUSAL} Press Ctrl-C to end it."),
            SuspendAnswer::RepeatCtrlZ => {
                format!("{REFUSAL} Pressing Ctrl-Z again within {} s terminates the command.", CTRL_Z_WINDOW.as_secs())
            }
            SuspendAnswer::Stopping => "terminating the command. Press Ctrl-C to kill it.".to_owned(),
        };
        if sender == SignalSender::Keyboard {
            copy_to_terminal(&message);
        }
        report_in_background(message);

        // Resume the command and the other processes of this group, which the terminal may have suspended.
        signal_own_group(Signal::CONT);
    }

    /// Moves the signals that the handler has stored to `requests`. Readers call this too, and not only the listener's
    /// task, because a command that has received the same signal may exit before that task runs.
    fn read_pending(&self) {
        if !self.has_pending.swap(false, Ordering::SeqCst) {
            return;
        }
        let mut pending = self.pending.lock();
        for info in pending.pending() {
            self.receive(info.si_signo, sender_of(&info));
        }
    }

    /// Must be called with each event of the main command, because the meaning of Ctrl-C depends on whether that
    /// command is running.
    pub(super) fn on_command_event(&self, event: CommandEvent) {
        self.read_pending();
        match event {
            CommandEvent::Started { .. } => self.requests.send_modify(StopRequests::command_started),
            CommandEvent::Key(SIGTSTP) if self.ignores_ctrl_z => {}
            CommandEvent::Key(SIGTSTP) => self.refuse_to_suspend(SignalSender::Keyboard),
            CommandEvent::Key(signal) => {
                self.receive(signal, SignalSender::Keyboard);
                // Send the signal to this program's process group, because a calling script must see the key too. This
                // program receives that signal as well, and discards it as an echo.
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
            | CommandEvent::GuardSignalled
            | CommandEvent::SignalledDirectly
            | CommandEvent::BackgroundSeen { .. }
            | CommandEvent::WorkTerminated
            | CommandEvent::KilledByGuard
            | CommandEvent::AllDead => {}
        }
    }

    /// The first stop signal, if any has been received.
    pub(crate) fn signal(&self) -> Option<i32> {
        self.read_pending();
        self.requests.borrow().first()
    }

    /// Waits for the first stop signal.
    pub(crate) async fn received(&self) -> i32 {
        self.wait_for(StopRequests::first).await
    }

    /// Waits for a Ctrl-C or `Ctrl-\` that must be forwarded to the main command, and returns its signal.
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
            // `changed` can't fail, because `self` holds the channel's sender.
            _ = requests.changed().await;
        }
    }

    /// Waits for the second stop signal.
    pub(crate) async fn second_signal(&self) {
        _ = self.requests.subscribe().wait_for(StopRequests::has_second).await;
    }

    /// Whether the command has received Ctrl-C or `Ctrl-\` without being stopped for it.
    pub(crate) fn has_left_key_to_command(&self) -> bool {
        self.requests.borrow().has_left_key_to_command()
    }

    /// Begins to watch for a hangup. Call it just before the command starts.
    pub(crate) fn watch_for_hangup(&self) -> std::io::Result<HangupWatch> {
        let mut watch = HangupWatch::default();
        // Under `nohup`, neither the signal nor the end of the terminal concerns the command.
        if self.forwarded.contains(&SIGHUP) {
            signal_hook::flag::register(SIGHUP, Arc::clone(&watch.has_received_sighup))?;
            watch.is_in_foreground = is_in_foreground();
        }
        Ok(watch)
    }

    /// Awaits `work`. Returns the stop signal as an error if that signal arrives before the work is done.
    pub(crate) async fn unless_received<T>(&self, work: impl Future<Output = T>) -> Result<T, i32> {
        tokio::select! { biased;
            signal = self.received() => Err(signal),
            output = work => match self.signal() {
                Some(signal) => Err(signal),
                None => Ok(output),
            },
        }
    }

    /// Subscribes to the signals that are forwarded to a command. Earlier signals are not included.
    pub(super) fn forwarded(&self) -> BoxStream<'static, i32> {
        stream_of(self.forwarded.iter().copied())
    }

    pub(super) fn blocked_for_command(&self) -> Vec<i32> {
        self.blocked_for_command.clone()
    }
}

/// Tells whether a hangup may have ended a command.
#[derive(Debug, Default)]
pub(crate) struct HangupWatch {
    has_received_sighup: Arc<AtomicBool>,
    is_in_foreground: bool,
}

impl HangupWatch {
    /// A command in the foreground can notice the end of its terminal before this program receives SIGHUP. A background
    /// job is hung up only through this program, so it may well succeed after a logout.
    pub(crate) fn has_hung_up(&self) -> bool {
        self.has_received_sighup.load(Ordering::SeqCst) || self.is_in_foreground && is_terminal_closed()
    }
}

pub(super) fn sender_of(info: &libc::siginfo_t) -> SignalSender {
    let is_keyboard_signal = matches!(info.si_signo, SIGINT | SIGQUIT | SIGTSTP);
    if is_keyboard_signal && is_from_terminal(info) { SignalSender::Keyboard } else { SignalSender::Process }
}

#[cfg(target_os = "linux")]
fn is_from_terminal(info: &libc::siginfo_t) -> bool {
    info.si_code == libc::SI_KERNEL
}

/// macOS does not mark signals from the terminal: their sender is the terminal emulator, or unknown. So a signal counts
/// as typed if this process is in the foreground and the sender is outside this process's session.
#[cfg(not(target_os = "linux"))]
fn is_from_terminal(info: &libc::siginfo_t) -> bool {
    use rustix::process::{Pid, getpgrp, getsid};

    let Ok(terminal) = std::fs::File::open("/dev/tty") else { return false };
    let is_from_session = Pid::from_raw(info.si_pid).is_some_and(|sender| getsid(Some(sender)) == getsid(None));
    rustix::termios::tcgetpgrp(terminal) == Ok(getpgrp()) && !is_from_session
}

fn stream_of(numbers: impl Iterator<Item = i32>) -> BoxStream<'static, i32> {
    let streams = numbers.filter_map(|number| {
        // A signal that can't be handled is skipped, because an emulator may reserve a real-time signal for itself.
        let mut signal = signal(SignalKind::from_raw(number)).ok()?;
        Some(stream::poll_fn(move |context| signal.poll_recv(context)).map(move |()| number))
    });
    stream::select_all(streams).boxed()
}

fn signal_own_group(signal: Signal) {
    if let Err(error) = kill_current_process_group(signal) {
        report_in_background(format!("can't send signal {} to this process's group: {error}", signal.as_raw()));
    }
}

/// The bit mask of the signals that this program was started to ignore, for example by `nohup`. The command ignores
/// these signals too, unless this program installs handlers for them.
#[cfg(target_os = "linux")]
fn ignored_mask() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default()
}

/// Without `/proc`, safe Rust can't read a signal's disposition. So only SIGHUP, which `nohup` ignores, is tested: a
/// child shell sends SIGHUP to itself, and survives if the signal is ignored.
#[cfg(not(target_os = "linux"))]
fn ignored_mask() -> u64 {
    // Unblock SIGHUP, because the shell inherits the signal mask. Changing the mask fails only for an invalid argument.
    let hangup = set_of(&[SIGHUP]);
    _ = hangup.thread_unblock();
    let status = std::process::Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).env_clear().status();
    _ = hangup.thread_block();

    if status.is_ok_and(|status| status.success()) { 1 << (SIGHUP - 1) } else { 0 }
}
