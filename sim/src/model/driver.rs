//! Drives the state machines of a node as the crate does; as in the simulator.

use std::time::Duration;

use super::bounds::Start;
use super::election::Step;
use super::state::{Activity, Answer, Event, Held, InFlight, Leasing, Request, Rule, author, version};
use super::store::NAME;
use crate::protocol::{
    Absence, Act, CLAIM_TRIES, Candidate, CandidateNames, ClaimBackoff, Consistency, EndReason, EndedTerm, Holder,
    HolderTiming, Loss, Moment, Next, ObserveOutcome, OnDrainTimeout, Phase, ReadResult, ReceivedAt, ReleaseOutcome,
    Renewal, Response, SentAt, Step as Do, Term, TermPolicy, Version, Write, WriteKind,
};
use crate::record::{Instruct, holds, is_instructed, own_write};
use crate::timing::Timing;

/// There are no random delays. The order of steps covers what they could change.
const JITTER: f64 = 0.0;

fn holder_timing(timing: Timing) -> HolderTiming {
    timing.holder_timing(Renewal::Scheduled)
}

impl Step<'_> {
    /// A node receives an answer, or gives up on a request without one.
    pub(super) fn answer(&mut self, index: usize, place: usize) {
        let now = self.local(index);
        let node = self.node(index);
        let InFlight { sent, request, answer } = node.in_flight.remove(place);
        match (&mut node.activity, request, answer) {
            (Activity::Following(candidate), Request::Read(consistency), Some(Answer::Read(seen))) => {
                node.observation.observe(seen, sent, ReceivedAt(now), consistency);
                candidate.answered(&node.observation, sent, now);
            }
            (Activity::Following(candidate), ..) => candidate.failed(true, now, JITTER),
            (Activity::Leasing(leasing), Request::Write(write), Some(Answer::Write(Response::Applied))) => {
                if let Some(own) = own_write(&write, leasing.holder.token()) {
                    node.observation.observe(own, sent, ReceivedAt(now), Consistency::Strong);
                }
                leasing.holder.on_response(&write.version, &Response::Applied, now, JITTER);
            }
            (
                Activity::Leasing(leasing),
                Request::Write(write),
                Some(Answer::Write(response @ Response::Refused(_))),
            ) => {
                let Response::Refused(seen) = &response else { return };
                let outcome = node.observation.observe(seen.clone(), sent, ReceivedAt(now), Consistency::Strong);
                leasing.holder.on_response(&write.version, &response, now, JITTER);
                let seen = seen.clone();
                self.judge(index, &seen, outcome, Some(&write));
            }
            (Activity::Leasing(leasing), Request::Write(write), _) => {
                leasing.holder.on_response(&write.version, &Response::Unknown, now, JITTER);
                if leasing.holder.phase() == Phase::Claiming {
                    leasing.candidate.failed(true, now, JITTER);
                    if leasing.holder.misses() >= CLAIM_TRIES {
                        leasing.holder.work_ended(now);
                    }
                }
            }
            (Activity::Leasing(leasing), Request::Read(_), Some(Answer::Read(seen))) => {
                let outcome = node.observation.observe(seen.clone(), sent, ReceivedAt(now), Consistency::Strong);
                leasing.holder.on_read(Some(&seen), now, JITTER);
                self.judge(index, &seen, outcome, None);
            }
            (Activity::Leasing(leasing), Request::Read(_), _) => leasing.holder.on_read(None, now, JITTER),
        }
        self.forget_settled(index);
        self.step_term(index);
    }

    /// Drops requests whose answers the holder does not need any more. They may still arrive.
    fn forget_settled(&mut self, index: usize) {
        let node = self.node(index);
        let Activity::Leasing(leasing) = &node.activity else { return };
        let holder = &leasing.holder;
        let settled = |flight: &InFlight| match &flight.request {
            Request::Write(write) => !holder.awaits(&write.version),
            Request::Read(_) => !holder.awaits_read(),
        };
        let (gone, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut node.in_flight).into_iter().partition(settled);
        node.in_flight = kept;
        self.leave_in_network(gone);
    }

    /// R3 and R4, from outside: compares what an answer showed with what the holder concluded.
    fn judge(&mut self, index: usize, seen: &ReadResult, outcome: ObserveOutcome, refused: Option<&Write>) {
        let now = self.local(index);
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        let phase = leasing.holder.phase();
        if phase == Phase::Refused {
            leasing.candidate.refused(outcome, now);
        }
        let ReadResult::Record(found) = seen else { return };
        let (by, write) = author(&found.version);
        if by != leasing.acquisition || found.released {
            return;
        }
        // A write can only name versions that were sent before it.
        let refused = refused.filter(|refused| !is_instructed(refused, found));
        let back = refused.map(|refused| author(&refused.version).1.saturating_sub(write));
        if matches!(phase, Phase::Lost(Loss::TakenOver) | Phase::Refused | Phase::Ended(ReleaseOutcome::AlreadyGone)) {
            self.fail(Rule::OwnEvidence);
        } else if back.is_some_and(|back| (1..=2).contains(&back)) {
            self.fail(Rule::OwnWrites);
        } else {
            self.note(Event::Settled);
        }
    }

    /// A node does what its clock asks for.
    pub(super) fn wake(&mut self, index: usize) {
        loop {
            self.step_term(index);
            let now = self.local(index);
            let claims_left = self.claims_left();
            let node = self.node(index);
            match &mut node.activity {
                Activity::Following(_) if !node.in_flight.is_empty() => return,
                Activity::Following(candidate) => match candidate.next(&node.observation, now) {
                    Next::Wait(_) => return,
                    Next::Read(consistency) => return self.send(index, now, Request::Read(consistency)),
                    Next::Claim { .. } if !claims_left => return,
                    Next::Claim { expected, token } => self.claim(index, expected, token, now),
                },
                Activity::Leasing(leasing) => {
                    let phase = leasing.holder.phase();
                    if let Phase::Ended(_) | Phase::Refused = phase {
                        self.term_over(index);
                        continue;
                    }
                    match leasing.holder.poll(now) {
                        Do::Send => self.write(index, now),
                        Do::Read => {
                            leasing.holder.begin_read();
                            self.send(index, now, Request::Read(Consistency::Strong));
                        }
                        Do::Wait(_) | Do::Idle if leasing.holder.phase() != phase => {}
                        Do::Wait(_) | Do::Idle => return,
                    }
                }
            }
        }
    }

    fn send(&mut self, index: usize, now: Moment, request: Request) {
        self.node(index).in_flight.push(InFlight { sent: SentAt(now), request, answer: None });
    }

    fn claim(&mut self, index: usize, expected: Option<Version>, token: u64, now: Moment) {
        self.state.claims += 1;
        let acquisition = self.state.claims;
        let long = acquisition == 1 && self.model.bounds.start == Start::HeldLong;
        let timing = holder_timing(if long { self.model.long } else { self.model.timing });
        let node = self.node(index);
        let holder =
            Holder::claim(expected, token, timing, now).after_pauses(node.observation.ended_pauses()).listening();
        let Activity::Following(candidate) = &node.activity else { return };
        let candidate = candidate.clone();
        node.activity = Activity::Leasing(Box::new(Leasing { holder, acquisition, candidate, held: None, writes: 0 }));
    }

    fn write(&mut self, index: usize, now: Moment) {
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        leasing.writes += 1;
        let mut write = leasing.holder.begin(SentAt(now), version(leasing.acquisition, leasing.writes));
        // Followers poll every few milliseconds after an announced end, which makes too many states. The simulator has
        // such ends.
        write.plan.ending = None;
        let in_use = leasing.held.as_ref().is_some_and(|held| held.working || held.cancelled.is_none());
        let released_under_work = write.kind == WriteKind::Release && in_use;
        // R1: a shorter deadline is published before the write leaves.
        let held_until = leasing.holder.held_until();
        if let Some(held) = &mut leasing.held {
            held.valid_until = held_until.filter(|_| !held.is_over);
        }
        if released_under_work {
            self.fail(Rule::ReleaseUnderWork);
        }
        self.send(index, now, Request::Write(Box::new(write)));
    }

    /// An acquisition is over. One that was never handed out continues its campaign; after a term a new campaign
    /// begins.
    fn term_over(&mut self, index: usize) {
        let (now, timing) = (self.local(index), self.model.timing);
        self.leave_node_requests(index);
        self.after_end(index, now);
        let fresh = self.candidate();
        let node = self.node(index);
        let Activity::Leasing(leasing) = &node.activity else { return };
        let next = match &leasing.held {
            None => leasing.candidate.clone(),
            Some(held) => {
                let backoff = held.cancelled.map_or_else(ClaimBackoff::default, |reason| {
                    let last =
                        EndedTerm { at: now, reason, token: leasing.holder.token(), handed_off: false, failures: 0 };
                    ClaimBackoff::after_term(last, holder_timing(timing), timing.poll(), JITTER)
                });
                fresh.with_claim_backoff(backoff)
            }
        };
        node.activity = Activity::Following(next);
    }

    /// R7: a refusal or a confirmed release leaves no claim that could be applied. An abandoned lease may be released at
    /// any time.
    fn after_end(&mut self, index: usize, now: Moment) {
        let Some(Leasing { mut holder, acquisition, writes, .. }) = self.state.nodes[index].leasing().cloned() else {
            return;
        };
        let mut resumed = self.state.record.clone();
        if let Some(record) = &mut resumed {
            Instruct::Resume(record.pauses()).apply(record);
        }
        let is_orphan = |write: &Write| {
            author(&write.version).0 == acquisition
                && write.kind != WriteKind::Release
                && holds(write, resumed.as_ref())
        };
        match holder.phase() {
            Phase::Refused | Phase::Ended(ReleaseOutcome::Released | ReleaseOutcome::AlreadyGone)
                if self.state.late.iter().any(is_orphan) =>
            {
                self.fail(Rule::Orphan);
            }
            Phase::Ended(ReleaseOutcome::Expired) if self.model.bounds.faults.resigns > 0 => {
                holder.release_late(now);
                self.state.late.push(holder.begin(SentAt(now), version(acquisition, writes + 1)));
            }
            _ => {}
        }
    }

    /// The requests of a node that is gone, or whose acquisition is over, may still arrive.
    pub(super) fn leave_node_requests(&mut self, index: usize) {
        let gone = std::mem::take(&mut self.node(index).in_flight);
        self.leave_in_network(gone);
    }

    fn leave_in_network(&mut self, gone: Vec<InFlight>) {
        for flight in gone {
            let lost = flight.write().filter(|(_, open)| *open).map(|(write, _)| write.clone());
            self.state.late.extend(lost);
        }
    }

    pub(super) fn candidate(&self) -> Candidate {
        let names = CandidateNames { owner: NAME.into(), id: NAME.into() };
        Candidate::new(self.model.timing.poll(), Absence::WaitsOutLease, false).with_names(Some(names))
    }

    /// Does what the term asks for, until it asks for nothing more.
    pub(super) fn step_term(&mut self, index: usize) {
        let now = self.local(index);
        let drain = self.model.drain();
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        leasing.holder.expire(now);
        if leasing.holder.phase() == Phase::Holding && leasing.held.is_none() {
            self.hand_out(index);
        }
        loop {
            let Some(leasing) = self.node(index).leasing_mut() else { return };
            let Some(held) = &mut leasing.held else { return };
            let act = held.term.step(&mut leasing.holder, held.work(), now);
            let held_until = leasing.holder.held_until();
            let over = held.is_over || held.valid_until.is_none_or(|until| now >= until);
            if over && held_until.is_some() {
                return self.fail(Rule::Revival);
            }
            held.valid_until = held_until;
            match act {
                Act::Cancel(reason) => {
                    held.cancelled.get_or_insert(reason);
                    held.is_over |= reason.is_forced();
                    let hard = leasing.holder.hard_deadline().unwrap_or(now);
                    held.drain_until = Some(if reason.is_forced() { hard } else { now.after(drain) });
                    match reason {
                        EndReason::Deadline => self.note(Event::LostByDeadline),
                        // Only an operator can do that, and there is none here.
                        _ if reason.is_forced() => self.fail(Rule::Exclusion),
                        _ if leasing.holder.asked().is_none() => {}
                        _ if leasing.acquisition == self.state.asked => self.note(Event::SteppedDown),
                        _ => self.fail(Rule::NobodyAsked),
                    }
                }
                Act::EndValidity => {
                    held.is_over = true;
                    // What work does after its drain timeout is its user's fault.
                    held.working &= leasing.holder.phase() != Phase::Ended(ReleaseOutcome::Expired);
                }
                Act::Wait | Act::LogAbort | Act::Abort => {
                    let overdue = held.drain_until.is_some_and(|until| now >= until);
                    if overdue && held.working && Term::is_draining(&leasing.holder) {
                        self.fail(Rule::Drain);
                    }
                    return self.forget_settled(index);
                }
            }
        }
    }

    fn hand_out(&mut self, index: usize) {
        let timing = self.model.timing;
        let policy = TermPolicy {
            poll: timing.poll(),
            notice: Duration::ZERO,
            drain: self.model.drain(),
            on_drain_timeout: OnDrainTimeout::LetExpire,
            end_at_first_miss: false,
            max_term: None,
            watchdog_timeout: None,
        };
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        let token = leasing.holder.token();
        leasing.held = Some(Held {
            // Nothing counts from the beginning of the term, so that terms which begin at different times are one
            // state.
            term: Term::new(policy, Moment::default()),
            valid_until: leasing.holder.held_until(),
            is_over: false,
            cancelled: None,
            working: true,
            drain_until: None,
        });
        self.note(Event::HandedOut);
        if self.state.last_token.is_some_and(|last| token <= last) {
            self.fail(Rule::Tokens);
        }
        self.state.last_token = Some(token);
    }

    /// The user gives the lease up.
    pub(super) fn resign(&mut self, index: usize) {
        let now = self.local(index);
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        let Some(held) = &mut leasing.held else {
            leasing.holder.work_ended(now);
            return self.forget_settled(index);
        };
        held.term.leave(EndReason::Resigned, &mut leasing.holder, now);
        self.step_term(index);
    }

    /// Work has ended after its token was cancelled.
    pub(super) fn end_work(&mut self, index: usize) {
        if let Some(held) = self.node(index).leasing_mut().and_then(|leasing| leasing.held.as_mut()) {
            held.working = false;
        }
        self.step_term(index);
    }

    /// Every further write promises the usual lease, beginning with a heartbeat now.
    pub(super) fn shorten(&mut self, index: usize) {
        let timing = holder_timing(self.model.timing);
        let Some(leasing) = self.node(index).leasing_mut() else { return };
        leasing.holder.set_timing(timing);
        if let Some(held) = &mut leasing.held {
            held.term.request_heartbeat();
        }
        self.step_term(index);
    }
}
