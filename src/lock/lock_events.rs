//! Reports the events of plain locks to metrics and logs.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::clock::Clock;
use crate::error::Error;
use crate::lease::{FailedRequest, LeaseEvent, LeaseObserver, WriteFailures};
use crate::store::Key;
use crate::telemetry::{Event, LockEvent, Name, Telemetry, Warnings};

/// What has been logged about failing requests. Acquisitions that repeat one another share it, so that they log a lasting
/// failure once.
#[derive(Debug, Default)]
pub(crate) struct FailureLog {
    warnings: Mutex<Warnings>,
    write_failures: Mutex<WriteFailures>,
}

/// The observer of one acquisition.
pub(super) struct LockEvents {
    key: Name,
    telemetry: Telemetry,
    clock: Clock,
    failures: Arc<FailureLog>,
    /// Since the last successful write. The limit on warnings may have kept it out of the log.
    last_error: Mutex<Option<Box<str>>>,
}

impl LockEvents {
    pub(super) fn new(key: &Key, telemetry: Telemetry, clock: Clock, failures: Arc<FailureLog>) -> Self {
        Self { key: key.to_string().into(), telemetry, clock, failures, last_error: Mutex::default() }
    }

    fn send(&self, what: LockEvent) {
        self.telemetry.send(Event::Lock { key: Name::clone(&self.key), what });
    }

    fn failed(&self, error: &Error, renewal: bool) {
        *self.last_error.lock() = Some(error.to_string().into());
        let first = self.failures.warnings.lock().failed(error.kind(), self.clock.now());
        self.send(LockEvent::Failed { kind: error.kind(), why: error.to_string(), renewal, first });
    }
}

impl LeaseObserver for LockEvents {
    fn on_event(&self, event: LeaseEvent<'_>) {
        let writes_work = {
            let mut failures = self.failures.write_failures.lock();
            failures.note(&event, || self.clock.now());
            failures.since().is_none()
        };
        match event {
            LeaseEvent::StoreAnswered { has_written } => {
                if has_written {
                    *self.last_error.lock() = None;
                }
                if writes_work && self.failures.warnings.lock().recovered() {
                    self.send(LockEvent::Recovered);
                }
            }
            LeaseEvent::Acquired(acquired) => self.send(LockEvent::Acquired { token: acquired.state.token() }),
            LeaseEvent::Ended { state, reason } => {
                let last_error = self.last_error.lock().take();
                self.send(LockEvent::Ended { reason, held: state.held_for(), last_error });
            }
            LeaseEvent::Released { outcome } => self.send(LockEvent::Released { outcome }),
            LeaseEvent::Failed { error, request } => self.failed(error, request == FailedRequest::Heartbeat),
            LeaseEvent::Obstacle(Some(error)) => self.failed(error, false),
            LeaseEvent::Observed { .. }
            | LeaseEvent::Obstacle(None)
            | LeaseEvent::MayClaim(_)
            | LeaseEvent::Expired
            | LeaseEvent::Ending { .. }
            | LeaseEvent::Aborting
            | LeaseEvent::TermNotRecorded { .. }
            | LeaseEvent::TaskFailed
            | LeaseEvent::ShutDown
            | LeaseEvent::ForcedRead
            | LeaseEvent::Ambiguous { .. }
            | LeaseEvent::Asked { .. }
            | LeaseEvent::Claimed { .. }
            | LeaseEvent::Renewed { .. } => {}
        }
    }
}
