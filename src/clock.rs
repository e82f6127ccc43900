//! The only clock of the crate. This clock keeps counting while the machine is suspended, and never goes back (R9).

#[cfg(feature = "test-util")]
mod simulated;
mod steady;

/// The atomics that `steady.rs` uses. The simulator includes that file with loom's atomics instead.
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

/// How often the keeper compares its timers with the clock. During a suspend, timers stop and the clock does not.
const COMPARE_INTERVAL: Duration = Duration::from_millis(250);
/// If the clock gets ahead of a timer by more than this, the cause counts as a suspend, not as a scheduling delay.
const JUMP_THRESHOLD: Duration = Duration::from_millis(50);

/// All clients of a process share the clock of the operating system.
static SYSTEM: Steady = new_steady();
/// The clock that drives timers, for [`Clock::awake`].
static TIMERS: Steady = new_steady();

const fn new_steady() -> Steady {
    Steady { latest: AtomicU64::new(0), set_back: AtomicU64::new(0) }
}

/// A source of time. Reading the time takes no lock in production, and never waits.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Clock {
    /// The clock of the operating system that counts suspended time.
    System,
    /// The clock of a machine on a tokio runtime with simulated time.
    #[cfg(feature = "test-util")]
    Simulated(&'static SimulatedClock),
}

impl Clock {
    /// Creates the clock of one client under test. The clock's state is leaked, so that `Clock` can be `Copy`.
    #[cfg(feature = "test-util")]
    pub(crate) fn simulated() -> Self {
        Self::Simulated(Box::leak(Box::new(SimulatedClock::new(new_steady()))))
    }

    /// Advances the clock, but no timer, as a suspend does.
    #[cfg(feature = "test-util")]
    pub(crate) fn suspend(self, by: Duration) {
        if let Self::Simulated(clock) = self {
            clock.suspend(by);
        }
    }

    /// Stops the clock for `length`, which also delays [`sleep_until`](Self::sleep_until).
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

    /// The current time. The result is never earlier than a previous result, even if the operating system's clock goes
    /// back.
    pub(crate) fn now(self) -> Moment {
        self.steady().now(|| self.source())
    }

    /// The current time, for checking a lease. Returns `None` if the clock has gone back since the caller got
    /// `known_set_back` from [`total_set_back`](Self::total_set_back).
    ///
    /// Unlike [`now`](Self::now), this writes no shared memory, so that many threads can check leases without
    /// contention.
    #[inline]
    pub(crate) fn glance(self, known_set_back: u64) -> Option<Moment> {
        match self {
            Self::System => SYSTEM.glance(known_set_back, system_now),
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => clock.steady.glance(known_set_back, || self.source()),
        }
    }

    /// By how many nanoseconds the clock of the operating system has gone back, in total.
    pub(crate) fn total_set_back(self) -> u64 {
        self.steady().total_set_back()
    }

    /// The time as timers count it, which stands still while the machine is suspended. Use it to tell whether other
    /// code has had a chance to run, but never to measure a lease.
    pub(crate) fn awake(self) -> Moment {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

        let time_since = |origin: Instant| Moment::default().after(origin.elapsed());
        match self {
            Self::System => TIMERS.now(|| time_since(*ORIGIN)),
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => time_since(clock.origin),
        }
    }

    /// Whether the clock that drives timers has gone back. Timers may then stand still for the length of that step.
    pub(crate) fn timers_may_hang(self) -> bool {
        // `TIMERS` notices a step back only when it is read.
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
            Self::Simulated(clock) => SIMULATED_ORIGIN.after(clock.elapsed()),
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
        let wall = i64::try_from(self.wall().as_millis()).unwrap_or(i64::MAX);
        ClockReading { wall, monotonic: self.millis() }
    }

    /// The wall-clock time that is written into the versions of records. In simulated time, each client's
    /// [`wall`](Self::wall) starts at 0, whereas this time is the same for all clients of a runtime.
    pub(crate) fn version_time(self) -> Duration {
        match self {
            Self::System => self.wall(),
            #[cfg(feature = "test-util")]
            Self::Simulated(clock) => clock.began_after.saturating_add(self.wall()),
        }
    }

    /// Formats a time since 1970 as RFC 3339. The text is only for people to read, so code must never compare it.
    pub(crate) fn text_of(wall: Duration) -> String {
        let since_1970 = time::Duration::try_from(wall).unwrap_or(time::Duration::MAX);
        let time = time::OffsetDateTime::UNIX_EPOCH.saturating_add(since_1970);
        time.format(&time::format_description::well_known::Rfc3339).unwrap_or_default()
    }

    /// Waits on a timer of the runtime. After a suspend the timer fires late: see [`watch_for_jumps`].
    pub(crate) async fn sleep_until(self, until: Moment) {
        tokio::time::sleep(until.since(self.now())).await;

        // The runtime's timers keep running while a simulated clock stands still, so the sleep may have been too short.
        #[cfg(feature = "test-util")]
        while matches!(self, Self::Simulated(_)) && self.now() < until {
            tokio::time::sleep(until.since(self.now())).await;
        }
    }
}

/// The time at which a simulated clock starts. This is not 0, because a deadline of 0 marks a lease that is over.
#[cfg(feature = "test-util")]
const SIMULATED_ORIGIN: Moment = Moment::from_nanos(1_000_000_000);

/// Calls `on_check` every [`COMPARE_INTERVAL`], with whether the clock has jumped since the previous check.
///
/// The clock has jumped if it went back, or if the machine was suspended. After a suspend, deadlines may have passed
/// while their timers stood still.
pub(crate) async fn watch_for_jumps(clock: Clock, on_check: impl Fn(bool)) {
    let mut known_set_back = clock.total_set_back();
    loop {
        let timer_start = Instant::now();
        let clock_start = clock.now();
        tokio::time::sleep(COMPARE_INTERVAL).await;

        let clock_elapsed = clock.now().since(clock_start);
        let was_suspended = clock_elapsed > timer_start.elapsed() + JUMP_THRESHOLD;

        let set_back = clock.total_set_back();
        let went_back = set_back != known_set_back;
        known_set_back = set_back;

        on_check(was_suspended || went_back);
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
#[inline]
fn system_now() -> Moment {
    // On Linux, CLOCK_BOOTTIME counts suspended time, whereas CLOCK_MONOTONIC and `std::time::Instant` do not.
    from_timespec(rustix::time::clock_gettime(rustix::time::ClockId::Boottime))
}

#[cfg(target_vendor = "apple")]
#[inline]
fn system_now() -> Moment {
    // On Apple systems, CLOCK_MONOTONIC counts suspended time, but `std::time::Instant` (CLOCK_UPTIME_RAW) does not.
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

    static ORIGIN: OnceLock<Instant> = OnceLock::new();

    // On Windows, `Instant` reads the performance counter, which counts suspended time.
    #[allow(clippy::disallowed_methods, reason = "this is the clock that everything else must use")]
    let now = Instant::now();
    let origin = *ORIGIN.get_or_init(|| now);
    Moment::from_nanos(1).after(now.duration_since(origin))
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
        std::thread::sleep(COMPARE_INTERVAL + JUMP_THRESHOLD * 2);
        tokio::time::advance(COMPARE_INTERVAL).await;
        assert!(futures::poll!(&mut watching).is_pending());
        assert_eq!(jumps.get(), 1);
    }

    #[test]
    fn wall_clock_text_is_rfc_3339() {
        let text = Clock::text_of(Clock::System.wall());
        assert!(text.len() >= 20 && text.ends_with('Z') && text.as_bytes()[10] == b'T', "{text}");
    }
}
