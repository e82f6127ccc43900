//! Reports the events of plain locks to metrics and logs.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::clock::Clock;
use crate::error::Error;
use crate::lease::{FailedRequest, LeaseEvent, LeaseObserver, WriteFailures};
use crate::protocol::{Moment, WaitPolicy};
use crate::store::Key;
use crate::telemetry::{Event, LockEvent, LogLevel, Name, Telemetry, Warnings};

/// Remembers which failures of requests were logged. Repeated acquisitions of one lock can share a `FailureLog`, so that
/// a lasting failure is logged once, and not by each acquisition.
#[derive(Debug, Default)]
pub(crate) struct FailureLog {
    warnings: Mutex<Warnings>,
    write_failures: Mutex<WriteFailures>,
}

/// Turns the lease events of one acquisition into telemetry events.
pub(super) struct LockEvents {
    key: Name,
    telemetry: Telemetry,
    clock: Clock,
    failures: Arc<FailureLog>,
    is_wait_unlimited: bool,
    /// The latest error since the last successful write. It is logged if the lock is lost, because the rate limit on
    /// warnings may have kept it out of the log before.
    last_error: Mutex<Option<Box<str>>>,
}

impl LockEvents {
    pub(super) fn new(
        key: &Key,
        telemetry: Telemetry,
        clock: Clock,
        failures: Arc<FailureLog>,
        wait_policy: WaitPolicy,
    ) -> Self {
        let is_wait_unlimited = matches!(wait_policy, WaitPolicy::Unlimited | WaitPolicy::Until(Moment::NEVER));
        Self {
            key: key.to_string().into(),
            telemetry,
            clock,
            failures,
            is_wait_unlimited,
            last_error: Mutex::default(),
        }
    }

    fn send(&self, what: LockEvent) {
        self.telemetry.send(Event::Lock { key: Name::clone(&self.key), what });
    }

    fn report_failure(&self, error: &Error, is_renewal: bool) {
        *self.last_error.lock() = Some(error.to_string().into());

        let kind = error.kind();
        let contact = self.telemetry.contact();
        let mut level = self.failures.warnings.lock().failed(error, contact, self.clock.now());

        // A failure that an acquisition returns to its caller is not logged as an error too.
        let is_retried_forever = self.is_wait_unlimited && kind.is_transient();
        if !is_renewal && !is_retried_forever {
            level = level.min(LogLevel::Warning);
        }
        self.send(LockEvent::Failed { kind, why: error.to_string(), renewal: is_renewal, level });
    }

    /// Logs that the store responds again, if a warning has said that it fails.
    fn report_recovery(&self) {
        let has_warned = self.failures.warnings.lock().recovered();
        if has_warned {
            self.send(LockEvent::Recovered);
        }
    }
}

impl LeaseObserver for LockEvents {
    fn on_event(&self, event: LeaseEvent<'_>) {
        let are_writes_failing = {
            let mut failures = self.failures.write_failures.lock();
            failures.note(&event, || self.clock.now());
            failures.since().is_some()
        };

        match event {
            LeaseEvent::StoreResponded { has_written } => {
                if has_written {
                    *self.last_error.lock() = None;
                }
                // A successful read is no recovery while writes still fail.
                if !are_writes_failing {
                    self.report_recovery();
                }
            }
            LeaseEvent::Acquired(acquired) => {
                self.send(LockEvent::Acquired { fencing_token: acquired.state.fencing_token() })
            }
            LeaseEvent::Ended { state, reason } => {
                let last_error = self.last_error.lock().take();
                self.send(LockEvent::Ended { reason, held: state.held_for(), last_error });
            }
            LeaseEvent::Released { outcome } => self.send(LockEvent::Released { outcome }),
            LeaseEvent::Failed { error, request } => self.report_failure(error, request == FailedRequest::Heartbeat),
            LeaseEvent::Obstacle(Some(error)) | LeaseEvent::ClaimPrevented(error) => self.report_failure(error, false),
            LeaseEvent::Observed { .. }
            | LeaseEvent::Obstacle(None)
            | LeaseEvent::MayClaim(_)
            | LeaseEvent::Expired
            | LeaseEvent::Ending { .. }
            | LeaseEvent::ValidityEnded
            | LeaseEvent::TakingBack { .. }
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
