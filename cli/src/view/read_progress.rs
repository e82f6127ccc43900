//! Decides whether the result of an earlier read may still be shown as the present state. It may not if a later read
//! has failed or is overdue. Records, jobs, shard groups and scans all use this one decision.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dynamo_elector::{Error, ErrorKind};
use tokio::time::{Instant, timeout};

use crate::output::{ErrorText, without_session_token};

/// A read of a few records is overdue after this time. The read goes on, and may still succeed.
pub(super) const MAX_READ_TIME: Duration = Duration::from_secs(3);
/// How long a page waits for a read if the previous read has failed.
const SHORT_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub(crate) struct ReadFailure {
    pub(super) at: Instant,
    /// `None` if the read got no response in time.
    pub(super) message: Option<String>,
    pub(super) is_record_damaged: bool,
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
pub(crate) async fn read_once<T>(read: impl Future<Output = Result<T, Error>>) -> Result<T, ReadFailure> {
    match timeout(MAX_READ_TIME, read).await {
        Ok(result) => result.map_err(|error| ReadFailure::from(&error)),
        Err(_) => Err(ReadFailure::no_response(Instant::now())),
    }
}

/// Follows the repeated reads of one thing. The caller runs one read at a time.
#[derive(Debug, Default)]
pub(super) struct ReadProgress(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When the read in flight is overdue. `None` between reads, and for a read that may take any time.
    overdue_at: Option<Instant>,
    /// Why the last read that has ended has failed.
    failure: Option<ReadFailure>,
}

impl ReadProgress {
    /// Notes that a read begins, which is overdue after `patience`.
    pub(super) fn begin(&self, patience: Duration) -> ReadInFlight<'_> {
        self.state().overdue_at = Instant::now().checked_add(patience);
        ReadInFlight(self)
    }

    /// Why the present state is unknown. `None` if the last result may be shown.
    pub(super) fn failure(&self) -> Option<ReadFailure> {
        let state = self.state();
        let overdue = state.overdue_at.filter(|at| *at <= Instant::now()).map(ReadFailure::no_response);
        state.failure.clone().or(overdue)
    }

    /// Waits for `read`, which runs in another task, until a page can show either its result or "unknown".
    pub(super) async fn wait_for_page(&self, read: impl Future) {
        let limit = if self.failure().is_some() { SHORT_WAIT } else { MAX_READ_TIME + SHORT_WAIT / 10 };
        drop(timeout(limit, read).await);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dropping this value abandons the read, which then counts neither as a success nor as a failure.
pub(super) struct ReadInFlight<'a>(&'a ReadProgress);

impl ReadInFlight<'_> {
    /// Call this after storing the result, so that nobody takes the previous result for the present state.
    pub(super) fn end(self, failure: Option<ReadFailure>) {
        *self.0.state() = State { overdue_at: None, failure };
    }
}

impl Drop for ReadInFlight<'_> {
    fn drop(&mut self) {
        self.0.state().overdue_at = None;
    }
}
