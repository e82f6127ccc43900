//! The actors that are no state machines of this crate: a holder's work, the fenced resource that the work writes to,
//! and third-party clients.

use super::*;

impl World {
    /// Models user code that checks `is_valid()` and then writes to the resource with its fencing token. Some of these
    /// effects take up to 20 s, so that they arrive after a takeover.
    pub(super) fn work(&mut self, index: usize, acquisition: Acquisition) {
        let node = &self.nodes[index];
        let Some(leasing) = node.leasing() else { return };
        let is_working = leasing.held.as_ref().is_some_and(|held| held.is_working);
        if leasing.acquisition != acquisition || !is_working {
            return;
        }

        let incarnation = node.incarnation;
        let fencing_token = leasing.holder.fencing_token();
        if node.is_valid(self.now) {
            let is_slow = self.happens(0.05);
            let at = if is_slow { self.now + self.rng.u64(0..20_000_000_000) } else { self.arrival_time() };
            self.stats.counts.effects += 1;
            self.queue.push(at, Event::Effect { acquisition, fencing_token });
        }

        let next = self.now + self.rng.u64(500_000_000..4_000_000_000);
        self.queue.push(next, Event::Work { node: index, incarnation, acquisition });
    }

    /// An effect reaches the resource, which refuses a lower fencing token than it has seen.
    ///
    /// I4: that rule tells the terms apart. It never refuses a later acquisition in favour of an earlier one, and no
    /// two acquisitions use the same fencing token.
    pub(super) fn apply_effect(&mut self, acquisition: Acquisition, fencing_token: u64) {
        if !self.scenario.fencing_tokens_rise() {
            return;
        }

        match self.resource {
            // Acquisitions are numbered in the order in which they began. If the record is never lost, the store
            // applies their claims in that order too.
            Some((highest, other)) if fencing_token < highest && acquisition > other => {
                self.fail(format!(
                    "I4: {acquisition} is refused with token {fencing_token}, {other} before it had {highest}"
                ));
            }
            Some((highest, _)) if fencing_token < highest => self.stats.counts.fenced_off += 1,
            Some((highest, other)) if fencing_token == highest && other != acquisition => {
                self.fail(format!("I4: acquisitions {other} and {acquisition} both act with token {fencing_token}"));
            }
            _ => self.resource = Some((fencing_token, acquisition)),
        }
    }

    /// Whether the third-party client that wrote last still acts on its lease.
    pub(super) fn third_party_is_valid(&self) -> bool {
        let last = self.third_parties.get(self.last_third_party);
        last.is_some_and(|client| client.is_valid(client.clock.local(self.now)))
    }

    /// A third-party client sends its next periodic request. When the faults stop, it releases its lease and leaves.
    pub(super) fn third_party_acts(&mut self, index: usize) {
        let is_quiet = self.is_quiet();
        let resigns = self.rng.u8(0..20) == 0;
        let client = &mut self.third_parties[index];
        let now = client.clock.local(self.now);
        let request = client.next_request(now, resigns || is_quiet);
        let mut interval = nanos(client.request_interval());

        let at = self.arrival_time();
        if !self.happens(self.scenario.lose_request) {
            self.queue.push(at, Event::ThirdPartyArrive(index, Box::new(request)));
        }

        if self.happens(0.02) {
            // The client freezes. If it holds the lease, the freeze is longer than that lease.
            interval *= 9;
        }
        if !is_quiet {
            self.queue.push(self.now + interval, Event::ThirdPartyActs(index));
        }
    }

    /// The request of a third-party client reaches the store. Releases and deletions get no response.
    pub(super) fn third_party_arrive(&mut self, index: usize, request: ThirdPartyRequest) {
        let response = match &request {
            ThirdPartyRequest::Read => ThirdPartyResponse::Read(self.store.read(Consistency::Strong, 0)),
            ThirdPartyRequest::Release(version) => {
                self.store.third_party_release(version);
                return;
            }
            ThirdPartyRequest::Delete(version) => {
                match self.store.third_party_delete(version) {
                    Ok(is_deleted) => self.stats.counts.third_party_deletions += u64::from(is_deleted),
                    Err(what) => self.fail(what),
                }
                return;
            }
            ThirdPartyRequest::Put { expected, version, .. } => {
                let was_ours = self.store.author.is_some();
                let lease = self.third_parties[index].lease;
                let is_applied = match self.store.third_party_put(expected.as_ref(), version.clone(), lease) {
                    Ok(is_applied) => is_applied,
                    Err(what) => {
                        self.fail(what);
                        return;
                    }
                };

                if is_applied {
                    if was_ours {
                        self.check_takeover(None);
                    } else if expected.is_some() && self.last_third_party != index {
                        self.stats.counts.third_party_rivals += 1;
                    }
                    self.last_third_party = index;
                }
                ThirdPartyResponse::Put(is_applied)
            }
        };

        self.trace(OUTSIDE, || format!("third-party client {index} {request:?}: {response:?}"));
        let at = self.arrival_time();
        self.queue.push(at, Event::ThirdPartyResponse(index, Box::new((request, response))));
    }

    pub(super) fn on_third_party_response(
        &mut self,
        index: usize,
        request: ThirdPartyRequest,
        response: ThirdPartyResponse,
    ) {
        let is_quiet = self.is_quiet();
        let client = &mut self.third_parties[index];
        let now = client.clock.local(self.now);

        match (request, response) {
            (ThirdPartyRequest::Put { expected, version, sent }, ThirdPartyResponse::Put(is_applied)) => {
                let held_version = client.held.as_ref().map(|(version, _)| version);
                let begins_term = is_applied && held_version != expected.as_ref();
                client.on_put(is_applied, version, sent);
                self.stats.counts.third_party_terms += u64::from(begins_term);
            }
            (_, ThirdPartyResponse::Read(seen)) if !is_quiet && client.held.is_none() => {
                if let Some(claim) = client.on_read(&seen, now) {
                    let at = self.arrival_time();
                    self.queue.push(at, Event::ThirdPartyArrive(index, Box::new(claim)));
                }
            }
            _ => {}
        }
    }
}
