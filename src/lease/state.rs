//! What the keeper and the handles of one lease share: the deadline, the cancellation token and the work guards.

use std::fmt::Display;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::deadline::Deadline;
use crate::clock::Clock;
use crate::error::{Error, ErrorKind};
use crate::panics::catch_panic;
use crate::protocol::{EndReason, Moment, ReleaseOutcome};
use crate::wake::WakerSet;

/// The shared state of one acquisition. The keeper writes it; handles read it without a lock (R9).
#[derive(Debug)]
pub(crate) struct LeaseState {
    clock: Clock,
    /// By how much the clock had gone back in total at the begin. If it goes back further, the lease is over (R9).
    clock_set_back: u64,
    /// One atomic number. A deadline that has passed is never revived (R8).
    deadline: Deadline,
    hard_deadline: AtomicU64,
    /// When the token was cancelled; 0 before. This module reads this number, and never the token itself.
    cancelled_at: AtomicU64,
    /// The parent of every token that users get.
    user_token: UserToken,
    /// The same for work that begins during the drain. It is cancelled when validity ends.
    drain_token: OnceLock<UserToken>,
    at_risk: AtomicBool,
    /// Before this no heartbeat is missing; 0 if none is sent without a request.
    overdue_at: AtomicU64,
    /// Until when the user of a lock was told that it lasts; 0 if never.
    ensured_until: AtomicU64,
    /// The last deadline that was too near for a check because heartbeats were missing; 0 if there is none.
    short_of: AtomicU64,
    /// A release that a user requested with changes of the record was written with them.
    release_changed: AtomicBool,
    /// The user of a lock has given it up before the keeper noticed a loss. The lock may have expired all the same.
    given_up: AtomicBool,
    /// How often a shorter lease has moved the deadline forward.
    lowered: AtomicU64,
    reason: OnceLock<EndReason>,
    work_guards: AtomicUsize,
    work_ended_notify: Notify,
    finished: OnceLock<(ReleaseOutcome, Moment)>,
    /// Users who wait for any of this. The keeper never waits here.
    waiting: WakerSet,
    since: Moment,
    token: u64,
}

/// Why a lease does not last as long as its user has asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortfall {
    /// It is ending, or will end soon unless a heartbeat succeeds. Work must stop.
    Ending,
    /// Even while heartbeats succeed, no more than this is certain. Work that fails with this has failed.
    OnlyCertainFor(Duration),
}

impl Shortfall {
    /// The error of a check for `duration`. `what` names the lease, and `ended` makes the error of one that is ending.
    pub(crate) fn error(self, what: impl Display, duration: Duration, ended: impl FnOnce() -> Error) -> Error {
        let Self::OnlyCertainFor(certain) = self else { return ended() };
        let message = format!(
            "{what} is only certain for {certain:?} without a heartbeat, not for {duration:?}: do the work in shorter \
             steps, or use a longer lease"
        );
        Error::new(ErrorKind::NotHeld, message)
    }
}

/// A token whose children users hold. It holds a lock while their wakers run, and a waker that panics leaves it
/// unusable. So the keeper never reads it, and catches panics when it is cancelled or dropped.
#[derive(Debug)]
struct UserToken(CancellationToken);

impl UserToken {
    fn cancel(&self) {
        catch_panic(|| self.0.cancel());
    }
}

impl Drop for UserToken {
    fn drop(&mut self) {
        let token = std::mem::take(&mut self.0);
        catch_panic(|| drop(token));
    }
}

impl LeaseState {
    pub(crate) fn new(clock: Clock, token: u64, held_until: Moment) -> Self {
        Self {
            clock,
            clock_set_back: clock.total_set_back(),
            deadline: Deadline::new(held_until),
            hard_deadline: AtomicU64::new(held_until.nanos()),
            cancelled_at: AtomicU64::new(0),
            user_token: UserToken(CancellationToken::new()),
            drain_token: OnceLock::new(),
            at_risk: AtomicBool::new(false),
            overdue_at: AtomicU64::new(0),
            ensured_until: AtomicU64::new(0),
            short_of: AtomicU64::new(0),
            release_changed: AtomicBool::new(false),
            given_up: AtomicBool::new(false),
            lowered: AtomicU64::new(0),
            reason: OnceLock::new(),
            work_guards: AtomicUsize::new(0),
            work_ended_notify: Notify::new(),
            finished: OnceLock::new(),
            waiting: WakerSet::default(),
            since: clock.now(),
            token,
        }
    }

    /// Reads the clock on every call. Depends on no timer, no lock and no network.
    pub(crate) fn is_valid(&self) -> bool {
        self.clock.glance(self.clock_set_back).is_some_and(|now| now < self.deadline.until())
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.clock.glance(self.clock_set_back).map_or(Duration::ZERO, |now| self.deadline.until().since(now))
    }

    /// How long until another process may hold the lease.
    pub(crate) fn hard_limit_in(&self) -> Duration {
        self.clock.glance(self.clock_set_back).map_or(Duration::ZERO, |now| self.hard_deadline().since(now))
    }

    /// Whether the lease is not ending, and stays valid for `duration` without further heartbeats.
    pub(crate) fn lasts(&self, duration: Duration) -> bool {
        let remaining = self.remaining();
        !self.is_cancelled() && remaining >= duration && !remaining.is_zero()
    }

    /// As [`lasts`](Self::lasts), for users. Remembers a failure that missing heartbeats have caused.
    pub(crate) fn check(&self, duration: Duration) -> Result<(), Shortfall> {
        // A renewal may be published at any time, so the deadline is read once. The keeper moves the deadline first and
        // `overdue_at` second. Reading them in the opposite order never makes the lease seem less certain than it is.
        let now = self.clock.glance(self.clock_set_back);
        let overdue_at = self.overdue_at.load(Ordering::Acquire);
        let until = self.deadline.until();

        let remaining = now.map_or(Duration::ZERO, |now| until.since(now));
        if !self.is_cancelled() && remaining >= duration && !remaining.is_zero() {
            return Ok(());
        }

        let certain = match overdue_at {
            0 => remaining,
            overdue_at => until.since(Moment::from_nanos(overdue_at)),
        };
        let is_short = remaining.is_zero() || (remaining < duration && duration <= certain);
        if is_short {
            self.short_of.fetch_max(until.nanos(), Ordering::AcqRel);
        }
        Err(if is_short || self.is_cancelled() { Shortfall::Ending } else { Shortfall::OnlyCertainFor(certain) })
    }

    /// As [`check`](Self::check), and a voluntary end then keeps the lock for that time while it has a handle (R7).
    pub(crate) fn promise(&self, duration: Duration) -> Result<(), Shortfall> {
        // Work may call this at each step, so the usual case reads the clock once.
        if let Some(now) = self.clock.glance(self.clock_set_back) {
            let (promised, deadline) = (now.after(duration), self.deadline.until());
            if now < deadline && promised <= deadline && !self.is_cancelled() {
                return self.keep_until(promised);
            }
        }
        self.check(duration)?;
        self.keep_until(self.clock.now().after(duration))
    }

    /// A [promise](Self::promise) that the caller has checked.
    pub(crate) fn keep_until(&self, until: Moment) -> Result<(), Shortfall> {
        self.ensured_until.fetch_max(until.nanos(), Ordering::AcqRel);
        // I5: the keeper cancels the token, and then reads the promise. So it sees the promise, or this sees the end.
        if self.is_cancelled() { Err(Shortfall::Ending) } else { Ok(()) }
    }

    pub(super) fn ensured_until(&self) -> Option<Moment> {
        // A write and no load: a promise that follows it then sees all that the keeper has done before.
        Some(self.ensured_until.fetch_max(0, Ordering::AcqRel)).filter(|until| *until > 0).map(Moment::from_nanos)
    }

    /// Whether a check has failed because heartbeats are missing, and none has succeeded since.
    pub(crate) fn ran_short(&self) -> bool {
        let short_of = self.short_of.load(Ordering::Acquire);
        short_of > 0 && self.deadline.until().nanos() <= short_of
    }

    /// Waits while the lease [runs short](Self::ran_short).
    #[cfg(feature = "schedule")]
    pub(crate) async fn renewed(&self) {
        self.waiting.until(|| (!self.ran_short()).then_some(())).await;
    }

    /// Whether work that passes a failed check up has stopped as it should.
    pub(crate) fn must_stop(&self) -> bool {
        !self.lasts(Duration::ZERO) || self.ran_short()
    }

    /// Why work must stop, for the message of an error.
    pub(crate) fn why_ending(&self) -> &'static str {
        // There is no reason yet if this process has dropped its leadership a moment ago.
        let no_reason =
            if self.is_cancelled() && self.is_valid() { "given up" } else { "no heartbeat has succeeded in time" };
        self.reason().map_or(no_reason, EndReason::as_str)
    }

    /// Runs `work` until it ends, or drops it when the token is cancelled. The lease is not released before (I5).
    pub(crate) async fn guard<F: Future>(self: &Arc<Self>, work: F) -> Option<F::Output> {
        let _guard = WorkGuard::new(self);
        self.guard_until(self.cancelled(), || self.is_valid(), work).await
    }

    /// Runs `work` while it [`may_step`](Self::poll_while), and drops it when `cancelled` completes.
    #[allow(clippy::future_not_send, reason = "it is `Send` if the work is, and users' work need not be")]
    pub(crate) async fn guard_until<F: Future>(
        &self,
        cancelled: impl Future<Output = ()>,
        may_step: impl Fn() -> bool,
        work: F,
    ) -> Option<F::Output> {
        let work = pin!(work);
        tokio::select! { biased;
            () = cancelled => None,
            output = self.poll_while(may_step, work) => Some(output),
        }
    }

    /// R9: polls `work` only if `may_step` says so right before, by the clock. All work under a lease is polled here.
    ///
    /// After a pause of the process, the timers and sockets of the work may wake it before the keeper has noticed the
    /// deadline and fired the token. The work then stands still until its caller drops it. It is not dropped here, because
    /// the lease may turn out to have been renewed in time (R8).
    ///
    /// The work is pinned by the caller, so that this future does not hold a second copy of it.
    #[allow(clippy::future_not_send, reason = "it is `Send` if the work is, and users' work need not be")]
    pub(crate) async fn poll_while<F: Future>(&self, may_step: impl Fn() -> bool, mut work: Pin<&mut F>) -> F::Output {
        loop {
            let stepped =
                poll_fn(|context| if may_step() { work.as_mut().poll(context).map(Some) } else { Poll::Ready(None) });
            if let Some(output) = stepped.await {
                return output;
            }
            // The keeper may have been paused with a renewal that it had not published yet. After a failed check, publishing
            // it wakes this task.
            _ = self.check(Duration::ZERO);
            self.waiting.until(|| may_step().then_some(())).await;
        }
    }

    /// R9: polls work that is under no guard while it is `within_hard_limit`. If the work is dropped later than that, it is
    /// polled one last time.
    ///
    /// After a long pause of the process, that poll is the work's only chance to see its cancellation token fired, and to
    /// stop the tasks that it has spawned. It takes nothing from the guarantee, because a pause can also come in the middle
    /// of a poll. It happens at the drop because jobs and shards run in tasks, which are aborted without a further poll.
    ///
    /// If the work returns in that poll, `on_late_output` gets its output.
    #[allow(clippy::future_not_send, reason = "it is `Send` if the work is, and users' work need not be")]
    pub(crate) async fn poll_unguarded<F: Future>(
        &self,
        within_hard_limit: impl Fn() -> bool,
        work: Pin<&mut F>,
        on_late_output: impl FnMut(F::Output),
    ) -> F::Output {
        let mut work =
            Unguarded { work, is_suspended: false, lease: self, within_hard_limit: &within_hard_limit, on_late_output };
        self.poll_while(&within_hard_limit, pin!(poll_fn(|context| work.poll(context)))).await
    }

    /// Whether work that was told to stop may still go on, because no other process can hold the lease yet (R7).
    pub(crate) fn is_within_hard_limit(&self) -> bool {
        !self.hard_limit_in().is_zero()
    }

    /// Moves the deadline; `None` ends validity for good. The keeper calls this after every answer.
    pub(crate) fn publish(&self, held_until: Option<Moment>, hard_deadline: Option<Moment>) {
        if let Some(hard) = hard_deadline {
            self.hard_deadline.store(hard.nanos(), Ordering::Release);
        }
        if self.deadline.publish(held_until) {
            self.lowered.fetch_add(1, Ordering::AcqRel);
            self.waiting.wake_all();
        }
        let is_renewed = |short_of| (short_of > 0 && held_until > Some(Moment::from_nanos(short_of))).then_some(0);
        if self.short_of.fetch_update(Ordering::AcqRel, Ordering::Acquire, is_renewed).is_ok() {
            self.waiting.wake_all();
        }
        self.cancel_drain_if_invalid();
    }

    /// A token for work that begins during the drain. Ask for it before the drain.
    #[cfg(feature = "schedule")]
    pub(crate) fn drain_cancellation_token(&self) -> CancellationToken {
        self.drain_token.get_or_init(|| UserToken(CancellationToken::new())).0.child_token()
    }

    /// R10: the keeper fires this token too, since the user's runtime may be blocked.
    fn cancel_drain_if_invalid(&self) {
        if let Some(token) = self.drain_token.get().filter(|_| self.is_cancelled() && !self.is_valid()) {
            token.cancel();
        }
    }

    /// Ends the lease for its user: ends validity if the end is forced, sets the reason, and then cancels the token. So
    /// work that the token wakes finds both. After a voluntary end the lease stays valid while work drains (R7).
    ///
    /// If this is the first end, `first` runs before the token is cancelled. It must not block (R10).
    pub(crate) fn end(&self, reason: EndReason, first: impl FnOnce()) {
        if reason.is_forced() {
            self.deadline.end();
        }
        // The first reason stands: a drain that misses its deadline began as a voluntary end.
        if self.reason.set(reason).is_ok() {
            first();
        }
        self.cancel();
    }

    /// Cancels the token: work must stop. A waker that panics affects only itself.
    pub(crate) fn cancel(&self) {
        let now = self.clock.now().nanos().max(1);
        let _ = self.cancelled_at.compare_exchange(0, now, Ordering::AcqRel, Ordering::Acquire);
        // I5: a second caller cancels too, because the first one may not have done so yet.
        self.user_token.cancel();
        self.cancel_drain_if_invalid();
        self.waiting.wake_all();
    }

    pub(crate) fn finish(&self, outcome: ReleaseOutcome) {
        self.deadline.end();
        self.cancel_drain_if_invalid();
        let _ = self.finished.set((outcome, self.clock.now()));
        self.waiting.wake_all();
    }

    pub(crate) fn set_at_risk(&self, at_risk: bool) {
        if self.at_risk.swap(at_risk, Ordering::AcqRel) != at_risk {
            self.waiting.wake_all();
        }
    }

    pub(crate) fn is_at_risk(&self) -> bool {
        self.at_risk.load(Ordering::Acquire)
    }

    pub(super) fn set_overdue_at(&self, at: Option<Moment>) {
        self.overdue_at.store(at.map_or(0, Moment::nanos), Ordering::Release);
    }

    /// How long it takes until a heartbeat may be missing.
    pub(crate) fn overdue_in(&self) -> Duration {
        Moment::from_nanos(self.overdue_at.load(Ordering::Acquire)).since(self.clock.now())
    }

    pub(super) fn set_release_changed(&self) {
        self.release_changed.store(true, Ordering::Release);
    }

    pub(crate) fn release_changed(&self) -> bool {
        self.release_changed.load(Ordering::Acquire)
    }

    pub(super) fn set_given_up(&self) {
        self.given_up.store(true, Ordering::Release);
    }

    pub(crate) fn is_given_up(&self) -> bool {
        self.given_up.load(Ordering::Acquire)
    }

    /// Waits until a heartbeat is missed, or the lease ends.
    pub(crate) async fn at_risk(&self) {
        self.waiting.until(|| (self.is_at_risk() || self.is_cancelled()).then_some(())).await;
    }

    /// Waits for the outcome of the release.
    pub(crate) async fn outcome(&self) -> ReleaseOutcome {
        self.waiting.until(|| self.finished.get().map(|(outcome, _)| *outcome)).await
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled_at().is_some()
    }

    /// When the token was cancelled.
    pub(crate) fn cancelled_at(&self) -> Option<Moment> {
        Some(self.cancelled_at.load(Ordering::Acquire)).filter(|at| *at > 0).map(Moment::from_nanos)
    }

    /// Waits until the token is cancelled.
    pub(crate) async fn cancelled(&self) {
        self.waiting.until(|| self.is_cancelled().then_some(())).await;
    }

    /// Waits until the keeper has ended validity.
    pub(crate) async fn invalid(&self) {
        self.waiting.until(|| (!self.is_valid()).then_some(())).await;
    }

    /// As [`cancelled`](Self::cancelled), for callers that hold no reference to the state.
    pub(crate) async fn cancelled_owned(self: Arc<Self>) {
        self.cancelled().await;
    }

    /// The parent of every token that users get.
    pub(crate) fn cancellation_token(&self) -> &CancellationToken {
        &self.user_token.0
    }

    pub(crate) fn reason(&self) -> Option<EndReason> {
        self.reason.get().copied()
    }

    pub(crate) fn fencing_token(&self) -> u64 {
        self.token
    }

    pub(crate) fn since(&self) -> Moment {
        self.since
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.finished.get().is_some()
    }

    /// When the release was over.
    pub(crate) fn finished_at(&self) -> Option<Moment> {
        self.finished.get().map(|(_, at)| *at)
    }

    pub(crate) fn held_for(&self) -> Duration {
        self.clock.now().since(self.since)
    }

    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    pub(crate) fn hard_deadline(&self) -> Moment {
        Moment::from_nanos(self.hard_deadline.load(Ordering::Acquire))
    }

    /// Whether work is in progress. The lease is not released meanwhile (I5).
    pub(crate) fn has_work(&self) -> bool {
        self.work_guards.load(Ordering::Acquire) > 0
    }

    /// Waits until a shorter lease moves the deadline forward. Create this before reading [`Self::remaining`].
    pub(crate) fn deadline_moved_earlier(&self) -> impl Future<Output = ()> + Send + '_ {
        let before = self.lowered.load(Ordering::Acquire);
        self.waiting.until(move || (self.lowered.load(Ordering::Acquire) != before).then_some(()))
    }

    /// Waits until the last work guard may have been dropped.
    pub(crate) fn work_ended(&self) -> tokio::sync::futures::Notified<'_> {
        self.work_ended_notify.notified()
    }
}

/// See [`LeaseState::poll_unguarded`].
struct Unguarded<'a, F: Future, L: Fn() -> bool, O: FnMut(F::Output)> {
    work: Pin<&'a mut F>,
    /// The work has begun, and has neither returned nor panicked.
    is_suspended: bool,
    lease: &'a LeaseState,
    within_hard_limit: &'a L,
    on_late_output: O,
}

impl<F: Future, L: Fn() -> bool, O: FnMut(F::Output)> Unguarded<'_, F, L, O> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<F::Output> {
        self.is_suspended = false;
        let polled = self.work.as_mut().poll(context);
        self.is_suspended = polled.is_pending();
        polled
    }
}

impl<F: Future, L: Fn() -> bool, O: FnMut(F::Output)> Drop for Unguarded<'_, F, L, O> {
    fn drop(&mut self) {
        if !self.is_suspended || (self.within_hard_limit)() || std::thread::panicking() {
            return;
        }
        if self.lease.is_cancelled() {
            // The keeper may be halfway through this call, so that the tokens of users have not fired yet.
            self.lease.cancel();
        }
        if let Poll::Ready(output) = self.poll(&mut Context::from_waker(Waker::noop())) {
            (self.on_late_output)(output);
        }
    }
}

/// Work in progress. While a guard exists the lease is not released, within the drain timeout (R7).
#[derive(Debug)]
pub(crate) struct WorkGuard(Arc<LeaseState>);

impl WorkGuard {
    pub(crate) fn new(state: &Arc<LeaseState>) -> Self {
        state.work_guards.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(state))
    }
}

impl Clone for WorkGuard {
    fn clone(&self) -> Self {
        Self::new(&self.0)
    }
}

impl Drop for WorkGuard {
    fn drop(&mut self) {
        if self.0.work_guards.fetch_sub(1, Ordering::AcqRel) == 1 {
            // `notify_one` stores a permit, so the keeper, its only waiter, cannot miss it.
            self.0.work_ended_notify.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(millis: u64) -> LeaseState {
        let clock = Clock::System;
        LeaseState::new(clock, 1, clock.now().after(Duration::from_millis(millis)))
    }

    #[test]
    fn ended_lease_is_not_revived_by_new_deadline() {
        let state = state(60_000);
        assert!(state.is_valid());
        state.end(EndReason::Deadline, || {});
        state.publish(Some(state.clock().now().after(Duration::from_secs(60))), None);
        assert!(!state.is_valid());
        assert_eq!(state.remaining(), Duration::ZERO);
    }

    #[test]
    fn validity_ends_by_clock_without_timer() {
        let state = state(5);
        std::thread::sleep(Duration::from_millis(10));
        assert!(!state.is_valid());
        assert!(!state.is_cancelled(), "no timer has fired");
    }

    /// Each check asks for a little more than is left, as when heartbeats are missing, while renewals arrive.
    #[test]
    fn renewal_during_a_check_is_no_failure_of_the_work() {
        let state = state(60_000);
        state.set_overdue_at(Some(Moment::from_nanos(1)));

        std::thread::scope(|scope| {
            let renewals = scope.spawn(|| {
                for _ in 0..200_000 {
                    state.publish(Some(state.deadline.until().after(Duration::from_secs(60))), None);
                }
            });
            while !renewals.is_finished() {
                let checked = state.check(state.remaining() + Duration::from_secs(1));
                assert!(matches!(checked, Ok(()) | Err(Shortfall::Ending)), "{checked:?}");
            }
        });
    }

    #[test]
    fn resigned_lease_is_cancelled_but_still_valid() {
        let state = state(60_000);
        state.end(EndReason::Resigned, || {});
        assert!(state.is_valid() && state.is_cancelled());
        state.end(EndReason::Deadline, || {});
        assert!(!state.is_valid());
        assert_eq!(state.reason(), Some(EndReason::Resigned));
    }
}
