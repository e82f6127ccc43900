//! Fence records: the read before a claim, the seal after it, and what must hold of both.
//!
//! The rule is the real one, `protocol/seal.rs`. The network loses, delays and repeats these requests like all others.

use super::*;
use crate::client::Failed;
use crate::protocol::{SealOutcome, SealStep, Sealing};
use crate::simulator::fence::{FenceAnswer, FenceRequest, Token};
use crate::simulator::node::{Awaits, Seal};

impl World {
    /// Returns the number of the request.
    pub(super) fn read_fence(&mut self, index: usize) -> u64 {
        self.send_to_fence(index, FenceRequest::Read)
    }

    pub(super) fn begin_seal(&mut self, index: usize, seen: Option<u64>, now: Moment) {
        let validity = self.nodes[index].timing.validity();
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let sealing = Sealing::new(leasing.holder.fencing_token(), seen, now, validity);
        leasing.seal = Some(Seal { sealing, flight: None, written: None });
    }

    /// Does what the seal of a claim asks for. Returns its result once it has one.
    pub(super) fn step_seal(&mut self, index: usize, now: Moment) -> Option<Result<(), Failed>> {
        let Leasing { seal: Some(seal), holder, acquisition, .. } = self.nodes[index].leasing_mut()? else {
            return None;
        };
        holder.expire(now);
        match seal.sealing.step(now) {
            _ if holder.phase() != Phase::Holding => return Some(Err(Failed::NO_ANSWER)),
            _ if seal.flight.is_some() => {}
            SealStep::Done(token) => {
                holder.set_fencing_token(token);
                self.fence.sealed.insert(*acquisition, token);
                return Some(Ok(()));
            }
            SealStep::Renew if seal.sealing.wants_renewal() => holder.renew_now(now),
            SealStep::Renew => {}
            SealStep::GiveUp => return Some(Err(Failed::NO_ANSWER)),
            SealStep::Exhausted => return Some(Err(Failed::NEEDS_OPERATOR)),
            SealStep::Seal { fencing_token: token, seen } => {
                if seal.written.is_none_or(|(expected, _)| expected != seen) {
                    self.fence.seals += 1;
                    seal.written = Some((seen, self.fence.seals));
                }
                let (seal, by) = (seal.written.map_or(0, |(_, seal)| seal), *acquisition);
                let flight = self.send_to_fence(index, FenceRequest::Seal { token, seen, seal, by });
                self.nodes[index].leasing_mut()?.seal.as_mut()?.flight = Some(flight);
            }
        }
        None
    }

    /// A write of this version is being sent, or an answer has shown it in the lock's record (`found`).
    pub(super) fn seal_notes_version(&mut self, index: usize, version: &Version, found: bool) {
        if let Some(Leasing { seal: Some(Seal { sealing, .. }), .. }) = self.nodes[index].leasing_mut() {
            if found { sealing.on_version_seen(version) } else { sealing.on_write_sent(version) }
        }
    }

    /// What an answer from the lock's record proves for the seal.
    pub(super) fn seal_answered(&mut self, index: usize, request: &Request, answer: Option<&Answer>) {
        match (request, answer) {
            (Request::Write(write), Some(Answer::Write(Response::Applied))) => {
                self.seal_notes_version(index, &write.version, true);
            }
            (
                _,
                Some(
                    Answer::Write(Response::Refused(ReadResult::Record(found)))
                    | Answer::Read(ReadResult::Record(found)),
                ),
            ) if !found.released => {
                self.seal_notes_version(index, &found.version, true);
            }
            _ => {}
        }
    }

    fn send_to_fence(&mut self, node: usize, request: FenceRequest) -> u64 {
        self.fence.flights += 1;
        let (flight, life) = (self.fence.flights, self.nodes[node].life);
        self.trace(node, || format!("sends to the fence record {request:?}"));
        // Instead of further attempts, a request without an answer fails here, and is repeated as it is.
        let sender = &self.nodes[node];
        let timeout = self.now + sender.clock.span(sender.timing.operation_timeout());
        let failed = FenceEvent::Answer { node, life, flight, answer: FenceAnswer::Failed };
        self.queue.push(timeout, Event::Fence(failed));
        let (lose, duplicate, old) = (self.scenario.lose_request, self.scenario.duplicate, self.scenario.old_duplicate);
        if self.nodes[node].requests_cut_until > self.now || self.happens(lose) {
            return flight;
        }
        if self.happens(duplicate) {
            let mut at = self.delayed();
            if self.happens(old) {
                let late = at + self.rng.u64(0..8 * nanos(self.nodes[node].timing.lease()));
                at = late.min(self.quiet.max(at));
            }
            self.queue.push(at, Event::Fence(FenceEvent::Arrive { node, life, flight, answered: false, request }));
        }
        let at = self.delayed();
        self.queue.push(at, Event::Fence(FenceEvent::Arrive { node, life, flight, answered: true, request }));
        flight
    }

    pub(super) fn fence_event(&mut self, event: FenceEvent) {
        match event {
            FenceEvent::Arrive { node, life, flight, answered, request } => {
                let throttle = self.scenario.throttle;
                let is_write = matches!(request, FenceRequest::Seal { .. });
                let throttled = is_write && self.writes_refused.contains(&self.now);
                let denied = throttled || self.is_denied(node, is_write);
                let refuses = denied || self.outage.contains(&self.now) || self.happens(throttle);
                let answer = if refuses { FenceAnswer::Failed } else { self.apply_to_fence(node, request) };
                let lose = self.scenario.lose_response;
                let is_received = answered && self.nodes[node].responses_cut_until <= self.now;
                if is_received && !self.happens(lose) {
                    let at = self.delayed();
                    self.queue.push(at, Event::Fence(FenceEvent::Answer { node, life, flight, answer }));
                }
            }
            FenceEvent::Answer { node, life, flight, answer } => {
                let until = self.nodes[node].paused_until;
                if self.nodes[node].life != life {
                } else if until > self.now {
                    self.queue.push(until, Event::Fence(event));
                } else if self.fence_read_succeeded(node, flight, answer) {
                    self.drive(node);
                }
            }
        }
    }

    fn apply_to_fence(&mut self, node: usize, request: FenceRequest) -> FenceAnswer {
        let record = self.fence.record;
        let current = record.map(|record| record.token);
        let FenceRequest::Seal { token, seen, seal, by } = request else { return FenceAnswer::Read(current) };
        if current != seen && record.is_none_or(|record| record.seal != seal) {
            return FenceAnswer::Sealed(SealOutcome::Found(current));
        }
        self.fence.record = Some(Token { token, seal, by });
        self.stats.counts.seals += 1;
        self.trace(node, || format!("fence record: {token} of acquisition {by}, over {current:?}"));
        self.check_fence();
        FenceAnswer::Sealed(SealOutcome::Done)
    }

    /// Returns whether the answer was awaited.
    fn fence_read_succeeded(&mut self, index: usize, flight: u64, answer: FenceAnswer) -> bool {
        let (now, jitter) = (self.local(index), self.rng.f64());
        let node = &mut self.nodes[index];
        if let Some(caller) = node.callers.iter_mut().find(|caller| caller.awaits == Awaits::Fence(flight)) {
            caller.awaits = Awaits::Time(Some(now));
            match answer {
                FenceAnswer::Read(seen) => caller.campaign.fence_read_succeeded(seen),
                _ => caller.campaign.preparation_failed(Failed::NO_ANSWER, &mut node.memory.client(now, &jitter)),
            }
            return true;
        }
        let seal = node.leasing_mut().and_then(|leasing| leasing.seal.as_mut());
        let Some(seal) = seal.filter(|seal| seal.flight == Some(flight)) else { return false };
        seal.flight = None;
        seal.sealing.on_response(if let FenceAnswer::Sealed(sealed) = answer { sealed } else { SealOutcome::Unknown });
        true
    }

    /// The store applied a claim, or another write, of this acquisition.
    pub(super) fn fence_sees_write(&mut self, by: Option<Acquisition>, kind: WriteKind) {
        let Some(by) = by.filter(|_| self.scenario.fence) else { return };
        let next = self.fence.order.len() as u64 + 1;
        if matches!(kind, WriteKind::Claim { .. }) {
            self.fence.order.entry(by).or_insert(next);
        } else if let (Some(token), Some(record)) = (self.fence.sealed.get(&by), &mut self.store.record) {
            // Renewals write the sealed token.
            record.fencing_token = Some(*token);
        }
    }

    /// A lease is handed out.
    pub(super) fn fence_sees_term(&mut self, acquisition: Acquisition) {
        if self.scenario.fence {
            if self.fence.record.is_none() {
                self.fail(format!("I4: acquisition {acquisition} was handed out, but the fence record has no token"));
            }
            self.fence.newest = self.fence.newest.max(self.fence.order.get(&acquisition).copied().unwrap_or(0));
            self.check_fence();
        }
    }

    /// I4, in transactions: once a newer term was handed out, the fence record never contains the token of an older
    /// one.
    fn check_fence(&mut self) {
        let Some(Token { token, by, .. }) = self.fence.record else { return };
        let order = self.fence.order.get(&by).copied().unwrap_or(0);
        let newest = self.fence.newest;
        if order < newest && !self.scenario.has_operator() {
            self.fail(format!(
                "I4: the fence record has {token} of claim {order}, though claim {newest} was handed out"
            ));
        }
    }
}
