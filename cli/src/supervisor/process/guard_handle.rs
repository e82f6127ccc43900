//! The supervisor's handle for signalling and reaping a guard.
//!
//! The kernel reuses a child's id only after its parent has reaped it. Only its [`GuardHandle`] reaps a guard, and the
//! handle forgets the id under the same lock. So no signal for a guard can reach another process.

use std::collections::BTreeSet;
use std::io;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal};
use tokio::signal::unix::{SignalKind, signal};

use super::send_signal::SignalTarget;

/// How often a blocking wait checks whether the guard has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

static GUARD_PIDS: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// The ids of all guards that belong to a handle. Code that kills or reaps other children must spare these.
pub(super) fn guard_pids() -> MutexGuard<'static, BTreeSet<i32>> {
    GUARD_PIDS.lock()
}

#[derive(Debug)]
pub(super) struct GuardHandle(Mutex<ChildState>);

#[derive(Debug)]
enum ChildState {
    /// The guard runs, or is a zombie.
    Unreaped(Child),
    Reaped(ExitStatus),
    /// Other code may reap the guard, so its id may be reused and must not be signalled.
    Disowned,
}

impl GuardHandle {
    pub(super) fn spawn(mut command: Command) -> io::Result<Self> {
        // The lock is taken first, so that no other thread sees the new child before it is known as a guard.
        let mut guards = guard_pids();
        let child = command.spawn()?;
        guards.insert(child.id().cast_signed());
        Ok(Self(Mutex::new(ChildState::Unreaped(child))))
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let ChildState::Unreaped(child) = &*self.state() {
            SignalTarget::Process(Pid::from_child(child)).send_or_report(signal);
        }
    }

    /// The guard's id, only for lookups in the process table. Signals must go through [`signal`](Self::signal).
    #[cfg(target_os = "linux")]
    pub(super) fn pid(&self) -> Option<Pid> {
        let ChildState::Unreaped(child) = &*self.state() else { return None };
        Some(Pid::from_child(child))
    }

    pub(super) fn has_ended(&self) -> bool {
        !matches!(*self.state(), ChildState::Unreaped(_))
    }

    pub(super) fn exit_status(&self) -> Option<ExitStatus> {
        match *self.state() {
            ChildState::Reaped(status) => Some(status),
            ChildState::Unreaped(_) | ChildState::Disowned => None,
        }
    }

    pub(super) async fn ended(&self) -> io::Result<()> {
        let mut child_ended = signal(SignalKind::child())?;
        while !self.has_ended() {
            child_ended.recv().await;
        }
        Ok(())
    }

    /// Blocks until the guard has ended, for `timeout` at most. Returns whether it has ended.
    pub(super) fn ends_within(&self, timeout: Duration) -> bool {
        let start = Instant::now();
        while !self.has_ended() {
            if start.elapsed() >= timeout {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }

    /// Lets the guard be killed and reaped like any other child.
    pub(super) fn disown(&self) {
        let ChildState::Unreaped(child) = std::mem::replace(&mut *self.state(), ChildState::Disowned) else { return };
        guard_pids().remove(&child.id().cast_signed());

        // On Linux, the task that reaps orphans reaps the guard. Elsewhere a thread must do so. If that thread can't be
        // started, the guard remains a zombie, which is harmless.
        if cfg!(not(target_os = "linux")) {
            _ = std::thread::Builder::new().spawn(|| child.wait_with_output());
        }
    }

    /// Locks the state, and reaps the guard if it has ended.
    fn state(&self) -> MutexGuard<'_, ChildState> {
        let mut state = self.0.lock();
        let ChildState::Unreaped(child) = &mut *state else { return state };

        // Lock the set before reaping. Otherwise a new guard could reuse the id, and be removed from the set below.
        let mut guards = guard_pids();
        let ended = match child.try_wait() {
            Ok(None) => return state,
            Ok(Some(status)) => ChildState::Reaped(status),
            // The kernel knows no such child.
            Err(_) => ChildState::Disowned,
        };
        guards.remove(&child.id().cast_signed());
        *state = ended;
        state
    }
}

impl Drop for GuardHandle {
    fn drop(&mut self) {
        self.disown();
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    /// Starts `cat`, which echoes what is written to the returned socket.
    fn echo() -> (GuardHandle, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut cat = Command::new("cat");
        cat.stdin(OwnedFd::from(theirs.try_clone().unwrap()));
        cat.stdout(OwnedFd::from(theirs));
        (GuardHandle::spawn(cat).unwrap(), ours)
    }

    #[test]
    fn unreaped_guard_gets_signals() {
        let (guard, _socket) = echo();
        assert!(!guard.has_ended());

        guard.signal(Signal::KILL);
        assert!(guard.ends_within(Duration::from_secs(60)));
        assert_eq!(guard.exit_status().unwrap().signal(), Some(9));
    }

    #[test]
    fn disowned_guard_gets_no_signal() {
        let (guard, mut socket) = echo();
        guard.disown();
        guard.signal(Signal::KILL);

        socket.write_all(b"x").unwrap();
        let mut answer = [0];
        socket.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"x");
    }
}
