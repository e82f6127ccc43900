//! The holder of a node: sends its requests and gives it their answers, as `lease/driver.rs` does.

use std::ops::ControlFlow;

use super::*;
use crate::client::Failed;
use crate::client::version_at;
use crate::protocol::{ClaimFailure, EndedTerm, HolderTiming, WorkFailures};

/// What a holder needs of a timing, with the margins that are broken on purpose.
pub(super) fn holder_timing(timing: Timing) -> HolderTiming {
    let mut holder = timing.holder_timing(Renewal::Scheduled);
    if on(Mutant::ValidityIsLease) {
        (holder.validity, holder.hard_limit) = (holder.lease, holder.lease);
    }
    if on(Mutant::NoDriftMargin) {
        holder.hard_limit = holder.lease.saturating_sub(timing.guard());
    }
    if on(Mutant::NoGuard) {
        holder.hard_limit += timing.guard();
    }
    if on(Mutant::BeatsTwice) {
        holder.heartbeat /= 2;
    }
    holder
}

impl World {
    /// The SDK returns the result of an operation.
    pub(super) fn answer(&mut self, index: usize, flight: u64, answer: Option<Answer>) {
        let Some(at) = self.nodes[index].in_flight.iter().position(|open| open.id == flight) else { return };
        let open = self.nodes[index].in_flight.remove(at);
        self.trace(index, || format!("receives {answer:?}"));
        if open.caller.is_some() {
            return self.caller_answered(index, &open, answer);
        }
        let (now, jitter) = (self.local(index), self.rng.f64());
        self.seal_answered(index, &open.request, answer.as_ref());
        let node = &mut self.nodes[index];
        let Some(leasing) = &mut node.leasing else { return };
        match (open.request, answer) {
            (Request::Write(write), Some(Answer::Write(Response::Applied))) => {
                let own = match write.kind {
                    WriteKind::Release if self.scenario.deletes && !write.or_absent => Some(ReadResult::Absent),
                    _ => own_write(&write, leasing.holder.fencing_token()),
                };
                if let Some(own) = own {
                    node.memory.observe(own, open.sent, now, Consistency::Strong);
                }
                leasing.holder.on_response(&write.version, &Response::Applied, now, jitter);
                leasing.stopped.take_if(|stopped| open.sent.0 > *stopped);
            }
            (Request::Write(write), Some(Answer::Write(Response::Refused(seen)))) => {
                leasing.observed = node.memory.observe(seen.clone(), open.sent, now, Consistency::Strong);
                leasing.holder.on_response(&write.version, &Response::Refused(seen.clone()), now, jitter);
                self.check_refusal(index, &write, &seen);
            }
            (Request::Read(_), Some(Answer::Read(seen))) => {
                leasing.observed = node.memory.observe(seen.clone(), open.sent, now, Consistency::Strong);
                leasing.holder.on_read(Some(&seen), now, jitter);
                self.stats.counts.settled_by_read += 1;
            }
            (request, answer) => {
                let class = match answer {
                    Some(_) => ClaimFailure::NeedsOperator,
                    None if self.writes_refused.contains(&self.now) => ClaimFailure::Throttled,
                    None => ClaimFailure::NoResponse,
                };
                // An attempt without an answer may still be applied.
                let is_rejection = class != ClaimFailure::NoResponse && open.open == 0;
                match request {
                    Request::Write(write) if is_rejection => leasing.holder.on_rejection(&write.version, now, jitter),
                    Request::Write(write) => {
                        leasing.holder.on_response(&write.version, &Response::Unknown, now, jitter)
                    }
                    Request::Read(_) | Request::Probe => leasing.holder.on_read(None, now, jitter),
                }
                self.claim_failed(index, Failed { class, is_rejection });
            }
        }
        self.nodes[index].forget_settled();
    }

    /// Lets a node do what it wants to do now, and sets its timer for what comes next.
    pub(super) fn drive(&mut self, index: usize) {
        let now = self.local(index);
        let until = loop {
            self.step_claim(index, now);
            self.step_term(index);
            let passed_on = self.step_passed_on(index, now);
            self.step_release(index, now);
            self.nodes[index].forget_settled();
            if let ControlFlow::Break(until) = self.drive_lease(index, now)
                && !self.step_caller(index, now)
            {
                break until.into_iter().chain(passed_on).min();
            }
        };
        self.check_queue(index);
        let node = &mut self.nodes[index];
        node.timers.wake = NEVER;
        if let Some(until) = node.callers.iter().filter_map(|caller| caller.due()).chain(until).min() {
            self.wake_at(index, until);
        }
    }

    /// One step of a holder. If there is no more to do now, returns until when.
    fn drive_lease(&mut self, index: usize, now: Moment) -> ControlFlow<Option<Moment>> {
        let Some(leasing) = self.nodes[index].leasing_mut() else { return ControlFlow::Break(None) };
        let (phase, misses) = (leasing.holder.phase(), leasing.holder.misses());
        match leasing.holder.step(now) {
            _ if matches!(phase, Phase::Ended(_) | Phase::Refused) => self.acquisition_over(index),
            _ if leasing.holder.misses() > misses => self.claim_failed(index, Failed::NO_ANSWER),
            Step::Send => self.write(index, now),
            Step::Read => {
                leasing.holder.begin_read();
                self.send(index, None, SentAt(now), Request::Read(Consistency::Strong));
            }
            _ if leasing.holder.phase() != phase => {}
            step @ (Step::Wait(_) | Step::Idle) => {
                let holder = if let Step::Wait(until) = step { Some(until) } else { None };
                let caller = leasing.caller.as_ref().and_then(|caller| caller.campaign.deadline());
                let held = leasing.held.as_ref();
                let term = held.and_then(|held| held.term.wake_at(&leasing.holder, None, now));
                let work = held.and_then(|held| held.work_ends.filter(|_| held.working));
                let timers = [holder, caller.filter(|end| *end > now), term, work];
                return ControlFlow::Break(timers.into_iter().flatten().min());
            }
        }
        ControlFlow::Continue(())
    }

    fn wake_at(&mut self, index: usize, moment: Moment) {
        // Timers fire a little late.
        let late = self.rng.u64(0..2_000_000);
        let node = &mut self.nodes[index];
        node.timers.wake = node.clock.true_time(moment).max(self.now).saturating_add(late);
    }

    fn write(&mut self, index: usize, now: Moment) {
        self.versions += 1;
        // Only the callers of locks look at the time in a version.
        let version = if self.scenario.locks {
            version_at(self.wall(index), self.versions)
        } else {
            Version::new(format!("v{}", self.versions))
        };
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let write = leasing.holder.begin(SentAt(now), version.clone());
        leasing.attempted.push(version.clone());
        let acquisition = leasing.acquisition;
        // Before the write leaves, as in the crate.
        let last = Version::new(format!("{version:?}-will"));
        leasing.will = leasing.holder.crash_release(last.clone()).map(Rc::new);
        self.store.register(&last, acquisition, index);
        let in_use = leasing.held.as_ref().is_some_and(|held| held.working || held.cancelled.is_none());
        if write.unless_asked && leasing.holder.step_down_request().is_some() {
            self.fail(format!("R15: node {index} sends a renewal that the request it has heard must refuse"));
        }
        self.seal_notes_version(index, &version, false);
        self.store.register(&version, acquisition, index);
        if write.kind == WriteKind::Release && in_use {
            self.fail(format!("I5: node {index} releases while its work runs"));
        }
        let is_withdrawn = write.or_absent && self.happens(self.scenario.slow);
        self.send(index, None, SentAt(now), Request::Write(Rc::new(write)));
        if let Some(Leasing { caller: Some(caller), .. }) = self.nodes[index].leasing_mut().filter(|_| is_withdrawn) {
            // The caller goes away while its claim is on the way.
            caller.campaign.withdraw();
        }
    }

    /// The user of an abandoned lease ends its work after all, and gives the lease up.
    fn release_late(&mut self, index: usize, leasing: &Leasing, now: Moment) {
        let (mut holder, version) = (leasing.holder.clone(), Version::new(format!("late{}", leasing.acquisition)));
        holder.release_late(now);
        self.store.register(&version, leasing.acquisition, index);
        let request = Request::Write(Rc::new(holder.begin(SentAt(now), version)));
        let at = self.delayed() + self.rng.u64(0..nanos(holder.timing().lease));
        let life = self.nodes[index].life;
        self.queue.push(at, Event::Arrive { node: index, life, flight: 0, answered: false, request });
    }

    /// The holder has nothing left to do. After a term, or a claim whose caller has gone, a new campaign begins.
    pub(super) fn acquisition_over(&mut self, index: usize) {
        let (now, jitter) = (self.local(index), self.rng.f64());
        let node = &mut self.nodes[index];
        let Some(mut leasing) = node.leasing.take() else { return };
        node.in_flight.retain(|flight| flight.caller.is_some());
        let (phase, timing) = (leasing.holder.phase(), node.timing);
        if let (Some(release), Phase::Ended(outcome)) = (leasing.release.take(), phase) {
            release.end(outcome, &mut node.memory.client(now, &jitter));
        }
        let mut backoff = ClaimBackoff::default();
        if let Some(held) = &leasing.held {
            let is_released = phase == Phase::Ended(ReleaseOutcome::Released);
            node.memory.set_held(None);
            if let Some(reason) = held.cancelled {
                let (token, handed_off) = (leasing.holder.fencing_token(), held.handed_off);
                let last =
                    EndedTerm { at: now, reason, fencing_token: token, handed_off, failures: WorkFailures::default() };
                backoff =
                    ClaimBackoff::after_term(last, timing.holder_timing(Renewal::Scheduled), timing.poll(), jitter);
            }
            self.stats.counts.released += u64::from(is_released);
            self.stats.counts.release_unknown += u64::from(phase == Phase::Ended(ReleaseOutcome::Unknown));
        }
        match phase {
            Phase::Refused | Phase::Ended(ReleaseOutcome::Released | ReleaseOutcome::AlreadyGone) => {
                self.given_up.push(leasing.acquisition)
            }
            Phase::Ended(ReleaseOutcome::Expired) if leasing.held.is_some() && self.happens(0.5) => {
                self.release_late(index, &leasing, now);
            }
            _ => {}
        }
        // The user of a lock tries again a little after an error.
        let pause = if leasing.held.is_none() && self.scenario.locks { timing.poll() } else { Duration::ZERO };
        self.add_standing_caller(index, backoff, pause);
        self.trace(index, || format!("acquisition {} is over: {phase:?}", leasing.acquisition));
    }
}
