//! The policy of one term: when it ends, how long its work may drain, and when the lease is released (R7).
//!
//! [`Holder`] knows the lease: its writes, its deadline, and whether it is lost. [`Term`] decides what follows from
//! that for the work. After every input the driver calls [`Term::step`] and does what it returns, until that is
//! [`TermStep::Wait`]. The driver decides nothing.

use std::time::Duration;

use super::end_reason::EndReason;
use super::holder::{Holder, Phase};
use super::invariant::invariant;
use super::types::{Loss, Moment};

/// How long a process that is about to be aborted has to log the reason. Less than the shortest guard time, which is
/// what is left after the hard deadline.
const ABORT_LOG_GRACE: Duration = Duration::from_millis(100);

/// Requested heartbeats that only carry data are at least a quarter of a heartbeat apart, since each costs a write.
/// Where heartbeats are rare, or on demand, they are at least a quarter of this time apart.
const MAX_DATA_PERIOD: Duration = Duration::from_secs(4);

/// Work must be found unresponsive twice, this far apart: after a pause of the whole process it has had no chance to
/// feed its watchdog.
const CONFIRM_UNRESPONSIVE: Duration = Duration::from_secs(1);

/// When an end is due that nothing has to be told of first.
const AT_ONCE: Moment = Moment::from_nanos(0);

/// What happens when work is still there at the end of its drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum OnDrainTimeout {
    /// No release: the lease expires by itself.
    LetExpire,
    /// The process is aborted.
    Abort,
}

/// The settings of a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct TermPolicy {
    /// The period of followers that poll.
    pub(crate) poll_interval: Duration,
    /// How long a planned end may be put off until followers have read its announcement.
    pub(crate) notice: Duration,
    /// How long the release waits for work after a voluntary end: the drain timeout and the guard time.
    pub(crate) drain: Duration,
    pub(crate) on_drain_timeout: OnDrainTimeout,
    /// One missed heartbeat ends the term.
    pub(crate) end_at_first_miss: bool,
    pub(crate) max_term: Option<Duration>,
    /// How long the watchdog may go without being fed.
    pub(crate) watchdog_timeout: Option<Duration>,
}

/// The state of the work, read after the last [`TermStep`] was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Work {
    /// A leadership, a view of it or a guard exists.
    pub(crate) in_progress: bool,
    /// A user still has a handle of the lock, and may act on it before noticing its end. (Leaderships count as work
    /// instead.)
    pub(crate) handle_exists: bool,
    /// The user of that handle was told that the lock lasts until then, and may be in a step that relies on it.
    pub(crate) ensured_until: Option<Moment>,
    /// Work was told to stop because heartbeats are missing, and none has succeeded since.
    pub(crate) ran_short: bool,
    /// When the watchdog was fed last; `None` while nothing has to feed it.
    pub(crate) watchdog_fed: Option<Moment>,
}

impl Work {
    /// No work, no handle and no watchdog.
    #[allow(dead_code, reason = "the simulator starts from it")]
    pub(crate) const NONE: Self =
        Self { in_progress: false, handle_exists: false, ensured_until: None, ran_short: false, watchdog_fed: None };

    /// Why the lease ends. Work that was told to stop has not chosen to give it up.
    fn cause(self, reason: EndReason) -> EndReason {
        if self.ran_short && reason == EndReason::Resigned { EndReason::Deadline } else { reason }
    }
}

/// What the driver has to do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TermStep {
    /// Cancel the token: work must stop.
    Cancel(EndReason),
    /// End validity for good: work has ended or has used up its time (R8). What the holder sends from here on is its
    /// release.
    EndValidity,
    /// End validity, and log that the process is about to be aborted.
    LogAbort,
    Abort,
    /// Nothing until the next input, or until [`Term::wake_at`].
    Wait,
}

/// The state of one term, from the moment at which its lease is handed out.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Term {
    policy: TermPolicy,
    since: Moment,
    /// An end that was asked for: when it is due, and why.
    leaving: Option<(Moment, EndReason)>,
    /// Set by a voluntary end: until when work may drain.
    drain_until: Option<Moment>,
    /// The release waits until then for a step that relies on the lock.
    promised: Option<Moment>,
    /// The forced end has been acted on.
    lost: bool,
    aborting: bool,
    /// The feeding of the watchdog that was found too old, and when that was found.
    unresponsive: Option<(Moment, Moment)>,
    /// A heartbeat off the schedule was requested and has not been sent yet.
    heartbeat_requested: bool,
    /// No heartbeat that only carries data is sent before.
    data_from: Moment,
}

impl Term {
    pub(crate) fn new(policy: TermPolicy, since: Moment) -> Self {
        Self {
            policy,
            since,
            leaving: None,
            drain_until: None,
            promised: None,
            lost: false,
            aborting: false,
            unresponsive: None,
            heartbeat_requested: false,
            data_from: Moment::default(),
        }
    }

    /// Whether an end was asked for or has begun: another request for one changes nothing.
    pub(crate) fn is_ending(&self) -> bool {
        self.leaving.is_some() || self.drain_until.is_some() || self.lost
    }

    /// Whether the token is cancelled and work has not ended yet.
    pub(crate) fn is_draining(holder: &Holder) -> bool {
        matches!(holder.phase(), Phase::Draining | Phase::Lost(_))
    }

    /// Ends the term voluntarily. A planned end is announced first while work goes on, so that followers are ready when
    /// the record is released. Any other end is due at once, also after an announcement.
    ///
    /// R8: a lease that is past its deadline at `asked_at` is lost, and can't be given up. For a planned end, `asked_at` is
    /// the present. For any other end it is when the user has asked, which the driver may learn only after a pause.
    pub(crate) fn leave(&mut self, reason: EndReason, holder: &mut Holder, asked_at: Moment) {
        holder.expire(asked_at);
        if holder.phase() != Phase::Holding {
            return;
        }

        let most = if reason.is_planned() { self.policy.notice } else { Duration::ZERO };
        self.leaving = match self.leaving {
            Some(leaving) if reason.is_planned() => Some(leaving),
            // The holder has given the lease up meanwhile, so there is no reason to wait. The first reason stands.
            // A failure is reported even then, since an operator has to see it.
            Some((_, first)) => Some((AT_ONCE, if reason == EndReason::WorkFailed { reason } else { first })),
            None => {
                let announced = holder.announce(asked_at, self.policy.poll_interval, most);
                self.heartbeat_requested |= announced.is_some();
                Some((announced.unwrap_or(AT_ONCE), reason))
            }
        };
    }

    /// A heartbeat is wanted now. It is sent as soon as another write may be in flight.
    pub(crate) fn request_heartbeat(&mut self) {
        self.heartbeat_requested = true;
    }

    /// The process was paused, or the clock went back. Work could not feed its watchdog meanwhile, so it gets its whole
    /// time for a confirmation.
    pub(crate) fn clock_jumped(&mut self) {
        self.unresponsive = None;
    }

    /// Whether a heartbeat that was requested now would be sent at once.
    pub(crate) fn takes_heartbeat(&self, holder: &Holder) -> bool {
        !self.heartbeat_requested && holder.can_send_write()
    }

    /// The same for one that only carries data.
    pub(crate) fn takes_data(&self, holder: &Holder, now: Moment) -> bool {
        holder.held_until().is_none() || (now >= self.data_from && self.takes_heartbeat(holder))
    }

    /// The next thing to do. Call it until it returns [`TermStep::Wait`].
    ///
    /// One call never both cancels the token and begins the release: `work` is read again in between, because work that
    /// began while the token was still open has to be waited for (I5).
    pub(crate) fn step(&mut self, holder: &mut Holder, work: Work, now: Moment) -> TermStep {
        let before = holder.phase();
        let act = self.next_act(holder, work, now);
        self.check(before, holder, work, act, now);
        act
    }

    /// What is true after each step. `before` is the phase of the holder before it.
    fn check(&self, before: Phase, holder: &Holder, work: Work, act: TermStep, now: Moment) {
        let was_handed_out = matches!(before, Phase::Holding | Phase::Draining | Phase::Lost(_));
        if was_handed_out && holder.phase() == Phase::Releasing {
            invariant!(!work.in_progress, "I5: nothing is released while work runs");
            invariant!(
                before != Phase::Holding,
                "I5: work is told to stop in an earlier step than that of the release"
            );
            invariant!(act == TermStep::EndValidity, "R8: validity ends when the release begins");
        }
        if act == TermStep::Wait {
            invariant!(holder.held_until().is_none_or(|until| now < until), "R8: no lease is held past its deadline");
            invariant!(self.lost || !matches!(holder.phase(), Phase::Lost(_)), "R7: work is told of a loss at once");
        }
        if act == TermStep::Wait && Self::is_draining(holder) {
            invariant!(self.drain_ends(holder).is_some_and(|until| now < until), "R7: a drain has an end");
        }
        invariant!(!self.aborting || self.policy.on_drain_timeout == OnDrainTimeout::Abort, "an abort was asked for");
    }

    fn next_act(&mut self, holder: &mut Holder, work: Work, now: Moment) -> TermStep {
        // The driver may have been woken by the deadline itself: it is acted on before anything is awaited.
        holder.expire(now);
        let act = match holder.phase() {
            Phase::Holding => self.check_holding(holder, work, now),
            Phase::Lost(loss) if !self.lost => {
                // The user has given the lease up in time, and the process was paused before this step. That reason stands.
                if let Some((AT_ONCE, reason)) = self.leaving.take()
                    && !work.cause(reason).is_forced()
                {
                    return TermStep::Cancel(reason);
                }
                self.lost = true;
                TermStep::Cancel(loss.into())
            }
            Phase::Draining | Phase::Lost(_) => self.check_drain(holder, work, now),
            Phase::Claiming | Phase::Refused | Phase::Releasing | Phase::Ended(_) => TermStep::Wait,
        };
        if act == TermStep::Wait && self.heartbeat_requested && holder.can_send_write() {
            self.heartbeat_requested = false;
            self.data_from = now.after(holder.timing().heartbeat.min(MAX_DATA_PERIOD) / 4);
            holder.renew_now(now);
        }
        act
    }

    fn check_holding(&mut self, holder: &mut Holder, work: Work, now: Moment) -> TermStep {
        let missed = holder.misses() > 0;
        if missed && self.policy.end_at_first_miss {
            return self.resign(EndReason::FirstMiss, holder, now);
        }
        let asked = match holder.step_down_request() {
            None => None,
            Some(request) if request.at_once => Some(EndReason::Resigned),
            Some(_) if holder.is_asked_by_pause() => Some(EndReason::Paused),
            Some(_) => Some(EndReason::HandedOff),
        };
        if self.leaving.is_none()
            && let Some(reason) = asked.or_else(|| self.check_limits(work.watchdog_fed, now))
        {
            self.leave(reason, holder, now);
        }
        match self.leaving {
            // Announced for then; sooner where no heartbeat succeeds that could announce it.
            Some((at, reason)) if now >= at || missed => self.resign(work.cause(reason), holder, now),
            Some(_) | None => TermStep::Wait,
        }
    }

    /// R7, voluntary: the token is cancelled now, renewals go on, and work gets its time.
    fn resign(&mut self, reason: EndReason, holder: &mut Holder, now: Moment) -> TermStep {
        self.leaving = None;
        self.drain_until = Some(now.after(self.policy.drain));
        holder.resign();
        TermStep::Cancel(reason)
    }

    fn check_drain(&mut self, holder: &mut Holder, work: Work, now: Moment) -> TermStep {
        // I5: an expired lock may be in use while its user still has a handle. The user has until the hard deadline to
        // notice, and is not overtaken by a release.
        let expired = matches!(holder.phase(), Phase::Lost(Loss::Deadline | Loss::ClockWentBack));
        let in_use = work.in_progress || (expired && work.handle_exists);
        // I5: a lock may be ended without its handle, by a shutdown or by its key. An idle handle delays nothing.
        let is_promised = |until: &Moment| work.handle_exists && holder.phase() == Phase::Draining && now < *until;
        self.promised = work.ensured_until.filter(is_promised);
        if !in_use && self.promised.is_none() {
            holder.work_ended(now);
            return TermStep::EndValidity;
        }
        if self.drain_ends(holder).is_none_or(|until| now < until) {
            return TermStep::Wait;
        }
        match self.policy.on_drain_timeout {
            OnDrainTimeout::LetExpire => {
                holder.abandon();
                TermStep::EndValidity
            }
            OnDrainTimeout::Abort if self.aborting => TermStep::Abort,
            OnDrainTimeout::Abort => {
                self.aborting = true;
                self.drain_until = Some(now.after(ABORT_LOG_GRACE));
                TermStep::LogAbort
            }
        }
    }

    /// Until when work may go on after its token was cancelled. A loss during a drain gives it no more time, and a clock
    /// that went back leaves it none.
    fn drain_ends(&self, holder: &Holder) -> Option<Moment> {
        let hard_deadline = holder.hard_deadline().filter(|_| matches!(holder.phase(), Phase::Lost(_)));
        match self.drain_until {
            until if self.aborting => until,
            until => until.into_iter().chain(hard_deadline).min(),
        }
    }

    /// Whether the term has reached its maximum length, or its work is unresponsive.
    fn check_limits(&mut self, fed: Option<Moment>, now: Moment) -> Option<EndReason> {
        if self.policy.max_term.is_some_and(|most| now >= self.since.after(most)) {
            return Some(EndReason::MaxTerm);
        }
        let timeout = self.policy.watchdog_timeout?;
        let Some(fed) = fed.filter(|fed| now >= fed.after(timeout)) else {
            self.unresponsive = None;
            return None;
        };
        match self.unresponsive {
            Some((seen, since)) if seen == fed => {
                (now >= since.after(CONFIRM_UNRESPONSIVE)).then_some(EndReason::Unresponsive)
            }
            Some(_) | None => {
                self.unresponsive = Some((fed, now));
                None
            }
        }
    }

    /// When [`step`](Self::step) must be called next if nothing else happens.
    pub(crate) fn wake_at(&self, holder: &Holder, fed: Option<Moment>, now: Moment) -> Option<Moment> {
        let data = Some(self.data_from).filter(|from| *from > now);
        let next = match holder.phase() {
            Phase::Holding if self.leaving.is_none() => self.limits_due(fed, now),
            Phase::Holding => self.leaving.map(|(at, _)| at),
            Phase::Draining | Phase::Lost(_) => self.drain_ends(holder).into_iter().chain(self.promised).min(),
            Phase::Claiming | Phase::Refused | Phase::Releasing | Phase::Ended(_) => None,
        };
        next.into_iter().chain(data).min()
    }

    fn limits_due(&self, fed: Option<Moment>, now: Moment) -> Option<Moment> {
        let max_term = self.policy.max_term.map(|most| self.since.after(most));
        let watchdog = self.policy.watchdog_timeout.map(|timeout| match (self.unresponsive, fed) {
            (Some((seen, since)), Some(fed)) if seen == fed => since.after(CONFIRM_UNRESPONSIVE),
            // The driver is not woken when the watchdog is fed, so it checks again after a quarter of the time for a
            // confirmation.
            (_, fed) => fed.unwrap_or(now).after(timeout).max(now.after(CONFIRM_UNRESPONSIVE / 4)),
        });
        max_term.into_iter().chain(watchdog).min()
    }
}
