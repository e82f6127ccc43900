//! The policy of one term: when it ends, how long its work may drain, and when the lease is released (R7).
//!
//! [`Holder`] knows the lease: its writes, its deadline, and whether it is lost. [`Term`] decides what follows from
//! that for the work. After every input the driver calls [`Term::step`] and does what it returns, until that is
//! [`TermStep::Wait`].

use std::time::Duration;

use super::end_reason::EndReason;
use super::holder::{Holder, Phase};
use super::invariant::invariant;
use super::types::{Loss, Moment};

/// How long a process that is about to be aborted has to log the reason. This is less than the shortest guard time,
/// because another process may lead one guard time after the hard deadline.
const ABORT_LOG_GRACE: Duration = Duration::from_millis(100);

/// Extra heartbeats that only store a lock's data are at least a quarter of the heartbeat period apart, because each
/// costs a write. For that purpose, a longer heartbeat period counts as this long.
const MAX_DATA_PERIOD: Duration = Duration::from_secs(4);

/// Work must be found unresponsive twice, this far apart, before the term ends. The first time may follow a pause of
/// the whole process, in which the work had no chance to feed its watchdog.
const CONFIRM_UNRESPONSIVE: Duration = Duration::from_secs(1);

/// R7: the longest *overtime*, which is the time after a drain in which a lease is renewed for a blocking thread. A
/// thread that hangs delays the failover by this time.
pub(crate) const OVERTIME: Duration = Duration::from_secs(60);

/// What happens when work is still running at the end of its drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum OnDrainTimeout {
    /// No release is sent, so the lease expires.
    LetExpire,
    /// The process is aborted.
    Abort,
}

/// The settings of a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct TermPolicy {
    /// The time between two reads of a follower that polls.
    pub(crate) poll_interval: Duration,
    /// How long a planned end may be postponed so that followers can read its announcement.
    pub(crate) notice: Duration,
    /// How long the release waits for work after a voluntary end: the drain timeout plus the guard time.
    pub(crate) drain: Duration,
    pub(crate) on_drain_timeout: OnDrainTimeout,
    /// How long after the drain the lease is renewed for a blocking thread.
    pub(crate) overtime: Duration,
    /// Whether one missed heartbeat ends the term.
    pub(crate) end_at_first_miss: bool,
    pub(crate) max_term: Option<Duration>,
    /// How long the watchdog may go without being fed.
    pub(crate) watchdog_timeout: Option<Duration>,
}

/// The state of the work. The driver reads it anew after executing each [`TermStep`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Work {
    /// Whether a leadership, a view of it or a guard exists.
    pub(crate) in_progress: bool,
    /// Whether a thread runs a closure of `guard_blocking`, or a poll of the work. Unlike a stored view, that proves that
    /// work goes on.
    pub(crate) has_blocking_thread: bool,
    /// Whether one of those threads is of `guard_blocking`. The watchdog says nothing about such a thread.
    pub(crate) has_guarded_thread: bool,
    /// Whether user code still has a handle of the lock, and so may act before it notices the end of the lease. A
    /// leadership counts as `in_progress` instead.
    pub(crate) handle_exists: bool,
    /// Until when `ensure` or `extend` has promised the lock to the user of that handle, whose code may rely on it.
    pub(crate) ensured_until: Option<Moment>,
    /// Whether the work was told to stop because heartbeats are missing, and no heartbeat has succeeded since.
    pub(crate) ran_short: bool,
    /// When the watchdog was last fed. `None` while nothing has to feed it.
    pub(crate) watchdog_fed: Option<Moment>,
}

impl Work {
    /// No work, no handle and no watchdog.
    #[allow(dead_code, reason = "the simulator starts from it")]
    pub(crate) const NONE: Self = Self {
        in_progress: false,
        has_blocking_thread: false,
        has_guarded_thread: false,
        handle_exists: false,
        ensured_until: None,
        ran_short: false,
        watchdog_fed: None,
    };

    /// The reason to report for an end that was `requested`. If the work resigns because it was told that heartbeats
    /// are missing, the real cause is the deadline.
    fn end_reason(self, requested: EndReason) -> EndReason {
        if self.ran_short && requested == EndReason::Resigned { EndReason::Deadline } else { requested }
    }
}

/// What the driver has to do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TermStep {
    /// Fire the cancellation token, because the work must stop.
    Cancel(EndReason),
    /// Make the lease invalid for good, because the work has ended or has used up its time (R8). From now on the holder
    /// sends nothing but its release.
    EndValidity,
    /// Make the lease invalid for good, and report it as not released, because the work has used up its time. But keep
    /// driving the term and its holder, which renews the lease for a blocking thread (R7).
    BeginOvertime,
    /// Make the lease invalid, and log that the process is about to be aborted.
    LogAbort,
    Abort,
    /// Step again after the next input, or at [`Term::wake_at`].
    Wait,
}

/// A voluntary end that was requested and has not begun yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RequestedEnd {
    time: EndTime,
    reason: EndReason,
}

/// When a requested end begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum EndTime {
    Now,
    /// At the moment that heartbeats announce to followers. The work continues until then.
    Announced(Moment),
}

impl EndTime {
    /// The moment at which the end is due. For `Now` that is the clock's origin, which has always passed.
    fn due_at(self) -> Moment {
        match self {
            Self::Now => Moment::default(),
            Self::Announced(at) => at,
        }
    }
}

/// The term's own limit on a drain. After a forced end, the holder's hard deadline is a limit too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum DrainLimit {
    /// No voluntary end has begun, and no abort is due.
    Unset,
    /// A voluntary end has begun, and the work may drain until this moment.
    Timeout(Moment),
    /// Like `Timeout`, but a blocking thread that still runs at this moment gets overtime.
    TimeoutBeforeOvertime(Moment),
    /// The drain has timed out. The lease is invalid, but is renewed for a blocking thread until this moment.
    Overtime(Moment),
    /// The drain has timed out, and the process is aborted at this moment.
    Abort(Moment),
}

/// A watchdog timeout that was noticed once, and ends the term if a second check confirms it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct WatchdogTimeout {
    /// When the watchdog had last been fed.
    fed: Moment,
    noticed_at: Moment,
}

/// The state of one term, from the moment at which its lease is handed out.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Term {
    policy: TermPolicy,
    began: Moment,
    requested_end: Option<RequestedEnd>,
    drain_limit: DrainLimit,
    /// Until when the release waits because user code relies on [`Work::ensured_until`].
    promised_until: Option<Moment>,
    /// Whether a step has told the driver that the lease is lost.
    has_reported_loss: bool,
    unconfirmed_timeout: Option<WatchdogTimeout>,
    /// Whether an extra heartbeat was requested, and the holder has not been told yet.
    is_heartbeat_requested: bool,
    /// The earliest moment for the next extra heartbeat that only stores a lock's data.
    next_data_heartbeat: Moment,
}

impl Term {
    pub(crate) fn new(policy: TermPolicy, began: Moment) -> Self {
        Self {
            policy,
            began,
            requested_end: None,
            drain_limit: DrainLimit::Unset,
            promised_until: None,
            has_reported_loss: false,
            unconfirmed_timeout: None,
            is_heartbeat_requested: false,
            next_data_heartbeat: Moment::default(),
        }
    }

    /// Whether an end was requested or has begun.
    pub(crate) fn is_ending(&self) -> bool {
        self.requested_end.is_some() || self.drain_limit != DrainLimit::Unset || self.has_reported_loss
    }

    /// Whether a step has returned [`TermStep::BeginOvertime`].
    pub(crate) fn has_begun_overtime(&self) -> bool {
        matches!(self.drain_limit, DrainLimit::Overtime(_))
    }

    /// Whether the work must stop and has not ended yet.
    pub(crate) fn is_draining(holder: &Holder) -> bool {
        matches!(holder.phase(), Phase::Draining | Phase::Lost(_))
    }

    /// Requests a voluntary end. A planned end is first announced while the work continues, so that followers are ready
    /// when the record is released. Any other end is due at once, even after an announcement.
    ///
    /// R8: a lease that is past its deadline at `asked_at` is lost, and can't be given up. For a planned end,
    /// `asked_at` is the present. For any other end it is when the user asked, which the driver may learn only after a
    /// pause.
    pub(crate) fn leave(&mut self, reason: EndReason, holder: &mut Holder, asked_at: Moment) {
        holder.expire(asked_at);
        if holder.phase() != Phase::Holding {
            return;
        }

        match self.requested_end {
            None => {
                let time = self.announce_end(reason, holder, asked_at);
                self.requested_end = Some(RequestedEnd { time, reason });
            }
            Some(_) if reason.is_planned() => {}
            // The user has given the lease up, so there is no reason to wait for the announced moment. The first reason
            // stands, unless the work has failed, which an operator has to see.
            Some(first) => {
                let reason = if reason == EndReason::WorkFailed { reason } else { first.reason };
                self.requested_end = Some(RequestedEnd { time: EndTime::Now, reason });
            }
        }
    }

    /// Announces the end if it is a planned one and followers can be reached. Returns when the end begins.
    fn announce_end(&mut self, reason: EndReason, holder: &mut Holder, now: Moment) -> EndTime {
        let max_notice = if reason.is_planned() { self.policy.notice } else { Duration::ZERO };
        let Some(end) = holder.announce(now, self.policy.poll_interval, max_notice) else { return EndTime::Now };

        self.request_heartbeat();
        EndTime::Announced(end)
    }

    /// Requests an extra heartbeat, which is sent as soon as the holder may have another write in flight.
    pub(crate) fn request_heartbeat(&mut self) {
        self.is_heartbeat_requested = true;
    }

    /// Reports that the process was paused, or that the clock went back. The work could not feed its watchdog
    /// meanwhile, so the confirmation of a watchdog timeout starts again.
    pub(crate) fn clock_jumped(&mut self) {
        self.unconfirmed_timeout = None;
    }

    /// Whether a heartbeat that was requested now would be sent at once.
    pub(crate) fn takes_heartbeat(&self, holder: &Holder) -> bool {
        !self.is_heartbeat_requested && holder.can_send_write()
    }

    /// Whether the driver can handle a request to store a lock's data now: either the heartbeat with that data would be
    /// sent at once, or the lease has ended, so that the request need not wait.
    pub(crate) fn takes_data(&self, holder: &Holder, now: Moment) -> bool {
        holder.held_until().is_none() || (now >= self.next_data_heartbeat && self.takes_heartbeat(holder))
    }

    /// Returns what the driver must do next. Call this until it returns [`TermStep::Wait`].
    ///
    /// One step never both fires the cancellation token and begins the release. The driver reads `work` again in
    /// between, because the release must also wait for work that began just before the cancellation (I5).
    pub(crate) fn step(&mut self, holder: &mut Holder, work: Work, now: Moment) -> TermStep {
        let before = holder.phase();
        // The deadline itself may have woken the driver, which must act on it before waiting for anything else.
        holder.expire(now);

        let step = match holder.phase() {
            Phase::Holding => self.step_holding(holder, work, now),
            Phase::Lost(loss) if !self.has_reported_loss => self.step_after_loss(loss, work),
            Phase::Draining | Phase::Lost(_) => self.step_draining(holder, work, now),
            Phase::Claiming | Phase::Refused | Phase::Releasing | Phase::Ended(_) => TermStep::Wait,
        };

        if step == TermStep::Wait && self.is_heartbeat_requested && holder.can_send_write() {
            self.is_heartbeat_requested = false;
            self.next_data_heartbeat = now.after(holder.timing().heartbeat.min(MAX_DATA_PERIOD) / 4);
            holder.renew_now(now);
        }

        self.check_invariants(before, holder, work, step, now);
        step
    }

    /// Begins a voluntary end if one is due.
    fn step_holding(&mut self, holder: &mut Holder, work: Work, now: Moment) -> TermStep {
        let has_missed = holder.misses() > 0;
        if has_missed && self.policy.end_at_first_miss {
            return self.resign(EndReason::FirstMiss, holder, now);
        }

        if self.requested_end.is_none() {
            let reason = match Self::step_down_reason(holder) {
                Some(reason) => Some(reason),
                None => self.check_limits(work.watchdog_fed, now),
            };
            if let Some(reason) = reason {
                self.leave(reason, holder, now);
            }
        }

        // After a miss, an announced end begins at once, because the announcement may not reach the followers.
        match self.requested_end {
            Some(end) if now >= end.time.due_at() || has_missed => {
                self.resign(work.end_reason(end.reason), holder, now)
            }
            Some(_) | None => TermStep::Wait,
        }
    }

    /// The end reason that follows from an operator's request to step down, if there is such a request.
    fn step_down_reason(holder: &Holder) -> Option<EndReason> {
        let request = holder.step_down_request()?;
        if request.at_once {
            Some(EndReason::Resigned)
        } else if holder.is_asked_by_pause() {
            Some(EndReason::Paused)
        } else {
            Some(EndReason::HandedOff)
        }
    }

    /// R7: begins a voluntary end. The cancellation token fires now, and renewals continue while the work drains.
    fn resign(&mut self, reason: EndReason, holder: &mut Holder, now: Moment) -> TermStep {
        self.requested_end = None;
        let timeout = now.after(self.policy.drain);
        self.drain_limit = if self.allows_overtime(reason) {
            DrainLimit::TimeoutBeforeOvertime(timeout)
        } else {
            DrainLimit::Timeout(timeout)
        };

        holder.resign();
        TermStep::Cancel(reason)
    }

    /// A loss gets no overtime. Nor does work whose user has chosen a fast failover, by a watchdog or by an abort.
    fn allows_overtime(&self, reason: EndReason) -> bool {
        let may_abort = self.policy.on_drain_timeout == OnDrainTimeout::Abort;
        !reason.is_forced() && reason != EndReason::Unresponsive && !may_abort
    }

    /// Tells the work to stop, because the lease is lost.
    fn step_after_loss(&mut self, loss: Loss, work: Work) -> TermStep {
        // R8: if the user gave the lease up in time, and the process was paused before this step, the user's reason
        // stands. The next step then reports the loss.
        let requested_end = self.requested_end.take();
        if let Some(RequestedEnd { time: EndTime::Now, reason }) = requested_end
            && !work.end_reason(reason).is_forced()
        {
            return TermStep::Cancel(reason);
        }

        self.has_reported_loss = true;
        TermStep::Cancel(loss.into())
    }

    /// Begins the release once the work has ended, or gives up on the work when its time is over.
    fn step_draining(&mut self, holder: &mut Holder, work: Work, now: Moment) -> TermStep {
        // I5: user code that still has the handle of an expired lock may not have noticed the expiry. It has until the
        // hard deadline to notice, and a release must not shorten that time.
        let has_expired = matches!(holder.phase(), Phase::Lost(Loss::Deadline | Loss::ClockWentBack));
        let is_in_use = work.in_progress || (has_expired && work.handle_exists);

        // I5: a shutdown or a release by key can end a lock while user code has its handle. The release then waits only
        // for the time that was promised to that code, so an idle handle delays nothing.
        let is_ended_beside_handle = work.handle_exists && holder.phase() == Phase::Draining;
        self.promised_until = match work.ensured_until {
            Some(until) if is_ended_beside_handle && now < until => Some(until),
            Some(_) | None => None,
        };

        if !is_in_use && self.promised_until.is_none() {
            holder.work_ended(now);
            return TermStep::EndValidity;
        }
        if self.has_begun_overtime() && !self.deserves_overtime(work, now) {
            holder.abandon();
            return TermStep::EndValidity;
        }
        if self.drain_ends(holder).is_none_or(|until| now < until) {
            return TermStep::Wait;
        }

        // R7: a rival would work beside the thread if the lease expired now.
        if let DrainLimit::TimeoutBeforeOvertime(timeout) = self.drain_limit
            && holder.phase() == Phase::Draining
            && work.has_blocking_thread
        {
            self.drain_limit = DrainLimit::Overtime(timeout.after(self.policy.overtime));
            return TermStep::BeginOvertime;
        }

        match self.policy.on_drain_timeout {
            OnDrainTimeout::LetExpire => {
                holder.abandon();
                TermStep::EndValidity
            }
            OnDrainTimeout::Abort if self.is_aborting() => TermStep::Abort,
            OnDrainTimeout::Abort => {
                self.drain_limit = DrainLimit::Abort(now.after(ABORT_LOG_GRACE));
                TermStep::LogAbort
            }
        }
    }

    /// What outlasts the threads may be a view that is only stored, so the lease is not renewed for it. Nor is it for a
    /// poll that has made the watchdog time out, because its user has chosen a fast failover.
    fn deserves_overtime(&mut self, work: Work, now: Moment) -> bool {
        let watchdog_fed = if work.has_guarded_thread { None } else { work.watchdog_fed };
        work.has_blocking_thread && !self.is_unresponsive(watchdog_fed, now)
    }

    fn is_aborting(&self) -> bool {
        matches!(self.drain_limit, DrainLimit::Abort(_))
    }

    /// Until when the work may continue after its cancellation token has fired. A loss during a drain can only shorten
    /// that time.
    fn drain_ends(&self, holder: &Holder) -> Option<Moment> {
        let is_lost = matches!(holder.phase(), Phase::Lost(_));
        let hard_deadline = if is_lost { holder.hard_deadline() } else { None };

        match self.drain_limit {
            DrainLimit::Unset => hard_deadline,
            DrainLimit::Timeout(until) | DrainLimit::TimeoutBeforeOvertime(until) | DrainLimit::Overtime(until) => {
                earliest(Some(until), hard_deadline)
            }
            DrainLimit::Abort(at) => Some(at),
        }
    }

    /// Returns a reason to end the term if it has reached its maximum length, or if its work is unresponsive. `fed` is
    /// when the watchdog was last fed.
    fn check_limits(&mut self, fed: Option<Moment>, now: Moment) -> Option<EndReason> {
        if self.max_term_ends().is_some_and(|end| now >= end) {
            return Some(EndReason::MaxTerm);
        }
        if self.is_unresponsive(fed, now) { Some(EndReason::Unresponsive) } else { None }
    }

    /// Checks the watchdog, and returns whether its timeout is confirmed.
    fn is_unresponsive(&mut self, fed: Option<Moment>, now: Moment) -> bool {
        let Some(timeout) = self.policy.watchdog_timeout else { return false };
        let fed = match fed {
            Some(fed) if now >= fed.after(timeout) => fed,
            Some(_) | None => {
                self.unconfirmed_timeout = None;
                return false;
            }
        };

        match self.timeout_confirmed_at(fed) {
            Some(confirmed_at) => now >= confirmed_at,
            None => {
                self.unconfirmed_timeout = Some(WatchdogTimeout { fed, noticed_at: now });
                false
            }
        }
    }

    fn max_term_ends(&self) -> Option<Moment> {
        self.policy.max_term.map(|max_term| self.began.after(max_term))
    }

    /// When the timeout of a watchdog that was last fed at `fed` counts as confirmed. `None` if no timeout has been
    /// noticed since that feeding.
    fn timeout_confirmed_at(&self, fed: Moment) -> Option<Moment> {
        match self.unconfirmed_timeout {
            Some(timeout) if timeout.fed == fed => Some(timeout.noticed_at.after(CONFIRM_UNRESPONSIVE)),
            Some(_) | None => None,
        }
    }

    /// When [`step`](Self::step) must be called next if nothing else happens. `fed` is when the watchdog was last fed.
    pub(crate) fn wake_at(&self, holder: &Holder, fed: Option<Moment>, now: Moment) -> Option<Moment> {
        let next_decision = match holder.phase() {
            Phase::Holding => match self.requested_end {
                Some(end) => Some(end.time.due_at()),
                None => earliest(self.max_term_ends(), self.next_watchdog_check(fed, now)),
            },
            Phase::Draining | Phase::Lost(_) => {
                let watchdog_check = if self.has_begun_overtime() { self.next_watchdog_check(fed, now) } else { None };
                earliest(earliest(self.drain_ends(holder), self.promised_until), watchdog_check)
            }
            Phase::Claiming | Phase::Refused | Phase::Releasing | Phase::Ended(_) => None,
        };

        if self.next_data_heartbeat > now {
            earliest(next_decision, Some(self.next_data_heartbeat))
        } else {
            next_decision
        }
    }

    fn next_watchdog_check(&self, fed: Option<Moment>, now: Moment) -> Option<Moment> {
        let timeout = self.policy.watchdog_timeout?;
        if let Some(confirmed_at) = fed.and_then(|fed| self.timeout_confirmed_at(fed)) {
            return Some(confirmed_at);
        }

        // Feeding the watchdog does not wake the driver, so the driver checks whenever the watchdog could have timed
        // out. The checks are a minimum time apart, so that a very short timeout does not keep the driver busy.
        let times_out_at = fed.unwrap_or(now).after(timeout);
        Some(times_out_at.max(now.after(CONFIRM_UNRESPONSIVE / 4)))
    }

    /// Checks what must be true after each step. `before` is the holder's phase before that step.
    fn check_invariants(&self, before: Phase, holder: &Holder, work: Work, step: TermStep, now: Moment) {
        let was_handed_out = matches!(before, Phase::Holding | Phase::Draining | Phase::Lost(_));
        if was_handed_out && holder.phase() == Phase::Releasing {
            invariant!(!work.in_progress, "I5: nothing is released while work runs");
            invariant!(
                before != Phase::Holding,
                "I5: work is told to stop in an earlier step than that of the release"
            );
            invariant!(step == TermStep::EndValidity, "R8: validity ends when the release begins");
        }

        if step == TermStep::Wait {
            let is_lost = matches!(holder.phase(), Phase::Lost(_));
            invariant!(holder.held_until().is_none_or(|until| now < until), "R8: no lease is held past its deadline");
            invariant!(self.has_reported_loss || !is_lost, "R7: work is told of a loss at once");
            if Self::is_draining(holder) {
                invariant!(self.drain_ends(holder).is_some_and(|until| now < until), "R7: a drain has an end");
            }
        }

        let may_abort = self.policy.on_drain_timeout == OnDrainTimeout::Abort;
        invariant!(may_abort || !self.is_aborting(), "an abort was asked for");
    }
}

/// The earlier of two moments, where `None` means never.
fn earliest(one: Option<Moment>, other: Option<Moment>) -> Option<Moment> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}
