//! The callers of a node: each has a real [`Campaign`], whose steps are executed here as in `lease/acquire.rs`.

use std::time::Duration;

use super::driver::holder_timing;
use super::operator::candidate_names;
use super::{StoreResponse, World, nanos};
use crate::client::{Failed, LOCK, policy};
use crate::mutant::{Mutant, on};
use crate::protocol::{
    Absence, Campaign, CampaignPolicy, CampaignStep, ClaimBackoff, ClaimStep, Conditions, Consistency,
    FencingTokenSource, Goal, Holder, LockGoal, Moment, ObserveOutcome, ObservedRecord, Obstacle, PollRequest,
    ReadResult, SentAt, Table, TakeBackReason, Takeover, Verdict, WaitPolicy, WriteAccess,
};
use crate::simulator::node::{Awaits, Caller, InFlight, Leasing, Request};

impl World {
    /// Adds the caller that always wants the lease, unless the node has one. It models an elector, or a loop around a
    /// lock, and begins after `pause`.
    pub(super) fn add_standing_caller(&mut self, index: usize, backoff: ClaimBackoff, pause: Duration) {
        if self.scenario.load.is_some() || self.nodes[index].callers.iter().any(Caller::is_standing) {
            return;
        }

        let goal = if self.scenario.locks {
            Goal::Lock(LOCK)
        } else {
            Goal::Election {
                names: Some(candidate_names(index)),
                claim_backoff: ClaimBackoff { delay: self.claim_delay(index), ..backoff },
                polled_every: self.scenario.polled_every.map(PollRequest::for_the_whole_term),
                may_lead: true,
            }
        };
        self.add_caller(index, goal, WaitPolicy::Unlimited, pause);
    }

    /// [`Fault::Caller`](super::Fault::Caller): another caller of the node wants the lock, or a caller goes away.
    pub(super) fn caller_comes_or_goes(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if !self.scenario.locks || node.is_down() {
            return;
        }

        let caller_comes = self.rng.u8(0..4) > 0;
        if caller_comes {
            let gives_up_at = self.now + self.rng.u64(0..nanos(node.timing.lease()) * 3 / 2);
            let end = node.clock.local(gives_up_at.min(self.quiet_from));
            let wait = if self.rng.u8(0..3) == 0 { WaitPolicy::Try } else { WaitPolicy::Until(end) };
            let takeover = [Takeover::WithinLimit, Takeover::IfDead, Takeover::IfStale][self.rng.usize(..3)];
            let goal = Goal::Lock(LockGoal { takeover, ..LOCK });
            self.add_caller(index, goal, wait, Duration::ZERO);
            return;
        }

        self.stats.counts.callers_gone += 1;
        if node.claiming_caller().is_some() {
            node.withdraw_claim();
        } else if !node.callers.is_empty() {
            let place = self.rng.usize(0..node.callers.len());
            let caller = node.callers.remove(place);
            self.end_caller(index, caller);
        }
    }

    pub(super) fn add_caller(&mut self, index: usize, goal: Goal, wait: WaitPolicy, pause: Duration) {
        let now = self.local(index);
        let scenario = &self.scenario;
        let node = &mut self.nodes[index];

        let refresh = if on(Mutant::PollsTwice) {
            Some(node.timing.poll() / 2)
        } else if scenario.phase_locked {
            None
        } else {
            Some(node.timing.poll())
        };
        let fencing = match (scenario.deletes, scenario.fence) {
            (true, _) => FencingTokenSource::Disabled,
            (false, true) => FencingTokenSource::FenceRecord,
            (false, false) => FencingTokenSource::LockRecord,
        };
        let defaults = policy(node.timing, holder_timing(node.timing), goal);
        let policy = CampaignPolicy { refresh, wait, fencing, deletes: scenario.deletes, ..defaults };

        self.callers += 1;
        node.calls += u64::from(wait != WaitPolicy::Unlimited);
        node.callers.push(Caller {
            id: self.callers,
            campaign: Campaign::new(policy, &mut node.memory.client(now, &0.0)),
            awaits: Awaits::Time(Some(now.after(pause))),
            wait,
            began: now,
        });
    }

    /// Ends the campaign of a caller that got the lease, got a reply without it, or has gone away.
    pub(super) fn end_caller(&mut self, index: usize, mut caller: Caller) {
        let now = self.local(index);
        let node = &mut self.nodes[index];
        node.in_flight.retain(|request| request.caller != Some(caller.id));

        // The winner has been taken out of its acquisition, whose lease is handed out next.
        let has_won = node.leasing().is_some_and(|leasing| {
            leasing.caller.is_none() && leasing.held.is_none() && leasing.holder.held_until().is_some()
        });
        if caller.campaign.ticket().is_some() && !has_won {
            node.gave_up += 1;
        }
        caller.campaign.leave(&mut node.memory.client(now, &0.0));

        if node.leasing.is_none() {
            // A user that did not get its lock tries again after one poll interval.
            let pause = node.timing.poll();
            self.add_standing_caller(index, ClaimBackoff::default(), pause);
        }
    }

    /// Steps one caller that is due. Returns `false` if none is.
    pub(super) fn step_caller(&mut self, index: usize, now: Moment) -> bool {
        let node = &mut self.nodes[index];
        for ticket in node.memory.all_keys.tickets.woken() {
            let woken = node.callers.iter_mut().find(|caller| caller.campaign.ticket() == Some(ticket));
            if let Some(Caller { awaits: Awaits::Time(until), .. }) = woken {
                *until = Some(now);
            }
        }
        let Some(place) = node.callers.iter().position(|caller| caller.due().is_some_and(|due| due <= now)) else {
            return false;
        };

        if on(Mutant::WallClockExpiry) {
            self.trust_wall_clock(index, now);
        }
        let conditions = Conditions {
            wall: self.wall_clock(index),
            is_paused: self.nodes[index].is_unfit,
            write_access: self.nodes[index].write_access,
            ..Conditions::CLEAR
        };

        let node = &mut self.nodes[index];
        let caller = &mut node.callers[place];
        let id = caller.id;
        node.in_flight.retain(|request| request.caller != Some(id));
        let step = caller.campaign.step(&mut node.memory.client(now, &0.0), conditions);
        caller.awaits = Awaits::Response;

        match step {
            CampaignStep::Wait(until) => caller.awaits = Awaits::Time(until),
            CampaignStep::Probe(until) => {
                caller.awaits = Awaits::Time(Some(until));
                self.send(index, Some(id), SentAt(now), Request::Probe);
            }
            CampaignStep::Read { consistency, within } => {
                let times_out_at = within.map(|within| self.now + node.clock.span(within));
                self.check_turn(index, place);
                self.send(index, Some(id), SentAt(now), Request::Read(consistency));
                if let Some(times_out_at) = times_out_at
                    && let Some(read) = self.nodes[index].in_flight.last_mut()
                {
                    read.times_out_at = times_out_at;
                }
            }
            CampaignStep::ReadFence => {
                let request_id = self.read_fence(index);
                self.nodes[index].callers[place].awaits = Awaits::Fence(request_id);
            }
            CampaignStep::Claim { holder, .. } => self.begin_claim(index, place, *holder),
            CampaignStep::Held | CampaignStep::Fail(_) => {
                let caller = node.callers.remove(place);
                self.stats.counts.callers_turned_away += 1;
                self.trace(index, || format!("caller {id} gets {step:?}"));
                self.end_caller(index, caller);
            }
            // No scenario has an unusable table, exhausted fencing tokens, or a caller that reenters a lock.
            CampaignStep::CheckTable { .. } | CampaignStep::Obstructed(_) | CampaignStep::Reenter => {
                self.fail(format!("R13: node {index} has no reason for {step:?}"));
            }
        }
        true
    }

    /// The wall clock of a node, which no takeover may depend on (R12). Every 20 s it gets a new error in either
    /// direction: none, up to two leases, or up to decades.
    pub(super) fn wall_clock(&self, index: usize) -> Duration {
        const TRUE_START: Duration = Duration::from_secs(1_800_000_000);
        let true_time = TRUE_START + Duration::from_nanos(self.now);
        let lease = self.nodes[index].timing.lease();

        // The seed gives all readings of one node in one period the same error.
        let period = self.now / 20_000_000_000;
        let mut rng = fastrand::Rng::with_seed((period << 8) | index as u64);
        let max_error = [Duration::ZERO, lease * 2, TRUE_START][rng.usize(..3)];
        let error = max_error.mul_f64(rng.f64());
        if rng.bool() { true_time + error } else { true_time - error }
    }

    /// A mutant that breaks R9: the follower treats the record as free once its own clock is a lease past the time
    /// that the holder wrote.
    fn trust_wall_clock(&mut self, index: usize, now: Moment) {
        let Some(record) = &self.store.record else { return };
        let memory = &mut self.nodes[index].memory;
        let has_read_record = memory.key.observation.known_since(&record.version).is_some();
        if has_read_record && now.since(self.store.stamp) > record.lease {
            let free = ReadResult::Record(ObservedRecord { released: true, ..record.clone() });
            memory.observe(free, SentAt(now), now, Consistency::Strong);
        }
    }

    /// The SDK returns the result of a caller's read or probe.
    pub(super) fn on_caller_response(&mut self, index: usize, in_flight: &InFlight, response: Option<StoreResponse>) {
        let now = self.local(index);
        let jitter = self.rng.f64();
        let node = &mut self.nodes[index];
        let Some(caller) = node.callers.iter_mut().find(|caller| Some(caller.id) == in_flight.caller) else { return };
        caller.awaits = Awaits::Time(Some(now));

        let campaign = &mut caller.campaign;
        let memory = &mut node.memory;
        match (&in_flight.request, response) {
            (Request::Read(consistency), Some(StoreResponse::Read(seen))) => {
                let verdict = memory.key.observation.verdict(now, Absence::WaitsOutLease);
                let was_malformed = verdict == Verdict::Blocked(Obstacle::Malformed);
                let outcome = memory.read_succeeded(campaign, seen, (in_flight.sent, *consistency), now, jitter);
                let nominee = campaign.nomination(&memory.client(now, &jitter), || Table::Usable).cloned();

                self.count_read(index, outcome, was_malformed);
                if let Some(nominee) = nominee {
                    self.accept_nomination(index, &nominee);
                }
            }
            (Request::Read(_), response) => {
                let error = if response.is_some() { Failed::NEEDS_OPERATOR } else { Failed::NO_RESPONSE };
                campaign.read_failed(error, &mut memory.client(now, &jitter));
            }
            (_, Some(StoreResponse::Permitted)) => {
                campaign.probe_succeeded(&mut memory.client(now, &jitter));
                node.write_access = WriteAccess::Working;
            }
            _ => {}
        }
    }

    fn count_read(&mut self, index: usize, outcome: ObserveOutcome, was_malformed: bool) {
        let known = &self.nodes[index].memory.key.observation;
        self.stats.counts.stale_reads += u64::from(outcome == ObserveOutcome::Stale);
        self.stats.counts.held_again += u64::from(was_malformed && known.held_until().is_some());

        let is_current = self.store.record.as_ref().is_some_and(|record| known.known_since(&record.version).is_some());
        if outcome == ObserveOutcome::Changed && is_current {
            self.stats.lag.note(self.now - self.written_at);
        }
    }

    fn begin_claim(&mut self, index: usize, place: usize, holder: Holder) {
        self.check_turn(index, place);
        self.pass_lock_on(index);

        let node = &mut self.nodes[index];
        let caller = node.callers.remove(place);
        if node.leasing.is_some() {
            // A simulated node has one acquisition at a time, so this caller goes away before its claim leaves.
            self.end_caller(index, caller);
            return;
        }

        self.acquisitions += 1;
        node.leasing = Some(Box::new(Leasing::new(holder, self.acquisitions, caller)));
    }

    /// Executes the steps of the campaign that is claiming, until the campaign ends or has to wait for its holder.
    pub(super) fn step_claim(&mut self, index: usize, now: Moment) {
        while self.nodes[index].leasing().is_some_and(|leasing| leasing.caller.is_some()) {
            let seal_result = self.step_seal(index, now);
            let jitter = self.rng.f64();

            let node = &mut self.nodes[index];
            let Some(leasing) = &mut node.leasing else { return };
            let Some(caller) = &mut leasing.caller else { return };
            let client = &mut node.memory.client(now, &jitter);
            if let Some(result) = seal_result {
                caller.campaign.sealed(result, client);
            }

            match caller.campaign.step_claim(&mut leasing.holder, leasing.observed, client) {
                ClaimStep::Drive | ClaimStep::Finish => return,
                ClaimStep::Seal { seen } => self.begin_seal(index, seen, now),
                ClaimStep::TakeBack(reason) => {
                    leasing.seal = None;
                    self.stats.counts.claims_given_up += u64::from(reason == TakeBackReason::Failed);
                    self.stats.counts.unsealed += u64::from(reason == TakeBackReason::NotSealed);
                    self.stats.counts.claims_cut_short += u64::from(reason == TakeBackReason::CutShort);
                }
                ClaimStep::Fail(_) => self.stats.counts.callers_turned_away += 1,
                ClaimStep::HandOut => {
                    if caller.wait == WaitPolicy::Try && now.since(caller.began) > node.timing.lease() {
                        self.stats.counts.dead_holders_waited_out += 1;
                    }
                    let Some(caller) = leasing.caller.take() else { return };
                    self.end_caller(index, caller);
                    self.hand_out(index, now);
                }
                ClaimStep::Refused | ClaimStep::TryAgain => {
                    caller.awaits = Awaits::Time(Some(now));
                    let Some(caller) = leasing.caller.take() else { return };
                    node.callers.push(caller);
                    self.end_acquisition(index);
                }
                ClaimStep::Over => {
                    let Some(caller) = leasing.caller.take() else { return };
                    self.end_caller(index, caller);
                    self.end_acquisition(index);
                }
            }
        }
    }

    /// Tells the campaign that is claiming, if there is one, that a request of its holder has failed or is late.
    pub(super) fn claim_failed(&mut self, index: usize, error: Failed) {
        let now = self.local(index);
        let jitter = self.rng.f64();
        let node = &mut self.nodes[index];
        let Some(Leasing { caller: Some(caller), holder, .. }) = node.leasing.as_deref_mut() else { return };
        caller.campaign.claim_failed(error, holder, &mut node.memory.client(now, &jitter));
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;
    use crate::simulator::scenario::Scenario;
    use crate::timing::Timing;

    #[test]
    fn looping_clients_share_a_lock_evenly_for_few_requests() {
        for (clients, hold) in [(2, 50), (8, 1), (8, 50), (8, 3_000), (80, 50)] {
            let (end, turn) = (Duration::from_secs(36_000), Some(Duration::from_millis(hold)));
            let calm = Scenario::calm(clients, Timing::default());
            let mut world =
                World::new(Scenario { locks: true, turn, quiet: end, end, ..calm }, Rng::with_seed(1), false);
            let total = 100 * clients as u64;
            while world.stats.counts.terms < total {
                assert!(world.step());
                world.check();
                assert_eq!(world.broken, None);
            }
            let fewest = world.nodes.iter().map(|node| node.terms).min().unwrap_or_default();
            let (counts, each) = (&world.stats.counts, world.now / total / 1_000_000);
            let (reads, claims) = (counts.reads / total, counts.claims / total);
            println!(
                "{clients} clients, {hold} ms: {fewest} turns at least, each {each} ms, {reads} reads, {claims} claims"
            );
            assert!(fewest >= 50, "a client got only {fewest} turns");
            assert!(each <= hold + hold / 20 + 60, "a turn of {hold} ms took {each} ms");
            assert!(claims <= 7, "{claims} claims for each turn");
        }
    }
}
