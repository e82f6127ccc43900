//! The clock on which the supervisor and its helper processes measure leases and deadlines.

use std::time::Duration;

/// The time since this machine was booted, including the time that it was suspended. Leases run on this clock.
pub(crate) fn boot_time() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    // On Darwin, this clock counts sleep, and is the same for all processes.
    #[cfg(not(target_os = "linux"))]
    let clock = rustix::time::ClockId::Monotonic;

    let time = rustix::time::clock_gettime(clock);
    Duration::try_from(time).unwrap_or_default()
}
