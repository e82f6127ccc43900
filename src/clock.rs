//! The only clock of the crate. It counts the time while the machine is suspended, and never goes back (R9).

#[cfg(feature = "test-util")]
mod simulated;
mod steady;

mod atomic {
    pub(super) use std::sync::atomic::{AtomicU64, Ordering};
}

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::{ClockReading, Moment};
#[cfg(feature = "test-util")]
use simulated::SimulatedClock;
use steady::Steady;

use self::atomic::AtomicU64;

/// How often the keeper compares its timers with the clock. Timers stop in suspend, the clock does not.
const COMPARE_EVERY: Duration = Duration::from_millis(250);
/// A larger difference between timer and clock is a suspend, not a delay by the scheduler.
const JUMP: Duration = Duration::from_millis(50);

/// All clients of a process share the clock of the operating system.
static SYSTEM: Steady = steady();
/// The clock that drives timers, for [`Clock::awake`].
static TIMERS: Steady = steady();

const fn steady() -> Steady {
    Steady { latest: AtomicU64::new(0), set_back: AtomicU64::new(0) }
}

/// A source of time. Reading it takes no lock in production, and never waits.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Clock {
    /// The clock of the operating system that counts suspended time.
    System,
    /// The clock of a machine on a tokio runtime with simulated time.
    #[cfg(feature = "test-util")]
    Simulated(&'static SimulatedClock),
}

impl Clock {
    /// The clock of one client under test. It is never freed, so that `Clock` can be `Copy`.
    #[cfg(feature = "test-util")]
    pub(crate) fn simulated() -> Self {
        Self::Simulated(Box::leak(Box::new(SimulatedClock::new())))
    }

    /// Advances the clock, but no timer, as a suspend does.
    #[cfg(feature = "test-util")]
    pub(crate) fn suspend(self, by: Duration) {
        if let Self::Simulated(clock) = self {
            clock.suspend(by);
        }
    }

    /// Stops the clock for a while, and with it [`sleep_until`](Self::sleep_until).
    #[cfg(feature = "test-util")]
    pub(crate) fn stand_still(self, length: Duration) {
        if let Self::Simulated(clock) = self {
            clock.stand_still(length);
        }
    }

    /// Sets the clock back, to a time that it has shown before.
    #[cfg(feature = "test-util")]
    pub(crate) fn set_back(self, by: Duration) {
        if let Self::Simulated(clock) = self {
            clock.set_back(by);
        }
    }

    /// The time. It is never earlier than that of any call before, even if the clock of the operating system is.
    pub(crate) fn now(self) -> Moment {
        self.steady().now(|| self.source())
    }

    /// The time for a check of a lease; `None` if the clock has gone back since `known`, an earlier
    /// [`total_set_back`](Self::total_set_back). It writes no shared memory, so that many threads can check at once.
    #[inline]
    pub(crate) fn glance(self, known: u64) -> Option<Moment> {
        match self {
            Self::System => SYSTEM.glance(known, system_now),
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => clock.steady.glance(known, || self.source()),
        }
    }

    /// By how many nanoseconds the clock of the operating system has gone back, in total.
    pub(crate) fn total_set_back(self) -> u64 {
        self.steady().total_set_back()
    }

    /// The time that timers count: it stands still while the machine is suspended. It shows whether other code has had a
    /// chance to run, and nothing about leases.
    pub(crate) fn awake(self) -> Moment {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        let since = |origin: Instant| Moment::default().after(origin.elapsed());
        match self {
            Self::System => TIMERS.now(|| since(*ORIGIN)),
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => since(clock.origin),
        }
    }

    /// Whether the clock of the timers went back. They may then stand still for as long.
    pub(crate) fn timers_may_hang(self) -> bool {
        self.awake();
        matches!(self, Self::System) && TIMERS.total_set_back() > 0
    }

    #[inline]
    fn steady(&self) -> &Steady {
        match self {
            Self::System => &SYSTEM,
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => &clock.steady,
        }
    }

    #[inline]
    fn source(self) -> Moment {
        match self {
            Self::System => system_now(),
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => ORIGIN.after(clock.elapsed()),
        }
    }

    /// The wall clock, as the time since 1970. No lease depends on it.
    pub(crate) fn wall(self) -> Duration {
        match self {
            #[allow(clippy::disallowed_methods, reason = "nothing about a lease depends on it")]
            Self::System => std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default(),
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => clock.elapsed(),
        }
    }

    /// This clock in milliseconds, as in a [`ClockReading`].
    pub(crate) fn millis(self) -> i64 {
        i64::try_from(self.now().nanos() / 1_000_000).unwrap_or(i64::MAX)
    }

    /// This clock and the wall clock, for a comparison with the table's time.
    pub(crate) fn reading(self) -> ClockReading {
        ClockReading { wall: i64::try_from(self.wall().as_millis()).unwrap_or(i64::MAX), monotonic: self.millis() }
    }

    /// The wall clock that versions carry. In simulated time each client begins its [`wall`](Self::wall) at 0, whereas this
    /// one is the same for all clients of a runtime.
    pub(crate) fn version_time(self) -> Duration {
        match self {
            Self::System => self.wall(),
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => clock.began_after.saturating_add(self.wall()),
        }
    }

    /// A time since 1970 as RFC 3339 text, for people. Never compare it.
    pub(crate) fn text_of(wall: Duration) -> String {
        let since_1970 = time::Duration::try_from(wall).unwrap_or(time::Duration::MAX);
        let time = time::OffsetDateTime::UNIX_EPOCH.saturating_add(since_1970);
        time.format(&time::format_description::well_known::Rfc3339).unwrap_or_default()
    }

    /// Waits on a timer of the runtime. After a suspend the timer fires late: see [`watch_for_jumps`].
    pub(crate) async fn sleep_until(self, until: Moment) {
        tokio::time::sleep(until.since(self.now())).await;
        // The runtime's timers run on while a simulated clock stands still.
        #[cfg(feature = "test-util")]
        while matches!(self, Self::Simulated(_)) && self.now() < until {
            tokio::time::sleep(until.since(self.now())).await;
        }
    }
}

/// Keeps simulated moments away from 0, which means "never" in a deadline.
#[cfg(feature = "test-util")]
const ORIGIN: Moment = Moment::from_nanos(1_000_000_000);

/// Checks every 250 ms whether deadlines may have passed while timers stood still, because the machine was suspended, or
/// whether the clock went back. Calls `on_check` with the result.
pub(crate) async fn watch_for_jumps(clock: Clock, on_check: impl Fn(bool)) {
    let mut set_back = clock.total_set_back();
    loop {
        let (timer, before) = (Instant::now(), clock.now());
        tokio::time::sleep(COMPARE_EVERY).await;
        let suspended = clock.now().since(before) > timer.elapsed() + JUMP;
        let known = std::mem::replace(&mut set_back, clock.total_set_back());
        on_check(suspended || set_back != known);
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
#[inline]
fn system_now() -> Moment {
    // On Linux, CLOCK_MONOTONIC stops in suspend, and `std::time::Instant` with it.
    from_timespec(rustix::time::clock_gettime(rustix::time::ClockId::Boottime))
}

#[cfg(target_vendor = "apple")]
#[inline]
fn system_now() -> Moment {
    // On Apple systems it counts sleep, and `std::time::Instant` (CLOCK_UPTIME_RAW) does not.
    from_timespec(rustix::time::clock_gettime(rustix::time::ClockId::Monotonic))
}

#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
#[inline]
fn from_timespec(time: rustix::time::Timespec) -> Moment {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(time.tv_nsec).unwrap_or(0);
    Moment::from_nanos(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}

#[cfg(all(
    not(any(target_os = "linux", target_os = "android", target_vendor = "apple")),
    any(windows, feature = "unverified-clock")
))]
#[inline]
fn system_now() -> Moment {
    use std::sync::OnceLock;
    use std::time::Instant;
    // On Windows it is the performance counter, which counts sleep.
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    #[allow(clippy::disallowed_methods, reason = "this is the clock that everything else must use")]
    let now = Instant::now();
    Moment::from_nanos(1).after(now.duration_since(*ORIGIN.get_or_init(|| now)))
}

#[cfg(not(any(
    target_os = "linux",
    target_os = "android",
    target_vendor = "apple",
    windows,
    feature = "unverified-clock"
)))]
compile_error!(
    "no clock that is known to count suspended time on this target: enable the feature `unverified-clock` if machines \
     that run this never suspend"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linux_clock_is_boottime_and_moves_forward() {
        let first = Clock::System.now();
        std::thread::sleep(Duration::from_millis(5));
        assert!(Clock::System.now().since(first) >= Duration::from_millis(5));
        let uptime = std::fs::read_to_string("/proc/uptime").ok().and_then(|text| text.split('.').next()?.parse().ok());
        if let Some(uptime) = uptime {
            let seconds: u64 = Clock::System.now().nanos() / 1_000_000_000;
            assert!(seconds.abs_diff(uptime) <= 2, "{seconds} s against /proc/uptime {uptime} s");
        }
    }

    /// The runtime's simulated timer advances by 250 ms, while the real clock advances by more, as in a suspend.
    #[tokio::test(start_paused = true)]
    async fn suspend_is_detected_as_clock_jump() {
        let jumps = std::cell::Cell::new(0);
        let mut watching = std::pin::pin!(watch_for_jumps(Clock::System, |jumped| {
            jumps.set(jumps.get() + u32::from(jumped));
        }));
        assert!(futures::poll!(&mut watching).is_pending());
        std::thread::sleep(COMPARE_EVERY + JUMP * 2);
        tokio::time::advance(COMPARE_EVERY).await;
        assert!(futures::poll!(&mut watching).is_pending());
        assert_eq!(jumps.get(), 1);
    }

    #[test]
    fn wall_clock_text_is_rfc_3339() {
        let text = Clock::text_of(Clock::System.wall());
        assert!(text.len() >= 20 && text.ends_with('Z') && text.as_bytes()[10] == b'T', "{text}");
    }
}
