//! Decides whether the result of an earlier read may still be shown as the present state. It may not if a later read
//! has failed or is overdue. Records, jobs, shard groups and scans all use this one decision.

use std::fmt;
use std::time::Duration;

use dynamo_elector::{Error, ErrorKind};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until, timeout};

use crate::connect::last_response;
use crate::output::{ErrorText, without_session_token};

/// A request is overdue after this time. It goes on, and may still succeed.
const MAX_REQUEST_TIME: Duration = Duration::from_secs(3);
/// How long a page waits for a read if the previous read has failed.
const SHORT_WAIT: Duration = Duration::from_secs(1);

/// After how long a read is overdue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    /// The time that the read gets even if the table is silent.
    pub(super) least: Duration,
    /// The time that the read gets as long as the table serves requests.
    most: Duration,
}

impl Patience {
    pub(crate) const ONE_REQUEST: Self = Self::for_requests(1);
    /// For the map of a group, then the records of its members, and then a failure or a heartbeat.
    pub(crate) const GROUP: Self = Self::for_requests(3);
    pub(super) const UNLIMITED: Self = Self { least: Duration::MAX, most: Duration::MAX };

    /// For a read that sends `count` requests, one after the other.
    pub(super) const fn for_requests(count: u32) -> Self {
        Self { least: MAX_REQUEST_TIME, most: MAX_REQUEST_TIME.saturating_mul(count) }
    }

    pub(super) fn extended_by(self, time: Duration) -> Self {
        Self { least: self.least + time, most: self.most + time }
    }

    /// When a read is overdue, unless the table responds before that. `None` if the read may take any time.
    fn overdue_at(self, began: Instant) -> Option<Instant> {
        let earliest = began.checked_add(self.least)?;
        let Some(response) = last_response::time() else { return Some(earliest) };
        Some((response + MAX_REQUEST_TIME).clamp(earliest, began.checked_add(self.most)?))
    }

    /// Returns the result of `read`, or `None` as soon as the read is overdue.
    async fn wait_for<T>(self, read: impl Future<Output = T>) -> Option<T> {
        let began = Instant::now();
        let until_overdue = async {
            loop {
                match self.overdue_at(began) {
                    Some(at) if at <= Instant::now() => return,
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            }
        };
        tokio::select! { biased;
            result = read => Some(result),
            () = until_overdue => None,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ReadFailure {
    pub(super) at: Instant,
    /// `None` if the read got no response in time.
    pub(super) message: Option<String>,
    pub(crate) is_record_damaged: bool,
}

impl ReadFailure {
    pub(super) fn no_response(at: Instant) -> Self {
        Self { at, message: None, is_record_damaged: false }
    }
}

impl From<&Error> for ReadFailure {
    fn from(error: &Error) -> Self {
        Self {
            at: Instant::now(),
            message: Some(without_session_token(&ErrorText::from(error).message)),
            is_record_damaged: error.kind() == ErrorKind::MalformedRecord,
        }
    }
}

impl From<&anyhow::Error> for ReadFailure {
    fn from(error: &anyhow::Error) -> Self {
        Self { at: Instant::now(), message: Some(ErrorText::from(error).message), is_record_damaged: false }
    }
}

impl fmt::Display for ReadFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message.as_deref().unwrap_or("the table does not respond"))
    }
}

/// Runs a read whose result is not cached, and gives up when the read is overdue.
pub(crate) async fn read_once<T>(
    patience: Patience,
    read: impl Future<Output = Result<T, Error>>,
) -> Result<T, ReadFailure> {
    match patience.wait_for(read).await {
        Some(result) => result.map_err(|error| ReadFailure::from(&error)),
        None => Err(ReadFailure::no_response(Instant::now())),
    }
}

/// Follows the repeated reads of one thing. The caller runs one read at a time.
#[derive(Debug, Default)]
pub(super) struct ReadProgress(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When the read in flight began, and its limit. `None` between reads.
    in_flight: Option<(Instant, Patience)>,
    /// Why the last read that has ended has failed.
    failure: Option<ReadFailure>,
}

impl ReadProgress {
    /// Notes that a read begins, which is overdue after `patience`.
    pub(super) fn begin(&self, patience: Patience) -> ReadInFlight<'_> {
        self.state().in_flight = Some((Instant::now(), patience));
        ReadInFlight(self)
    }

    /// Why the present state is unknown. `None` if the last result may be shown.
    pub(super) fn failure(&self) -> Option<ReadFailure> {
        let state = self.state();
        let overdue_at = state.in_flight.and_then(|(began, patience)| patience.overdue_at(began));
        let overdue = overdue_at.filter(|at| *at <= Instant::now()).map(ReadFailure::no_response);
        state.failure.clone().or(overdue)
    }

    /// How long ago the table has shown the present state, given that the last result is from `read_at`. `None` if that
    /// state is unknown. A damaged record is a known state.
    pub(super) fn age(&self, read_at: Option<Instant>) -> Option<Duration> {
        match self.failure() {
            Some(failure) if failure.is_record_damaged => Some(failure.at.elapsed()),
            Some(_) => None,
            None => read_at.map(|at| at.elapsed()),
        }
    }

    /// Waits for `read`, which runs in another task, until a page can show either its result or "unknown".
    pub(super) async fn wait_for_page(&self, patience: Patience, read: impl Future) {
        if self.failure().is_some() {
            drop(timeout(SHORT_WAIT, read).await);
        } else {
            // The read begins a moment after this wait, and must be overdue first.
            drop(patience.extended_by(SHORT_WAIT / 10).wait_for(read).await);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// Dropping this value abandons the read, which then counts neither as a success nor as a failure.
pub(super) struct ReadInFlight<'a>(&'a ReadProgress);

impl ReadInFlight<'_> {
    /// Call this after storing the result, so that nobody takes the previous result for the present state.
    pub(super) fn end(self, failure: Option<ReadFailure>) {
        *self.0.state() = State { in_flight: None, failure };
    }
}

impl Drop for ReadInFlight<'_> {
    fn drop(&mut self) {
        self.0.state().in_flight = None;
    }
}
