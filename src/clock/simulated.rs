//! The clock of a simulated machine, which a test can suspend, stop and set back.

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::time::Instant;

use super::steady::Steady;

/// A clock that follows the runtime's timers, except for the changes that a test has made.
#[derive(Debug)]
pub(crate) struct SimulatedClock {
    pub(super) steady: Steady,
    pub(super) origin: Instant,
    /// How much later this clock was created than the first clock of its runtime.
    pub(super) began_after: Duration,
    changes: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    suspended: Duration,
    set_back: Duration,
    /// The start and the end of each period in which the clock stands still.
    stops: Vec<(Instant, Instant)>,
}

impl SimulatedClock {
    pub(super) fn new(steady: Steady) -> Self {
        thread_local! {
            /// The id of this thread's runtime, and the origin of that runtime's first clock. A thread-local is enough,
            /// because tokio simulates time only on a runtime with one thread.
            static FIRST_CLOCK: Cell<Option<(Id, Instant)>> = const { Cell::new(None) };
        }

        let origin = Instant::now();
        let runtime_id = Handle::try_current().ok().map(|runtime| runtime.id());
        let first_origin = match FIRST_CLOCK.get() {
            Some((id, first_origin)) if Some(id) == runtime_id => first_origin,
            Some(_) | None => origin,
        };
        FIRST_CLOCK.set(runtime_id.map(|id| (id, first_origin)));

        Self { steady, origin, began_after: origin - first_origin, changes: Mutex::default() }
    }

    pub(super) fn elapsed(&self) -> Duration {
        let now = Instant::now();
        let changes = self.changes();

        let advanced = now - self.origin + changes.suspended;
        let stood_still: Duration = changes.stops.iter().map(|&(from, until)| until.min(now) - from).sum();
        advanced.saturating_sub(changes.set_back + stood_still)
    }

    pub(super) fn suspend(&self, by: Duration) {
        self.changes().suspended += by;
    }

    pub(super) fn stand_still(&self, length: Duration) {
        let now = Instant::now();
        let mut changes = self.changes();
        // If the clock already stands still, the new stop begins when the previous stop ends.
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
