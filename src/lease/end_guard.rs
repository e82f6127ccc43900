//! The end of a lease for its user: reported in a fixed order, and certain even if the task of the lease panics.

use std::sync::Arc;

use super::context::Context;
use super::event::{LeaseEvent, LeaseObserver};
use super::state::LeaseState;
use crate::protocol::{EndReason, ReleaseOutcome};
use crate::store::Key;

/// Ends the lease if its task is dropped before the release is over: by a panic, or with its runtime.
pub(super) struct EndGuard {
    context: Arc<Context>,
    key: Key,
    state: Arc<LeaseState>,
    observer: Arc<dyn LeaseObserver>,
    released: bool,
}

impl EndGuard {
    pub(super) fn new(
        context: &Arc<Context>,
        key: &Key,
        state: &Arc<LeaseState>,
        observer: &Arc<dyn LeaseObserver>,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            key: key.clone(),
            state: Arc::clone(state),
            observer: Arc::clone(observer),
            released: false,
        }
    }

    /// The release is over: the task may end.
    pub(super) fn disarm(&mut self) {
        self.released = true;
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.context.held.remove(&self.key, &self.state);
        self.context.wake_queue(&self.key);
        if !self.released {
            // R10: nothing renews this lease any more, so its user must stop.
            let (reason, outcome) = (EndReason::KeeperFailed, ReleaseOutcome::Unknown);
            end(&self.state, &*self.observer, reason);
            self.observer.on_event(LeaseEvent::Released { outcome });
            self.state.finish(outcome);
        }
    }
}

/// Cancels the lease's token, and reports the end if it is the first one.
pub(super) fn end(state: &Arc<LeaseState>, observer: &dyn LeaseObserver, reason: EndReason) {
    let mut first = false;
    state.end(reason, || {
        first = true;
        observer.on_event(LeaseEvent::Ending { reason });
    });
    // R10: nothing else learns of the end before the token is cancelled. A drain that is cut short was reported before.
    if first {
        observer.on_event(LeaseEvent::Ended { state, reason });
    }
}
