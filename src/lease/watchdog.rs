//! The watchdog of a leader's work.
//!
//! Renewals do not depend on user code (R10), so a process whose own runtime is blocked would lead for ever. The task
//! that polls the work feeds the watchdog, and the keeper checks its age.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::clock::Clock;
use crate::protocol::Moment;

/// How often the watchdog is fed: fine enough for a timeout of two seconds, and cheap for hundreds of elections.
pub(crate) const WATCHDOG_PERIOD: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Watchdog {
    clock: Clock,
    last_fed: AtomicU64,
    /// The same moment as `last_fed`, in time that does not count suspends, because no task can feed the watchdog then.
    last_fed_awake: AtomicU64,
    /// How many tasks feed the watchdog. There can be two, because a task that is about to end may overlap with the
    /// next.
    feeding: AtomicUsize,
}

impl Watchdog {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, last_fed: AtomicU64::new(0), last_fed_awake: AtomicU64::new(0), feeding: AtomicUsize::new(0) }
    }

    /// Feeds the watchdog now, and then for as long as the returned future is polled. Work that blocks its thread
    /// before the first poll is noticed too. Does nothing outside of a tokio runtime.
    pub(crate) fn feed(self: &Arc<Self>) -> impl Future<Output = std::convert::Infallible> + Send + use<> {
        let has_runtime = tokio::runtime::Handle::try_current().is_ok();
        let feeding = if has_runtime { Some(Feeding::begin(Arc::clone(self))) } else { None };

        async move {
            let Some(Feeding(watchdog)) = &feeding else { return std::future::pending().await };
            loop {
                watchdog.mark_fed();
                tokio::time::sleep(WATCHDOG_PERIOD).await;
            }
        }
    }

    fn mark_fed(&self) {
        self.last_fed_awake.store(self.clock.awake().nanos(), Ordering::Release);
        self.last_fed.store(self.clock.now().nanos(), Ordering::Release);
    }

    fn is_being_fed(&self) -> bool {
        self.feeding.load(Ordering::Acquire) > 0
    }

    /// When the watchdog was last fed. `None` while no task feeds it.
    pub(crate) fn last_fed(&self) -> Option<Moment> {
        if !self.is_being_fed() {
            return None;
        }
        Some(Moment::from_nanos(self.last_fed.load(Ordering::Acquire)))
    }

    /// The time since the watchdog was last fed, without suspends. `None` while no task feeds it.
    pub(crate) fn age(&self) -> Option<Duration> {
        let last_fed_awake = Moment::from_nanos(self.last_fed_awake.load(Ordering::Acquire));
        if !self.is_being_fed() {
            return None;
        }
        Some(self.clock.awake().since(last_fed_awake))
    }
}

/// A task that feeds the watchdog. Dropped when the task stops on purpose, so that the watchdog no longer expects it.
struct Feeding(Arc<Watchdog>);

impl Feeding {
    fn begin(watchdog: Arc<Watchdog>) -> Self {
        // The time is stored before the task is counted, so that the keeper never finds a feeding task with an old
        // time.
        watchdog.mark_fed();
        watchdog.feeding.fetch_add(1, Ordering::AcqRel);
        Self(watchdog)
    }
}

impl Drop for Feeding {
    fn drop(&mut self) {
        self.0.feeding.fetch_sub(1, Ordering::AcqRel);
    }
}
