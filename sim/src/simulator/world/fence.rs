//! The fence record: the read before a claim, the seal after it, and the check of I4 for fenced transactions.
//!
//! The real [`Sealing`] decides. The network loses, delays and duplicates these requests like all others.

use super::*;
use crate::client::Failed;
use crate::protocol::{SealOutcome, SealStep, Sealing};
use crate::simulator::fence::{FenceRecord, FenceRequest, FenceResponse};
use crate::simulator::node::{Awaits, Seal, SealWrite};

impl World {
    /// Sends a read of the fence record, and returns the request's id.
    pub(super) fn read_fence(&mut self, index: usize) -> u64 {
        self.send_to_fence(index, FenceRequest::Read)
    }

    pub(super) fn begin_seal(&mut self, index: usize, seen: Option<u64>, now: Moment) {
        let validity = self.nodes[index].timing.validity();
        let Some(leasing) = self.nodes[index].leasing_mut() else { return };
        let sealing = Sealing::new(leasing.holder.fencing_token(), seen, now, validity);
        leasing.seal = Some(Seal { sealing, request_id: None, last_write: None });
    }

    /// Executes one step of the seal, if the node's claim has one. Returns the seal's result once it is known.
    pub(super) fn step_seal(&mut self, index: usize, now: Moment) -> Option<Result<(), Failed>> {
        let Leasing { seal: Some(seal), holder, acquisition, .. } = self.nodes[index].leasing_mut()? else {
            return None;
        };
        holder.expire(now);

        let step = seal.sealing.step(now);
        if holder.phase() != Phase::Holding {
            return Some(Err(Failed::NO_RESPONSE));
        }
        if seal.request_id.is_some() {
            return None;
        }

        match step {
            SealStep::Done(fencing_token) => {
                holder.set_fencing_token(fencing_token);
                self.fence.sealed.insert(*acquisition, fencing_token);
                return Some(Ok(()));
            }
            SealStep::Renew if seal.sealing.wants_renewal() => holder.renew_now(now),
            SealStep::Renew => {}
            SealStep::GiveUp => return Some(Err(Failed::NO_RESPONSE)),
            SealStep::Exhausted => return Some(Err(Failed::NEEDS_OPERATOR)),
            SealStep::Seal { fencing_token, seen } => {
                let seal_id = match seal.last_write {
                    Some(repeated) if repeated.seen == seen => repeated.seal_id,
                    _ => {
                        self.fence.seals += 1;
                        self.fence.seals
                    }
                };
                seal.last_write = Some(SealWrite { seen, seal_id });

                let request = FenceRequest::Seal { fencing_token, seen, seal_id, by: *acquisition };
                let request_id = self.send_to_fence(index, request);
                self.nodes[index].seal_mut()?.request_id = Some(request_id);
            }
        }
        None
    }

    /// Tells the node's seal which version a response has shown in the lock's record, unless the record is released.
    pub(super) fn show_response_to_seal(&mut self, index: usize, request: &Request, response: Option<&StoreResponse>) {
        let Some(seal) = self.nodes[index].seal_mut() else { return };
        let Some(response) = response else { return };

        match (request, response) {
            (Request::Write(write), StoreResponse::Write(Response::Applied)) => {
                seal.sealing.on_version_seen(&write.version);
            }
            (
                _,
                StoreResponse::Write(Response::Refused(ReadResult::Record(found)))
                | StoreResponse::Read(ReadResult::Record(found)),
            ) if !found.released => seal.sealing.on_version_seen(&found.version),
            _ => {}
        }
    }

    /// Puts a request to the fence record on the network, and returns its id.
    fn send_to_fence(&mut self, node: usize, request: FenceRequest) -> u64 {
        self.fence.requests += 1;
        let request_id = self.fence.requests;
        let incarnation = self.nodes[node].incarnation;
        self.trace(node, || format!("sends to the fence record {request:?}"));

        // The SDK's further attempts are not modelled here. A request without a response fails at the operation
        // timeout, and its sender repeats it.
        let sender = &self.nodes[node];
        let times_out_at = self.now + sender.clock.span(sender.timing.operation_timeout());
        let timeout = FenceEvent::Response { node, incarnation, request_id, response: FenceResponse::Failed };
        self.queue.push(times_out_at, Event::Fence(timeout));

        let is_lost = self.nodes[node].requests_cut_until > self.now || self.happens(self.scenario.lose_request);
        if is_lost {
            return request_id;
        }

        let arrival =
            |gets_response| Event::Fence(FenceEvent::Arrive { node, incarnation, request_id, gets_response, request });
        if self.happens(self.scenario.duplicate) {
            let mut at = self.arrival_time();
            if self.happens(self.scenario.old_duplicate) {
                at = self.old_duplicate_time(node, at);
            }
            self.queue.push(at, arrival(false));
        }

        let at = self.arrival_time();
        self.queue.push(at, arrival(true));
        request_id
    }

    pub(super) fn on_fence_event(&mut self, event: FenceEvent) {
        match event {
            FenceEvent::Arrive { node, incarnation, request_id, gets_response, request } => {
                let is_write = matches!(request, FenceRequest::Seal { .. });
                let fails = self.is_denied(node, is_write) || self.store_fails(is_write);
                let response = if fails { FenceResponse::Failed } else { self.apply_to_fence(node, request) };

                if !gets_response || self.nodes[node].responses_cut_until > self.now {
                    return;
                }
                if !self.happens(self.scenario.lose_response) {
                    let at = self.arrival_time();
                    self.queue.push(at, Event::Fence(FenceEvent::Response { node, incarnation, request_id, response }));
                }
            }
            FenceEvent::Response { node, incarnation, request_id, response } => {
                if self.nodes[node].incarnation != incarnation {
                    return;
                }
                let paused_until = self.nodes[node].paused_until;
                if paused_until > self.now {
                    self.queue.push(paused_until, Event::Fence(event));
                    return;
                }

                let was_awaited = self.on_fence_response(node, request_id, response);
                if was_awaited {
                    self.drive(node);
                }
            }
        }
    }

    /// Executes a request. A seal is applied if the record has the fencing token that the seal has seen, or if the
    /// record already has this very seal.
    fn apply_to_fence(&mut self, node: usize, request: FenceRequest) -> FenceResponse {
        let record = self.fence.record;
        let current = record.map(|record| record.fencing_token);
        let FenceRequest::Seal { fencing_token, seen, seal_id, by } = request else {
            return FenceResponse::Read(current);
        };

        let is_repeated = record.is_some_and(|record| record.seal_id == seal_id);
        if current != seen && !is_repeated {
            return FenceResponse::Sealed(SealOutcome::Found(current));
        }

        self.fence.record = Some(FenceRecord { fencing_token, seal_id, by });
        self.stats.counts.seals += 1;
        self.trace(node, || format!("fence record: {fencing_token} of acquisition {by}, over {current:?}"));
        self.check_fence();
        FenceResponse::Sealed(SealOutcome::Done)
    }

    /// Gives a response to the caller or the seal that waits for it. Returns `false` if neither does.
    fn on_fence_response(&mut self, index: usize, request_id: u64, response: FenceResponse) -> bool {
        let now = self.local(index);
        let jitter = self.rng.f64();
        let node = &mut self.nodes[index];

        if let Some(caller) = node.callers.iter_mut().find(|caller| caller.awaits == Awaits::Fence(request_id)) {
            caller.awaits = Awaits::Time(Some(now));
            match response {
                FenceResponse::Read(seen) => caller.campaign.fence_read_succeeded(seen),
                _ => caller.campaign.preparation_failed(Failed::NO_RESPONSE, &mut node.memory.client(now, &jitter)),
            }
            return true;
        }

        let Some(seal) = node.seal_mut().filter(|seal| seal.request_id == Some(request_id)) else { return false };
        let outcome = if let FenceResponse::Sealed(outcome) = response { outcome } else { SealOutcome::Unknown };
        seal.request_id = None;
        seal.sealing.on_response(outcome);
        true
    }

    /// Notes that the store has applied a write of this acquisition to the lock's record.
    pub(super) fn fence_sees_write(&mut self, author: Option<Acquisition>, kind: WriteKind) {
        if !self.scenario.fence {
            return;
        }
        let Some(author) = author else { return };

        if matches!(kind, WriteKind::Claim { .. }) {
            let next = self.fence.claim_order.len() as u64 + 1;
            self.fence.claim_order.entry(author).or_insert(next);
        } else if let Some(sealed) = self.fence.sealed.get(&author)
            && let Some(record) = &mut self.store.record
        {
            // The writes after a seal copy the sealed fencing token into the lock's record.
            record.fencing_token = Some(*sealed);
        }
    }

    /// I4: a lease is handed out only when the fence record has a fencing token, and not that of an older term.
    pub(super) fn check_sealed(&mut self, acquisition: Acquisition) {
        if !self.scenario.fence {
            return;
        }
        if self.fence.record.is_none() {
            self.fail(format!("I4: acquisition {acquisition} was handed out, but the fence record has no token"));
        }

        self.fence.newest_term = self.fence.newest_term.max(self.fence.order_of(acquisition));
        self.check_fence();
    }

    /// I4: once a term was handed out, the fence record never has the fencing token of an older term. Otherwise the
    /// older term's fenced transactions would succeed again.
    fn check_fence(&mut self) {
        let Some(FenceRecord { fencing_token, by, .. }) = self.fence.record else { return };
        let order = self.fence.order_of(by);
        let newest = self.fence.newest_term;
        if order < newest && !self.scenario.operator_writes_record() {
            self.fail(format!(
                "I4: the fence record has {fencing_token} of claim {order}, though claim {newest} was handed out"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lease expires during the seal, and the caller goes away before the node's timer has fired.
    #[test]
    fn caller_that_leaves_as_its_seal_fails_gets_no_lock() {
        let timing = Timing::default();
        let scenario = Scenario { locks: true, fence: true, ..Scenario::calm(1, timing) };
        let mut world = World::new(scenario, Rng::with_seed(0), false);
        while world.nodes[0].seal_mut().is_none() {
            assert!(world.step(), "no claim has reached its seal");
        }
        let caller = world.nodes[0].claiming_caller().unwrap().id;

        world.now += nanos(timing.lease());
        world.caller_drops(0, caller);

        assert_eq!(world.broken, None);
        assert_eq!(world.stats.counts.claims_cut_short, 1);
        assert!(world.nodes[0].held().is_none());
    }
}
