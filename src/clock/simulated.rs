//! The clock of a simulated machine, which a test can suspend, stop and set back.

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::time::Instant;

use super::steady::Steady;

/// It follows the timers of the runtime, apart from what a test has done to it.
#[derive(Debug)]
pub(crate) struct SimulatedClock {
    pub(super) steady: Steady,
    pub(super) origin: Instant,
    /// How long after the first clock of its runtime it was made.
    pub(super) began_after: Duration,
    changes: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    suspended: Duration,
    set_back: Duration,
    /// The periods in which it stands still, each from its begin to its end.
    stops: Vec<(Instant, Instant)>,
}

impl SimulatedClock {
    pub(super) fn new() -> Self {
        thread_local! {
            /// Time is simulated only on a runtime with one thread.
            static FIRST: Cell<Option<(Id, Instant)>> = const { Cell::new(None) };
        }
        let (origin, runtime) = (Instant::now(), Handle::try_current().ok().map(|runtime| runtime.id()));
        let first = FIRST.get().filter(|(id, _)| Some(*id) == runtime).map_or(origin, |(_, first)| first);
        FIRST.set(runtime.map(|id| (id, first)));
        Self { steady: super::steady(), origin, began_after: origin - first, changes: Mutex::default() }
    }

    pub(super) fn elapsed(&self) -> Duration {
        let now = Instant::now();
        let changes = self.changes();
        let stopped = |(from, until): &(Instant, Instant)| (*until).min(now) - *from;
        let advanced = now - self.origin + changes.suspended;
        advanced.saturating_sub(changes.set_back + changes.stops.iter().map(stopped).sum::<Duration>())
    }

    pub(super) fn suspend(&self, by: Duration) {
        self.changes().suspended += by;
    }

    pub(super) fn stand_still(&self, length: Duration) {
        let now = Instant::now();
        let mut changes = self.changes();
        let from = changes.stops.last().map_or(now, |(_, until)| now.max(*until));
        changes.stops.push((from, from + length));
    }

    pub(super) fn set_back(&self, by: Duration) {
        self.changes().set_back += by;
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
