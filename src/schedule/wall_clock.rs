//! A wall clock that a test controls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::time::system_time;
use crate::elector::StatusWatch;

/// How long the tasks of a schedule get to do what is due, in simulated time, before they are checked.
const SETTLE: Duration = Duration::from_millis(1);

/// The wall clock of a [`Schedule`](crate::schedule::Schedule), for tests.
///
/// It moves only when the test says so. It jumps from one due time to the next, so a year of jobs takes
/// about a second. Leases and timeouts still follow tokio's clock, which hardly moves meanwhile.
///
/// # Examples
///
/// ```
/// use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
/// use std::time::{Duration, SystemTime};
///
/// use dynamo_elector::schedule::{Job, Schedule};
/// use dynamo_elector::testing::{ScriptedElection, WallClock};
///
/// # tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?.block_on(async {
/// static INVOICES: AtomicU32 = AtomicU32::new(0);
/// const DAY: Duration = Duration::from_secs(86_400);
///
/// let election = ScriptedElection::new("billing").await?;
/// let elector = election.elector().build()?;
/// let clock = WallClock::stopped_at(SystemTime::UNIX_EPOCH + 20_454 * DAY); // 2026-01-01
/// let invoices = Job::cron("invoices", "0 8 * * MON-FRI").time_zone("Europe/Berlin").at_most_once();
/// let schedule = Schedule::builder(&elector)
///     .wall_clock(&clock)
///     .job(invoices, async |_| {
///         INVOICES.fetch_add(1, Relaxed);
///         Ok(())
///     })
///     .build()?;
/// let service = schedule.start()?;
/// election.elect().await?;
/// clock.advance(365 * DAY).await;
/// assert_eq!(INVOICES.load(Relaxed), 261);
/// service.shutdown().await?;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct WallClock {
    shared: Arc<WallClockState>,
}

#[derive(Debug)]
struct WallClockState {
    now: watch::Sender<Timestamp>,
    schedules: Mutex<Vec<(StatusWatch, Arc<AtomicUsize>)>>,
    waiting: Mutex<IdleJobs>,
}

/// The jobs that have nothing to do before a time.
#[derive(Debug, Default)]
struct IdleJobs {
    until: BTreeMap<u64, Option<Timestamp>>,
    last: u64,
}

impl WallClock {
    /// A clock that shows this time until [`advance`](Self::advance) moves it.
    pub fn stopped_at(now: SystemTime) -> Self {
        let now = watch::Sender::new(Timestamp::try_from(now).unwrap_or_default());
        Self { shared: Arc::new(WallClockState { now, schedules: Mutex::default(), waiting: Mutex::default() }) }
    }

    /// The time that it shows.
    pub fn now(&self) -> SystemTime {
        system_time(self.timestamp())
    }

    /// Moves the clock, and runs everything that becomes due on the way, in order.
    ///
    /// The clock stands still while a run is in progress. If no elector leads, nothing runs.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the clock stays where it is.
    pub async fn advance(&self, time: Duration) {
        let clock = &self.shared;
        let end = SignedDuration::try_from(time).ok().and_then(|time| self.timestamp().checked_add(time).ok());
        let end = end.unwrap_or(Timestamp::MAX);
        while self.timestamp() < end {
            clock.settle().await;
            let next = clock.waiting.lock().until.values().flatten().min().copied();
            clock.now.send_replace(next.map_or(end, |next| next.min(end)));
        }
        clock.settle().await;
    }

    pub(super) fn timestamp(&self) -> Timestamp {
        *self.shared.now.borrow()
    }

    /// This schedule follows the clock, with so many jobs.
    pub(super) fn add_schedule(&self, elector: StatusWatch, jobs: Arc<AtomicUsize>) {
        self.shared.schedules.lock().push((elector, jobs));
    }

    /// Waits until the clock shows this time.
    pub(super) async fn wait(&self, until: Option<Timestamp>, is_busy: bool) {
        let mut now = self.shared.now.subscribe();
        let _waiting = (!is_busy).then(|| self.shared.enter(until));
        let _ = now.wait_for(|now| until.is_some_and(|until| *now >= until)).await;
    }
}

impl WallClockState {
    fn enter(&self, until: Option<Timestamp>) -> IdleJobGuard<'_> {
        let mut waiting = self.waiting.lock();
        waiting.last += 1;
        let id = waiting.last;
        waiting.until.insert(id, until);
        IdleJobGuard { clock: self, id }
    }

    /// Returns when all jobs of all leaders have done what is due.
    async fn settle(&self) {
        loop {
            tokio::time::sleep(SETTLE).await;
            let schedules = self.schedules.lock();
            let led = schedules.iter().filter(|(elector, _)| elector.latest().is_leader());
            let led = led.map(|(_, jobs)| jobs.load(Ordering::Relaxed)).sum();
            let (waiting, now) = (self.waiting.lock(), *self.now.borrow());
            if waiting.until.len() >= led && waiting.until.values().flatten().all(|until| *until > now) {
                return;
            }
        }
    }
}

/// Counts a job among the waiting ones.
struct IdleJobGuard<'a> {
    clock: &'a WallClockState,
    id: u64,
}

impl Drop for IdleJobGuard<'_> {
    fn drop(&mut self) {
        self.clock.waiting.lock().until.remove(&self.id);
    }
}
