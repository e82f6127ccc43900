//! Whether events are being recorded: a recorder or subscriber may hang or panic.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::clock::Clock;
use crate::protocol::Moment;

/// Recording an event takes microseconds. A recorder or subscriber that takes longer than this is reported as blocked.
const MAX_STALL: Duration = Duration::from_secs(5);

/// The health of the telemetry thread. That thread and the senders of events write it, and `Elector::health` reads it,
/// all without a lock.
#[derive(Debug)]
pub(super) struct Progress {
    clock: Clock,
    /// The total number of events that were lost, to a full queue or to a panic.
    lost: AtomicU64,
    /// The number of lost events that the metric of dropped events does not include yet.
    unreported: AtomicU64,
    /// When the telemetry thread began to record its current event; 0 between two events.
    busy_since: AtomicU64,
    /// Whether a recorder or subscriber panicked at the latest event.
    panicked: AtomicBool,
}

impl Progress {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, lost: 0.into(), unreported: 0.into(), busy_since: 0.into(), panicked: false.into() }
    }

    pub(super) fn add_lost(&self, events: u64) {
        self.lost.fetch_add(events, Ordering::Relaxed);
        self.add_unreported(events);
    }

    pub(super) fn add_unreported(&self, events: u64) {
        self.unreported.fetch_add(events, Ordering::Relaxed);
    }

    pub(super) fn has_unreported(&self) -> bool {
        self.unreported.load(Ordering::Relaxed) > 0
    }

    pub(super) fn take_unreported(&self) -> u64 {
        self.unreported.swap(0, Ordering::Relaxed)
    }

    pub(super) fn events_lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Notes that the telemetry thread begins to record an event.
    pub(super) fn begin(&self) {
        self.busy_since.store(self.clock.now().nanos().max(1), Ordering::Release);
    }

    /// Notes that the telemetry thread has finished with an event. `succeeded` is `false` after a panic.
    pub(super) fn end(&self, succeeded: bool) {
        self.panicked.store(!succeeded, Ordering::Release);
        self.busy_since.store(0, Ordering::Release);
    }

    pub(super) fn last_error(&self) -> Option<String> {
        let busy_since = self.busy_since.load(Ordering::Acquire);
        if busy_since > 0 {
            let time = self.clock.now().since(Moment::from_nanos(busy_since));
            if time > MAX_STALL {
                return Some(format!(
                    "the metrics recorder or the tracing subscriber has blocked for {time:?}: nothing is recorded meanwhile"
                ));
            }
        }

        if self.panicked.load(Ordering::Acquire) {
            let message =
                "the metrics recorder or the tracing subscriber panicked at the latest event, which may be lost";
            return Some(message.to_owned());
        }
        None
    }
}
