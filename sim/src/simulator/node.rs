//! A node: the real state machines of one process, and what its user sees and does.
//!
//! Times of type `u64` are nanoseconds of true time. A [`Moment`] is a reading of the node's own clock.

use std::rc::Rc;
use std::time::Duration;

use super::store::Acquisition;
use crate::client::{Failed, Memory};
use crate::clock::LocalClock;
use crate::mutant::{Mutant, on};
use crate::protocol::{
    Campaign, Consistency, CrashRecovery, EndReason, FitnessChecks, Holder, LockRelease, Moment, ObserveOutcome,
    Sealing, SentAt, Term, Version, WaitPolicy, Work, Write, WriteAccess,
};
use crate::timing::Timing;

pub(crate) const NEVER: u64 = u64::MAX;

/// The SDK's retry budget when it is full.
pub(crate) const RETRY_BUDGET: u32 = 500;

/// `is_valid()` does not notice if the clock goes back by at most this much between two readings of the keeper.
const MAX_UNNOTICED_STEP: Duration = Duration::from_millis(300);

/// An allowance for the conversions between clocks, each of which rounds by less than a nanosecond.
const ROUNDING: Duration = Duration::from_micros(1);

/// A request in flight. The SDK may make several attempts at it, and the first response that is no error counts.
#[derive(Debug, Clone)]
pub(crate) struct InFlight {
    pub(crate) id: u64,
    /// The caller that sent this read or probe, or `None` for a request of the holder.
    pub(crate) caller: Option<u64>,
    pub(crate) sent: SentAt,
    pub(crate) request: Request,
    /// Attempts without a response, including lost ones.
    pub(crate) open_attempts: u32,
    /// How often the SDK has retried after an error.
    pub(crate) retries: u32,
    /// What the latest retry took from the retry budget. A response refunds it.
    pub(crate) retry_cost: u32,
    /// When the SDK retries after an error.
    pub(crate) retry_at: u64,
    /// When another attempt is sent beside those without a response.
    pub(crate) resend_at: u64,
    /// When the request fails, because a later response would be of no use.
    pub(crate) times_out_at: u64,
}

impl InFlight {
    fn next_timer(&self) -> u64 {
        self.retry_at.min(self.resend_at).min(self.times_out_at)
    }

    fn postpone(&mut self, length: u64) {
        for timer in [&mut self.retry_at, &mut self.resend_at, &mut self.times_out_at] {
            *timer = timer.saturating_add(length);
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Request {
    Read(Consistency),
    /// The write is shared by the request's attempts and their duplicates.
    Write(Rc<Write>),
    /// A claim that cannot succeed, and shows whether the node may write.
    Probe,
}

/// User code that wants the lease, with its real [`Campaign`].
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) id: u64,
    pub(crate) campaign: Campaign<Failed>,
    pub(crate) awaits: Awaits,
    pub(crate) wait: WaitPolicy,
    pub(crate) began: Moment,
}

/// What a campaign waits for before its next step, unless its deadline comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaits {
    /// This moment, or an earlier wake-up. With `None`, only a wake-up ends the wait.
    Time(Option<Moment>),
    /// The response to the campaign's read or claim.
    Response,
    /// The response to the read of the fence record that has this id.
    Fence(u64),
}

impl Caller {
    /// Whether the caller waits without a limit. A new standing caller takes its place when it ends.
    pub(crate) fn is_standing(&self) -> bool {
        self.wait == WaitPolicy::Unlimited
    }

    /// When the campaign must be stepped at the latest.
    pub(crate) fn due(&self) -> Option<Moment> {
        let until = if let Awaits::Time(until) = self.awaits { until } else { None };
        until.into_iter().chain(self.campaign.deadline()).min()
    }
}

/// The seal of a claim that was applied.
#[derive(Debug)]
pub(crate) struct Seal {
    pub(crate) sealing: Sealing,
    /// The seal's request in flight.
    pub(crate) request_id: Option<u64>,
    pub(crate) last_write: Option<SealWrite>,
}

/// A write to the fence record. It keeps its id when it is repeated with the same condition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SealWrite {
    /// The fencing token that the write's condition expects.
    pub(crate) seen: Option<u64>,
    pub(crate) seal_id: u64,
}

/// A lease that was handed out: the real [`Term`], and the view of its user, which the simulator keeps itself.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) term: Term,
    /// Whether the user holds a lock. The keeper then sees a handle, instead of work in progress.
    pub(crate) is_lock: bool,
    /// Until when `is_valid()` returns `true`.
    pub(crate) valid_until: Option<Moment>,
    /// Whether the validity has ended for good (R8).
    pub(crate) is_over: bool,
    /// Why the cancellation token first fired.
    pub(crate) cancelled: Option<EndReason>,
    /// When the user gave the lease up while the keeper did not run.
    pub(crate) given_up_at: Option<Moment>,
    /// Whether the term ends in a handoff, after which the node lets other candidates go first.
    pub(crate) is_handed_off: bool,
    /// Whether work runs, or the user of a lock may still act on it.
    pub(crate) is_working: bool,
    /// Whether the work runs on a blocking thread.
    pub(crate) is_blocking: bool,
    pub(crate) work_ends: Option<Moment>,
    /// The time that `ensure` has promised to the user of a lock, for a step that the user has begun.
    pub(crate) ensured_until: Option<Moment>,
    /// Whether the user keeps an idle handle of the lock after `ensured_until`.
    pub(crate) keeps_handle: bool,
    /// Until when work may drain. The simulator derives this from R7 itself, so that it can check the term against it.
    pub(crate) drain_until: Option<Moment>,
    /// Until when R7 requires renewals for a blocking thread, as long as that thread runs.
    pub(crate) overtime_ends: Option<Moment>,
    /// Whether the term has announced that it will abort the process.
    pub(crate) is_aborting: bool,
}

impl Held {
    pub(crate) fn new(term: Term, is_lock: bool, valid_until: Option<Moment>) -> Self {
        Self {
            term,
            is_lock,
            valid_until,
            is_over: false,
            cancelled: None,
            given_up_at: None,
            is_handed_off: false,
            is_working: true,
            is_blocking: false,
            work_ends: None,
            ensured_until: None,
            keeps_handle: false,
            drain_until: None,
            overtime_ends: None,
            is_aborting: false,
        }
    }

    /// What the keeper knows of the user's work.
    pub(crate) fn work(&self) -> Work {
        Work {
            in_progress: self.is_working && (!self.is_lock || self.is_blocking),
            has_blocking_thread: self.is_working && self.is_blocking,
            handle_exists: (self.is_working && self.is_lock) || self.keeps_handle,
            ensured_until: self.ensured_until,
            ..Work::NONE
        }
    }

    /// Whether a release would break I5, because the work still runs or was never told to stop.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_working || self.cancelled.is_none()
    }

    pub(crate) fn end_validity(&mut self) {
        self.is_over = true;
        self.valid_until = None;
    }
}

/// One acquisition, from its claim to its release.
#[derive(Debug)]
pub(crate) struct Leasing {
    pub(crate) holder: Holder,
    pub(crate) acquisition: Acquisition,
    /// The caller that is claiming. `None` once the lease is handed out.
    pub(crate) caller: Option<Caller>,
    /// What the latest refusal or read has shown.
    pub(crate) observed: ObserveOutcome,
    pub(crate) seal: Option<Seal>,
    /// `Some` once the lease is handed out.
    pub(crate) held: Option<Held>,
    /// `Some` once the release of a lock has begun.
    pub(crate) release: Option<LockRelease>,
    /// The write that another process sends to release the lease if this process dies.
    pub(crate) crash_release: Option<Rc<Write>>,
    /// Versions that this acquisition sent, oldest first.
    pub(crate) attempted: Vec<Version>,
    /// When the node's clock stopped or was set back, if it did. Until a write from after that moment is applied, I1 is
    /// not promised for this holder, and only the fence protects from its work.
    pub(crate) clock_failed_at: Option<Moment>,
}

impl Leasing {
    pub(crate) fn new(holder: Holder, acquisition: Acquisition, caller: Caller) -> Self {
        Self {
            holder,
            acquisition,
            caller: Some(caller),
            observed: ObserveOutcome::Changed,
            seal: None,
            held: None,
            release: None,
            crash_release: None,
            attempted: Vec::new(),
            clock_failed_at: None,
        }
    }

    /// The earliest timer of the holder, the claiming caller, the term and the work.
    pub(crate) fn next_timer(&self, holder_due: Option<Moment>, now: Moment) -> Option<Moment> {
        let caller_deadline = self.caller.as_ref().and_then(|caller| caller.campaign.deadline());
        let caller_due = caller_deadline.filter(|deadline| *deadline > now);
        let term_due = self.held.as_ref().and_then(|held| held.term.wake_at(&self.holder, None, now));
        let work_due = self.held.as_ref().filter(|held| held.is_working).and_then(|held| held.work_ends);
        [holder_due, caller_due, term_due, work_due].into_iter().flatten().min()
    }
}

/// When each of a node's timers fires, in true time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timers {
    /// When the state machines are stepped next.
    pub(crate) wake: u64,
    /// When the keeper compares its timers with the clock.
    pub(crate) compare: u64,
}

impl Timers {
    pub(crate) const NONE: Self = Self { wake: NEVER, compare: NEVER };

    pub(crate) fn next(&self) -> u64 {
        self.wake.min(self.compare)
    }
}

/// The end of a node's last term, for measuring how long after it the next holder came.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastTerm {
    pub(crate) acquisition: Acquisition,
    /// The true time from which on `is_valid()` returned `false`.
    pub(crate) valid_until: u64,
    pub(crate) cancelled_at: Option<u64>,
}

/// How far a process is with its start, which `world/start.rs` executes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Start {
    /// The process waits for its crash file, to release the lease of its predecessor.
    Recovering(CrashRecovery),
    /// The process campaigns, and repeats its check of fitness at `due`.
    Checking {
        checks: FitnessChecks,
        due: Moment,
    },
    Over,
}

/// The file in which a process leaves its crash release for the node's next process (R17).
#[derive(Debug, Default)]
pub(crate) struct CrashFile {
    pub(crate) release: Option<Rc<Write>>,
    /// Until when other processes keep the file locked, in true time.
    pub(crate) locked_until: u64,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) clock: LocalClock,
    pub(crate) timing: Timing,
    /// A copy of `Scenario::at_tolerance`.
    pub(crate) at_tolerance: bool,
    pub(crate) memory: Memory,
    pub(crate) start: Start,
    pub(crate) crash_file: CrashFile,
    /// Whether the node has failed its check of fitness. It then follows the election, but claims nothing.
    pub(crate) is_unfit: bool,
    /// Whether the node's latest write or probe has failed.
    pub(crate) write_access: WriteAccess,
    /// The callers that wait. The caller that is claiming is in `leasing`.
    pub(crate) callers: Vec<Caller>,
    pub(crate) leasing: Option<Box<Leasing>>,
    /// The previous lock, while its release waits to be replaced by the claim in `leasing`.
    pub(crate) passed_on: Option<Box<Leasing>>,
    /// How many callers have left the node's queue without the lock.
    pub(crate) gave_up: u64,
    pub(crate) in_flight: Vec<InFlight>,
    pub(crate) timers: Timers,
    /// How long an attempt may have no response before another is sent beside it, in true time.
    pub(crate) resend_after: u64,
    /// How long a response is of use, in true time. This is the validity, because the lease counts from the send.
    pub(crate) request_timeout: u64,
    /// How many of the node's processes have ended. Events for an earlier process are dropped.
    pub(crate) incarnation: u32,
    pub(crate) paused_until: u64,
    /// Until when the machine is suspended, and its timers with it.
    pub(crate) suspended_until: u64,
    pub(crate) requests_cut_until: u64,
    pub(crate) responses_cut_until: u64,
    /// Until when the node lacks the permission to write.
    pub(crate) writes_denied_until: u64,
    /// Until when the node lacks every permission.
    pub(crate) denied_until: u64,
    /// By how much the operating system's clock has gone back. `None` again once the keeper has noticed.
    pub(crate) set_back: Option<Duration>,
    pub(crate) requests: u64,
    /// How many callers with a time limit the node has had.
    pub(crate) calls: u64,
    /// How many requests the node had sent by the liveness bound, when the effects of the last faults were over.
    pub(crate) requests_before_calm: u64,
    /// What the SDK may still spend on retries.
    pub(crate) retry_budget: u32,
    /// How many leases were handed out to the node's callers.
    pub(crate) terms: u64,
    pub(crate) last_term: Option<LastTerm>,
}

impl Node {
    pub(crate) fn new(clock: LocalClock, timing: Timing, at_tolerance: bool) -> Self {
        let mut node = Self {
            clock,
            timing,
            resend_after: 0,
            request_timeout: 0,
            at_tolerance,
            memory: Memory::default(),
            start: Start::Over,
            crash_file: CrashFile::default(),
            is_unfit: false,
            write_access: WriteAccess::Working,
            callers: Vec::new(),
            leasing: None,
            passed_on: None,
            gave_up: 0,
            in_flight: Vec::new(),
            timers: Timers::NONE,
            incarnation: 0,
            paused_until: 0,
            suspended_until: 0,
            requests_cut_until: 0,
            writes_denied_until: 0,
            denied_until: 0,
            set_back: None,
            responses_cut_until: 0,
            requests: 0,
            calls: 0,
            requests_before_calm: 0,
            retry_budget: RETRY_BUDGET,
            terms: 0,
            last_term: None,
        };
        node.set_timing(timing);
        node
    }

    pub(crate) fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
        self.resend_after = self.clock.span(timing.attempt_timeout());
        self.request_timeout = self.clock.span(timing.validity());
    }

    /// Suspends the machine, and its timers with it.
    pub(crate) fn suspend(&mut self, now: u64, until: u64) {
        // If two suspends overlap, the second one delays the timers only by the time after the first.
        let from = now.max(self.suspended_until);
        let length = until.saturating_sub(from);

        self.timers.wake = self.timers.wake.saturating_add(length);
        for request in &mut self.in_flight {
            request.postpone(length);
        }
        self.suspended_until = until.max(self.suspended_until);
    }

    /// Exempts the current acquisition from I1 and from the measured margins, because the clock stopped or went back.
    pub(crate) fn note_clock_failure(&mut self, at: Moment) {
        self.last_term = None;
        if let Some(leasing) = self.leasing_mut() {
            leasing.clock_failed_at = Some(at);
        }
    }

    /// When the node handles its next timer. A pause delays that.
    pub(crate) fn due(&self) -> u64 {
        let request_timers = self.in_flight.iter().map(InFlight::next_timer);
        request_timers.fold(self.timers.next(), u64::min).max(self.paused_until)
    }

    /// The first request in flight that has a timer due.
    pub(crate) fn due_request(&self, now: u64) -> Option<&InFlight> {
        self.in_flight.iter().find(|request| request.next_timer() <= now)
    }

    /// Drops the requests whose responses the holder does not need any more.
    pub(crate) fn forget_settled(&mut self) {
        let Some(leasing) = &self.leasing else { return };
        self.in_flight.retain(|in_flight| match &in_flight.request {
            Request::Write(write) => leasing.holder.awaits(&write.version),
            Request::Read(_) | Request::Probe => in_flight.caller.is_some() || leasing.holder.awaits_read(),
        });
    }

    /// The callers that have a place in the queue of the client.
    pub(crate) fn queued(&self) -> impl Iterator<Item = &Caller> {
        let claiming = self.leasing().and_then(|leasing| leasing.caller.as_ref());
        self.callers.iter().chain(claiming).filter(|caller| caller.campaign.ticket().is_some())
    }

    pub(crate) fn is_down(&self) -> bool {
        self.callers.is_empty() && self.leasing.is_none()
    }

    pub(crate) fn leasing_mut(&mut self) -> Option<&mut Leasing> {
        self.leasing.as_deref_mut()
    }

    pub(crate) fn leasing(&self) -> Option<&Leasing> {
        self.leasing.as_deref()
    }

    pub(crate) fn claiming_caller(&self) -> Option<&Caller> {
        self.leasing()?.caller.as_ref()
    }

    /// The caller that is claiming goes away, if there is one. That drops the seal of its claim, as in
    /// `lease/acquire.rs`, so the campaign gets no result of the seal.
    pub(crate) fn withdraw_claim(&mut self) {
        let Some(Leasing { caller: Some(caller), seal, .. }) = self.leasing_mut() else { return };
        caller.campaign.withdraw();
        *seal = None;
    }

    pub(crate) fn seal_mut(&mut self) -> Option<&mut Seal> {
        self.leasing_mut()?.seal.as_mut()
    }

    pub(crate) fn held(&self) -> Option<&Held> {
        self.leasing().and_then(|leasing| leasing.held.as_ref())
    }

    /// Whether the clock stopped or was set back during the current acquisition, and no later write was applied.
    pub(crate) fn clock_has_failed(&self) -> bool {
        self.leasing().is_some_and(|leasing| leasing.clock_failed_at.is_some())
    }

    /// Whether the user's `is_valid()` would return `true` at this true time, even if the process is paused then.
    pub(crate) fn is_valid(&self, time: u64) -> bool {
        let Some(held) = self.held() else { return false };
        if on(Mutant::ValidUntilTimerFires) {
            return held.cancelled.is_none();
        }

        // R9: `is_valid()` notices that the clock went back, unless the step was small.
        let step_back = self.set_back.unwrap_or_default();
        let shown = self.clock.local(time).before(step_back);
        step_back <= MAX_UNNOTICED_STEP && held.valid_until.is_some_and(|until| shown < until)
    }

    /// I1: no other claim may be applied before this moment of the node's clock, which is the hard deadline plus the
    /// guard time. With clocks at the limit of their tolerance, only the validity plus the guard time is protected.
    ///
    /// `None` if no work runs, or if the clock has failed.
    pub(crate) fn protected_until(&self) -> Option<Moment> {
        let leasing = self.leasing()?;
        let held = leasing.held.as_ref()?;
        if !held.is_working || leasing.clock_failed_at.is_some() {
            return None;
        }

        let until = if self.at_tolerance { held.valid_until? } else { leasing.holder.hard_deadline()? };
        Some(until.after(self.timing.guard()).before(ROUNDING))
    }
}
