//! Hands a lease that was won to its caller.

use std::sync::{Arc, Weak};

use tokio::sync::oneshot;

use super::control::ControlSender;
use super::driver::LeaseDriver;
use super::event::{Acquired, LeaseEvent};
use super::fencing::FencingTokens;
use super::held_lease::HeldLease;
use super::request::{AcquireRequest, AcquireResult};
use super::state::LeaseState;
use crate::panics::catch_panic;

/// Reports the acquisition and answers the caller. If the caller has gone, this drops the handle and so releases the
/// lease.
pub(super) fn grant(
    driver: &LeaseDriver,
    request: &AcquireRequest,
    state: &Arc<LeaseState>,
    control: ControlSender,
    answer: oneshot::Sender<AcquireResult>,
) {
    let (context, key, control) = (driver.context(), &request.key, Arc::new(control));
    let fenced = context.settings.fencing == FencingTokens::FenceRecord;
    let acquired = Acquired {
        state,
        control: Arc::downgrade(&control),
        safe_time: context.settings.timing.max_safe_time(),
        fence_check: fenced.then(|| context.store.fence_check(key, state.token())),
        acquired_at: driver.acquired_at(),
    };
    driver.observer().on_event(LeaseEvent::Acquired(&acquired));
    let lease = Arc::new(HeldLease {
        key: key.clone(),
        state: Arc::clone(state),
        control,
        content: Arc::clone(driver.content()),
        token_trusted: driver.token_is_trusted(),
    });
    // A leadership is unique; the same client may acquire any other lock once more.
    let reentrant = if request.is_election() { Weak::new() } else { Arc::downgrade(&lease) };
    context.held.add(key, state, reentrant);
    context.wake_queue(key);
    catch_panic(|| drop(answer.send(Ok(Some(lease)))));
}
