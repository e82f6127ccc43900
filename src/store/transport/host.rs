//! What requests and responses show about the store's host: its name and its time.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aws_smithy_types::DateTime;
use aws_smithy_types::date_time::Format;

use crate::clock::Clock;
use crate::protocol::TableTime;

/// The value of [`HostInfo::origin`] until a response has reported a time. An atomic cannot hold an `Option`.
const UNKNOWN_ORIGIN: i64 = i64::MIN;
/// The shortest time between two timed requests, in milliseconds. Timing every request would cost a busy client
/// processor time.
const TIMING_INTERVAL_MILLIS: i64 = 250;

/// The [`HostInfo`] that a store shares with its SDK interceptor, which updates it.
pub(crate) type Host = Arc<HostInfo>;

/// The name of the store's host, and an estimate of its time of day.
///
/// The estimate comes from *timed* requests, whose send and receipt are compared with the `Date` header of the
/// response. The atomics use relaxed ordering, because no other memory depends on them.
#[derive(Debug)]
pub(crate) struct HostInfo {
    name: OnceLock<String>,
    clock: Clock,
    /// The [`TableTime::origin`] of the estimate, or [`UNKNOWN_ORIGIN`].
    origin: AtomicI64,
    /// The earliest time at which another request is timed, in milliseconds of the monotonic clock.
    next_timing: AtomicI64,
    /// `false` while the host's responses have no time, as those of the embedded engine. Then no request is timed.
    reports_time: AtomicBool,
}

impl HostInfo {
    pub(crate) fn new(clock: Clock) -> Host {
        Arc::new(Self {
            name: OnceLock::new(),
            clock,
            origin: AtomicI64::new(UNKNOWN_ORIGIN),
            next_timing: AtomicI64::new(0),
            reports_time: AtomicBool::new(true),
        })
    }

    /// The host's name, for error messages. `None` until a request was sent.
    pub(in crate::store) fn name(&self) -> Option<&str> {
        self.name.get().map(String::as_str)
    }

    /// Takes the host's name from the URI of the first request. Errors quote the name, so a password is left out.
    pub(super) fn on_request(&self, uri: &str) {
        self.name.get_or_init(|| {
            let rest = uri.split_once("://").map_or(uri, |(_, rest)| rest);
            let authority = rest.split(['/', '?']).next().unwrap_or_default();
            authority.rsplit_once('@').map_or(authority, |(_, host)| host).to_owned()
        });
    }

    /// Returns the current monotonic time in milliseconds, if a request that is sent now should be timed.
    pub(super) fn start_timing(&self) -> Option<i64> {
        if !self.reports_time.load(Ordering::Relaxed) {
            return None;
        }

        let now = self.clock.millis();
        if now >= self.next_timing.load(Ordering::Relaxed) { Some(now) } else { None }
    }

    /// Records whether the latest response had a `Date` header.
    pub(super) fn set_reports_time(&self, reports_time: bool) {
        self.reports_time.store(reports_time, Ordering::Relaxed);
    }

    /// Updates the estimate of the host's time from the `Date` header of a response that has just arrived. `sent` is
    /// the time that [`start_timing`](Self::start_timing) has returned for the request.
    pub(super) fn on_timed_response(&self, sent: i64, date: &str) {
        if let Ok(date) = DateTime::from_str(date, Format::HttpDate) {
            let time = TableTime::after_response(self.time(), sent, date.secs(), self.clock.reading());
            self.origin.store(time.origin, Ordering::Relaxed);
        }
        self.next_timing.store(sent.saturating_add(TIMING_INTERVAL_MILLIS), Ordering::Relaxed);
    }

    /// The estimate of the host's time. `None` until a response has reported a time, which the embedded engine never
    /// does.
    pub(crate) fn time(&self) -> Option<TableTime> {
        match self.origin.load(Ordering::Relaxed) {
            UNKNOWN_ORIGIN => None,
            origin => Some(TableTime { origin }),
        }
    }

    /// By how many milliseconds this machine's wall clock is ahead of the host's time: negative if it is behind, and 0
    /// if the difference is within the tolerance. `None` while the host's time is unknown.
    pub(crate) fn clock_ahead(&self) -> Option<i64> {
        Some(self.time()?.ahead(self.clock.reading()))
    }

    /// Corrects a reading of this machine's wall clock by the host's time, if the wall clock is wrong.
    pub(in crate::store) fn corrected(&self, wall: Duration) -> Duration {
        match self.clock_ahead().unwrap_or(0) {
            0 => wall,
            ahead @ 1.. => wall.saturating_sub(Duration::from_millis(ahead.unsigned_abs())),
            behind => wall.saturating_add(Duration::from_millis(behind.unsigned_abs())),
        }
    }
}
