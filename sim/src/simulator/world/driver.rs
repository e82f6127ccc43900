//! Drives the state machines of a node as the crate does: in the order in which `lease/{wait,claim,driver}.rs` call
//! them.

use super::*;
use crate::protocol::{EndedTerm, HolderTiming, Obstacle, Verdict};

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
        let (now, jitter) = (self.local(index), self.rng.f64());
        self.trace(index, || format!("receives {answer:?}"));
        self.seal_answered(index, &open.request, answer.as_ref());
        let node = &mut self.nodes[index];
        match &mut node.activity {
            Activity::Down => {}
            Activity::Following(candidate) => match answer {
                Some(Answer::Read(seen)) => {
                    let Request::Read(consistency) = open.request else { return };
                    self.read_answered(index, seen, open.sent, now, consistency);
                }
                Some(Answer::Write(_)) => {}
                Some(Answer::Denied) => candidate.failed(false, now, jitter),
                None => candidate.failed(true, now, jitter),
            },
            Activity::Leasing(leasing) => match (open.request, answer) {
                (Request::Write(write), Some(Answer::Write(Response::Applied))) => {
                    let own = match write.kind {
                        WriteKind::Release if self.scenario.deletes && !write.or_absent => Some(ReadResult::Absent),
                        _ => own_write(&write, leasing.holder.token()),
                    };
                    if let Some(own) = own {
                        node.observation.observe(own, open.sent, ReceivedAt(now), Consistency::Strong);
                    }
                    leasing.holder.on_response(&write.version, &Response::Applied, now, jitter);
                    leasing.stopped.take_if(|stopped| open.sent.0 > *stopped);
                }
                (Request::Write(write), Some(Answer::Write(response @ Response::Refused(_)))) => {
                    let Response::Refused(seen) = &response else { return };
                    let outcome =
                        node.observation.observe(seen.clone(), open.sent, ReceivedAt(now), Consistency::Strong);
                    leasing.holder.on_response(&write.version, &response, now, jitter);
                    let seen = seen.clone();
                    self.after_refusal(index, &write, &seen, outcome, now);
                }
                (Request::Write(write), Some(Answer::Denied)) => {
                    self.denied(index, &write, open.open > 0, now, jitter);
                }
                (Request::Write(write), _) => {
                    let misses = leasing.holder.misses();
                    leasing.holder.on_response(&write.version, &Response::Unknown, now, jitter);
                    self.missed(index, misses, now, jitter);
                }
                (Request::Read(_), Some(Answer::Read(seen))) => {
                    let outcome =
                        node.observation.observe(seen.clone(), open.sent, ReceivedAt(now), Consistency::Strong);
                    leasing.holder.on_read(Some(&seen), now, jitter);
                    if leasing.holder.phase() == Phase::Refused {
                        leasing.candidate.refused(outcome, now);
                    }
                    self.stats.counts.settled_by_read += 1;
                }
                (Request::Read(_), _) => leasing.holder.on_read(None, now, jitter),
            },
        }
        self.nodes[index].forget_settled();
    }

    /// A write was refused for want of a permission. `open`: another attempt at it may still be answered.
    fn denied(&mut self, index: usize, write: &Write, open: bool, now: Moment, jitter: f64) {
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let misses = leasing.holder.misses();
        leasing.holder.on_response(&write.version, &Response::Unknown, now, jitter);
        if leasing.holder.phase() != Phase::Claiming {
            return self.missed(index, misses, now, jitter);
        }
        leasing.candidate.claim_failed(ClaimFailure::NeedsOperator, now, jitter);
        // The claim was certainly not applied if no other attempt at it was made. Then there is nothing to release.
        if !open && leasing.attempted.len() == 1 {
            leasing.holder.abandon();
        } else {
            leasing.holder.work_ended(now);
            self.stats.counts.claims_given_up += 1;
        }
    }

    /// A follower's read was answered.
    fn read_answered(&mut self, index: usize, seen: ReadResult, sent: SentAt, now: Moment, by: Consistency) {
        let node = &mut self.nodes[index];
        let Activity::Following(candidate) = &mut node.activity else { return };
        let known = node.observation.verdict(now, Absence::WaitsOutLease);
        let was_malformed = known == Verdict::Blocked(Obstacle::Malformed);
        let outcome = node.observation.observe(seen, sent, ReceivedAt(now), by);
        let counts = &mut self.stats.counts;
        counts.stale_reads += u64::from(outcome == ObserveOutcome::Stale);
        counts.held_again += u64::from(was_malformed && node.observation.held_until().is_some());
        let current = self.store.record.as_ref();
        let is_new = outcome == ObserveOutcome::Changed
            && current.is_some_and(|record| node.observation.known_since(&record.version).is_some());
        self.stats.lag.note_all(is_new.then(|| self.now - self.written_at));
        candidate.answered(&node.observation, sent, now);
        self.note_demand(index, now);
        self.accept(index);
    }

    /// A write has failed, or was not answered in time.
    fn missed(&mut self, index: usize, before: u32, now: Moment, jitter: f64) {
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        if leasing.holder.misses() <= before || leasing.holder.phase() != Phase::Claiming {
            return;
        }
        let throttled = self.writes_refused.contains(&self.now);
        let failure = if throttled { ClaimFailure::Throttled } else { ClaimFailure::NoAnswer };
        leasing.candidate.claim_failed(failure, now, jitter);
        if leasing.holder.misses() >= CLAIM_TRIES {
            leasing.holder.work_ended(now);
            self.stats.counts.claims_given_up += 1;
        }
    }

    /// Lets a node do what it wants to do now, and sets its timer for what comes next.
    pub(super) fn drive(&mut self, index: usize) {
        loop {
            self.step_term(index);
            self.nodes[index].forget_settled();
            let now = self.local(index);
            if let Some(Next::Claim { expected, token }) = self.by_wall_clock(index, now) {
                self.claim(index, expected, token, now);
            }
            let node = &mut self.nodes[index];
            node.timers.wake = NEVER;
            if matches!(node.activity, Activity::Following(_)) && !node.in_flight.is_empty() {
                return;
            }
            match &mut node.activity {
                Activity::Down => return,
                Activity::Following(candidate) => match candidate.next(&node.observation, now) {
                    Next::Wait(until) => return self.wake_at(index, until),
                    Next::Read(consistency) => {
                        return self.send(index, SentAt(now), Request::Read(consistency));
                    }
                    Next::Claim { expected, token } => match self.fence_read(index, token) {
                        Some(token) => self.claim(index, expected, token, now),
                        None => return,
                    },
                },
                Activity::Leasing(_) => {
                    if !self.drive_lease(index, now) {
                        return;
                    }
                }
            }
        }
    }

    /// One step of a holder. Returns whether there may be more to do now.
    fn drive_lease(&mut self, index: usize, now: Moment) -> bool {
        let Some(leasing) = self.nodes[index].leasing_mut() else { return true };
        let phase = leasing.holder.phase();
        if let Phase::Ended(_) | Phase::Refused = phase {
            self.term_over(index, phase);
            return true;
        }
        let misses = leasing.holder.misses();
        let step = leasing.holder.poll(now);
        if leasing.holder.misses() > misses {
            let jitter = self.rng.f64();
            self.missed(index, misses, now, jitter);
            return true;
        }
        let until = match step {
            Step::Send => {
                self.write(index, now);
                return true;
            }
            Step::Read => {
                leasing.holder.begin_read();
                self.send(index, SentAt(now), Request::Read(Consistency::Strong));
                return true;
            }
            Step::Wait(until) => Some(until),
            Step::Idle => None,
        };
        if leasing.holder.phase() != phase {
            return true;
        }
        let (term, work) = match &leasing.held {
            Some(held) => (held.term.wake_at(&leasing.holder, None, now), held.work_ends.filter(|_| held.working)),
            None => (None, None),
        };
        if let Some(until) = [until, term, work].into_iter().flatten().min() {
            self.wake_at(index, until);
        }
        false
    }

    fn claim(&mut self, index: usize, expected: Option<Version>, token: u64, now: Moment) {
        self.acquisitions += 1;
        let node = &mut self.nodes[index];
        let holder = Holder::claim(expected, token, holder_timing(node.timing), now)
            .after_pauses(node.observation.ended_pauses())
            .polled_every(self.scenario.polled_every);
        let holder = if self.scenario.locks { holder } else { holder.listening() };
        let following = std::mem::replace(&mut node.activity, Activity::Down);
        let Activity::Following(candidate) = following else { return };
        node.activity = Activity::Leasing(Box::new(Leasing {
            holder,
            acquisition: self.acquisitions,
            candidate,
            claimed: now,
            held: None,
            will: None,
            attempted: Vec::new(),
            stopped: None,
        }));
    }

    /// R9, broken: the claim of a follower that trusts the time written by the holder.
    fn by_wall_clock(&self, index: usize, now: Moment) -> Option<Next> {
        let node = &self.nodes[index];
        if !on(Mutant::WallClockExpiry) || !matches!(node.activity, Activity::Following(_)) {
            return None;
        }
        let record = self.store.record.as_ref()?;
        let known = node.observation.known_since(&record.version).is_some();
        let expired = now.since(self.store.stamp) > record.lease;
        let expected = Some(record.version.clone());
        (known && expired).then(|| Next::Claim { expected, token: node.observation.next_token() })
    }

    fn wake_at(&mut self, index: usize, moment: Moment) {
        // Timers fire a little late.
        let late = self.rng.u64(0..2_000_000);
        let node = &mut self.nodes[index];
        node.timers.wake = node.clock.true_time(moment).max(self.now).saturating_add(late);
    }

    fn write(&mut self, index: usize, now: Moment) {
        self.versions += 1;
        let version = Version::new(format!("v{}", self.versions));
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let write = leasing.holder.begin(SentAt(now), version.clone());
        leasing.attempted.push(version.clone());
        let acquisition = leasing.acquisition;
        // Before the write leaves, as in the crate.
        let last = Version::new(format!("{version:?}-will"));
        leasing.will = leasing.holder.last_will(last.clone()).map(Rc::new);
        self.store.register(&last, acquisition, index);
        let in_use = leasing.held.as_ref().is_some_and(|held| held.working || held.cancelled.is_none());
        if write.unless_asked && leasing.holder.asked().is_some() {
            self.fail(format!("R15: node {index} sends a renewal that the request it has heard must refuse"));
        }
        self.seal_notes_version(index, &version, false);
        self.store.register(&version, acquisition, index);
        if write.kind == WriteKind::Release && in_use {
            self.fail(format!("I5: node {index} releases while its work runs"));
        }
        let is_withdrawn = write.or_absent && self.happens(self.scenario.slow);
        self.send(index, SentAt(now), Request::Write(Rc::new(write)));
        if let Some(leasing) = self.nodes[index].leasing_mut().filter(|_| is_withdrawn) {
            // The caller goes away while its claim is on the way.
            leasing.holder.work_ended(now);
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

    /// An acquisition is over. One that was never handed out continues its campaign; after a term a new campaign
    /// begins.
    fn term_over(&mut self, index: usize, phase: Phase) {
        let (now, jitter, delay) = (self.local(index), self.rng.f64(), self.delay(index));
        let node = &mut self.nodes[index];
        node.in_flight.clear();
        node.timers = Timers { compare: node.timers.compare, ..Timers::NONE };
        let Activity::Leasing(leasing) = std::mem::replace(&mut node.activity, Activity::Down) else { return };
        let timing = node.timing;
        match phase {
            Phase::Refused | Phase::Ended(ReleaseOutcome::Released | ReleaseOutcome::AlreadyGone) => {
                self.given_up.push(leasing.acquisition)
            }
            Phase::Ended(ReleaseOutcome::Expired) if leasing.held.is_some() && self.happens(0.5) => {
                self.release_late(index, &leasing, now);
            }
            _ => {}
        }
        let candidate = match &leasing.held {
            None => leasing.candidate,
            Some(held) => {
                let holder = timing.holder_timing(Renewal::Scheduled);
                let backoff = held.cancelled.filter(|_| !held.is_lock).map_or_else(ClaimBackoff::default, |reason| {
                    let last = EndedTerm {
                        at: now,
                        reason,
                        token: leasing.holder.token(),
                        handed_off: held.handed_off,
                        failures: 0,
                    };
                    ClaimBackoff::after_term(last, holder, timing.poll(), jitter)
                });
                let backoff = ClaimBackoff { delay, ..backoff };
                self.stats.counts.released += u64::from(phase == Phase::Ended(ReleaseOutcome::Released));
                self.stats.counts.release_unknown += u64::from(phase == Phase::Ended(ReleaseOutcome::Unknown));
                self.candidate(index, backoff)
            }
        };
        self.nodes[index].activity = Activity::Following(candidate);
        if self.scenario.locks {
            self.turn_over(index, phase, leasing.held.is_some(), now);
        }
        self.forget_fence_read(index);
        self.trace(index, || format!("acquisition {} is over: {phase:?}", leasing.acquisition));
    }
}
