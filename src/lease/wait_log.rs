//! Logs a long wait for a lock, and a takeover from a dead holder.
//!
//! Elections have their own events, and so have the slots of shards, whose keys mean nothing to users.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::context::Context;
use super::request::AcquireRequest;
use crate::error::Occupant;
use crate::protocol::{Moment, Version};
use crate::telemetry::{Event, LockEvent};

/// A wait is logged once it has lasted this long. Each lock logs at most one wait in that time, because in a long queue
/// every caller waits for long.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// What one acquisition has yet to log.
pub(super) struct WaitLog {
    has_logged_wait: bool,
    /// The owner name of the holder whose expired lease the latest claim replaces.
    dead_holder: Option<String>,
}

impl WaitLog {
    /// `None` unless `request` is for a lock of the user.
    pub(super) fn of(request: &AcquireRequest) -> Option<Self> {
        let is_logged = request.is_user_lock() && !request.lock().is_slot;
        is_logged.then_some(Self { has_logged_wait: false, dead_holder: None })
    }

    /// Call this before each pause of the caller that `began` to wait at that moment. It needs no timer, because the
    /// first caller of a queue pauses after each read.
    pub(super) fn on_pause(&mut self, context: &Context, request: &AcquireRequest, began: Moment) {
        let now = context.clock.now();
        if self.has_logged_wait || now.since(began) < LONG_WAIT {
            return;
        }

        // A lock that is free just now, or that could not be read, is logged once its holder is known.
        let key = &request.key;
        let occupant = context.occupant(key, began);
        let holder = context.holder(key);
        let is_cause_known = match occupant {
            Occupant::Pause | Occupant::ThisClient | Occupant::ThisClientAfterOther => true,
            Occupant::OtherClient => holder.is_some(),
            Occupant::Nobody => false,
        };
        if !is_cause_known || now < context.with_cached(key, |cached| cached.next_wait_log) {
            return;
        }

        self.has_logged_wait = true;
        context.with_cached(key, |cached| cached.next_wait_log = now.after(LONG_WAIT));

        // A caller that wants any one of several locks has an acquisition for each, and logs only one of them.
        if let Some(choice) = &request.lock().choice {
            let has_logged_other_lock = choice.has_logged_wait.swap(true, Ordering::Relaxed);
            if has_logged_other_lock {
                return;
            }
        }
        send(context, request, LockEvent::LongWait { occupant, holder });
    }

    /// Call this when a claim on the version `expected` begins.
    pub(super) fn on_claim(&mut self, context: &Context, request: &AcquireRequest, expected: Option<&Version>) {
        self.dead_holder = context.with_cached(&request.key, |cached| {
            // A record that shows a holder is claimed only after its lease has expired.
            cached.known.observation.held_until()?;
            let term = cached.seen.as_ref()?.replaced_by_claim_on(expected?)?;
            Some(term.owner)
        });
    }

    /// Call this when the latest claim has won the lock.
    pub(super) fn on_won(&mut self, context: &Context, request: &AcquireRequest) {
        if let Some(holder) = self.dead_holder.take() {
            send(context, request, LockEvent::TookOver { holder });
        }
    }
}

fn send(context: &Context, request: &AcquireRequest, what: LockEvent) {
    context.telemetry.send(Event::Lock { key: request.key.to_string().into(), what });
}
