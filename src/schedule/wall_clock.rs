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

/// The clock checks at this period of tokio's time whether all jobs are idle. The jobs run between the checks.
const IDLE_CHECK_PERIOD: Duration = Duration::from_millis(1);

/// The wall clock of a [`Schedule`](crate::schedule::Schedule), for tests.
///
/// The clock moves only when the test advances it. It jumps from one due time to the next, so a year of jobs takes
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
    state: Arc<WallClockState>,
}

/// The state that all clones of a [`WallClock`] share.
#[derive(Debug)]
struct WallClockState {
    now: watch::Sender<Timestamp>,
    /// For each schedule that uses this clock, the status of its elector and its number of jobs.
    schedules: Mutex<Vec<(StatusWatch, Arc<AtomicUsize>)>>,
    idle: Mutex<IdleJobs>,
}

/// The jobs that have no run in progress and are waiting for the clock.
#[derive(Debug, Default)]
struct IdleJobs {
    /// The time at which each job wants to wake, by the id of its [`IdleJobGuard`].
    wake_times: BTreeMap<u64, Option<Timestamp>>,
    last_id: u64,
}

impl WallClock {
    /// A clock that shows this time until [`advance`](Self::advance) moves it.
    pub fn stopped_at(now: SystemTime) -> Self {
        let now = watch::Sender::new(Timestamp::try_from(now).unwrap_or_default());
        Self { state: Arc::new(WallClockState { now, schedules: Mutex::default(), idle: Mutex::default() }) }
    }

    /// The time that the clock shows.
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
        let end = match SignedDuration::try_from(time) {
            Ok(time) => self.timestamp().checked_add(time).unwrap_or(Timestamp::MAX),
            Err(_) => Timestamp::MAX,
        };

        while self.timestamp() < end {
            self.state.wait_until_all_idle().await;
            let next_wake = self.state.idle.lock().wake_times.values().flatten().min().copied();
            self.state.now.send_replace(next_wake.unwrap_or(end).min(end));
        }
        self.state.wait_until_all_idle().await;
    }

    pub(super) fn timestamp(&self) -> Timestamp {
        *self.state.now.borrow()
    }

    /// Makes the clock wait for the jobs of one more schedule, whenever that schedule's elector leads.
    pub(super) fn add_schedule(&self, elector: StatusWatch, job_count: Arc<AtomicUsize>) {
        self.state.schedules.lock().push((elector, job_count));
    }

    /// Waits until the clock reaches `until`, or forever if that is `None`. Unless the calling job `has_runs` in
    /// progress, it counts as idle during the wait.
    pub(super) async fn wait(&self, until: Option<Timestamp>, has_runs: bool) {
        let mut now = self.state.now.subscribe();
        let _idle_guard = if has_runs { None } else { Some(self.state.mark_idle(until)) };
        let _ = now.wait_for(|now| until.is_some_and(|until| *now >= until)).await;
    }
}

impl WallClockState {
    fn mark_idle(&self, until: Option<Timestamp>) -> IdleJobGuard<'_> {
        let mut idle = self.idle.lock();
        idle.last_id += 1;
        let id = idle.last_id;
        idle.wake_times.insert(id, until);
        IdleJobGuard { clock: self, id }
    }

    /// Returns when all jobs of all leaders are idle, and none of them is due.
    async fn wait_until_all_idle(&self) {
        loop {
            tokio::time::sleep(IDLE_CHECK_PERIOD).await;

            let schedules = self.schedules.lock();
            let leading = schedules.iter().filter(|(elector, _)| elector.latest().is_leader());
            let job_count: usize = leading.map(|(_, job_count)| job_count.load(Ordering::Relaxed)).sum();

            let idle = self.idle.lock();
            let now = *self.now.borrow();
            let is_any_due = idle.wake_times.values().flatten().any(|wake_time| *wake_time <= now);
            if idle.wake_times.len() >= job_count && !is_any_due {
                return;
            }
        }
    }
}

/// Keeps a job listed in [`IdleJobs`] until the guard is dropped.
struct IdleJobGuard<'a> {
    clock: &'a WallClockState,
    id: u64,
}

impl Drop for IdleJobGuard<'_> {
    fn drop(&mut self) {
        self.clock.idle.lock().wake_times.remove(&self.id);
    }
}
