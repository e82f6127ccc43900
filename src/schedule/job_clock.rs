//! The clock that decides when a job is due.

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
    /// That of a test.
    #[cfg(feature = "test-util")]
    Test(WallClock),
}

/// The clocks of this host, and their correction.
#[derive(Debug, Clone)]
pub(super) struct CorrectedClock {
    clock: Clock,
    /// The value last passed to [`JobClock::correct`], or the wall clock of that moment.
    time: Arc<Mutex<Option<TableTime>>>,
    /// By how much a test has set it ahead. Then it is not corrected.
    set_ahead: Option<Duration>,
}

impl CorrectedClock {
    fn now(&self) -> Timestamp {
        let clocks = self.clock.reading();
        let ahead = self.time.lock().map_or(0, |time| time.ahead(clocks));
        let set_ahead = i64::try_from(self.set_ahead.unwrap_or_default().as_millis()).unwrap_or(i64::MAX);
        let now = clocks.wall.saturating_sub(ahead).saturating_add(set_ahead);
        Timestamp::from_millisecond(now).unwrap_or(Timestamp::MAX)
    }
}

impl JobClock {
    pub(super) fn new(clock: Clock) -> Self {
        Self::System(CorrectedClock { clock, time: Arc::default(), set_ahead: None })
    }

    /// A clock that is ahead, and is not corrected.
    #[cfg(feature = "test-util")]
    pub(super) fn ahead(clock: Clock, time: Duration) -> Self {
        Self::System(CorrectedClock { clock, time: Arc::default(), set_ahead: Some(time) })
    }

    /// The store has just responded, and this is the client's estimate of its time. Returns by how much the wall clock
    /// is ahead, if that is too much, and 0 otherwise.
    pub(super) fn correct(&self, store_time: Option<TableTime>) -> SignedDuration {
        match self {
            Self::System(clock) if clock.set_ahead.is_none() => {
                let clocks = clock.clock.reading();
                // The embedded engine has no clock of its own.
                let time = store_time.unwrap_or(TableTime::of_wall_clock(clocks));
                *clock.time.lock() = Some(time);
                SignedDuration::from_millis(time.ahead(clocks))
            }
            _ => SignedDuration::ZERO,
        }
    }

    /// The time, in whole milliseconds.
    pub(super) fn now(&self) -> Timestamp {
        match self {
            Self::System(clock) => clock.now(),
            #[cfg(feature = "test-util")]
            Self::Test(clock) => clock.timestamp(),
        }
    }

    /// Waits until this time, but at most for `longest`, since the clock may be set meanwhile. `is_busy`: runs of the job
    /// are in progress.
    pub(super) async fn wait(&self, until: Option<Timestamp>, longest: Duration, is_busy: bool) {
        #[cfg(feature = "test-util")]
        if let Self::Test(clock) = self {
            return clock.wait(until, is_busy).await;
        }
        let _ = is_busy;
        let left = until.map(|until| Duration::try_from(until.duration_since(self.now())).unwrap_or_default());
        tokio::time::sleep(left.map_or(longest, |left| left.min(longest))).await;
    }
}
