//! The clocks of the host.

use std::time::{Instant, SystemTime};

use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds of `CLOCK_MONOTONIC`. All processes of a host share this clock, Rust, Java and Go can read it, and it
/// continues while a process is stopped.
pub fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(time.tv_sec).unwrap();
    let nanoseconds = u64::try_from(time.tv_nsec).unwrap();
    seconds * 1_000_000_000 + nanoseconds
}

#[allow(clippy::disallowed_methods, reason = "the caller measures real time")]
pub fn instant() -> Instant {
    Instant::now()
}

#[allow(clippy::disallowed_methods, reason = "credentials expire and jobs are due by the wall clock")]
pub fn wall_clock() -> SystemTime {
    SystemTime::now()
}
