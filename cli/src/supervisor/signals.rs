//! Signals that stop this program.

use nix::sys::signal::{SIGTTOU, SigSet};
use rustix::process::{Signal, kill_current_process_group};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::output::report_aside;

/// `SIGTERM` and `SIGINT`, and the end of the terminal. The first one is a request, the second one means at once.
#[derive(Debug, Clone)]
pub(crate) struct StopSignals(watch::Receiver<Vec<u8>>);

impl StopSignals {
    pub(crate) fn listen() -> std::io::Result<Self> {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        // Ctrl-Z must not suspend this program, which renews the lease.
        let mut stop = signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?;
        // They are for the command, and do not end this program while it waits.
        let _ = (signal(SignalKind::user_defined1())?, signal(SignalKind::user_defined2())?);
        let mut hangup = if is_ignored(1) { None } else { Some(signal(SignalKind::hangup())?) };
        let had_terminal = has_terminal();
        let (sender, receiver) = watch::channel(Vec::new());
        tokio::spawn(async move {
            loop {
                let number = tokio::select! {
                    _ = terminate.recv() => 15,
                    _ = interrupt.recv() => 2,
                    _ = stop.recv() => {
                        refuse_to_stop();
                        continue;
                    }
                    // The kernel and a shell may both send it.
                    Some(_) = async { hangup.as_mut()?.recv().await } => match had_terminal && !has_terminal() {
                        true if sender.borrow().is_empty() => 1,
                        _ => continue,
                    },
                };
                sender.send_modify(|received: &mut Vec<u8>| received.push(number));
            }
        });
        Ok(Self(receiver))
    }

    /// The first one, if there was one.
    pub(crate) fn signal(&self) -> Option<u8> {
        self.0.borrow().first().copied()
    }

    /// Waits for the first one.
    pub(crate) async fn received(&self) -> u8 {
        self.nth(1).await
    }

    /// Waits for the second one.
    pub(crate) async fn insisted(&self) {
        self.nth(2).await;
    }

    async fn nth(&self, number: usize) -> u8 {
        let mut signals = self.0.clone();
        let received = signals.wait_for(|received| received.len() >= number).await.ok().map(|received| received[0]);
        match received {
            Some(signal) => signal,
            None => std::future::pending().await,
        }
    }
}

/// A suspended command would stand still while its lease is renewed, and no other process could lead.
fn refuse_to_stop() {
    report_aside("can't be suspended, because it may hold a lease. Press Ctrl-C to end it.");
    // The terminal may have stopped the command and others in this group.
    _ = kill_current_process_group(Signal::CONT);
}

/// Lets this program write to the terminal, and take it back, while the command has it. Threads that start later inherit
/// this.
pub(crate) fn allow_background_output() -> std::io::Result<()> {
    Ok(SigSet::from(SIGTTOU).thread_block()?)
}

/// Whether a terminal controls this process. Its stdin may be a file.
pub(crate) fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// Whether this program was started with a signal that it ignores, as `nohup` does. Without a handler of this program, the
/// command ignores it too.
pub(crate) fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}
