//! Hands a lease to its caller, and executes the steps of its [`Term`] until the release is over.

use std::pin::pin;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::OptionFuture;
use tokio::sync::oneshot;

use super::context::Context;
use super::control::{
    ControlReceiver, ControlRequest, ControlSender, HeartbeatFilter, HeartbeatWaiters, control_channel, reply_to_all,
};
use super::driver::LeaseDriver;
use super::event::{Acquired, LeaseEvent, LeaseObserver};
use super::fencing::FencingTokens;
use super::late_release::LateRelease;
use super::overtime::Overtime;
use super::registry::{HeldLease, not_held};
use super::request::{AcquireRequest, AcquireResult, Purpose};
use super::sleep::sleep_until;
use super::state::LeaseState;
use crate::panics::catch_panic;
use crate::protocol::{EndReason, LockRelease, Moment, Phase, ReleaseOutcome, Term, TermStep};
use crate::store::Key;

/// A lease that has been handed out.
struct Hold<'a> {
    driver: Box<LeaseDriver>,
    term: Term,
    request: &'a AcquireRequest,
    state: Arc<LeaseState>,
    /// Whether user code may still act on a handle of this lock. A leadership counts as work instead.
    handle_exists: bool,
    waiters: HeartbeatWaiters,
    /// The release of a lock, once it has begun. The [`EndGuard`] owns it, so that it is ended even after a panic.
    release: &'a mut Option<Box<LockRelease>>,
}

/// Whose turn it is in [`Hold::drive`]. User code may send requests or drop work guards in a loop, which must delay no
/// renewal (R10). So the driver gets a turn after each input from user code.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// An input from user code is taken if there is one. Otherwise the driver runs.
    User,
    /// No input from user code is taken until the driver has been polled.
    Driver,
}

/// A lease that has ended, and may still be released.
pub(super) enum Unreleased {
    Unconfirmed(UnconfirmedRelease),
    Expired(LateRelease),
    Overtime(Box<Overtime>),
}

/// Hands the lease to its caller and drives it until its release is over, or its overtime begins.
pub(super) async fn hold(
    mut driver: Box<LeaseDriver>,
    request: &AcquireRequest,
    reply: oneshot::Sender<AcquireResult>,
) -> Option<Unreleased> {
    let until = driver.holder().held_until()?;
    let fencing_token = driver.holder().fencing_token();
    let state = Arc::new(LeaseState::new(driver.clock(), fencing_token, until));
    state.publish(Some(until), driver.holder().hard_deadline());
    state.set_overdue_at(driver.holder().overdue_at());

    let context = Arc::clone(driver.context());
    let mut guard = EndGuard::new(&context, &request.key, &state, driver.observer());
    let (control, requests) = control_channel(driver.clock());
    grant(&driver, request, &state, control, reply);

    // A renewal that was sent while sealing is not the result of a requested heartbeat, because no user had the lock
    // yet.
    driver.last_renewal = None;
    let mut hold = Hold {
        term: Term::new(request.term_policy(&context.settings), state.since()),
        driver,
        request,
        state: Arc::clone(&state),
        handle_exists: !request.is_election(),
        waiters: HeartbeatWaiters::default(),
        release: &mut guard.release,
    };
    if matches!(request.purpose, Purpose::Eviction) {
        hold.leave(EndReason::Resigned, None);
    }
    hold.drive(&context, &requests).await;

    // Without an outcome the lease is in overtime, for which its user does not wait.
    let outcome = hold.driver.outcome().unwrap_or(ReleaseOutcome::Expired);
    hold.waiters.fail_all(not_held());
    if outcome == ReleaseOutcome::Released && request.is_election() {
        hold.driver.cache_released_term();
    }

    let Hold { driver, term, handle_exists, .. } = hold;
    guard.disarm(outcome);
    // The observer updates the status first, so that callers who wait for the outcome find the new status.
    driver.observer().on_event(LeaseEvent::Released { outcome });
    driver.publish_rejected_data(&state);
    state.finish(outcome);

    let is_election = request.is_election();
    let report_index = context.add_to_shutdown_report(&request.key, outcome);
    match (outcome, report_index) {
        _ if term.has_begun_overtime() => {
            let lease = LateRelease { driver, state, requests, is_election };
            Some(Unreleased::Overtime(Box::new(Overtime::begin(lease, term, handle_exists, request))))
        }
        (ReleaseOutcome::Unknown, Some(report_index)) => {
            Some(Unreleased::Unconfirmed(UnconfirmedRelease { report_index, driver }))
        }
        (ReleaseOutcome::Expired, None) => {
            Some(Unreleased::Expired(LateRelease { driver, state, requests, is_election }))
        }
        _ => None,
    }
}

impl Hold<'_> {
    /// Waits for one input after the other, and executes the steps that follow from it, until the release is over.
    async fn drive(&mut self, context: &Context, requests: &ControlReceiver) {
        // R9: timers stand still in a suspend. The keeper reports clock jumps, so that deadlines take effect soon.
        let mut jumped = context.jumped.subscribe();
        // These two futures are made only once. New ones would join and leave a list of waiters several times per
        // heartbeat.
        let mut closing = pin!(context.closing.cancelled().fuse());
        let mut given_up = pin!(self.request.given_up().fuse());
        let mut are_handles_gone = false;
        let mut turn = Turn::User;

        while self.driver.outcome().is_none() && !self.term.has_begun_overtime() {
            if turn == Turn::Driver {
                // R10: the tasks of other leases get a turn too.
                tokio::task::yield_now().await;
            }

            let state = Arc::clone(&self.state);
            let now = state.clock().now();
            let wake_at = self.term.wake_at(self.driver.holder(), self.request.watchdog_fed(), now);
            let is_ending = self.term.is_ending();
            let is_draining = Term::is_draining(self.driver.holder());
            let release_changed = if self.release.as_deref().is_some_and(LockRelease::awaits_release_change) {
                Some(Box::pin(context.release_changed(&self.request.key)))
            } else {
                None
            };

            tokio::select! { biased;
                Some(()) = OptionFuture::from(release_changed) => {}
                request = requests.next(self.accepted_heartbeats(now)), if !are_handles_gone && turn == Turn::User => {
                    are_handles_gone = request.is_none();
                    turn = Turn::Driver;
                    self.serve(request, requests.given_up_at());
                }
                () = &mut closing, if !is_ending => self.leave(EndReason::ShutDown, None),
                () = &mut given_up, if !is_ending => self.leave(EndReason::ShutDown, None),
                () = sleep_until(state.clock(), wake_at) => {}
                _ = jumped.changed() => self.term.clock_jumped(),
                () = state.work_ended(), if is_draining && turn == Turn::User => turn = Turn::Driver,
                () = self.driver.advance() => turn = Turn::User,
                // The driver has just been polled and is waiting, so its turn is over.
                () = std::future::ready(()), if turn == Turn::Driver => turn = Turn::User,
            }

            // R1: this publishes the deadline, which must happen between any two calls of `advance`.
            self.step_term();
            self.step_release(context);
        }
    }

    /// Begins or steps the [`LockRelease`], which may pass a lock on to the next caller of this client.
    fn step_release(&mut self, context: &Context) {
        let key = &self.request.key;
        if let Some(release) = &*self.release {
            context.as_client(key, |client| release.step(self.driver.holder(), client));
        } else if self.driver.phase() == Phase::Releasing && !self.request.is_election() {
            let policy = self.driver.release_policy();
            let release = context.as_client(key, |client| LockRelease::begin(self.driver.holder(), policy, client));
            *self.release = Some(Box::new(release));
        }
    }

    fn accepted_heartbeats(&mut self, now: Moment) -> HeartbeatFilter {
        let holder = self.driver.holder();
        if self.term.takes_data(holder, now) {
            HeartbeatFilter::All
        } else if self.term.takes_heartbeat(holder) {
            HeartbeatFilter::Requested
        } else {
            HeartbeatFilter::None
        }
    }

    /// Begins to end the lease. `given_up_at` is when the user first requested an immediate end, if that is known.
    fn leave(&mut self, reason: EndReason, given_up_at: Option<Moment>) {
        let now = self.state.clock().now();
        if self.driver.phase() == Phase::Holding && !self.request.is_election() {
            self.state.set_given_up();
        }

        self.driver.notice_clock_set_back();
        // Work continues until the keeper acts on a planned end, so such an end counts from now.
        let asked_at = if reason.is_planned() { now } else { given_up_at.unwrap_or(now) };
        self.term.leave(reason, self.driver.holder(), asked_at);
    }

    /// Serves a user's request. `None` means that the last handle was dropped, which releases the lock.
    fn serve(&mut self, request: Option<ControlRequest>, given_up_at: Option<Moment>) {
        let keeps_handle = match request {
            Some(ControlRequest::Heartbeat(_)) => true,
            // A member of a group resigns through its handle. A user's lock is resigned by its key, without the handle.
            Some(ControlRequest::Resign(_)) => self.request.is_user_lock(),
            Some(ControlRequest::Release { .. }) | None => false,
        };
        if !keeps_handle {
            self.handle_exists = false;
        }

        match request {
            None => self.leave(EndReason::Resigned, given_up_at),
            Some(ControlRequest::Resign(reason)) => self.leave(reason, given_up_at),
            Some(ControlRequest::Release { data, delete, .. }) => {
                let is_accepted = self.driver.set_release(data, delete);
                if is_accepted {
                    self.state.set_release_changed();
                }
                self.leave(EndReason::Resigned, given_up_at);
            }
            Some(ControlRequest::Heartbeat(heartbeat)) => {
                let Some(request) = self.driver.change(heartbeat.data, heartbeat.lease) else {
                    reply_to_all(heartbeat.waiters, &Err(not_held()));
                    return;
                };
                self.waiters.add(request, heartbeat.waiters);
                self.term.request_heartbeat();
            }
        }
    }

    /// Publishes the lease and executes the steps of the term, until the term has to wait.
    fn step_term(&mut self) {
        loop {
            let now = self.state.clock().now();
            self.driver.publish(&self.state, now);

            let work = self.state.work(self.handle_exists, self.request.watchdog_fed());
            let step = self.term.step(self.driver.holder(), work, now);
            match step {
                TermStep::Wait => {}
                TermStep::Cancel(reason) => self.cancel(reason),
                TermStep::EndValidity => {
                    self.end_validity();
                    self.driver.record_end_of_drain();
                    // Callers must not wait for the release, which may take as long as the lease. No heartbeat follows.
                    self.waiters.fail_all(not_held());
                }
                TermStep::BeginOvertime => {
                    self.end_validity();
                    return;
                }
                TermStep::LogAbort => {
                    self.end_validity();
                    self.driver.observer().on_event(LeaseEvent::Aborting);
                }
                // Only an abort stops code that blocks its thread. Unlike an exit, it runs no handler that could delay
                // it.
                TermStep::Abort => std::process::abort(),
            }

            // Callers get the result of their heartbeat only now, so that they find the new deadline, or the
            // cancellation token fired.
            let needs_heartbeat = match self.driver.last_renewal.take() {
                Some((last_served, result)) => self.waiters.on_result(last_served, result),
                None => false,
            };
            if needs_heartbeat {
                self.term.request_heartbeat();
            } else if step == TermStep::Wait {
                return;
            }
        }
    }

    fn end_validity(&self) {
        self.state.publish(None, None);
        self.driver.observer().on_event(LeaseEvent::ValidityEnded);
    }

    fn cancel(&mut self, reason: EndReason) {
        end(&self.state, &**self.driver.observer(), reason);
        self.driver.record_end(Some(reason));
        if !self.state.was_received() {
            self.driver.keep_earlier_record();
        }

        if reason == EndReason::Deadline {
            self.waiters.on_deadline();
        }
        if reason.is_forced() {
            // No heartbeat follows. Work that kept waiting for one would delay the release.
            self.waiters.fail_all(not_held());
        }
    }
}

/// Reports the acquisition, and sends the lease to the caller. If the caller has gone, this drops the handle and so
/// releases the lease.
fn grant(
    driver: &LeaseDriver,
    request: &AcquireRequest,
    state: &Arc<LeaseState>,
    control: ControlSender,
    reply: oneshot::Sender<AcquireResult>,
) {
    let context = driver.context();
    let key = &request.key;
    let control = Arc::new(control);

    let fence_check = if context.settings.fencing == FencingTokens::FenceRecord {
        Some(context.store.fence_check(key, state.fencing_token()))
    } else {
        None
    };
    let acquired =
        Acquired { state, control: Arc::downgrade(&control), fence_check, acquired_at: driver.acquired_at() };
    driver.observer().on_event(LeaseEvent::Acquired(&acquired));

    let lease = Arc::new(HeldLease {
        key: key.clone(),
        state: Arc::clone(state),
        control,
        content: Arc::clone(driver.content()),
        fencing_token_trusted: driver.fencing_token_is_trusted(),
    });
    // A leadership is unique; the same client may acquire any other lock once more.
    let reentrant = if request.is_election() { Weak::new() } else { Arc::downgrade(&lease) };
    context.held.add(key, state, reentrant);
    #[cfg(feature = "test-util")]
    context.with_cached(key, |record| record.acquisitions = record.acquisitions.wrapping_add(1));
    context.wake_queue(key);

    // The caller's waker is user code, which may panic.
    catch_panic(|| drop(reply.send(Ok(Some(lease)))));
}

/// Ends the lease if its task is dropped before the release is over: by a panic, or with its runtime.
struct EndGuard {
    context: Arc<Context>,
    key: Key,
    state: Arc<LeaseState>,
    observer: Arc<dyn LeaseObserver>,
    /// The release of a lock, once it has begun. Boxed, because otherwise every held lock would reserve its size.
    release: Option<Box<LockRelease>>,
    /// `None` until the release is over.
    outcome: Option<ReleaseOutcome>,
}

impl EndGuard {
    fn new(context: &Arc<Context>, key: &Key, state: &Arc<LeaseState>, observer: &Arc<dyn LeaseObserver>) -> Self {
        Self {
            context: Arc::clone(context),
            key: key.clone(),
            state: Arc::clone(state),
            observer: Arc::clone(observer),
            release: None,
            outcome: None,
        }
    }

    /// Notes that the release is over, so that dropping the guard reports no failure.
    fn disarm(&mut self, outcome: ReleaseOutcome) {
        self.outcome = Some(outcome);
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.context.held.remove(&self.key, &self.state);
        if let Some(release) = self.release.take() {
            let outcome = self.outcome.unwrap_or(ReleaseOutcome::Unknown);
            self.context.as_client(&self.key, |client| release.end(outcome, client));
        }
        self.context.wake_queue(&self.key);

        if self.outcome.is_none() {
            // R10: nothing renews this lease any more, so its user must stop.
            end(&self.state, &*self.observer, EndReason::KeeperFailed);

            let outcome = ReleaseOutcome::Unknown;
            self.observer.on_event(LeaseEvent::Released { outcome });
            self.state.finish(outcome);
        }
    }
}

/// Fires the lease's cancellation token, and reports the end. A second end follows if a drain is cut short.
fn end(state: &Arc<LeaseState>, observer: &dyn LeaseObserver, reason: EndReason) {
    let mut is_first_end = false;
    state.end(reason, || {
        is_first_end = true;
        observer.on_event(LeaseEvent::Ending { reason });
    });

    // R10: observers publish the end at this event, so nobody learns of it before the cancellation token has fired.
    if is_first_end {
        observer.on_event(LeaseEvent::Ended { state, reason });
    } else if reason.is_forced() {
        observer.on_event(LeaseEvent::ValidityEnded);
    }
}

/// A release that a shutdown could not confirm, and which the next shutdown retries.
pub(super) struct UnconfirmedRelease {
    /// The index of this release in the report of the shutdown.
    report_index: usize,
    driver: Box<LeaseDriver>,
}

impl UnconfirmedRelease {
    /// If the release of a claim was not confirmed and the client is shut down, adds the claim to the report of the
    /// shutdown, and returns that release.
    pub(super) fn of_claim(key: &Key, driver: Box<LeaseDriver>) -> Option<Self> {
        if driver.outcome() != Some(ReleaseOutcome::Unknown) {
            return None;
        }
        let report_index = driver.context().add_to_shutdown_report(key, ReleaseOutcome::Unknown)?;
        Some(Self { report_index, driver })
    }

    /// Tries again and corrects the report. Returns `self` if the release is still not confirmed.
    pub(super) async fn release_again(mut self) -> Option<Self> {
        let now = self.driver.clock().now();
        self.driver.holder().release_again(now);
        let outcome = self.driver.finish().await;

        self.driver.context().amend_shutdown_report(self.report_index, outcome);
        if outcome == ReleaseOutcome::Unknown { Some(self) } else { None }
    }
}
