//! The way of a request: the SDK's attempts, a network that loses, delays and duplicates messages, and the store's
//! response.

use super::*;

/// How often the SDK retries a request after errors, as the crate configures it.
const MAX_RETRIES: u32 = 3;
/// What a retry after an error takes from the SDK's retry budget.
const RETRY_COST: u32 = 5;

/// The state of the record before a write, which the checks of a claim need.
struct Overwritten {
    author: Option<Acquisition>,
    /// `None` if there was no record.
    writer: Option<Writer>,
    was_released: bool,
    was_paused: bool,
    /// The candidate that was to lead next.
    successor: Option<String>,
}

impl Overwritten {
    fn of(store: &Store) -> Self {
        let record = store.record.as_ref();
        let step_down = record.and_then(|record| record.step_down());
        Self {
            author: store.author,
            writer: record.map(|record| record.writer),
            was_released: record.is_some_and(|record| record.released),
            was_paused: record.is_some_and(ObservedRecord::is_paused),
            successor: step_down.and_then(|request| request.candidate.clone()),
        }
    }
}

impl World {
    /// Draws the delay of one message: 1 to 15 ms, unless the message is slow.
    pub(super) fn network_delay(&mut self) -> u64 {
        match self.slow_delay() {
            Some(delay) => delay,
            None => self.rng.u64(1_000_000..15_000_000),
        }
    }

    /// Draws whether a message is slow, and if so, its delay.
    fn slow_delay(&mut self) -> Option<u64> {
        if !self.happens(self.scenario.slow) {
            return None;
        }
        self.stats.counts.slowed += 1;
        Some(self.rng.u64(0..nanos(self.scenario.max_delay)))
    }

    /// Draws the time that a slow store adds to a response.
    fn response_delay(&mut self) -> u64 {
        let Range { start, end } = self.scenario.responses_late;
        if start < end { self.rng.u64(start..end) } else { start }
    }

    /// Draws when a message arrives that is sent now.
    pub(super) fn arrival_time(&mut self) -> u64 {
        self.now + self.network_delay()
    }

    /// Like [`Self::arrival_time`], but uses the node's own round trip if the scenario has one.
    fn arrival_time_for(&mut self, node: usize) -> u64 {
        let Some(&round_trip) = self.scenario.round_trips.get(node) else { return self.arrival_time() };
        let delay = match self.slow_delay() {
            Some(delay) => delay,
            None => nanos(round_trip.mul_f64(0.45 + 0.1 * self.rng.f64())),
        };
        self.now + delay
    }

    /// Delays a duplicate that would arrive `at` by up to eight leases, so that its sender has long forgotten it. Such
    /// a delay is a fault, so it does not reach into the quiet end of the run.
    pub(super) fn old_duplicate_time(&mut self, node: usize, at: u64) -> u64 {
        let late = at + self.rng.u64(0..8 * nanos(self.nodes[node].timing.lease()));
        late.min(self.quiet_from.max(at))
    }

    /// Gives a request to the SDK, which makes the first attempt. `caller` is `None` for a request of the holder.
    pub(super) fn send(&mut self, index: usize, caller: Option<u64>, sent: SentAt, request: Request) {
        self.requests += 1;
        let request_id = self.requests;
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
        self.count_attempt();

        let node = &mut self.nodes[index];
        node.requests += 1;
        node.in_flight.push(InFlight {
            id: request_id,
            caller,
            sent,
            request: request.clone(),
            open_attempts: 1,
            retries: 0,
            retry_cost: 0,
            retry_at: NEVER,
            resend_at: self.now + node.resend_after,
            times_out_at: self.now + node.request_timeout,
        });
        self.attempt(index, request_id, request);
    }

    /// Lets a write reach the store at this time, without further attempts and without a response.
    pub(super) fn send_and_forget(&mut self, node: usize, write: Write, at: u64) {
        let incarnation = self.nodes[node].incarnation;
        let request = Request::Write(Rc::new(write));
        self.queue.push(at, Event::Arrive { node, incarnation, request_id: 0, gets_response: false, request });
    }

    fn count_attempt(&mut self) {
        if let Some(rates) = &mut self.rates {
            let second = usize::try_from(self.now / 1_000_000_000).unwrap_or(usize::MAX);
            if rates.len() <= second {
                rates.resize(second + 1, 0);
            }
            rates[second] += 1;
        }
    }

    fn in_flight_mut(&mut self, index: usize, request_id: u64) -> Option<&mut InFlight> {
        self.nodes[index].in_flight.iter_mut().find(|request| request.id == request_id)
    }

    /// The SDK gets the response to one attempt. `None` is an error that it may retry.
    pub(super) fn on_attempt_response(&mut self, index: usize, request_id: u64, response: Option<StoreResponse>) {
        let Some(in_flight) = self.in_flight_mut(index, request_id) else { return };
        in_flight.open_attempts -= 1;
        if response.is_none() {
            self.on_attempt_error(index, request_id);
            return;
        }

        let refund = in_flight.retry_cost.max(1);
        let node = &mut self.nodes[index];
        node.retry_budget = (node.retry_budget + refund).min(RETRY_BUDGET);
        self.complete_request(index, request_id, response);
    }

    /// After an error the SDK retries with backoff, if its retry budget allows. Otherwise the request has failed,
    /// unless another attempt may still get a response.
    fn on_attempt_error(&mut self, index: usize, request_id: u64) {
        let jitter = self.rng.f64();
        let node = &mut self.nodes[index];
        let Some(in_flight) = node.in_flight.iter_mut().find(|request| request.id == request_id) else { return };

        if in_flight.retries == MAX_RETRIES || node.retry_budget < RETRY_COST {
            if in_flight.open_attempts == 0 {
                self.complete_request(index, request_id, None);
            }
            return;
        }

        let backoff = Duration::from_nanos((node.resend_after / 10) << in_flight.retries).mul_f64(jitter);
        in_flight.retry_at = self.now + nanos(backoff).min(node.resend_after / 2);
        in_flight.retries += 1;
        in_flight.retry_cost = RETRY_COST;
        node.retry_budget -= RETRY_COST;
    }

    /// Makes another attempt at a request: a retry after an error, or a resend beside attempts without a response
    /// (R11).
    pub(super) fn attempt_again(&mut self, index: usize, request_id: u64) {
        let now = self.now;
        let resend_after = self.nodes[index].resend_after;
        let Some(in_flight) = self.in_flight_mut(index, request_id) else { return };

        if in_flight.retry_at <= now {
            in_flight.retry_at = NEVER;
        }
        in_flight.open_attempts += 1;
        in_flight.resend_at = now + resend_after;
        let request = in_flight.request.clone();

        self.stats.counts.retries += 1;
        self.count_attempt();
        self.attempt(index, request_id, request);
    }

    /// Puts one attempt on the network, which may lose or duplicate it.
    fn attempt(&mut self, node: usize, request_id: u64, request: Request) {
        if self.nodes[node].requests_cut_until > self.now {
            return;
        }
        if self.happens(self.scenario.lose_request) {
            self.stats.counts.requests_lost += 1;
            return;
        }

        let incarnation = self.nodes[node].incarnation;
        if self.happens(self.scenario.duplicate) {
            self.stats.counts.duplicated += 1;
            let mut at = self.arrival_time() + self.network_delay();
            if self.happens(self.scenario.old_duplicate) {
                self.stats.counts.old_duplicates += 1;
                at = self.old_duplicate_time(node, at);
            }
            let request = request.clone();
            self.queue.push(at, Event::Arrive { node, incarnation, request_id, gets_response: false, request });
        }

        let at = self.arrival_time_for(node);
        self.queue.push(at, Event::Arrive { node, incarnation, request_id, gets_response: true, request });
    }

    /// An attempt reaches the store, which executes it and responds. The network may lose the response.
    pub(super) fn arrive(
        &mut self,
        node: usize,
        incarnation: u32,
        request_id: u64,
        request: &Request,
        gets_response: bool,
    ) {
        let is_write = !matches!(request, Request::Read(_));
        let store_fails = self.store_fails(is_write);

        let response = match request {
            _ if self.is_denied(node, is_write) => {
                self.stats.counts.waits_for_operator += 1;
                Some(StoreResponse::Denied)
            }
            _ if store_fails => {
                self.stats.counts.throttled += 1;
                None
            }
            Request::Read(consistency) => Some(StoreResponse::Read(self.read(*consistency))),
            Request::Probe => Some(StoreResponse::Permitted),
            Request::Write(write) => {
                let Some(response) = self.apply(node, write) else { return };
                if !gets_response && matches!(response, Response::Refused(_)) {
                    self.stats.counts.duplicates_refused += 1;
                }
                Some(StoreResponse::Write(response))
            }
        };

        let sender = &self.nodes[node];
        if !gets_response || sender.incarnation != incarnation || sender.responses_cut_until > self.now {
            return;
        }
        if self.happens(self.scenario.lose_response) {
            self.stats.counts.responses_lost += 1;
            return;
        }

        let at = self.arrival_time_for(node) + self.response_delay();
        self.queue.push(at, Event::Response { node, incarnation, request_id, response });
    }

    /// Whether the store responds to a request with an error: during a fault of the store, or by a draw.
    pub(super) fn store_fails(&mut self, is_write: bool) -> bool {
        let is_throttled = is_write && self.writes_refused.contains(&self.now);
        is_throttled || self.outage.contains(&self.now) || self.happens(self.scenario.throttle)
    }

    /// Whether the node lacks the permission for this request.
    pub(super) fn is_denied(&self, node: usize, is_write: bool) -> bool {
        let node = &self.nodes[node];
        node.denied_until > self.now || (is_write && node.writes_denied_until > self.now)
    }

    /// Reads the record. An eventually consistent read may show an earlier state.
    fn read(&mut self, consistency: Consistency) -> ReadResult {
        let is_stale = self.happens(self.scenario.stale);
        let changes_back = if is_stale { self.rng.usize(0..=HISTORY) } else { 0 };
        self.stats.counts.stale_responses += u64::from(changes_back > 0 && consistency == Consistency::Eventual);
        self.store.read(consistency, changes_back)
    }

    /// Lets the store apply or refuse a write. Returns `None` if the write breaks I3.
    pub(super) fn apply(&mut self, index: usize, write: &Write) -> Option<Response> {
        let overwritten = Overwritten::of(&self.store);
        let response = match self.store.write(write) {
            Ok(response) => response,
            Err(what) => {
                self.fail(what);
                return None;
            }
        };
        self.trace(index, || format!("store: {:?} {:?}: {response:?}", write.kind, write.version));

        if response == Response::Applied {
            let author = self.store.author_of(&write.version);
            self.store.stamp = self.local(index);
            self.written_at = self.now;
            self.fence_sees_write(author, write.kind);

            if let WriteKind::Claim { fencing_token } = write.kind
                && overwritten.author != author
            {
                self.on_takeover(index, author, fencing_token, overwritten);
            }
        }
        Some(response)
    }

    /// Checks and counts a claim that has replaced another holder's record, or has created the record. Besides the
    /// checks that it calls, this one checks R14: a record of a newer format is never taken over.
    fn on_takeover(&mut self, index: usize, claimant: Option<Acquisition>, fencing_token: u64, old: Overwritten) {
        self.check_takeover(claimant);
        self.check_fencing_token(fencing_token);
        self.check_not_given_up(claimant);

        let counts = &mut self.stats.counts;
        match old.writer {
            Some(Writer::Newer) => self.fail("R14: a record of a newer format was taken over".into()),
            Some(_) => {
                let was_passed_on = old.author.is_some_and(|author| self.passed_on.contains(&author));
                let was_released = old.was_released || was_passed_on;
                counts.takeovers_after_release += u64::from(was_released);
                counts.takeovers_after_expiry += u64::from(!was_released);
                self.measure_takeover(old.author, was_released);
            }
            None => counts.creations += 1,
        }

        self.check_not_paused(old.was_paused);
        if let Some(successor) = old.successor
            && old.was_released
        {
            self.count_successor(index, &successor);
        }
    }

    /// Measures the time from the end of the previous holder's term to this takeover.
    fn measure_takeover(&mut self, previous: Option<Acquisition>, was_released: bool) {
        // If an operator overwrites the record, a takeover may come before the end of the previous term.
        if self.scenario.operator_writes_record() {
            return;
        }
        let mut last_terms = self.nodes.iter().filter_map(|node| node.last_term);
        let Some(term) = last_terms.find(|term| Some(term.acquisition) == previous) else { return };

        let since_cancellation = term.cancelled_at.map(|at| self.now.saturating_sub(at));
        if was_released {
            self.stats.handoff.note_all(since_cancellation);
            return;
        }

        let margin = self.now.saturating_sub(term.valid_until);
        self.stats.margin.note(margin);
        self.smallest_margin = self.smallest_margin.min(margin);
        self.stats.cancelled_margin.note_all(since_cancellation);
    }
}
