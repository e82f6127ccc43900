//! What requests and responses show about the store's host: its name and its time.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aws_smithy_types::DateTime;
use aws_smithy_types::date_time::Format;

use crate::clock::Clock;
use crate::protocol::TableTime;

/// The origin before the first response with a time.
const UNKNOWN: i64 = i64::MIN;
/// For so many milliseconds after a timed request, others are not timed. That saves a busy client processor time.
const UNTIMED: i64 = 250;

/// Shared by the client and its interceptor.
pub(crate) type Host = Arc<HostInfo>;

/// The atomics are relaxed, because no other memory depends on them.
#[derive(Debug)]
pub(crate) struct HostInfo {
    name: OnceLock<String>,
    clock: Clock,
    /// [`TableTime::origin`].
    origin: AtomicI64,
    /// From when requests are timed again.
    next_timing: AtomicI64,
    /// `false` while the host's responses have no time, as those of the embedded engine. Then no request is timed.
    reports_time: AtomicBool,
}

impl HostInfo {
    pub(crate) fn new(clock: Clock) -> Host {
        Arc::new(Self {
            name: OnceLock::new(),
            clock,
            origin: AtomicI64::new(UNKNOWN),
            next_timing: AtomicI64::new(0),
            reports_time: AtomicBool::new(true),
        })
    }

    /// Known once a request was sent. Error messages name it.
    pub(in crate::store) fn name(&self) -> Option<&str> {
        self.name.get().map(String::as_str)
    }

    /// A request is sent to this URI.
    pub(super) fn asked(&self, uri: &str) {
        self.name.get_or_init(|| {
            let rest = uri.split_once("://").map_or(uri, |(_, rest)| rest);
            rest.split(['/', '?']).next().unwrap_or_default().to_owned()
        });
    }

    /// The time of a request that is sent now, if it is to be timed.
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

    /// A timed request has just got a response, with this `Date` header.
    pub(super) fn answered(&self, sent: i64, date: &str) {
        if let Ok(date) = DateTime::from_str(date, Format::HttpDate) {
            let time = TableTime::after_response(self.time(), sent, date.secs(), self.clock.reading());
            self.origin.store(time.origin, Ordering::Relaxed);
        }
        self.next_timing.store(sent.saturating_add(UNTIMED), Ordering::Relaxed);
    }

    /// `None` until a response has reported a time. The embedded engine reports none.
    pub(crate) fn time(&self) -> Option<TableTime> {
        match self.origin.load(Ordering::Relaxed) {
            UNKNOWN => None,
            origin => Some(TableTime { origin }),
        }
    }

    /// By how many milliseconds the wall clock of this machine is ahead if it is wrong, and 0 if it is right.
    pub(crate) fn clock_ahead(&self) -> Option<i64> {
        Some(self.time()?.ahead(self.clock.reading()))
    }

    /// A reading of the wall clock, corrected by the host's time if the wall clock is wrong.
    pub(in crate::store) fn corrected(&self, wall: Duration) -> Duration {
        match self.clock_ahead().unwrap_or(0) {
            0 => wall,
            ahead @ 1.. => wall.saturating_sub(Duration::from_millis(ahead.unsigned_abs())),
            behind => wall.saturating_add(Duration::from_millis(behind.unsigned_abs())),
        }
    }
}
