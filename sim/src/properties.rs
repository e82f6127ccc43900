//! Random sequences of everything that can happen, in any order and at any time, on perfect clocks. Proptest shrinks
//! what it finds.

use std::collections::HashSet;
use std::time::Duration;

use proptest::prelude::*;

use crate::protocol::*;
use crate::record;
use crate::timing::Timing;

pub(crate) const NODES: usize = 2;

/// What may happen. Indices select among what exists at that moment.
#[derive(Debug, Clone)]
pub(crate) enum Input {
    Pass(u64),
    /// A node sends what is due.
    Wake(usize),
    /// A request arrives: late, twice, in any order. Its answer may be lost.
    Arrive {
        which: usize,
        answered: bool,
        again: bool,
    },
    Answer(usize),
    GiveUpWaiting(usize),
    Resign(usize),
    WorkEnds(usize),
    /// Every further write promises a lease of this many times the usual length.
    Extend(usize, u32),
    /// The process ends, and is started again without memory.
    Crash(usize),
}

fn input() -> impl Strategy<Value = Input> {
    let node = 0..NODES;
    prop_oneof![
        16 => (1_u64..5_000).prop_map(Input::Pass),
        24 => node.clone().prop_map(Input::Wake),
        16 => (0_usize..8, prop::bool::weighted(0.8), prop::bool::weighted(0.1))
            .prop_map(|(which, answered, again)| Input::Arrive { which, answered, again }),
        16 => (0_usize..8).prop_map(Input::Answer),
        1 => node.clone().prop_map(Input::GiveUpWaiting),
        1 => node.clone().prop_map(Input::Resign),
        1 => node.clone().prop_map(Input::WorkEnds),
        1 => (node.clone(), 1..=3_u32).prop_map(|(node, times)| Input::Extend(node, times)),
        1 => node.prop_map(Input::Crash),
    ]
}

#[derive(Debug, Clone)]
enum Request {
    Read,
    Write(Box<Write>),
}

#[derive(Debug)]
struct InNetwork {
    node: usize,
    flight: u64,
    at: SentAt,
    request: Request,
}

struct Node {
    known: Observation,
    candidate: Candidate,
    holder: Option<Holder>,
    /// Requests by number, with the version of a write.
    in_flight: Vec<(u64, Option<Version>)>,
    working: bool,
    was_over: bool,
}

fn usual() -> HolderTiming {
    Timing::default().holder_timing(Renewal::Scheduled)
}

fn extended(times: u32) -> HolderTiming {
    let timing = Timing::default();
    timing.with_lease(timing.lease() * times).expect("longer leases are fine").holder_timing(Renewal::Scheduled)
}

impl Node {
    fn new() -> Self {
        let candidate = Candidate::new(Duration::from_secs(1), Absence::WaitsOutLease, false);
        Self {
            known: Observation::default(),
            candidate,
            holder: None,
            in_flight: Vec::new(),
            working: false,
            was_over: false,
        }
    }
}

struct World {
    now: Moment,
    nodes: Vec<Node>,
    record: Option<ObservedRecord>,
    overwritten: HashSet<Version>,
    network: Vec<InNetwork>,
    answers: Vec<(InNetwork, Result<Response, ReadResult>)>,
    count: u64,
    tokens: Vec<u64>,
    fence: u64,
}

impl World {
    fn new() -> Self {
        Self {
            now: Moment::from_nanos(1_000_000_000),
            nodes: (0..NODES).map(|_| Node::new()).collect(),
            record: None,
            overwritten: HashSet::new(),
            network: Vec::new(),
            answers: Vec::new(),
            count: 0,
            tokens: Vec::new(),
            fence: 0,
        }
    }

    fn number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    fn take(&mut self, input: &Input) {
        match input {
            Input::Pass(millis) => self.now = self.now.after(Duration::from_millis(*millis)),
            Input::Wake(node) => self.wake(*node),
            Input::Arrive { which, answered, again } => self.arrive(*which, *answered, *again),
            Input::Answer(which) => self.answer(*which),
            Input::GiveUpWaiting(node) => self.give_up(*node),
            Input::Resign(node) => {
                if let Some(holder) = &mut self.nodes[*node].holder {
                    holder.resign();
                }
            }
            Input::WorkEnds(node) => self.work_ends(*node),
            Input::Extend(node, times) => {
                let now = self.now;
                if let Some(holder) = &mut self.nodes[*node].holder {
                    holder.set_timing(extended(*times));
                    holder.renew_now(now);
                }
            }
            Input::Crash(node) => self.nodes[*node] = Node::new(),
        }
        self.check();
    }

    fn work_ends(&mut self, index: usize) {
        let now = self.now;
        let node = &mut self.nodes[index];
        if let Some(holder) = &mut node.holder {
            node.working = false;
            holder.work_ended(now);
        }
    }

    fn send(&mut self, node: usize, request: Request) {
        let flight = self.number();
        let version = if let Request::Write(write) = &request { Some(write.version.clone()) } else { None };
        self.nodes[node].in_flight.push((flight, version));
        self.network.push(InNetwork { node, flight, at: SentAt(self.now), request });
    }

    fn wake(&mut self, index: usize) {
        let (now, number) = (self.now, self.number());
        let node = &mut self.nodes[index];
        if let Some(holder) = &mut node.holder {
            holder.expire(now);
            match holder.step(now) {
                Step::Send => {
                    let write = holder.begin(SentAt(now), Version::new(format!("v{number}")));
                    // I5
                    assert!(write.kind != WriteKind::Release || !node.working, "released while work runs");
                    self.send(index, Request::Write(Box::new(write)));
                }
                Step::Read => {
                    holder.begin_read();
                    self.send(index, Request::Read);
                }
                Step::Wait(_) | Step::Idle => {}
            }
        } else if node.in_flight.is_empty() {
            match node.candidate.next(&node.known, now) {
                Next::Read(_) => self.send(index, Request::Read),
                Next::Claim(claimable) => {
                    node.was_over = false;
                    node.holder = Some(Holder::claim(&claimable, usual(), now));
                    self.wake(index);
                }
                Next::Wait(_) => {}
            }
        }
    }

    fn arrive(&mut self, which: usize, answered: bool, again: bool) {
        if self.network.is_empty() {
            return;
        }
        let which = which % self.network.len();
        let sent = self.network.swap_remove(which);
        let current = || record::read(self.record.as_ref());
        let result = match &sent.request {
            Request::Read => Err(current()),
            Request::Write(write) => {
                let old = current();
                Ok(if self.apply(write, sent.node) { Response::Applied } else { Response::Refused(old) })
            }
        };
        if again {
            self.network.push(InNetwork { request: sent.request.clone(), ..sent });
        }
        if answered {
            self.answers.push((sent, result));
        }
    }

    fn apply(&mut self, write: &Write, author: usize) -> bool {
        let current = self.record.as_ref();
        if !record::holds(write, current) {
            return false;
        }
        let repeated = current.is_some_and(|record| record.version == write.version);
        // I3
        assert!(repeated || !self.overwritten.contains(&write.version), "{:?} came back", write.version);
        if let (WriteKind::Claim { .. }, false) = (write.kind, repeated) {
            for (index, node) in self.nodes.iter().enumerate().filter(|(index, _)| *index != author) {
                let hard = node.holder.as_ref().filter(|_| node.working).and_then(Holder::hard_deadline);
                // I1, as the theorem states it.
                assert!(hard.is_none_or(|hard| self.now >= hard), "taken over from node {index} before its hard limit");
            }
        }
        let next = record::after(write, current);
        if let Some(old) = self.record.replace(next).filter(|_| !repeated) {
            self.overwritten.insert(old.version);
        }
        true
    }

    fn answer(&mut self, which: usize) {
        if self.answers.is_empty() {
            return;
        }
        let which = which % self.answers.len();
        let (sent, result) = self.answers.swap_remove(which);
        let now = self.now;
        let node = &mut self.nodes[sent.node];
        let Some(place) = node.in_flight.iter().position(|(flight, _)| *flight == sent.flight) else { return };
        node.in_flight.remove(place);
        let seen = match &result {
            Err(seen) | Ok(Response::Refused(seen)) => Some(seen.clone()),
            Ok(_) => None,
        };
        let outcome = seen.clone().map(|seen| node.known.observe(seen, sent.at, ReceivedAt(now), Consistency::Strong));
        let before = node.holder.as_ref().map(Holder::phase);
        match (&mut node.holder, &result) {
            (Some(holder), Ok(response)) => {
                // The holder itself ignores answers that it does not need.
                if let Request::Write(write) = &sent.request {
                    holder.on_response(&write.version, response, now, 0.5);
                }
            }
            (Some(holder), Err(_)) => holder.on_read(seen.as_ref(), now, 0.5),
            (None, _) => node.candidate.read_succeeded(&node.known, sent.at, now),
        }
        self.after_answer(sent.node, before, outcome);
    }

    /// A node gives up on the oldest of its requests.
    fn give_up(&mut self, index: usize) {
        let now = self.now;
        let node = &mut self.nodes[index];
        if node.in_flight.is_empty() {
            return;
        }
        let (number, oldest) = node.in_flight.remove(0);
        let before = node.holder.as_ref().map(Holder::phase);
        match (&mut node.holder, oldest) {
            (Some(holder), Some(version)) => holder.on_response(&version, &Response::Unknown, now, 0.5),
            (Some(holder), None) => holder.on_read(None, now, 0.5),
            (None, _) => node.candidate.failed(true, now, 0.5),
        }
        self.answers.retain(|(sent, _)| sent.flight != number);
        self.after_answer(index, before, None);
    }

    fn after_answer(&mut self, index: usize, before: Option<Phase>, outcome: Option<ObserveOutcome>) {
        let now = self.now;
        let node = &mut self.nodes[index];
        let Some(holder) = &mut node.holder else { return };
        let phase = holder.phase();
        if before == Some(Phase::Claiming) && phase == Phase::Holding {
            node.working = true;
            // I2
            let token = holder.fencing_token();
            assert!(self.tokens.last().is_none_or(|last| *last < token), "token {token} after {:?}", self.tokens);
            self.tokens.push(token);
        }
        if let Phase::Refused | Phase::Ended(_) = phase {
            node.holder = None;
            node.working = false;
            node.in_flight.clear();
            node.candidate.refused(outcome.unwrap_or(ObserveOutcome::Same), now);
        }
    }

    fn check(&mut self) {
        let now = self.now;
        let mut valid = Vec::new();
        for node in &mut self.nodes {
            let Some(holder) = &mut node.holder else { continue };
            let until = holder.held_until();
            // R8: a lease that is over stays over.
            let over = until.is_none_or(|until| now >= until) && node.working;
            node.was_over |= over;
            holder.expire(now);
            assert!(!(node.was_over && holder.held_until().is_some()), "revived");
            if let Some(token) = until.filter(|until| now < *until && node.working).map(|_| holder.fencing_token()) {
                valid.push(token);
            }
        }
        // I1 and I4: at most one holder is valid, and the fence accepts what it does.
        assert!(valid.len() <= 1, "two valid holders: {valid:?}");
        if let Some(token) = valid.first() {
            assert!(*token >= self.fence, "token {token} acts after {}", self.fence);
            self.fence = *token;
        }
    }
}

/// Returns how many terms a sequence has. Panics if it breaks an invariant.
pub(crate) fn run(inputs: &[Input]) -> usize {
    let mut world = World::new();
    for input in inputs {
        world.take(input);
    }
    world.tokens.len()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// I1 to I5, R8 and I9.
    #[test]
    fn random_event_sequences_preserve_invariants(inputs in prop::collection::vec(input(), 0..400)) {
        run(&inputs);
    }
}

/// Random sequences elect several holders, and some of them break an invariant if a rule is broken.
#[test]
#[cfg(feature = "mutants")]
fn random_event_sequences_detect_broken_rules() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let strategy = prop::collection::vec(input(), 400);
    let sequences: Vec<Vec<Input>> =
        (0..2_000).map(|_| strategy.new_tree(&mut runner).expect("a sequence").current()).collect();
    let terms: usize = sequences.iter().map(|inputs| run(inputs)).sum();
    assert!(terms > 2_000, "{terms} terms in 2,000 sequences");
    for mutant in [
        crate::mutant::Mutant::DeadlineFromResponse,
        crate::mutant::Mutant::FirstSeenFromSend,
        crate::mutant::Mutant::TimerNotReset,
        crate::mutant::Mutant::TokenNotRaised,
    ] {
        let quiet = std::panic::take_hook();
        std::panic::set_hook(Box::new(|_| {}));
        let noticed = sequences
            .iter()
            .any(|inputs| std::panic::catch_unwind(|| crate::mutant::run_with(mutant, || run(inputs))).is_err());
        std::panic::set_hook(quiet);
        assert!(noticed, "{mutant:?} breaks no sequence");
    }
}
