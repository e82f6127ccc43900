//! The clock that decides when a job is due. It is the host's wall clock, corrected to DynamoDB's time if the two
//! differ too much, so that all replicas agree on the time.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

#[cfg(feature = "test-util")]
use super::wall_clock::WallClock;
use crate::clock::Clock;
use crate::protocol::TableTime;

#[derive(Debug, Clone)]
pub(super) enum JobClock {
    System(CorrectedClock),
    /// A clock that a test advances by hand.
    #[cfg(feature = "test-util")]
    Test(WallClock),
}

/// The host's wall clock, with a correction from DynamoDB's time.
#[derive(Debug, Clone)]
pub(super) struct CorrectedClock {
    clock: Clock,
    /// The estimate of DynamoDB's time that was last passed to [`JobClock::correct`]. If that call had no estimate,
    /// this is the wall clock at the time of the call.
    table_time: Arc<Mutex<Option<TableTime>>>,
    /// The offset by which a test has set the clock ahead. A clock with such an offset is not corrected.
    test_offset: Option<Duration>,
}

impl CorrectedClock {
    fn now(&self) -> Timestamp {
        let reading = self.clock.reading();
        let error_millis = self.table_time.lock().map_or(0, |table_time| table_time.ahead(reading));
        let offset_millis = i64::try_from(self.test_offset.unwrap_or_default().as_millis()).unwrap_or(i64::MAX);

        let now_millis = reading.wall.saturating_sub(error_millis).saturating_add(offset_millis);
        Timestamp::from_millisecond(now_millis).unwrap_or(Timestamp::MAX)
    }
}

impl JobClock {
    pub(super) fn new(clock: Clock) -> Self {
        Self::System(CorrectedClock { clock, table_time: Arc::default(), test_offset: None })
    }

    /// A clock for tests that runs ahead by `offset`, and is never corrected.
    #[cfg(feature = "test-util")]
    pub(super) fn ahead(clock: Clock, offset: Duration) -> Self {
        Self::System(CorrectedClock { clock, table_time: Arc::default(), test_offset: Some(offset) })
    }

    /// Corrects the clock from the client's estimate of DynamoDB's time. Call this right after a response, when the
    /// estimate is fresh. Returns by how much the wall clock is ahead, or zero if the difference is tolerated.
    pub(super) fn correct(&self, estimate: Option<TableTime>) -> SignedDuration {
        match self {
            Self::System(system) if system.test_offset.is_none() => {
                let reading = system.clock.reading();
                // There is no estimate with the embedded engine, which has no clock of its own.
                let table_time = estimate.unwrap_or(TableTime::of_wall_clock(reading));
                *system.table_time.lock() = Some(table_time);
                SignedDuration::from_millis(table_time.ahead(reading))
            }
            _ => SignedDuration::ZERO,
        }
    }

    /// The current time, in whole milliseconds.
    pub(super) fn now(&self) -> Timestamp {
        match self {
            Self::System(clock) => clock.now(),
            #[cfg(feature = "test-util")]
            Self::Test(clock) => clock.timestamp(),
        }
    }

    /// Sleeps until the time `until`, but at most for `longest`, because the wall clock may be changed during the
    /// sleep.
    ///
    /// `has_runs` says whether the calling job has runs in progress. A test clock does not advance while it has.
    pub(super) async fn wait(&self, until: Option<Timestamp>, longest: Duration, has_runs: bool) {
        #[cfg(feature = "test-util")]
        if let Self::Test(clock) = self {
            return clock.wait(until, has_runs).await;
        }
        let _ = has_runs;

        let pause = match until {
            Some(until) => Duration::try_from(until.duration_since(self.now())).unwrap_or_default().min(longest),
            None => longest,
        };
        tokio::time::sleep(pause).await;
    }
}
