//! What is no state machine of this crate: the work of a leader, the resource that it acts on, third-party clients.

use super::*;

impl World {
    /// Checks validity, then sends an effect that carries the token and may be slow.
    pub(super) fn work(&mut self, index: usize, acquisition: Acquisition) {
        let valid = self.nodes[index].is_valid(self.now);
        let life = self.nodes[index].life;
        let Some(leasing) = self.nodes[index].leasing() else { return };
        if leasing.acquisition != acquisition || !leasing.held.as_ref().is_some_and(|held| held.working) {
            return;
        }
        let token = leasing.holder.fencing_token();
        if valid {
            let at = if self.happens(0.05) { self.now + self.rng.u64(0..20_000_000_000) } else { self.delayed() };
            self.stats.counts.effects += 1;
            self.queue.push(at, Event::Effect { acquisition, token });
        }
        let next = self.now + self.rng.u64(500_000_000..4_000_000_000);
        self.queue.push(next, Event::Work { node: index, life, acquisition });
    }

    /// I4: the resource accepts no lower token than it has seen.
    pub(super) fn effect(&mut self, acquisition: Acquisition, token: u64) {
        if !self.scenario.has_tokens() {
            return;
        }
        match self.resource {
            // Acquisitions are numbered in the order in which they began. Where records stay they are applied in that
            // order.
            Some((highest, other)) if token < highest && acquisition > other => {
                self.fail(format!("I4: {acquisition} is refused with token {token}, {other} before it had {highest}"));
            }
            Some((highest, _)) if token < highest => self.stats.counts.fenced_off += 1,
            Some((highest, other)) if token == highest && other != acquisition => {
                self.fail(format!("I4: acquisitions {other} and {acquisition} both act with token {token}"));
            }
            _ => self.resource = Some((token, acquisition)),
        }
    }

    pub(super) fn third_party_is_valid(&self) -> bool {
        let last = self.third_parties.get(self.last_third_party);
        last.is_some_and(|client| client.is_valid(client.clock.local(self.now)))
    }

    pub(super) fn third_party_acts(&mut self, index: usize) {
        let quiet = self.is_quiet();
        let resign = self.rng.u8(0..20) == 0;
        let client = &mut self.third_parties[index];
        let now = client.clock.local(self.now);
        let request = client.act(now, resign || quiet);
        let mut period = nanos(client.period());
        let at = self.delayed();
        let lose = self.scenario.lose_request;
        if !self.happens(lose) {
            self.queue.push(at, Event::ThirdPartyArrive(index, Box::new(request)));
        }
        if self.happens(0.02) {
            // It freezes for longer than its lease.
            period += period * 8;
        }
        if !quiet {
            self.queue.push(self.now + period, Event::ThirdPartyActs(index));
        }
    }

    pub(super) fn third_party_arrive(&mut self, index: usize, request: ThirdPartyRequest) {
        let answer = match &request {
            ThirdPartyRequest::Read => Err(self.store.read(Consistency::Strong, 0)),
            ThirdPartyRequest::Release(version) => {
                self.store.third_party_release(version);
                return;
            }
            ThirdPartyRequest::Delete(version) => {
                match self.store.third_party_delete(version) {
                    Ok(deleted) => self.stats.counts.third_party_deletions += u64::from(deleted),
                    Err(what) => self.fail(what),
                }
                return;
            }
            ThirdPartyRequest::Put { expected, version, .. } => {
                let before = self.store.author;
                let lease = self.third_parties[index].lease;
                match self.store.third_party_put(expected.as_ref(), version.clone(), lease) {
                    Ok(applied) => {
                        if applied && before.is_some() {
                            self.check_takeover(None);
                        }
                        if applied {
                            let from_another = before.is_none() && expected.is_some() && self.last_third_party != index;
                            self.stats.counts.third_party_rivals += u64::from(from_another);
                            self.last_third_party = index;
                        }
                        Ok(applied)
                    }
                    Err(what) => return self.fail(what),
                }
            }
        };
        self.trace(OUTSIDE, || format!("third-party client {index} {request:?}: {answer:?}"));
        let at = self.delayed();
        self.queue.push(at, Event::ThirdPartyAnswer(index, Box::new((request, answer))));
    }

    pub(super) fn third_party_answer(
        &mut self,
        index: usize,
        request: ThirdPartyRequest,
        answer: Result<bool, ReadResult>,
    ) {
        let quiet = self.is_quiet();
        let client = &mut self.third_parties[index];
        let now = client.clock.local(self.now);
        match (request, answer) {
            (ThirdPartyRequest::Put { expected, version, sent }, Ok(applied)) => {
                let first = client.held.as_ref().map(|(version, _)| version) != expected.as_ref();
                client.on_put(applied, version, sent);
                self.stats.counts.third_party_terms += u64::from(applied && first);
            }
            (_, Err(seen)) if !quiet && client.held.is_none() => {
                if let Some(put) = client.on_read(&seen, now) {
                    let at = self.delayed();
                    self.queue.push(at, Event::ThirdPartyArrive(index, Box::new(put)));
                }
            }
            _ => {}
        }
    }
}
