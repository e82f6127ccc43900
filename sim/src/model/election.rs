//! The model of an election: which actions are possible in a state, and to which state each action leads.

use std::sync::Arc;
use std::time::Duration;

use stateright::{Model, Property};

use super::bounds::{Bounds, Callers, Start};
use super::properties;
use super::state::{Acquisition, Activity, Effect, Event, Leasing, Node, Request, State, Violation};
use crate::client::{Failed, LOCK, Memory, policy};
use crate::clock::LocalClock;
use crate::mutant::Mutant;
use crate::protocol::{
    Campaign, CampaignPolicy, CampaignStep, CandidateNames, ClaimBackoff, Conditions, Consistency, Goal, LockGoal,
    Moment, Phase, Renewal, Step, Takeover, TermStep, WaitPolicy,
};
use crate::timing::Timing;

/// The model needs no random delays, because it tries every order of actions, and a node may act arbitrarily late.
pub(super) const JITTER: f64 = 0.0;

/// The name of every node. With one name, followers are interchangeable.
pub(super) const NAME: &str = "node";

/// The time that every clock shows at the beginning, in nanoseconds.
const CLOCK_ORIGIN: u64 = 1_000_000_000;

/// The error that the check of exclusion allows, because it relates two clocks that each round to whole nanoseconds.
const ROUNDING: Duration = Duration::from_nanos(2);

/// An election within its bounds, optionally with a mutant.
pub(super) struct Election {
    pub(super) bounds: Bounds,
    pub(super) timing: Timing,
    /// The timing of the first acquisition under [`Start::HeldLong`].
    pub(super) long_timing: Timing,
    mutant: Option<Mutant>,
}

/// One atomic action. If it concerns a node, its first field is the index of that node. If it concerns a request of
/// that node, its second field is the position in [`Node::in_flight`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// True time moves to the next instant at which any node has a timer or a deadline.
    Advance,
    /// A node takes the steps that are due. Time may also advance without this action, which models a paused process.
    Wake(usize),
    /// A request reaches the store.
    Deliver(usize, usize),
    /// A write reaches the store, and a duplicate of it stays in the network.
    DeliverOneOfTwo(usize, usize),
    /// A read reaches the store, and misses as many of the latest writes as the third field says.
    DeliverStale(usize, usize, usize),
    /// A write reaches the store a second time, as in a retry inside the SDK. The node gets only the second response.
    Retry(usize, usize),
    /// A response reaches its node.
    Receive(usize, usize),
    /// A node gives up on a request, because the request or its response is lost or late.
    GiveUp(usize, usize),
    /// The write at this position of [`State::late_writes`] reaches the store.
    ArriveLate(usize),
    /// A node loses its memory. Its next `Wake` is its restart.
    Crash(usize),
    /// User code gives up its lease, or withdraws its claim.
    Resign(usize),
    /// User code gives up its lease while its work runs on a blocking thread.
    ResignBesideThread(usize),
    /// Work ends after its cancellation token has fired.
    WorkEnds(usize),
    /// The work under a lock ends, and the node's next caller claims the lock without waiting for a release.
    PassOn(usize),
    /// A holder sets its lease back to the usual length.
    Shorten(usize),
    /// A valid leader sends an effect to the resource.
    SendEffect(usize),
    /// The effect at this position of [`State::effects`] reaches the resource.
    DeliverEffect(usize),
    /// An operator writes an instruction.
    Instruct(OperatorAction),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OperatorAction {
    /// Asks the holder to step down.
    StepDown,
    /// Asks the holder to step down for a successor. All nodes have one name, so each of them is that successor.
    StepDownFor,
    Pause,
    Resume,
}

impl OperatorAction {
    const ALL: [Self; 4] = [Self::StepDown, Self::StepDownFor, Self::Pause, Self::Resume];
}

/// When a node has its next step to take, if no response arrives first.
enum NextWake {
    Now,
    At(Moment),
    Never,
}

impl NextWake {
    fn at(moment: Option<Moment>, now: Moment) -> Self {
        match moment {
            Some(moment) if now < moment => Self::At(moment),
            Some(_) => Self::Now,
            None => Self::Never,
        }
    }
}

impl Election {
    pub(super) fn new(bounds: Bounds, mutant: Option<Mutant>) -> Self {
        let timing = bounds.timing().expect("bounds have a timing that is valid");
        let long_timing = timing.with_lease(bounds.lease * 2).expect("a longer lease is valid too");
        Self { bounds, timing, long_timing, mutant }
    }

    /// The first node's clock is slow and all others are fast. That is the worst case when the first node leads: it
    /// stops as late as possible, and the others take over as early as possible.
    fn clock(&self, index: usize) -> LocalClock {
        let drift = i64::from(self.bounds.drift);
        LocalClock::new(CLOCK_ORIGIN, if index == 0 { -drift } else { drift })
    }

    pub(super) fn local_time(&self, index: usize, true_time: u64) -> Moment {
        self.clock(index).local(true_time)
    }

    /// A process that has just started.
    fn new_node(&self) -> Node {
        let mut memory = Memory::default();
        // Every node has permission to write, so no node needs to test that permission first.
        memory.key.may_claim = true;
        let campaign = self.campaign(&mut memory, ClaimBackoff::default());
        Node { memory, activity: Activity::Following(campaign), in_flight: Vec::new() }
    }

    /// A new campaign. To keep the number of states small, it polls at a fixed interval and joins no queue.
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

        // All campaigns get the same beginning, which makes fewer states. Only the repetition of a throttled try counts
        // from the beginning, and the model's store never throttles.
        Campaign::new(policy, &mut memory.client(Moment::default(), &JITTER))
    }

    /// How long work may drain after a voluntary end.
    pub(super) fn drain_timeout(&self) -> Duration {
        self.timing.lease() / 2
    }

    /// How long after the drain a lease is renewed for a blocking thread.
    pub(super) fn overtime(&self) -> Duration {
        self.timing.lease() / 2
    }

    pub(super) fn allows_another_claim(&self, state: &State) -> bool {
        state.claims < self.bounds.claims
    }

    /// Runs `work` with the model's mutant switched on, if the model has one.
    fn with_mutant<T>(&self, work: impl FnOnce() -> T) -> T {
        match self.mutant {
            #[cfg(feature = "mutants")]
            Some(mutant) => crate::mutant::run_with(mutant, work),
            _ => work(),
        }
    }

    /// Finds out when a node must be woken, by stepping copies of its state machines.
    fn next_wake(&self, state: &State, index: usize) -> NextWake {
        let node = &state.nodes[index];
        let now = self.local_time(index, state.now);
        let campaign = match &node.activity {
            Activity::Following(campaign) => campaign,
            Activity::Leasing(leasing) => return next_wake_of_holder(leasing, now),
        };

        if !node.in_flight.is_empty() {
            return NextWake::at(campaign.deadline(), now);
        }

        let mut campaign = campaign.clone();
        let mut memory = node.memory.clone();
        match campaign.step(&mut memory.client(now, &JITTER), Conditions::CLEAR) {
            CampaignStep::Wait(until) => NextWake::at(earliest([until, campaign.deadline()]), now),
            CampaignStep::Claim { .. } if !self.allows_another_claim(state) => NextWake::Never,
            _ => NextWake::Now,
        }
    }

    /// The next instant of true time at which any node has a timer or a deadline. `None` beyond the horizon.
    fn next_instant(&self, state: &State) -> Option<u64> {
        let next_of_node = |index: usize| {
            let moments = self.timers_and_deadlines(state, index).into_iter().flatten();
            let instants = moments.map(|moment| self.clock(index).true_time(moment));
            instants.filter(|instant| *instant > state.now).min()
        };
        let next = (0..state.nodes.len()).filter_map(next_of_node).min()?;

        if u128::from(next) > self.bounds.horizon.as_nanos() {
            return None;
        }
        Some(next)
    }

    /// The moments on a node's clock at which the node has a step to take, or at which a check changes its result.
    fn timers_and_deadlines(&self, state: &State, index: usize) -> [Option<Moment>; 4] {
        let timer = match self.next_wake(state, index) {
            NextWake::At(moment) => Some(moment),
            NextWake::Now | NextWake::Never => None,
        };
        let Some(leasing) = state.nodes[index].leasing() else { return [timer, None, None, None] };

        let hard_deadline = if leasing.is_working() { leasing.holder.hard_deadline() } else { None };
        let end_of_guard_time = hard_deadline.map(|deadline| deadline.after(self.timing.guard()));
        [timer, leasing.holder.held_until(), hard_deadline, end_of_guard_time]
    }

    /// Adds the possible actions of a node, and of the user code on it.
    fn add_node_actions(&self, state: &State, index: usize, actions: &mut Vec<Action>) {
        let node = &state.nodes[index];
        let faults_left = &state.faults_left;
        if let NextWake::Now = self.next_wake(state, index) {
            actions.push(Action::Wake(index));
        }
        if faults_left.crashes > 0 {
            actions.push(Action::Crash(index));
        }

        let Some(leasing) = node.leasing() else { return };
        let phase = leasing.holder.phase();
        if phase == Phase::Claiming && faults_left.resigns > 0 {
            actions.push(Action::Resign(index));
        }

        let Some(held) = &leasing.held else { return };
        if phase == Phase::Holding && faults_left.resigns > 0 {
            actions.push(Action::Resign(index));
        }
        if phase == Phase::Holding && faults_left.threads > 0 {
            actions.push(Action::ResignBesideThread(index));
        }
        if phase == Phase::Holding && faults_left.shortenings > 0 {
            actions.push(Action::Shorten(index));
        }

        if held.is_working && held.end_reason.is_some() {
            actions.push(Action::WorkEnds(index));
            if self.bounds.callers == Callers::Tries && phase == Phase::Draining {
                actions.push(Action::PassOn(index));
            }
        }
        if faults_left.effects > 0 && held.is_working && node.is_valid(self.local_time(index, state.now)) {
            actions.push(Action::SendEffect(index));
        }
    }

    /// Adds the instructions that would change the record.
    fn add_operator_actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.faults_left.instructions == 0 {
            return;
        }

        for action in OperatorAction::ALL {
            let mut trial = Transition { model: self, state: state.clone() };
            let changes_record = trial.instruct(action);
            if changes_record {
                actions.push(Action::Instruct(action));
            }
        }
    }
}

/// Adds the possible actions of the network on the requests of a node, and on their responses.
fn add_request_actions(state: &State, index: usize, actions: &mut Vec<Action>) {
    let faults_left = &state.faults_left;
    for (position, flight) in state.nodes[index].in_flight.iter().enumerate() {
        let may_duplicate = faults_left.duplicates > 0 && flight.write().is_some();
        let may_be_stale = faults_left.stale_reads > 0 && flight.request == Request::Read(Consistency::Eventual);

        if flight.response.is_some() {
            actions.push(Action::Receive(index, position));
            if may_duplicate {
                actions.push(Action::Retry(index, position));
            }
        } else {
            actions.push(Action::Deliver(index, position));
            if may_duplicate {
                actions.push(Action::DeliverOneOfTwo(index, position));
            }
            if may_be_stale {
                let lags = 1..=state.past_records.len();
                actions.extend(lags.map(|lag| Action::DeliverStale(index, position, lag)));
            }
        }

        if faults_left.losses > 0 {
            actions.push(Action::GiveUp(index, position));
        }
    }
}

/// Adds the arrival of each late write. Equal writes are neighbours in the sorted list, and need only one action.
fn add_late_write_actions(state: &State, actions: &mut Vec<Action>) {
    for (position, write) in state.late_writes.iter().enumerate() {
        let equals_previous = position > 0 && state.late_writes[position - 1] == *write;
        if !equals_previous {
            actions.push(Action::ArriveLate(position));
        }
    }
}

/// Finds out when a node with an acquisition must be woken, by stepping copies of its term and its holder.
fn next_wake_of_holder(leasing: &Leasing, now: Moment) -> NextWake {
    if matches!(leasing.holder.phase(), Phase::Ended(_) | Phase::Refused) {
        return NextWake::Now;
    }

    let mut holder = leasing.holder.clone();
    let mut term_timer = None;
    if let Some(held) = &leasing.held {
        let mut term = held.term.clone();
        let step = term.step(&mut holder, held.work(), now);
        if step != TermStep::Wait {
            return NextWake::Now;
        }
        term_timer = term.wake_at(&holder, None, now);
    }

    let previous_misses = holder.misses();
    let step = holder.step(now);
    let is_claiming = holder.phase() == Phase::Claiming;
    // The campaign must learn of a late claim, because it may then take the claim back.
    if is_claiming && holder.misses() > previous_misses {
        return NextWake::Now;
    }
    let holder_timer = match step {
        Step::Send | Step::Read => return NextWake::Now,
        Step::Wait(until) => Some(until),
        Step::Idle => None,
    };

    let caller_deadline = if is_claiming { leasing.campaign.as_ref().and_then(Campaign::deadline) } else { None };
    NextWake::at(earliest([holder_timer, term_timer, caller_deadline]), now)
}

fn earliest<const N: usize>(moments: [Option<Moment>; N]) -> Option<Moment> {
    moments.into_iter().flatten().min()
}

impl Model for Election {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        self.with_mutant(|| vec![Transition::initial_state(self)])
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }

        self.with_mutant(|| {
            for index in 0..state.nodes.len() {
                add_request_actions(state, index, actions);
                self.add_node_actions(state, index, actions);
            }
            add_late_write_actions(state, actions);
            actions.extend((0..state.effects.len()).map(Action::DeliverEffect));
            self.add_operator_actions(state, actions);
            if self.next_instant(state).is_some() {
                actions.push(Action::Advance);
            }
        });
    }

    fn next_state(&self, previous: &State, action: Action) -> Option<State> {
        self.with_mutant(|| {
            let mut transition = Transition { model: self, state: previous.clone() };
            transition.state.events = 0;
            transition.execute(action);
            transition.normalize();

            // A node that the action has not touched is still shared with the previous state, and keeps its hash.
            let mut state = transition.state;
            for (index, node) in state.nodes.iter().enumerate() {
                if !Arc::ptr_eq(node, &previous.nodes[index]) {
                    state.node_hashes[index] = node.hash_code();
                }
            }
            Some(state)
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(has_at_most_one_valid_holder)
    }
}

fn has_at_most_one_valid_holder(model: &Election, state: &State) -> bool {
    let nodes = state.nodes.iter().enumerate();
    let valid_holders = nodes.filter(|(index, node)| node.is_valid(model.local_time(*index, state.now)));
    valid_holders.count() <= 1
}

/// A copy of a state, which an action changes into the next state. `driver.rs` has the methods for the nodes, and
/// `store.rs` those for the store.
pub(super) struct Transition<'a> {
    pub(super) model: &'a Election,
    pub(super) state: State,
}

impl<'a> Transition<'a> {
    fn initial_state(model: &'a Election) -> State {
        let node = Arc::new(model.new_node());
        let state = State {
            now: 0,
            record: None,
            past_records: Vec::new(),
            overwritten: Vec::new(),
            nodes: vec![node; model.bounds.nodes],
            node_hashes: Vec::new(),
            late_writes: Vec::new(),
            effects: Vec::new(),
            accepted_effect: Effect::default(),
            claims: 0,
            last_fencing_token: None,
            asked_to_step_down: 0,
            faults_left: model.bounds.faults,
            has_leader_crashed: false,
            events: 0,
            violation: None,
        };

        let mut transition = Self { model, state };
        if model.bounds.start != Start::Cold {
            // The first node wins the lease in two round trips: a read and a claim.
            let round_trip = [Action::Wake(0), Action::Deliver(0, 0), Action::Receive(0, 0)];
            for action in round_trip.repeat(2) {
                transition.execute(action);
            }
        }
        transition.state.events = 0;
        transition.normalize();

        let mut state = transition.state;
        state.node_hashes = state.nodes.iter().map(|node| node.hash_code()).collect();
        state
    }

    /// Borrows a node for a change. The node is copied first if another state shares it.
    pub(super) fn node(&mut self, index: usize) -> &mut Node {
        Arc::make_mut(&mut self.state.nodes[index])
    }

    pub(super) fn local_time(&self, index: usize) -> Moment {
        self.model.local_time(index, self.state.now)
    }

    pub(super) fn note(&mut self, event: Event) {
        self.state.events |= event as u16;
    }

    /// Records a violation, unless this transition has had one already.
    pub(super) fn fail(&mut self, violation: Violation) {
        self.state.violation.get_or_insert(violation);
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Advance => self.state.now = self.model.next_instant(&self.state).unwrap_or(self.state.now),
            Action::Wake(index) => self.wake(index),
            Action::Deliver(index, position) => self.deliver(index, position, 0),
            Action::DeliverOneOfTwo(index, position) => {
                self.state.faults_left.duplicates -= 1;
                let duplicate = self.state.nodes[index].in_flight[position].write().cloned();
                self.deliver(index, position, 0);
                self.state.late_writes.extend(duplicate);
            }
            Action::DeliverStale(index, position, lag) => {
                self.state.faults_left.stale_reads -= 1;
                self.deliver(index, position, lag);
            }
            Action::Retry(index, position) => {
                self.state.faults_left.duplicates -= 1;
                self.deliver(index, position, 0);
            }
            Action::Receive(index, position) => self.finish_request(index, position),
            Action::GiveUp(index, position) => {
                self.state.faults_left.losses -= 1;
                self.give_up(index, position);
            }
            Action::ArriveLate(position) => self.deliver_late_write(position),
            Action::Crash(index) => {
                self.state.faults_left.crashes -= 1;
                self.crash(index);
            }
            Action::Resign(index) => {
                self.state.faults_left.resigns -= 1;
                self.resign(index);
            }
            Action::ResignBesideThread(index) => {
                self.state.faults_left.threads -= 1;
                if let Some(held) = self.node(index).held_mut() {
                    held.is_blocking = true;
                }
                self.resign(index);
            }
            Action::WorkEnds(index) => self.end_work(index),
            Action::PassOn(index) => self.pass_on(index),
            Action::Shorten(index) => {
                self.state.faults_left.shortenings -= 1;
                self.shorten(index);
            }
            Action::SendEffect(index) => {
                self.state.faults_left.effects -= 1;
                self.send_effect(index);
            }
            Action::DeliverEffect(position) => self.deliver_effect(position),
            Action::Instruct(operator_action) => {
                self.state.faults_left.instructions -= 1;
                self.instruct(operator_action);
            }
        }
    }

    /// Ends a request without its response. A write that has not reached the store yet may still do so later.
    fn give_up(&mut self, index: usize, position: usize) {
        let flight = &mut self.node(index).in_flight[position];
        let undelivered = flight.undelivered_write().cloned();
        flight.response = None;

        self.state.late_writes.extend(undelivered);
        self.finish_request(index, position);
    }

    fn crash(&mut self, index: usize) {
        if self.state.nodes[index].is_valid(self.local_time(index)) {
            self.state.has_leader_crashed = true;
        }
        self.abandon_all_requests(index);
        *self.node(index) = self.model.new_node();
    }

    /// Checks I1 as `docs/guarantees.md` states it, for a claim of `claimant` that is being applied. Every other
    /// acquisition whose work still runs must be past its hard deadline and the guard time, on its own clock.
    pub(super) fn check_exclusion(&mut self, claimant: Acquisition) {
        let guard_time = self.model.timing.guard();
        let may_still_work = |index: usize| {
            let Some(leasing) = self.state.nodes[index].leasing() else { return false };
            if leasing.acquisition == claimant || !leasing.is_working() {
                return false;
            }
            let Some(hard_deadline) = leasing.holder.hard_deadline() else { return false };
            self.local_time(index) < hard_deadline.after(guard_time).before(ROUNDING)
        };

        if (0..self.state.nodes.len()).any(may_still_work) {
            self.fail(Violation::Overlap);
        }
    }
}
