//! The steps: what may happen next in a state, and the state that follows.

use std::sync::Arc;
use std::time::Duration;

use stateright::{Model, Property};

use super::bounds::{Bounds, Callers, Start};
use super::properties;
use super::state::{Acquisition, Activity, Effect, Event, Leasing, Node, Request, Rule, State};
use crate::client::{Failed, LOCK, Memory, policy};
use crate::clock::LocalClock;
use crate::mutant::Mutant;
use crate::protocol::{
    Campaign, CampaignPolicy, CampaignStep, CandidateNames, ClaimBackoff, Conditions, Consistency, Goal, LockGoal,
    Moment, Phase, Renewal, Step as Do, Takeover, TermStep, WaitPolicy,
};
use crate::timing::Timing;

/// There are no random delays. The order of steps covers what they could change.
pub(super) const JITTER: f64 = 0.0;

/// The name of every node.
pub(super) const NAME: &str = "node";
/// An election within its bounds, in which one rule may be broken.
pub(super) struct Election {
    pub(super) bounds: Bounds,
    pub(super) timing: Timing,
    /// The timing of the first acquisition, where it starts with a longer lease.
    pub(super) long: Timing,
    mutant: Option<Mutant>,
}

/// One thing that happens. Nodes are given by number, requests and other messages by their position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// True time moves to the next instant at which a clock matters to any node.
    Advance,
    /// A node does what its clock asks for. It may also be paused for any time instead.
    Wake(usize),
    /// The request of a node reaches the store.
    Deliver(usize, usize),
    /// The same, and a copy of it stays in the network.
    DeliverOneOfTwo(usize, usize),
    /// A read shows the state of this many writes ago.
    DeliverStale(usize, usize, usize),
    /// A write that was answered reaches the store again, and only the second answer is received.
    Retry(usize, usize),
    /// The answer reaches its node.
    Receive(usize, usize),
    /// A node gives up on a request: it or its answer is lost, or late.
    GiveUp(usize, usize),
    /// A write whose answer no node awaits reaches the store.
    ArriveLate(usize),
    Crash(usize),
    Resign(usize),
    WorkEnds(usize),
    /// The same, and the next caller of the node claims the lock as if it were released.
    PassOn(usize),
    Shorten(usize),
    /// A valid leader sends an effect to the resource.
    Act(usize),
    /// An effect reaches the resource.
    Land(usize),
    /// An operator writes an instruction.
    Instruct(Instructing),
}

/// What an operator wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Instructing {
    StepDown,
    /// The same for a successor. All nodes have one name, so each of them is the successor.
    StepDownFor,
    Pause,
    Resume,
}

/// When a node wants to do something.
enum Wants {
    Now,
    At(Moment),
    Nothing,
}

impl Wants {
    fn at(moment: Option<Moment>, now: Moment) -> Self {
        moment.map_or(Self::Nothing, |moment| if now < moment { Self::At(moment) } else { Self::Now })
    }
}

impl Election {
    pub(super) fn new(bounds: Bounds, mutant: Option<Mutant>) -> Self {
        let timing = bounds.timing().expect("bounds have a timing that is valid");
        let long = timing.with_lease(bounds.lease * 2).expect("a longer lease is valid too");
        Self { bounds, timing, long, mutant }
    }

    fn clock(&self, index: usize) -> LocalClock {
        let drift = i64::from(self.bounds.drift);
        LocalClock::new(ORIGIN, if index == 0 { -drift } else { drift })
    }

    pub(super) fn local(&self, index: usize, time: u64) -> Moment {
        self.clock(index).local(time)
    }

    /// A process that has just started.
    fn new_node(&self) -> Node {
        let mut memory = Memory::default();
        // Every node may write, so none has to probe for it.
        memory.key.may_claim = true;
        let activity = Activity::Following(self.campaign(&mut memory, ClaimBackoff::default()));
        Node { memory, activity, in_flight: Vec::new() }
    }

    /// It polls at a fixed period, and has no place in a queue. Both keep the number of states small.
    pub(super) fn campaign(&self, memory: &mut Memory, claim_backoff: ClaimBackoff) -> Campaign<Failed> {
        let (goal, wait) = match self.bounds.callers {
            Callers::Electors => {
                let names = Some(CandidateNames { owner: NAME.into(), id: NAME.into() });
                (Goal::Election { names, claim_backoff, polled_every: None, may_lead: true }, WaitPolicy::Unlimited)
            }
            Callers::Tries => {
                (Goal::Lock(LockGoal { takes_turns: false, takeover: Takeover::IfDead, ..LOCK }), WaitPolicy::Try)
            }
        };
        let usual = policy(self.timing, self.timing.holder_timing(Renewal::Scheduled), goal);
        let policy = CampaignPolicy { refresh: Some(usual.poll_interval), wait, ..usual };
        // Campaigns that begin at different times are one state. Only the repetition of a throttled try counts from the
        // beginning, and the model's store never throttles.
        Campaign::new(policy, &mut memory.client(Moment::default(), &JITTER))
    }

    /// How long work may drain after a voluntary end.
    pub(super) fn drain(&self) -> Duration {
        self.timing.lease() / 2
    }

    /// Runs `work` with the rule broken, if one is.
    fn broken<T>(&self, work: impl FnOnce() -> T) -> T {
        match self.mutant {
            #[cfg(feature = "mutants")]
            Some(mutant) => crate::mutant::run_with(mutant, work),
            _ => work(),
        }
    }

    fn wants(&self, state: &State, index: usize) -> Wants {
        let (node, now) = (&state.nodes[index], self.local(index, state.now));
        match &node.activity {
            Activity::Following(campaign) if !node.in_flight.is_empty() => Wants::at(campaign.deadline(), now),
            Activity::Following(campaign) => {
                let (mut campaign, mut memory) = (campaign.clone(), node.memory.clone());
                match campaign.step(&mut memory.client(now, &JITTER), Conditions::CLEAR) {
                    CampaignStep::Wait(until) => Wants::at(until.into_iter().chain(campaign.deadline()).min(), now),
                    CampaignStep::Claim { .. } if state.claims >= self.bounds.claims => Wants::Nothing,
                    _ => Wants::Now,
                }
            }
            Activity::Leasing(leasing) => wants_of_holder(leasing, now),
        }
    }

    /// The next instant of true time at which a timer of any node fires, or a promise of any node ends.
    fn next_instant(&self, state: &State) -> Option<u64> {
        let guard = self.timing.guard();
        let mut next = None;
        let mut consider = |index: usize, moment: Moment| {
            let at = self.clock(index).true_time(moment);
            if at > state.now && next.is_none_or(|next| at < next) {
                next = Some(at);
            }
        };
        for (index, node) in state.nodes.iter().enumerate() {
            if let Wants::At(moment) = self.wants(state, index) {
                consider(index, moment);
            }
            if let Some(leasing) = node.leasing() {
                let working = leasing.held.as_ref().is_some_and(|held| held.working);
                let hard = leasing.holder.hard_deadline().filter(|_| working);
                let ends = [leasing.holder.held_until(), hard, hard.map(|hard| hard.after(guard))];
                ends.into_iter().flatten().for_each(|moment| consider(index, moment));
            }
        }
        next.filter(|next| u128::from(*next) <= self.bounds.horizon.as_nanos())
    }

    /// What may happen to the requests of a node, or to their answers.
    fn network(&self, state: &State, index: usize, actions: &mut Vec<Action>) {
        for (place, flight) in state.nodes[index].in_flight.iter().enumerate() {
            let repeats = state.left.duplicates > 0 && matches!(flight.request, Request::Write(_));
            if flight.answer.is_some() {
                actions.push(Action::Receive(index, place));
                actions.extend(repeats.then_some(Action::Retry(index, place)));
            } else {
                actions.push(Action::Deliver(index, place));
                actions.extend(repeats.then_some(Action::DeliverOneOfTwo(index, place)));
                if state.left.stale > 0 && flight.request == Request::Read(Consistency::Eventual) {
                    actions.extend((1..=state.past.len()).map(|back| Action::DeliverStale(index, place, back)));
                }
            }
            actions.extend((state.left.losses > 0).then_some(Action::GiveUp(index, place)));
        }
    }

    /// What a node, its user or its operator may do.
    fn life(&self, state: &State, index: usize, actions: &mut Vec<Action>) {
        let (node, left) = (&state.nodes[index], &state.left);
        if let Wants::Now = self.wants(state, index) {
            actions.push(Action::Wake(index));
        }
        actions.extend((left.crashes > 0).then_some(Action::Crash(index)));
        let claims = node.leasing().is_some_and(|leasing| leasing.holder.phase() == Phase::Claiming);
        actions.extend((claims && left.resigns > 0).then_some(Action::Resign(index)));
        let (Some(leasing), Some(held)) = (node.leasing(), node.held()) else { return };
        if leasing.holder.phase() == Phase::Holding {
            actions.extend((left.resigns > 0).then_some(Action::Resign(index)));
            actions.extend((left.shortenings > 0).then_some(Action::Shorten(index)));
        }
        if held.working && held.cancelled.is_some() {
            actions.push(Action::WorkEnds(index));
            let is_draining_lock = self.bounds.callers == Callers::Tries && leasing.holder.phase() == Phase::Draining;
            actions.extend(is_draining_lock.then_some(Action::PassOn(index)));
        }
        if left.effects > 0 && held.working && node.is_valid(self.local(index, state.now)) {
            actions.push(Action::Act(index));
        }
    }
}

fn wants_of_holder(leasing: &Leasing, now: Moment) -> Wants {
    if matches!(leasing.holder.phase(), Phase::Ended(_) | Phase::Refused) {
        return Wants::Now;
    }
    let mut holder = leasing.holder.clone();
    let mut term = None;
    if let Some(held) = &leasing.held {
        let mut next = held.term.clone();
        if next.step(&mut holder, held.work(), now) != TermStep::Wait {
            return Wants::Now;
        }
        term = next.wake_at(&holder, None, now);
    }
    let misses = holder.misses();
    let until = match holder.step(now) {
        // A claim that is late may be given up.
        _ if holder.phase() == Phase::Claiming && holder.misses() > misses => return Wants::Now,
        Do::Send | Do::Read => return Wants::Now,
        Do::Wait(until) => Some(until),
        Do::Idle => None,
    };
    let is_claiming = holder.phase() == Phase::Claiming;
    let deadline = leasing.campaign.as_ref().and_then(Campaign::deadline).filter(|_| is_claiming);
    Wants::at(until.into_iter().chain(term).chain(deadline).min(), now)
}

impl Model for Election {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        self.broken(|| vec![Step::start(self).state])
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken.is_some() {
            return;
        }
        self.broken(|| {
            for index in 0..state.nodes.len() {
                self.network(state, index, actions);
                self.life(state, index, actions);
            }
            for (index, write) in state.late.iter().enumerate() {
                if index == 0 || state.late[index - 1] != *write {
                    actions.push(Action::ArriveLate(index));
                }
            }
            actions.extend((0..state.effects.len()).map(Action::Land));
            if state.left.instructions > 0 {
                use Instructing::{Pause, Resume, StepDown, StepDownFor};
                let has_effect = |wanted: &Instructing| Step { model: self, state: state.clone() }.instruct(*wanted);
                let wanted = [StepDown, StepDownFor, Pause, Resume].into_iter().filter(has_effect);
                actions.extend(wanted.map(Action::Instruct));
            }
            actions.extend(self.next_instant(state).map(|_| Action::Advance));
        });
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        self.broken(|| {
            let mut step = Step { model: self, state: last.clone() };
            step.state.events = 0;
            step.take(action);
            step.tidy();
            for (index, node) in step.state.nodes.iter().enumerate() {
                if !Arc::ptr_eq(node, &last.nodes[index]) {
                    step.state.hashes[index] = node.hash_code();
                }
            }
            Some(step.state)
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(|model: &Self, state| {
            let nodes = state.nodes.iter().enumerate();
            nodes.filter(|(index, node)| node.is_valid(model.local(*index, state.now))).count() <= 1
        })
    }
}

/// A state that becomes the next one.
pub(super) struct Step<'a> {
    pub(super) model: &'a Election,
    pub(super) state: State,
}

impl<'a> Step<'a> {
    fn start(model: &'a Election) -> Self {
        let state = State {
            now: 0,
            record: None,
            past: Vec::new(),
            overwritten: Vec::new(),
            nodes: Vec::new(),
            hashes: Vec::new(),
            late: Vec::new(),
            effects: Vec::new(),
            accepted: Effect::default(),
            claims: 0,
            last_token: None,
            asked: 0,
            left: model.bounds.faults,
            leader_crashed: false,
            events: 0,
            broken: None,
        };
        let mut step = Self { model, state };
        let node = Arc::new(model.new_node());
        step.state.nodes = vec![node; model.bounds.nodes];
        if model.bounds.start != Start::Cold {
            for action in [Action::Wake(0), Action::Deliver(0, 0), Action::Receive(0, 0)].repeat(2) {
                step.take(action);
            }
        }
        step.state.events = 0;
        step.tidy();
        step.state.hashes = step.state.nodes.iter().map(|node| node.hash_code()).collect();
        step
    }

    pub(super) fn node(&mut self, index: usize) -> &mut Node {
        Arc::make_mut(&mut self.state.nodes[index])
    }

    pub(super) fn local(&self, index: usize) -> Moment {
        self.model.local(index, self.state.now)
    }

    pub(super) fn claims_left(&self) -> bool {
        self.state.claims < self.model.bounds.claims
    }

    pub(super) fn note(&mut self, event: Event) {
        self.state.events |= event as u16;
    }

    pub(super) fn fail(&mut self, rule: Rule) {
        self.state.broken.get_or_insert(rule);
    }

    fn take(&mut self, action: Action) {
        match action {
            Action::Advance => self.state.now = self.model.next_instant(&self.state).unwrap_or(self.state.now),
            Action::Wake(index) => self.wake(index),
            Action::Deliver(index, place) => self.deliver(index, place, 0),
            Action::DeliverOneOfTwo(index, place) => {
                self.state.left.duplicates -= 1;
                let copy = self.state.nodes[index].in_flight[place].write().map(|(write, _)| write.clone());
                self.deliver(index, place, 0);
                self.state.late.extend(copy);
            }
            Action::DeliverStale(index, place, back) => {
                self.state.left.stale -= 1;
                self.deliver(index, place, back);
            }
            Action::Retry(index, place) => {
                self.state.left.duplicates -= 1;
                self.deliver(index, place, 0);
            }
            Action::Receive(index, place) => self.answer(index, place),
            Action::GiveUp(index, place) => {
                self.state.left.losses -= 1;
                let flight = &mut self.node(index).in_flight[place];
                let lost = flight.write().filter(|(_, open)| *open).map(|(write, _)| write.clone());
                flight.answer = None;
                self.state.late.extend(lost);
                self.answer(index, place);
            }
            Action::ArriveLate(position) => self.arrive_late(position),
            Action::Crash(index) => {
                self.state.left.crashes -= 1;
                self.state.leader_crashed |= self.state.nodes[index].is_valid(self.local(index));
                self.leave_node_requests(index);
                // It starts again whenever it wakes.
                *self.node(index) = self.model.new_node();
            }
            Action::Resign(index) => {
                self.state.left.resigns -= 1;
                self.resign(index);
            }
            Action::WorkEnds(index) => self.end_work(index),
            Action::PassOn(index) => self.pass_on(index),
            Action::Shorten(index) => {
                self.state.left.shortenings -= 1;
                self.shorten(index);
            }
            Action::Act(index) => {
                self.state.left.effects -= 1;
                self.act(index);
            }
            Action::Land(position) => self.land(position),
            Action::Instruct(wanted) => {
                self.state.left.instructions -= 1;
                self.instruct(wanted);
            }
        }
    }

    /// I1, as the theorem states it: no other acquisition is applied before a leader's clock shows the end of what its
    /// work may still use, and the guard.
    pub(super) fn check_exclusion(&mut self, by: Acquisition) {
        let guard = self.model.timing.guard();
        let overtaken = self.state.nodes.iter().enumerate().any(|(index, node)| {
            let Some(leasing) = node.leasing().filter(|leasing| leasing.acquisition != by) else { return false };
            let working = leasing.held.as_ref().is_some_and(|held| held.working);
            let until = leasing.holder.hard_deadline().map(|hard| hard.after(guard).before(ROUNDING));
            working && until.is_some_and(|until| self.local(index) < until)
        });
        if overtaken {
            self.fail(Rule::Exclusion);
        }
    }
}

/// What every clock shows at the beginning.
const ORIGIN: u64 = 1_000_000_000;

/// Two clocks are compared here, and each shows whole nanoseconds.
const ROUNDING: Duration = Duration::from_nanos(2);
