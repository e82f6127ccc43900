//! A node: the real state machines of one process, and what its user sees and does.

use std::rc::Rc;
use std::time::Duration;

use super::store::Acquisition;
use crate::client::{Failed, Memory};
use crate::clock::LocalClock;
use crate::mutant::{Mutant, on};
use crate::protocol::{
    Campaign, Consistency, CrashRecovery, EndReason, FitnessChecks, Holder, LockRelease, Moment, ObserveOutcome,
    Sealing, SentAt, Term, Version, Work, Write,
};
use crate::timing::Timing;

pub(crate) const NEVER: u64 = u64::MAX;

/// The SDK's retry bucket, full.
pub(crate) const RETRY_TOKENS: u32 = 500;

/// An operation in flight, in as many attempts as unanswered ones require. The first answer counts.
#[derive(Debug, Clone)]
pub(crate) struct InFlight {
    pub(crate) id: u64,
    /// Whose read or probe it is; `None` if it is a request of the holder.
    pub(crate) caller: Option<u64>,
    pub(crate) sent: SentAt,
    pub(crate) request: Request,
    /// Attempts without an answer, including lost ones.
    pub(crate) open: u32,
    /// Attempts that the SDK repeated after an error.
    pub(crate) retries: u32,
    /// What the latest repetition took from the bucket.
    pub(crate) paid: u32,
    /// When the SDK repeats a failed attempt, in true time.
    pub(crate) retry: u64,
    /// When another attempt is sent beside an unanswered one.
    pub(crate) resend: u64,
    /// When no answer is of use any more.
    pub(crate) over: u64,
}

impl InFlight {
    fn next(&self) -> u64 {
        self.retry.min(self.resend).min(self.over)
    }

    fn postpone(&mut self, length: u64) {
        for timer in [&mut self.retry, &mut self.resend, &mut self.over] {
            *timer = timer.saturating_add(length);
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Request {
    Read(Consistency),
    /// Shared by the request, its further attempts and its duplicates.
    Write(Rc<Write>),
    /// A claim that cannot succeed, and shows whether the node may write.
    Probe,
}

/// Whoever wants the lease, with the real [`Campaign`].
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) id: u64,
    pub(crate) campaign: Campaign<Failed>,
    pub(crate) awaits: Awaits,
    /// It waits without a limit, and another one takes its place when it ends.
    pub(crate) is_standing: bool,
    pub(crate) is_try: bool,
    pub(crate) began: Moment,
}

/// When a campaign steps next, unless its deadline comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaits {
    /// At this moment, or when it is woken.
    Time(Option<Moment>),
    Answer,
    /// After this read of the fence record.
    Fence(u64),
}

impl Caller {
    pub(crate) fn due(&self) -> Option<Moment> {
        let until = if let Awaits::Time(until) = self.awaits { until } else { None };
        until.into_iter().chain(self.campaign.deadline()).min()
    }
}

/// The seal of a claim that was applied.
#[derive(Debug)]
pub(crate) struct Seal {
    pub(crate) sealing: Sealing,
    pub(crate) flight: Option<u64>,
    /// The token that the seal in flight names, and that seal. A repeated seal stays the same.
    pub(crate) written: Option<(Option<u64>, u64)>,
}

/// A lease that was handed out: the real [`Term`], and the view of its user, which the simulator keeps itself.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) term: Term,
    /// The user holds a lock. It has a handle instead of work that the keeper counts.
    pub(crate) is_lock: bool,
    /// Until when `is_valid()` returns `true`.
    pub(crate) valid_until: Option<Moment>,
    /// Validity has ended for good (R8).
    pub(crate) is_over: bool,
    /// Why the token was cancelled first.
    pub(crate) cancelled: Option<EndReason>,
    /// When the user gave the lease up while the keeper did not run.
    pub(crate) given_up_at: Option<Moment>,
    pub(crate) handed_off: bool,
    /// Work runs, or the user of a lock may still act on it.
    pub(crate) working: bool,
    pub(crate) work_ends: Option<Moment>,
    /// The user of a lock has begun a step that relies on the lock until then.
    pub(crate) ensured_until: Option<Moment>,
    /// It keeps an idle handle after that step.
    pub(crate) keeps_handle: bool,
    /// R7, derived from the rule and not from the term: until when work may go on.
    pub(crate) drain_until: Option<Moment>,
    pub(crate) aborting: bool,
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
            handed_off: false,
            working: true,
            work_ends: None,
            ensured_until: None,
            keeps_handle: false,
            drain_until: None,
            aborting: false,
        }
    }

    /// What the keeper knows of its work.
    pub(crate) fn work(&self) -> Work {
        let (in_progress, handle_exists) =
            (self.working && !self.is_lock, (self.working && self.is_lock) || self.keeps_handle);
        Work { in_progress, handle_exists, ensured_until: self.ensured_until, ..Work::NONE }
    }

    pub(crate) fn end_validity(&mut self) {
        (self.is_over, self.valid_until) = (true, None);
    }
}

/// One acquisition, from its claim to its release.
#[derive(Debug)]
pub(crate) struct Leasing {
    pub(crate) holder: Holder,
    pub(crate) acquisition: Acquisition,
    /// Until the lease is handed out.
    pub(crate) caller: Option<Caller>,
    /// What the latest refusal or read has shown.
    pub(crate) observed: ObserveOutcome,
    pub(crate) seal: Option<Seal>,
    /// Once the lease was handed out.
    pub(crate) held: Option<Held>,
    /// Once the release of a lock has begun.
    pub(crate) release: Option<LockRelease>,
    /// What releases the lease if the process dies.
    pub(crate) will: Option<Rc<Write>>,
    /// Versions that this acquisition sent, oldest first.
    pub(crate) attempted: Vec<Version>,
    /// When the node's clock stopped or was set back, if it did. Until a later write is applied only the fence is
    /// guaranteed.
    pub(crate) stopped: Option<Moment>,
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
            will: None,
            attempted: Vec::new(),
            stopped: None,
        }
    }
}

/// When each of a node's timers fires, in true time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timers {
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

/// How far a process is with what precedes its first campaign.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Start {
    Succeeding(CrashRecovery),
    /// It campaigns, and repeats its check of fitness at `due`.
    Checking {
        checks: FitnessChecks,
        due: Moment,
    },
    Over,
}

/// It outlives the processes of a node.
#[derive(Debug, Default)]
pub(crate) struct CrashFile {
    pub(crate) will: Option<Rc<Write>>,
    /// Until when other processes keep it locked, in true time.
    pub(crate) locked_until: u64,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) clock: LocalClock,
    pub(crate) timing: Timing,
    pub(crate) at_tolerance: bool,
    pub(crate) memory: Memory,
    pub(crate) start: Start,
    pub(crate) crash_file: CrashFile,
    /// It follows the election, and claims nothing.
    pub(crate) is_unfit: bool,
    /// Those that wait. The one that claims is in `leasing`.
    pub(crate) callers: Vec<Caller>,
    pub(crate) leasing: Option<Box<Leasing>>,
    /// The lock before it, while it waits for that claim instead of being released.
    pub(crate) passed_on: Option<Box<Leasing>>,
    /// How many callers have left its queue without the lock.
    pub(crate) gave_up: u64,
    pub(crate) in_flight: Vec<InFlight>,
    pub(crate) timers: Timers,
    /// How long an attempt stays alone without an answer, in true time.
    pub(crate) resend: u64,
    /// How long an answer is of use, in true time.
    pub(crate) useful: u64,
    /// Counts restarts. Events of an earlier life are dropped.
    pub(crate) life: u32,
    pub(crate) paused_until: u64,
    /// Until when the machine is suspended, and its timers with it.
    pub(crate) suspended_until: u64,
    pub(crate) requests_cut_until: u64,
    pub(crate) responses_cut_until: u64,
    /// Until when it lacks the permission to write.
    pub(crate) writes_denied_until: u64,
    /// Until when it lacks every permission.
    pub(crate) denied_until: u64,
    /// By how much the clock of its operating system has gone back, until the keeper notices.
    pub(crate) set_back: Option<Duration>,
    pub(crate) requests: u64,
    /// How many callers it has had besides the standing one.
    pub(crate) calls: u64,
    /// How many requests it had sent when the effects of the last faults were over.
    pub(crate) unsettled_requests: u64,
    /// What the SDK may still spend on retries.
    pub(crate) retry_tokens: u32,
    /// How many terms it has led.
    pub(crate) terms: u64,
    pub(crate) last_term: Option<LastTerm>,
}

/// The clock may go back by as much between two readings of the keeper before `is_valid()` notices.
const SMALL_STEP: Duration = Duration::from_millis(300);

impl Node {
    pub(crate) fn new(clock: LocalClock, timing: Timing, at_tolerance: bool) -> Self {
        let mut node = Self {
            clock,
            timing,
            resend: 0,
            useful: 0,
            at_tolerance,
            memory: Memory::default(),
            start: Start::Over,
            crash_file: CrashFile::default(),
            is_unfit: false,
            callers: Vec::new(),
            leasing: None,
            passed_on: None,
            gave_up: 0,
            in_flight: Vec::new(),
            timers: Timers::NONE,
            life: 0,
            paused_until: 0,
            suspended_until: 0,
            requests_cut_until: 0,
            writes_denied_until: 0,
            denied_until: 0,
            set_back: None,
            responses_cut_until: 0,
            requests: 0,
            calls: 0,
            unsettled_requests: 0,
            retry_tokens: RETRY_TOKENS,
            terms: 0,
            last_term: None,
        };
        node.set_timing(timing);
        node
    }

    pub(crate) fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
        self.resend = self.clock.span(timing.attempt_timeout());
        self.useful = self.clock.span(timing.validity());
    }

    /// Suspends the machine, and its timers with it.
    pub(crate) fn suspend(&mut self, now: u64, until: u64) {
        // Where two suspends overlap, the second one adds only the rest.
        let from = now.max(self.suspended_until);
        let length = until.saturating_sub(from);
        self.timers.wake = self.timers.wake.saturating_add(length);
        self.in_flight.iter_mut().for_each(|flight| flight.postpone(length));
        self.suspended_until = until.max(self.suspended_until);
    }

    /// When its next timer fires, or when it runs again.
    pub(crate) fn due(&self) -> u64 {
        let in_flight = self.in_flight.iter().map(InFlight::next);
        in_flight.fold(self.timers.next(), u64::min).max(self.paused_until)
    }

    /// The operation with a timer that has fired.
    pub(crate) fn overdue(&mut self, now: u64) -> Option<&mut InFlight> {
        self.in_flight.iter_mut().find(|flight| flight.next() <= now)
    }

    /// Drops the requests whose answers the holder does not need any more.
    pub(crate) fn forget_settled(&mut self) {
        let Some(leasing) = &self.leasing else { return };
        self.in_flight.retain(|flight| match &flight.request {
            Request::Write(write) => leasing.holder.awaits(&write.version),
            Request::Read(_) | Request::Probe => flight.caller.is_some() || leasing.holder.awaits_read(),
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

    pub(crate) fn held(&self) -> Option<&Held> {
        self.leasing().and_then(|leasing| leasing.held.as_ref())
    }

    /// Whether its clock stopped or was set back during the present acquisition.
    pub(crate) fn clock_stopped(&self) -> bool {
        self.leasing().is_some_and(|leasing| leasing.stopped.is_some())
    }

    /// Whether `is_valid()` would return `true` at this true time, were the process running or not.
    pub(crate) fn is_valid(&self, time: u64) -> bool {
        let Some(held) = self.held() else { return false };
        if on(Mutant::ValidUntilTimerFires) {
            return held.cancelled.is_none();
        }
        // R9: `is_valid()` notices that the clock went back, unless the step was small.
        let unnoticed = self.set_back.unwrap_or_default();
        let shown = self.clock.local(time).before(unnoticed);
        unnoticed <= SMALL_STEP && held.valid_until.is_some_and(|until| shown < until)
    }

    /// No other acquisition may be applied before this moment of the node's clock: the end of what work may still use
    /// after a forced end, and the guard. Where clocks are further off than promised, only validity and the guard are
    /// protected.
    pub(crate) fn untouchable_until(&self) -> Option<Moment> {
        let leasing = self.leasing()?;
        // Without work there is nothing to protect.
        let held = leasing.held.as_ref().filter(|held| held.working && leasing.stopped.is_none())?;
        let until = if self.at_tolerance { held.valid_until? } else { leasing.holder.hard_deadline()? };
        Some(until.after(self.timing.guard()).before(ROUNDING))
    }
}

/// Conversions between clocks round, each by less than a nanosecond.
const ROUNDING: Duration = Duration::from_micros(1);
