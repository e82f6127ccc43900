//! The time at which a guard kills its command, with a `poll` that returns by that time.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::guard_kind::GuardKind;
use crate::supervisor::clock::boot_time;

/// How often a guard without a timer reads the clock. The timeout of `poll` does not count the time that the machine
/// sleeps, but the lease does.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct KillDeadline {
    /// The deadline, on the clock of [`boot_time`].
    time: Duration,
    /// Becomes readable at the deadline, even if the machine has slept. The portable guard has no such timer.
    timer: Option<OwnedFd>,
}

impl KillDeadline {
    pub(super) fn new(time: Duration) -> io::Result<Self> {
        let timer = match GuardKind::chosen() {
            #[cfg(target_os = "linux")]
            GuardKind::Subreaper => {
                use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
                Some(timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?)
            }
            GuardKind::Portable => None,
        };

        let mut deadline = Self { time, timer };
        deadline.move_to(time)?;
        Ok(deadline)
    }

    pub(super) fn move_to(&mut self, time: Duration) -> io::Result<()> {
        self.time = time;

        #[cfg(target_os = "linux")]
        if let Some(timer) = &self.timer {
            use rustix::time::{Itimerspec, TimerfdTimerFlags, timerfd_settime};
            // A time of 0 would switch the timer off. Any other time in the past fires immediately.
            let time = time.max(Duration::from_nanos(1));
            let once = Itimerspec { it_interval: Timespec::default(), it_value: timespec(time)? };
            timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once)?;
        }
        Ok(())
    }

    pub(super) fn has_passed(&self) -> bool {
        boot_time() >= self.time
    }

    /// Waits until a socket is readable, `timeout` has elapsed, or the deadline has passed. May also return early.
    pub(super) fn wait(&self, sockets: &[BorrowedFd<'_>], mut timeout: Option<Duration>) -> io::Result<()> {
        let mut files = sockets.to_vec();
        if let Some(timer) = &self.timer {
            files.push(timer.as_fd());
        } else {
            let next_check = self.time.saturating_sub(boot_time()).min(CLOCK_CHECK_INTERVAL);
            timeout = Some(next_check.min(timeout.unwrap_or(Duration::MAX)));
        }

        let mut events: Vec<_> = files.iter().map(|file| PollFd::new(file, PollFlags::IN)).collect();
        let timeout = timeout.map(timespec).transpose()?;
        match poll(&mut events, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn timespec(time: Duration) -> io::Result<Timespec> {
    Timespec::try_from(time).map_err(io::Error::other)
}
