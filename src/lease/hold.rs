//! Hands a lease to its caller and drives it until its release is over. It executes what [`Term`] decides.

use std::pin::pin;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::OptionFuture;
use tokio::sync::oneshot;

use super::context::Context;
use super::control::{
    ControlReceiver, ControlRequest, ControlSender, HeartbeatFilter, HeartbeatWaiters, answer_all, control_channel,
};
use super::driver::LeaseDriver;
use super::event::{Acquired, LeaseEvent, LeaseObserver};
use super::fencing::FencingTokens;
use super::record_cache::SeenTerm;
use super::registry::{HeldLease, not_held};
use super::request::{AcquireRequest, AcquireResult, Purpose};
use super::sleep::sleep_until;
use super::state::LeaseState;
use crate::panics::catch_panic;
use crate::protocol::{EndReason, LockRelease, Moment, Phase, ReleaseOutcome, SentAt, Term, TermStep, Work};
use crate::store::{DataChange, Key};

struct Hold<'a> {
    driver: Box<LeaseDriver>,
    term: Term,
    request: &'a AcquireRequest,
    state: Arc<LeaseState>,
    /// A user may still act on a handle of this lock. (A leadership counts as work instead.)
    handle_exists: bool,
    waiters: HeartbeatWaiters,
    release: &'a mut Option<Box<LockRelease>>,
}

/// A lease that has ended, and may still be released.
pub(super) enum Unreleased {
    Unconfirmed(UnconfirmedRelease),
    Expired(LateRelease),
}

/// Hands the lease to its caller and drives it until its release is over.
pub(super) async fn hold(
    mut driver: Box<LeaseDriver>,
    request: &AcquireRequest,
    answer: oneshot::Sender<AcquireResult>,
) -> Option<Unreleased> {
    let (until, token) = (driver.holder().held_until()?, driver.holder().fencing_token());
    let state = Arc::new(LeaseState::new(driver.clock(), token, until));
    state.publish(Some(until), driver.holder().hard_deadline());
    state.set_overdue_at(driver.holder().overdue_at());
    let context = Arc::clone(driver.context());
    let mut guard = EndGuard::new(&context, &request.key, &state, driver.observer());
    let (control, requests) = control_channel(driver.clock());
    grant(&driver, request, &state, control, answer);

    // Renewals that sealing needed answer no requested heartbeat: no user could request one before.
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
    let outcome = hold.driver.outcome().unwrap_or(ReleaseOutcome::Unknown);
    hold.waiters.answer(Moment::NEVER, &Err(not_held()));
    if outcome == ReleaseOutcome::Released && request.is_election() {
        context.with_cached(&request.key, |cached| {
            // Nothing was awaited since the response, so this is the version of the release.
            let version = cached.known.observation.version().cloned();
            cached.seen = version.map(|version| SeenTerm::released(version, hold.driver.ended_term()));
        });
    }
    let driver = hold.driver;
    guard.disarm(outcome);
    // The status is up to date before anyone who waits for the outcome is woken.
    driver.observer().on_event(LeaseEvent::Released { outcome });
    state.finish(outcome);
    let on_drop = !request.is_election();
    match (outcome, context.report(&request.key, outcome)) {
        (ReleaseOutcome::Unknown, Some(reported_at)) => {
            Some(Unreleased::Unconfirmed(UnconfirmedRelease { reported_at, driver }))
        }
        (ReleaseOutcome::Expired, None) => Some(Unreleased::Expired(LateRelease { driver, state, requests, on_drop })),
        _ => None,
    }
}

impl Hold<'_> {
    async fn drive(&mut self, context: &Context, requests: &ControlReceiver) {
        // R9: timers stand still in a suspend. The keeper reports clock jumps, so that deadlines take effect soon.
        let mut jumped = context.jumped.subscribe();
        let (mut handles_gone, mut served_user) = (false, false);
        // Made once: each new one would join and leave a list of waiters, several times for each heartbeat.
        let (mut closing, mut given_up) =
            (pin!(context.closing.cancelled().fuse()), pin!(self.request.given_up().fuse()));
        while self.driver.outcome().is_none() {
            if served_user {
                // R10: a user may send requests in a loop, which must delay no renewal. Other leases run now; this
                // lease takes its next request only after its own driver has run.
                tokio::task::yield_now().await;
            }
            let (state, now) = (Arc::clone(&self.state), self.state.clock().now());
            let wake_at = self.term.wake_at(self.driver.holder(), self.request.watchdog_fed(), now);
            let (ending, draining) = (self.term.is_ending(), Term::is_draining(self.driver.holder()));
            let awaits_release_change = self.release.as_deref().is_some_and(LockRelease::awaits_release_change);
            let news = awaits_release_change.then(|| Box::pin(context.news(&self.request.key)));
            tokio::select! { biased;
                Some(()) = OptionFuture::from(news) => {}
                request = requests.next(self.accepted_heartbeats(now)), if !handles_gone && !served_user => {
                    handles_gone = request.is_none();
                    served_user = true;
                    self.serve(request, requests.given_up_at());
                }
                () = &mut closing, if !ending => self.leave(EndReason::ShutDown, None),
                () = &mut given_up, if !ending => self.leave(EndReason::ShutDown, None),
                () = sleep_until(state.clock(), wake_at) => {}
                _ = jumped.changed() => self.term.clock_jumped(),
                () = state.work_ended(), if draining && !served_user => served_user = true,
                () = self.driver.advance() => served_user = false,
                () = std::future::ready(()), if served_user => served_user = false,
            }
            self.act();
            self.step_release(context);
        }
    }

    /// The release of a lock concerns the other callers of its client.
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

    /// `given_up_at`: when the user first requested an immediate end, if that is known.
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
        self.handle_exists &= match request {
            Some(ControlRequest::Heartbeat(_)) => true,
            // A member of a group resigns through its handle. A user's lock is resigned by its key, without the handle.
            Some(ControlRequest::Resign(_)) => self.request.is_user_lock(),
            Some(ControlRequest::Release { .. }) | None => false,
        };
        match request {
            None => self.leave(EndReason::Resigned, given_up_at),
            Some(ControlRequest::Resign(reason)) => self.leave(reason, given_up_at),
            Some(ControlRequest::Release { data, delete, .. }) => {
                if self.driver.set_release(data, delete) {
                    self.state.set_release_changed();
                }
                self.leave(EndReason::Resigned, given_up_at);
            }
            Some(ControlRequest::Heartbeat(heartbeat)) => {
                if !self.driver.change(heartbeat.data, heartbeat.lease) {
                    return answer_all(heartbeat.waiters, &Err(not_held()));
                }
                self.waiters.add(self.state.clock().now(), heartbeat.waiters);
                self.term.request_heartbeat();
            }
        }
    }

    /// Executes the acts of the term until it has none left.
    fn act(&mut self) {
        loop {
            let now = self.state.clock().now();
            self.driver.publish(&self.state, now);
            let work = Work {
                in_progress: self.state.has_work(),
                handle_exists: self.handle_exists,
                ensured_until: self.state.ensured_until(),
                ran_short: self.state.ran_short(),
                watchdog_fed: self.request.watchdog_fed(),
            };
            let act = self.term.step(self.driver.holder(), work, now);
            match act {
                TermStep::Wait => {}
                TermStep::Cancel(reason) => self.cancel(reason),
                TermStep::EndValidity => {
                    self.state.publish(None, None);
                    self.driver.record_end_of_drain();
                    // No heartbeat follows, and the release may take as long as the lease.
                    self.waiters.answer(Moment::NEVER, &Err(not_held()));
                }
                TermStep::LogAbort => {
                    self.state.publish(None, None);
                    self.driver.observer().on_event(LeaseEvent::Aborting);
                }
                // Nothing else stops code that blocks its thread. No destructor and no exit handler may delay it.
                TermStep::Abort => std::process::abort(),
            }
            // Only now: a waiter finds the new deadline, or the token cancelled.
            if let Some((SentAt(sent), result)) = self.driver.last_renewal.take()
                && self.waiters.on_result(sent, result)
            {
                self.term.request_heartbeat();
            } else if act == TermStep::Wait {
                return;
            }
        }
    }

    fn cancel(&mut self, reason: EndReason) {
        end(&self.state, &**self.driver.observer(), reason);
        self.driver.record_end(Some(reason));
        if reason == EndReason::Deadline {
            self.waiters.on_deadline();
        }
        if reason.is_forced() {
            // No heartbeat follows, and the release may be waiting for work that waits for one.
            self.waiters.answer(Moment::NEVER, &Err(not_held()));
        }
    }
}

/// Reports the acquisition and answers the caller. If the caller has gone, this drops the handle and so releases the
/// lease.
fn grant(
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
        fence_check: fenced.then(|| context.store.fence_check(key, state.fencing_token())),
        acquired_at: driver.acquired_at(),
    };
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
    catch_panic(|| drop(answer.send(Ok(Some(lease)))));
}

/// Ends the lease if its task is dropped before the release is over: by a panic, or with its runtime.
struct EndGuard {
    context: Arc<Context>,
    key: Key,
    state: Arc<LeaseState>,
    observer: Arc<dyn LeaseObserver>,
    /// Once the release of a lock has begun. Boxed: every held lock would reserve its size.
    release: Option<Box<LockRelease>>,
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

    /// The release is over: the task may end.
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
            let (reason, outcome) = (EndReason::KeeperFailed, ReleaseOutcome::Unknown);
            end(&self.state, &*self.observer, reason);
            self.observer.on_event(LeaseEvent::Released { outcome });
            self.state.finish(outcome);
        }
    }
}

/// Cancels the lease's token, and reports the end if it is the first one.
fn end(state: &Arc<LeaseState>, observer: &dyn LeaseObserver, reason: EndReason) {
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

/// Releases an expired lease when its user gives it up after all (R7).
pub(super) struct LateRelease {
    driver: Box<LeaseDriver>,
    state: Arc<LeaseState>,
    requests: ControlReceiver,
    /// Whether dropping the last handle gives the lease up. A leadership is also dropped with work that did not stop.
    on_drop: bool,
}

impl LateRelease {
    /// Ends with the last handle, or with a shutdown.
    pub(super) async fn when_given_up(mut self) {
        self.driver.detach();
        let closing = self.driver.context().closing.clone();
        let (data, delete, late) = loop {
            let request = tokio::select! { biased;
                request = self.requests.next(HeartbeatFilter::All) => request,
                () = closing.cancelled() => return,
            };
            match request {
                Some(ControlRequest::Release { data, delete, late }) => break (data, delete, Some(late)),
                Some(ControlRequest::Heartbeat(heartbeat)) => answer_all(heartbeat.waiters, &Err(not_held())),
                Some(ControlRequest::Resign(_)) => {}
                None if self.on_drop => break (DataChange::Keep, false, None),
                None => return,
            }
            // R10: requests in a loop delay no other lease.
            tokio::task::yield_now().await;
        };
        // I5: nothing is released while work runs.
        if !self.state.has_work() {
            self.driver.release_late(data, delete);
        }
        let is_released = self.driver.finish().await == ReleaseOutcome::Released;
        // The caller may have gone, and its waker is user code.
        catch_panic(|| _ = late.map(|late| late.send(is_released)));
    }
}

/// A release that a shutdown could not confirm, and which the next shutdown retries.
pub(super) struct UnconfirmedRelease {
    /// Its index in the report of the shutdown.
    reported_at: usize,
    driver: Box<LeaseDriver>,
}

impl UnconfirmedRelease {
    /// Adds a claim that could not be taken back to the report, if the client is shut down.
    pub(super) fn of_claim(key: &Key, driver: Box<LeaseDriver>) -> Option<Self> {
        let outcome = driver.outcome().filter(|outcome| *outcome == ReleaseOutcome::Unknown)?;
        Some(Self { reported_at: driver.context().report(key, outcome)?, driver })
    }

    /// Tries again and corrects the report. Returns `self` if the release is still not confirmed.
    pub(super) async fn release_again(mut self) -> Option<Self> {
        let now = self.driver.clock().now();
        self.driver.holder().release_again(now);
        let outcome = self.driver.finish().await;
        self.driver.context().amend(self.reported_at, outcome);
        (outcome == ReleaseOutcome::Unknown).then_some(self)
    }
}
