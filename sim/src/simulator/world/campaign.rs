//! The callers of a node: each has a real [`Campaign`], whose steps are executed here as in `lease/acquire.rs`.

use std::time::Duration;

use super::driver::holder_timing;
use super::operator::names;
use super::{Answer, World, nanos};
use crate::client::{Failed, LOCK, policy};
use crate::mutant::{Mutant, on};
use crate::protocol::{
    Absence, Campaign, CampaignPolicy, CampaignStep, ClaimBackoff, ClaimStep, Conditions, Consistency,
    FencingTokenSource, Goal, Holder, LockGoal, Moment, ObserveOutcome, ObservedRecord, Obstacle, PollRequest,
    ReadResult, SentAt, Table, TakeBackReason, Takeover, Verdict, WaitPolicy,
};
use crate::simulator::node::{Awaits, Caller, InFlight, Leasing, Request};

impl World {
    /// The caller that always wants the lease: an elector, or a loop around a lock. It begins after `pause`.
    pub(super) fn add_standing_caller(&mut self, index: usize, backoff: ClaimBackoff, pause: Duration) {
        if self.scenario.load.is_some() || self.nodes[index].callers.iter().any(|caller| caller.is_standing) {
            return;
        }
        let goal = if self.scenario.locks {
            Goal::Lock(LOCK)
        } else {
            Goal::Election {
                names: Some(names(index)),
                claim_backoff: ClaimBackoff { delay: self.delay(index), ..backoff },
                polled_every: self.scenario.polled_every.map(PollRequest::for_the_whole_term),
                may_lead: true,
            }
        };
        self.add_caller(index, goal, WaitPolicy::Unlimited, pause);
    }

    /// Another caller of the same client wants the lock for a while, or one of its callers goes away.
    pub(super) fn caller_comes_or_goes(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if !self.scenario.locks || node.is_down() {
            return;
        }
        if self.rng.u8(0..4) > 0 {
            let most = self.now + self.rng.u64(0..nanos(node.timing.lease()) * 3 / 2);
            let end = node.clock.local(most.min(self.quiet));
            let wait = if self.rng.u8(0..3) == 0 { WaitPolicy::Try } else { WaitPolicy::Until(end) };
            let takeover = [Takeover::WithinLimit, Takeover::IfDead, Takeover::IfStale][self.rng.usize(..3)];
            let goal = Goal::Lock(LockGoal { takeover, ..LOCK });
            return self.add_caller(index, goal, wait, Duration::ZERO);
        }
        self.stats.counts.callers_gone += 1;
        match node.leasing.as_mut().and_then(|leasing| leasing.caller.as_mut()) {
            Some(caller) => caller.campaign.withdraw(),
            None if node.callers.is_empty() => {}
            None => {
                let caller = node.callers.remove(self.rng.usize(0..node.callers.len()));
                self.caller_ends(index, caller);
            }
        }
    }

    pub(super) fn add_caller(&mut self, index: usize, goal: Goal, wait: WaitPolicy, pause: Duration) {
        let (now, scenario) = (self.local(index), &self.scenario);
        let node = &mut self.nodes[index];
        let refresh = if on(Mutant::PollsTwice) {
            Some(node.timing.poll() / 2)
        } else {
            (!scenario.phase_locked).then(|| node.timing.poll())
        };
        let tokens = match (scenario.deletes, scenario.fence) {
            (true, _) => FencingTokenSource::Disabled,
            (false, true) => FencingTokenSource::FenceRecord,
            (false, false) => FencingTokenSource::LockRecord,
        };
        let usual = policy(node.timing, holder_timing(node.timing), goal);
        let policy = CampaignPolicy { refresh, wait, fencing: tokens, deletes: scenario.deletes, ..usual };
        self.callers += 1;
        node.calls += u64::from(wait != WaitPolicy::Unlimited);
        node.callers.push(Caller {
            id: self.callers,
            campaign: Campaign::new(policy, &mut node.memory.client(now, &0.0)),
            awaits: Awaits::Time(Some(now.after(pause))),
            is_standing: wait == WaitPolicy::Unlimited,
            is_try: wait == WaitPolicy::Try,
            began: now,
        });
    }

    /// A caller has its answer or the lease, or has gone.
    pub(super) fn caller_ends(&mut self, index: usize, mut caller: Caller) {
        let now = self.local(index);
        let node = &mut self.nodes[index];
        node.in_flight.retain(|flight| flight.caller != Some(caller.id));
        let is_served = node.leasing().is_some_and(|leasing| {
            leasing.caller.is_none() && leasing.held.is_none() && leasing.holder.held_until().is_some()
        });
        node.gave_up += u64::from(caller.campaign.ticket().is_some() && !is_served);
        caller.campaign.leave(&mut node.memory.client(now, &0.0));
        if node.leasing.is_none() {
            // The user of a lock tries again a little after an error.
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
        self.trust_wall_clock(index, now);
        let conditions =
            Conditions { wall: self.wall(index), is_paused: self.nodes[index].is_unfit, ..Conditions::CLEAR };
        let node = &mut self.nodes[index];
        let caller = &mut node.callers[place];
        let id = caller.id;
        node.in_flight.retain(|flight| flight.caller != Some(id));
        let step = caller.campaign.step(&mut node.memory.client(now, &0.0), conditions);
        caller.awaits = Awaits::Answer;
        match step {
            CampaignStep::Wait(until) => caller.awaits = Awaits::Time(until),
            CampaignStep::Probe(until) => {
                caller.awaits = Awaits::Time(Some(until));
                self.send(index, Some(id), SentAt(now), Request::Probe);
            }
            CampaignStep::Read { consistency, within } => {
                let over = within.map(|within| self.now + node.clock.span(within));
                self.check_turn(index, place);
                self.send(index, Some(id), SentAt(now), Request::Read(consistency));
                if let (Some(flight), Some(over)) = (self.nodes[index].in_flight.last_mut(), over) {
                    flight.over = over;
                }
            }
            CampaignStep::ReadFence => self.nodes[index].callers[place].awaits = Awaits::Fence(self.read_fence(index)),
            CampaignStep::Claim { holder, .. } => self.claim(index, place, *holder),
            CampaignStep::Held | CampaignStep::Fail(_) => {
                let caller = node.callers.remove(place);
                self.stats.counts.callers_turned_away += 1;
                self.trace(index, || format!("caller {id} gets {step:?}"));
                self.caller_ends(index, caller);
            }
            CampaignStep::CheckTable { .. } | CampaignStep::Obstructed(_) | CampaignStep::Reenter => {
                self.fail(format!("R13: node {index} has no reason for {step:?}"));
            }
        }
        true
    }

    /// The wall clock of a node. Every 20 s it may jump: to the true time, by about a lease, or by decades, either way.
    pub(super) fn wall(&self, index: usize) -> Duration {
        const TRUE_START: Duration = Duration::from_secs(1_800_000_000);
        let (now, lease) = (TRUE_START + Duration::from_nanos(self.now), self.nodes[index].timing.lease());
        let mut period = fastrand::Rng::with_seed(((self.now / 20_000_000_000) << 8) | index as u64);
        let error = [Duration::ZERO, lease * 2, TRUE_START][period.usize(..3)].mul_f64(period.f64());
        if period.bool() { now + error } else { now - error }
    }

    /// R9, broken: a follower trusts the time written by the holder.
    fn trust_wall_clock(&mut self, index: usize, now: Moment) {
        let Some(record) = self.store.record.as_ref().filter(|_| on(Mutant::WallClockExpiry)) else { return };
        let memory = &mut self.nodes[index].memory;
        if memory.key.observation.known_since(&record.version).is_some() && now.since(self.store.stamp) > record.lease {
            let free = ReadResult::Record(ObservedRecord { released: true, ..record.clone() });
            memory.observe(free, SentAt(now), now, Consistency::Strong);
        }
    }

    /// The SDK returns the result of a caller's read or probe.
    pub(super) fn caller_answered(&mut self, index: usize, flight: &InFlight, answer: Option<Answer>) {
        let (now, jitter) = (self.local(index), self.rng.f64());
        let node = &mut self.nodes[index];
        let Some(caller) = node.callers.iter_mut().find(|caller| Some(caller.id) == flight.caller) else { return };
        caller.awaits = Awaits::Time(Some(now));
        let (campaign, memory) = (&mut caller.campaign, &mut node.memory);
        match (&flight.request, answer) {
            (Request::Read(consistency), Some(Answer::Read(seen))) => {
                let verdict = memory.key.observation.verdict(now, Absence::WaitsOutLease);
                let was_malformed = verdict == Verdict::Blocked(Obstacle::Malformed);
                let outcome = memory.read_succeeded(campaign, seen, (flight.sent, *consistency), now, jitter);
                let names = campaign.nomination(&memory.client(now, &jitter), || Table::Usable).cloned();
                self.count_read(index, outcome, was_malformed);
                if let Some(names) = names {
                    self.accept(index, &names);
                }
            }
            (Request::Read(_), answer) => {
                let error = if answer.is_some() { Failed::NEEDS_OPERATOR } else { Failed::NO_ANSWER };
                campaign.read_failed(error, &mut memory.client(now, &jitter));
            }
            (_, Some(Answer::Permitted)) => campaign.probe_succeeded(&mut memory.client(now, &jitter)),
            _ => {}
        }
    }

    fn count_read(&mut self, index: usize, outcome: ObserveOutcome, was_malformed: bool) {
        let (known, counts) = (&self.nodes[index].memory.key.observation, &mut self.stats.counts);
        counts.stale_reads += u64::from(outcome == ObserveOutcome::Stale);
        counts.held_again += u64::from(was_malformed && known.held_until().is_some());
        let is_current = self.store.record.as_ref().is_some_and(|record| known.known_since(&record.version).is_some());
        self.stats.lag.note_all((outcome == ObserveOutcome::Changed && is_current).then(|| self.now - self.written_at));
    }

    fn claim(&mut self, index: usize, place: usize, holder: Holder) {
        self.check_turn(index, place);
        self.make_way(index);
        let node = &mut self.nodes[index];
        let caller = node.callers.remove(place);
        if node.leasing.is_some() {
            // A node has one acquisition at a time, so this caller goes away before its claim leaves.
            return self.caller_ends(index, caller);
        }
        self.acquisitions += 1;
        node.leasing = Some(Box::new(Leasing::new(holder, self.acquisitions, caller)));
    }

    /// Does what the campaign asks for with its claim, until it only waits for the holder.
    pub(super) fn step_claim(&mut self, index: usize, now: Moment) {
        while self.nodes[index].leasing().is_some_and(|leasing| leasing.caller.is_some()) {
            let (sealed, jitter) = (self.step_seal(index, now), self.rng.f64());
            let node = &mut self.nodes[index];
            let Some(leasing) = &mut node.leasing else { return };
            let Some(caller) = &mut leasing.caller else { return };
            let client = &mut node.memory.client(now, &jitter);
            if let Some(result) = sealed {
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
                    let has_waited = caller.is_try && now.since(caller.began) > node.timing.lease();
                    self.stats.counts.dead_holders_waited_out += u64::from(has_waited);
                    let Some(caller) = leasing.caller.take() else { return };
                    self.caller_ends(index, caller);
                    self.hand_out(index, now);
                }
                ClaimStep::Refused | ClaimStep::TryAgain => {
                    caller.awaits = Awaits::Time(Some(now));
                    node.callers.extend(leasing.caller.take());
                    self.acquisition_over(index);
                }
                ClaimStep::Over => {
                    let Some(caller) = leasing.caller.take() else { return };
                    self.caller_ends(index, caller);
                    self.acquisition_over(index);
                }
            }
        }
    }

    /// A request of a claim has failed, or is late.
    pub(super) fn claim_failed(&mut self, index: usize, error: Failed) {
        let (now, jitter) = (self.local(index), self.rng.f64());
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
            assert!(fewest >= 50 && each <= hold + hold / 20 + 60 && claims <= 7);
        }
    }
}
