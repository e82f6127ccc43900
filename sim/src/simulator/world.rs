//! The world: true time, what happens in it, and the log.

mod campaign;
mod checks;
mod driver;
mod faults;
mod fence;
mod load;
mod network;
mod operator;
mod outside;
mod release;
mod start;
mod term;
mod will;

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use rustc_hash::FxHashSet;

use super::fence::{Fence, FenceEvent};
use super::node::{Held, InFlight, LastTerm, Leasing, NEVER, Node, RETRY_TOKENS, Request, Timers};
use super::queue::Queue;
use super::scenario::{DRAIN, EXTENSION, Fault, Judged, SOON, Scenario};
use super::stats::Stats;
use super::store::{Acquisition, HISTORY, Store};
use super::third_party::{ThirdParty, ThirdPartyRequest};
use crate::clock::LocalClock;
use crate::mutant::{Mutant, on};
use crate::protocol::{
    ClaimBackoff, Consistency, EndReason, Loss, MOST_PAUSE, Moment, ObservedRecord, OnDrainTimeout, Phase, Plan,
    ReadResult, ReleaseOutcome, Renewal, Response, SentAt, Step, Term, TermPolicy, TermStep, Version, Write, WriteKind,
    Writer,
};
use crate::record::{Instruct, own_write};
use crate::timing::Timing;

/// How often the keeper compares its timers with the clock, as in the crate.
const COMPARE_EVERY: u64 = 250_000_000;

#[derive(Debug)]
enum Event {
    /// A request reaches the store. `answered`: its sender waits for the answer to this delivery.
    Arrive {
        node: usize,
        life: u32,
        flight: u64,
        answered: bool,
        request: Request,
    },
    Answer {
        node: usize,
        life: u32,
        flight: u64,
        /// `None`: a server error.
        answer: Option<Answer>,
    },
    Work {
        node: usize,
        life: u32,
        acquisition: Acquisition,
    },
    Effect {
        acquisition: Acquisition,
        token: u64,
    },
    Fault(Fault),
    Fence(FenceEvent),
    Restart {
        node: usize,
        life: u32,
    },
    /// The timer of a process that has not campaigned yet, or is not known to be fit.
    Start {
        node: usize,
        life: u32,
    },
    /// A damaged record is restored as it was.
    Undamage,
    /// The leader crashes for good, as the very last fault.
    FinalCrash,
    /// An operator repairs the record.
    Repair,
    /// An operator's instruction reaches the store.
    Instruct(Instruct),
    /// An operator ends a pause.
    Resume,
    Nag,
    CallerArrives,
    CallerDrops {
        node: usize,
        caller: u64,
    },
    /// The guard or the successor of a dead process releases its lease.
    Will {
        node: usize,
        write: Rc<Write>,
    },
    ThirdPartyActs(usize),
    ThirdPartyArrive(usize, Box<ThirdPartyRequest>),
    ThirdPartyAnswer(usize, Box<(ThirdPartyRequest, Result<bool, ReadResult>)>),
}

#[derive(Debug, Clone)]
enum Answer {
    Write(Response),
    Read(ReadResult),
    /// A permission is missing. The SDK does not retry it.
    Denied,
    /// A probe was refused by its condition.
    Permitted,
}

/// The work of a process that has died.
#[derive(Debug, Clone, Copy)]
struct Survivor {
    acquisition: Acquisition,
    /// When the guard has killed it.
    until: u64,
}

/// Which invariant broke, and the log up to there.
#[derive(Debug)]
pub(crate) struct Broken {
    pub(crate) what: String,
    pub(crate) log: Vec<String>,
}

/// What another attempt after an error takes from the SDK's retry bucket.
const ERROR_COST: u32 = 5;

/// The node number of everything that is no node.
const OUTSIDE: usize = usize::MAX;

pub(crate) struct World {
    rng: Rng,
    scenario: Scenario,
    now: u64,
    quiet: u64,
    end: u64,
    /// From here on there must be a leader, and it must stay.
    led_from: u64,
    queue: Queue<Event>,
    store: Store,
    fence: Fence,
    nodes: Vec<Node>,
    third_parties: Vec<ThirdParty>,
    /// Which of them wrote last. They keep no margin between each other, so only the last one is judged.
    last_third_party: usize,
    acquisitions: Acquisition,
    /// Those whose release was confirmed, or found needless.
    given_up: Vec<Acquisition>,
    /// Those whose client has claimed their record instead of releasing it.
    passed_on: FxHashSet<Acquisition>,
    callers: u64,
    flights: u64,
    versions: u64,
    /// The token of the acquisition that the store applied last (I2).
    last_token: u64,
    resource: Option<(u64, Acquisition)>,
    /// Acquisitions that an operator has asked to step down.
    asked: FxHashSet<Acquisition>,
    survivors: Vec<Survivor>,
    /// The leader from the end of the liveness bound on.
    steady: Option<Acquisition>,
    recovered: bool,
    /// Two or more holders were valid a moment ago.
    several_valid: bool,
    /// When the record was written last.
    written_at: u64,
    /// When the store fails for all clients.
    outage: Range<u64>,
    /// When the store takes no writes of any client.
    writes_refused: Range<u64>,
    /// The smallest margin of this run.
    smallest: u64,
    log: Option<Vec<String>>,
    stats: Stats,
    broken: Option<String>,
    /// Requests per second, where they are counted.
    pub(crate) rates: Option<Vec<u32>>,
}

/// What a run came to, what happened in it, and its log.
pub(crate) type Outcome = (Result<(), Broken>, Stats, Vec<String>);

pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl World {
    /// A random scenario, which follows from the seed.
    pub(crate) fn swarm(seed: u64, logging: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut scenario = Scenario::swarm(&mut rng);
        scenario.prepares = seed % 4 == 3 && !scenario.locks;
        Self::new(scenario, rng, logging)
    }

    pub(crate) fn new(mut scenario: Scenario, mut rng: Rng, logging: bool) -> Self {
        if on(Mutant::TokenInDeletedRecord) {
            scenario.deletes = true;
        }
        let mut clock = |drift| LocalClock::new(rng.u64(1..10_000_000_000_000), drift);
        let nodes = scenario.settings.iter();
        let nodes = nodes.map(|is| Node::new(clock(is.drift), is.timing, scenario.at_tolerance)).collect();
        let lease = scenario.settings[0].timing.lease();
        let third_parties = (0..scenario.third_parties)
            .map(|index| {
                ThirdParty::new(index, clock(scenario.third_party_drift), lease, scenario.third_parties_delete)
            })
            .collect();
        let mut world = Self {
            rng,
            now: 0,
            quiet: nanos(scenario.quiet),
            end: nanos(scenario.end),
            led_from: nanos(scenario.quiet + scenario.liveness_bound()),
            queue: Queue::default(),
            store: Store::new(scenario.deletes, scenario.forgets()),
            fence: Fence::default(),
            nodes,
            third_parties,
            last_third_party: 0,
            acquisitions: 0,
            given_up: Vec::new(),
            passed_on: FxHashSet::default(),
            callers: 0,
            flights: 0,
            versions: 0,
            last_token: 0,
            resource: None,
            asked: FxHashSet::default(),
            survivors: Vec::new(),
            steady: None,
            recovered: false,
            several_valid: false,
            written_at: 0,
            outage: 0..0,
            writes_refused: 0..0,
            smallest: NEVER,
            log: logging.then(Vec::new),
            stats: Stats::default(),
            broken: None,
            rates: None,
            scenario,
        };
        world.start();
        world
    }

    fn start(&mut self) {
        let scenario = format!("{:?}", self.scenario);
        self.trace(OUTSIDE, || scenario);
        for node in 0..self.nodes.len() {
            let at = self.rng.u64(0..2_000_000_000);
            self.queue.push(at, Event::Restart { node, life: 0 });
        }
        for index in 0..self.third_parties.len() {
            let at = self.rng.u64(0..5_000_000_000);
            self.queue.push(at, Event::ThirdPartyActs(index));
        }
        for fault in Fault::ALL {
            self.next_fault(fault);
        }
        if self.scenario.final_crash {
            self.queue.push(self.quiet - 1, Event::FinalCrash);
        }
        if self.scenario.has_operator() {
            // What an operator broke is repaired when faults stop.
            self.queue.push(self.quiet, Event::Repair);
            // A restored record may be a paused one.
            self.queue.push(self.quiet + 1, Event::Resume);
        }
        if self.scenario.load.is_some() {
            self.queue.push(0, Event::CallerArrives);
        }
        if self.scenario.nags {
            self.queue.push(0, Event::Nag);
        }
        self.stats.seeds = 1;
        self.stats.seconds = self.scenario.end.as_secs();
        self.stats.default_seconds = if self.scenario.is_default() { self.stats.seconds } else { 0 };
        self.stats.counts.tolerance = u64::from(self.scenario.at_tolerance);
        self.stats.counts.operated = u64::from(self.scenario.has_operator());
        self.stats.counts.forgetful = u64::from(self.scenario.forgets());
    }

    /// Lets the store fail for all clients during this time.
    pub(crate) fn fail_between(&mut self, from: Duration, to: Duration) {
        self.outage = nanos(from)..nanos(to);
    }

    /// Runs to the end, or until an invariant breaks.
    pub(crate) fn run(self) -> Outcome {
        let (outcome, _) = self.run_counting_requests();
        outcome
    }

    /// The same, and how many requests there were in each second.
    pub(crate) fn run_counting_requests(mut self) -> (Outcome, Vec<u32>) {
        while self.broken.is_none() && self.step() {
            self.stats.counts.events += 1;
            self.check();
        }
        if self.broken.is_none() {
            self.now = self.end;
            self.check();
            self.check_calm_budget();
            self.check_budget();
        }
        if self.smallest != NEVER {
            self.stats.smallest_margin.note(self.smallest);
        }
        let log = self.log.take().unwrap_or_default();
        let rates = self.rates.take().unwrap_or_default();
        match self.broken {
            None => ((Ok(()), self.stats, log), rates),
            Some(what) => ((Err(Broken { what, log }), self.stats, Vec::new()), rates),
        }
    }

    /// The next event or timer; `false` at the end.
    fn step(&mut self) -> bool {
        let (mut at, mut who) = (self.queue.next_at().unwrap_or(NEVER), OUTSIDE);
        for (index, node) in self.nodes.iter().enumerate() {
            let due = node.due();
            if due < at {
                (at, who) = (due, index);
            }
        }
        if at >= self.end {
            return false;
        }
        self.now = at;
        if who == OUTSIDE {
            if let Some(event) = self.queue.pop() {
                self.handle(event);
            }
        } else {
            self.timer(who);
        }
        true
    }

    fn trace(&mut self, node: usize, text: impl FnOnce() -> String) {
        if let Some(log) = &mut self.log {
            let who = if node == OUTSIDE { "world".into() } else { format!("node {node}") };
            log.push(format!("{:>15} ns  {who}  {}", self.now, text()));
        }
    }

    fn fail(&mut self, what: String) {
        if self.broken.is_none() {
            self.trace(OUTSIDE, || format!("BROKEN {what}"));
            self.broken = Some(what);
        }
    }

    fn local(&self, node: usize) -> Moment {
        self.nodes[node].clock.local(self.now)
    }

    fn is_quiet(&self) -> bool {
        self.now >= self.quiet
    }

    fn happens(&mut self, probability: f64) -> bool {
        probability > 0.0 && !self.is_quiet() && self.rng.f64() < probability
    }

    fn handle(&mut self, event: Event) {
        match event {
            // A request in the network arrives even if its sender is gone.
            Event::Arrive { node, life, flight, answered, request } => {
                self.arrive(node, life, flight, &request, answered);
            }
            Event::Effect { acquisition, token } => self.effect(acquisition, token),
            Event::Fault(fault) => self.fault(fault),
            Event::Fence(event) => self.fence_event(event),
            Event::Undamage => self.store.malformed = false,
            Event::FinalCrash => self.final_crash(),
            Event::Repair => self.repair(),
            Event::Instruct(instruction) => self.instructed(&instruction),
            Event::Resume => self.resume(),
            Event::Nag => self.nag(),
            Event::CallerArrives => self.caller_arrives(),
            Event::CallerDrops { node, caller } => self.caller_drops(node, caller),
            Event::Will { node, write } => self.execute_will(node, &write),
            Event::ThirdPartyActs(index) => self.third_party_acts(index),
            Event::ThirdPartyArrive(index, request) => self.third_party_arrive(index, *request),
            Event::ThirdPartyAnswer(index, answer) => self.third_party_answer(index, answer.0, answer.1),
            Event::Answer { node, life, .. }
            | Event::Work { node, life, .. }
            | Event::Restart { node, life }
            | Event::Start { node, life } => {
                let paused_until = self.nodes[node].paused_until;
                if self.nodes[node].life != life {
                    return;
                }
                if paused_until > self.now {
                    return self.queue.push(paused_until, event);
                }
                self.receive(node, event);
            }
        }
    }

    /// An event reaches a running node.
    fn receive(&mut self, node: usize, event: Event) {
        match event {
            Event::Answer { flight, answer, .. } => self.attempt_answered(node, flight, answer),
            // The state machines are not involved.
            Event::Work { acquisition, .. } => return self.work(node, acquisition),
            Event::Restart { .. } => self.restart(node),
            Event::Start { .. } => self.step_start(node),
            _ => {}
        }
        self.drive(node);
    }

    /// One of a node's timers has fired.
    fn timer(&mut self, index: usize) {
        let now = self.now;
        let node = &mut self.nodes[index];
        if let Some(flight) = node.overdue(now) {
            let id = flight.id;
            if flight.over <= now {
                self.answer(index, id, None);
            } else {
                return self.attempt_again(index, id);
            }
        } else if node.timers.compare <= now {
            node.timers.compare = NEVER;
            self.compare_clock(index);
        } else {
            node.timers.wake = NEVER;
        }
        self.drive(index);
    }

    fn restart(&mut self, index: usize) {
        // The first client of a lock has found so many keys new that it claims this one without a read.
        let optimistic_claims = &mut self.nodes[index].memory.all_keys.optimistic_claims;
        while index == 0 && !optimistic_claims.are_enabled() {
            optimistic_claims.found(true);
        }
        if self.scenario.prepares {
            self.begin_start(index);
        } else {
            self.add_standing_caller(index, ClaimBackoff::default(), Duration::ZERO);
        }
        self.trace(index, || "starts".into());
    }

    /// How long it lets other candidates go first.
    fn delay(&self, index: usize) -> Duration {
        let lease = self.nodes[index].timing.lease();
        let broken =
            [(Mutant::WaitsHalfAgain, lease / 2), (Mutant::WaitsTwice, lease), (Mutant::WaitsThrice, lease * 2)];
        let more: Duration = broken.into_iter().filter(|(mutant, _)| on(*mutant)).map(|(_, more)| more).sum();
        self.scenario.settings[index].delay + more
    }
}
