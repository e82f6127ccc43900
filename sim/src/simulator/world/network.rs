//! The network between the nodes and the store: loss, delay, repetition.

use super::*;

/// How often the SDK repeats an operation after errors, as the crate sets it up.
const RETRIES: u32 = 3;

impl World {
    pub(super) fn network_delay(&mut self) -> u64 {
        self.slow_delay().unwrap_or_else(|| self.rng.u64(1_000_000..15_000_000))
    }

    /// The delay of a message, if it is one of the slow ones.
    fn slow_delay(&mut self) -> Option<u64> {
        self.happens(self.scenario.slow).then(|| {
            self.stats.counts.slowed += 1;
            self.rng.u64(0..nanos(self.scenario.max_delay))
        })
    }

    /// How much later responses are with a slow store.
    fn response_delay(&mut self) -> u64 {
        let Range { start, end } = self.scenario.responses_late;
        if start < end { self.rng.u64(start..end) } else { start }
    }

    pub(super) fn delayed(&mut self) -> u64 {
        self.now + self.network_delay()
    }

    /// When a message arrives that this node sends or gets now.
    fn delayed_for(&mut self, node: usize) -> u64 {
        let Some(&round_trip) = self.scenario.round_trips.get(node) else { return self.delayed() };
        self.now + self.slow_delay().unwrap_or_else(|| nanos(round_trip.mul_f64(0.45 + 0.1 * self.rng.f64())))
    }

    pub(super) fn send(&mut self, index: usize, caller: Option<u64>, sent: SentAt, request: Request) {
        self.flights += 1;
        let flight = self.flights;
        self.trace(index, || format!("sends {request:?}"));
        let counts = &mut self.stats.counts;
        match &request {
            Request::Read(_) => counts.reads += 1,
            Request::Probe => counts.probes += 1,
            Request::Write(write) => match write.kind {
                WriteKind::Claim { .. } => counts.claims += 1,
                WriteKind::Renew => counts.renewals += 1,
                WriteKind::Release => counts.releases += 1,
            },
        }
        self.count_request();
        let (now, node) = (self.now, &mut self.nodes[index]);
        node.requests += 1;
        let (resend, over) = (now + node.resend, now + node.useful);
        let request_sent = request.clone();
        node.in_flight.push(InFlight {
            id: flight,
            caller,
            sent,
            request,
            open: 1,
            retries: 0,
            paid: 0,
            retry: NEVER,
            resend,
            over,
        });
        self.attempt(index, flight, request_sent);
    }

    fn count_request(&mut self) {
        if let Some(rates) = &mut self.rates {
            let second = usize::try_from(self.now / 1_000_000_000).unwrap_or(usize::MAX);
            if rates.len() <= second {
                rates.resize(second + 1, 0);
            }
            rates[second] += 1;
        }
    }

    fn flight(&mut self, index: usize, id: u64) -> Option<&mut InFlight> {
        self.nodes[index].in_flight.iter_mut().find(|flight| flight.id == id)
    }

    /// An attempt at an operation was answered.
    pub(super) fn attempt_answered(&mut self, index: usize, id: u64, answer: Option<Answer>) {
        let Some(open) = self.flight(index, id) else { return };
        open.open -= 1;
        if answer.is_none() {
            return self.attempt_failed(index, id);
        }
        let paid = open.paid.max(1);
        let node = &mut self.nodes[index];
        node.retry_tokens = (node.retry_tokens + paid).min(RETRY_TOKENS);
        self.answer(index, id, answer);
    }

    /// After an error the SDK retries, if its bucket pays for it. Otherwise the operation has failed, unless another
    /// attempt may still be answered.
    fn attempt_failed(&mut self, index: usize, id: u64) {
        let (jitter, now) = (self.rng.f64(), self.now);
        let node = &mut self.nodes[index];
        let (tokens, pause) = (node.retry_tokens, node.resend);
        let Some(open) = node.in_flight.iter_mut().find(|flight| flight.id == id) else { return };
        if open.retries == RETRIES || tokens < ERROR_COST {
            if open.open == 0 {
                self.answer(index, id, None);
            }
            return;
        }
        let wait = Duration::from_nanos((pause / 10) << open.retries).mul_f64(jitter);
        (open.paid, open.retry) = (ERROR_COST, now + nanos(wait).min(pause / 2));
        open.retries += 1;
        node.retry_tokens -= ERROR_COST;
    }

    /// Another attempt at the same request: a retry after an error, or one beside unanswered ones.
    pub(super) fn attempt_again(&mut self, index: usize, id: u64) {
        let (now, resend) = (self.now, self.nodes[index].resend);
        let Some(open) = self.flight(index, id) else { return };
        if open.retry <= now {
            open.retry = NEVER;
        }
        open.open += 1;
        open.resend = now + resend;
        let request = open.request.clone();
        self.stats.counts.retries += 1;
        self.count_request();
        self.attempt(index, id, request);
    }

    fn attempt(&mut self, node: usize, flight: u64, request: Request) {
        let lose = self.scenario.lose_request;
        let is_cut = self.nodes[node].requests_cut_until > self.now;
        if is_cut || self.happens(lose) {
            self.stats.counts.requests_lost += u64::from(!is_cut);
            return;
        }
        let life = self.nodes[node].life;
        let (duplicate, old) = (self.scenario.duplicate, self.scenario.old_duplicate);
        if self.happens(duplicate) {
            self.stats.counts.duplicated += 1;
            let mut at = self.delayed() + self.network_delay();
            if self.happens(old) {
                // Long after its sender has forgotten it, but before the end of all faults, of which it is one.
                self.stats.counts.old_duplicates += 1;
                let late = at + self.rng.u64(0..8 * nanos(self.nodes[node].timing.lease()));
                at = late.min(self.quiet.max(at));
            }
            let request = request.clone();
            self.queue.push(at, Event::Arrive { node, life, flight, answered: false, request });
        }
        let at = self.delayed_for(node);
        self.queue.push(at, Event::Arrive { node, life, flight, answered: true, request });
    }

    pub(super) fn arrive(&mut self, node: usize, life: u32, flight: u64, request: &Request, answered: bool) {
        let throttle = self.scenario.throttle;
        let is_write = !matches!(request, Request::Read(_));
        let throttled = is_write && self.writes_refused.contains(&self.now);
        let refuses = throttled || self.outage.contains(&self.now) || self.happens(throttle);
        let answer = if self.is_denied(node, is_write) {
            self.stats.counts.waits_for_operator += 1;
            Some(Answer::Denied)
        } else if refuses {
            self.stats.counts.throttled += 1;
            None
        } else {
            Some(match request {
                Request::Read(consistency) => {
                    let stale = self.scenario.stale;
                    let back = if self.happens(stale) { self.rng.usize(0..=HISTORY) } else { 0 };
                    self.stats.counts.stale_answers += u64::from(back > 0 && *consistency == Consistency::Eventual);
                    Answer::Read(self.store.read(*consistency, back))
                }
                Request::Probe => Answer::Permitted,
                Request::Write(write) => {
                    let Some(response) = self.apply(node, write) else { return };
                    if !answered && matches!(response, Response::Refused(_)) {
                        self.stats.counts.duplicates_refused += 1;
                    }
                    Answer::Write(response)
                }
            })
        };
        if !answered || self.nodes[node].life != life || self.nodes[node].responses_cut_until > self.now {
            return;
        }
        let lose = self.scenario.lose_response;
        if self.happens(lose) {
            self.stats.counts.responses_lost += 1;
            return;
        }
        let at = self.delayed_for(node) + self.response_delay();
        self.queue.push(at, Event::Answer { node, life, flight, answer });
    }

    /// Whether the node lacks the permission for this request.
    pub(super) fn is_denied(&self, node: usize, is_write: bool) -> bool {
        let node = &self.nodes[node];
        node.denied_until > self.now || (is_write && node.writes_denied_until > self.now)
    }

    /// Applies a write. If it installs a new holder, checks that no other one may still act.
    pub(super) fn apply(&mut self, index: usize, write: &Write) -> Option<Response> {
        let before = (self.store.author, self.store.record.as_ref().map(|record| (record.released, record.writer)));
        let paused = self.store.record.as_ref().is_some_and(ObservedRecord::is_paused);
        let request = self.store.record.as_ref().and_then(|record| record.step_down().cloned());
        let response = match self.store.write(write) {
            Ok(response) => response,
            Err(what) => {
                self.fail(what);
                return None;
            }
        };
        let author = self.store.author_of(&write.version);
        self.trace(index, || format!("store: {:?} {:?}: {response:?}", write.kind, write.version));
        if response == Response::Applied {
            self.store.stamp = self.local(index);
            self.written_at = self.now;
            self.fence_sees_write(author, write.kind);
            match write.kind {
                WriteKind::Claim { fencing_token: token } if before.0 != author => {
                    self.taken_over(author, token, before);
                    self.check_pause(paused);
                    let released = before.1.is_some_and(|(released, _)| released);
                    let successor = request.and_then(|request| request.candidate);
                    self.note_successor(index, successor.filter(|_| released));
                }
                WriteKind::Claim { .. } | WriteKind::Renew | WriteKind::Release => {}
            }
        }
        Some(response)
    }

    /// A claim was applied: over another acquisition's record, or over none.
    fn taken_over(
        &mut self,
        by: Option<Acquisition>,
        token: u64,
        (from, record): (Option<Acquisition>, Option<(bool, Writer)>),
    ) {
        self.check_takeover(by);
        self.check_token(token);
        self.check_not_given_up(by);
        let counts = &mut self.stats.counts;
        match record {
            Some((_, Writer::Newer)) => self.fail("R14: a record of a newer format was taken over".into()),
            Some((released, _)) => {
                let released = released || from.is_some_and(|from| self.passed_on.contains(&from));
                counts.takeovers_after_release += u64::from(released);
                counts.takeovers_after_expiry += u64::from(!released);
                self.measure(from, released);
            }
            None => counts.creations += 1,
        }
    }

    /// Measures how long after the end of the last term it was.
    fn measure(&mut self, from: Option<Acquisition>, released: bool) {
        // Where an operator writes the record, no order is guaranteed.
        let Some(from) = from.filter(|_| !self.scenario.has_operator()) else { return };
        let now = self.now;
        let Some(term) = self.nodes.iter().filter_map(|node| node.last_term).find(|term| term.acquisition == from)
        else {
            return;
        };
        let cancelled = term.cancelled_at.map(|at| now.saturating_sub(at));
        if released {
            self.stats.handoff.note_all(cancelled);
            return;
        }
        let margin = now.saturating_sub(term.valid_until);
        self.stats.margin.note(margin);
        self.smallest = self.smallest.min(margin);
        self.stats.cancelled_margin.note_all(cancelled);
    }
}
