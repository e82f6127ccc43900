//! The state of one run, and its loop of events.
//!
//! Times of type `u64` are *true time*: nanoseconds since the start of the run, which no node can read. A [`Moment`] is
//! a reading of one node's own clock. An argument named `index` is a position in `World::nodes`.
//!
//! Each file of the folder adds methods to [`World`]:
//!
//! - `checks.rs` checks the invariants, and lists the checks in other files.
//! - `start.rs`, `campaign.rs`, `fence.rs`, `driver.rs`, `term.rs` and `release.rs` execute the steps of the real state
//!   machines, from the start of a process to the release of its lease.
//! - `network.rs`, `faults.rs`, `crash_release.rs`, `operator.rs`, `outside.rs` and `load.rs` model the environment.

mod campaign;
mod checks;
mod crash_release;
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

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use rustc_hash::FxHashSet;

use super::fence::{Fence, FenceEvent};
use super::node::{Held, InFlight, LastTerm, Leasing, NEVER, Node, RETRY_BUDGET, Request, Timers};
use super::queue::Queue;
use super::scenario::{DRAIN, EXTENSION, FAST_RESTART, Fault, Judged, OVERTIME, Scenario};
use super::stats::Stats;
use super::store::{Acquisition, HISTORY, Store};
use super::third_party::{ThirdParty, ThirdPartyRequest, ThirdPartyResponse};
use crate::clock::LocalClock;
use crate::mutant::{Mutant, on};
use crate::protocol::{
    ClaimBackoff, Consistency, EndReason, Loss, MOST_PAUSE, Moment, ObservedRecord, OnDrainTimeout, Phase, Plan,
    ReadResult, ReleaseOutcome, Renewal, Response, SentAt, Step, Term, TermPolicy, TermStep, Version, Write, WriteKind,
    Writer,
};
use crate::record::{Instruct, own_write};
use crate::timing::Timing;

/// How often the keeper compares its timers with the clock, in nanoseconds. The crate uses the same interval.
const COMPARE_EVERY: u64 = 250_000_000;
/// How late a node's timer may fire, in nanoseconds.
const MAX_TIMER_DELAY: u64 = 2_000_000;
/// Stands for a node's index in lines of the log that belong to no node.
const OUTSIDE: usize = usize::MAX;

#[derive(Debug)]
enum Event {
    /// A request reaches the store.
    Arrive {
        node: usize,
        incarnation: u32,
        request_id: u64,
        /// `false` if no response goes back, as for a duplicate that the network has made.
        gets_response: bool,
        request: Request,
    },
    /// The response to one attempt reaches its node.
    Response {
        node: usize,
        incarnation: u32,
        request_id: u64,
        /// `None` is a server error or throttling.
        response: Option<StoreResponse>,
    },
    /// The work of a holder takes its next step.
    Work {
        node: usize,
        incarnation: u32,
        acquisition: Acquisition,
    },
    /// A write of a holder's work reaches the fenced resource.
    Effect {
        acquisition: Acquisition,
        fencing_token: u64,
    },
    Fault(Fault),
    Fence(FenceEvent),
    /// A process starts, for the first time or after a crash.
    Restart {
        node: usize,
        incarnation: u32,
    },
    /// The timer of a process that waits for its crash file, or for its next check of fitness.
    Start {
        node: usize,
        incarnation: u32,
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
    /// An operator nominates a candidate that does not exist.
    NominateNobody,
    /// The next caller of the scenario's `Load` asks for the lock.
    CallerArrives,
    /// A caller of the scenario's `Load` drops its future.
    CallerDrops {
        node: usize,
        caller: u64,
    },
    /// The release of a dead process's lease reaches the store. The guard process or the next process has sent it.
    CrashRelease {
        node: usize,
        write: Rc<Write>,
    },
    ThirdPartyActs(usize),
    ThirdPartyArrive(usize, Box<ThirdPartyRequest>),
    ThirdPartyResponse(usize, Box<(ThirdPartyRequest, ThirdPartyResponse)>),
}

/// What the store sends back for a [`Request`].
#[derive(Debug, Clone)]
enum StoreResponse {
    Write(Response),
    Read(ReadResult),
    /// A permission is missing. The SDK does not retry the request.
    Denied,
    /// A probe was refused by its condition, which shows that the node may write.
    Permitted,
}

/// Work that still runs after its process has died, such as a child process.
#[derive(Debug, Clone, Copy)]
struct Orphan {
    acquisition: Acquisition,
    /// When the work is dead too.
    until: u64,
}

/// Which invariant broke, and the log up to there.
#[derive(Debug)]
pub(crate) struct Broken {
    pub(crate) what: String,
    pub(crate) log: Vec<String>,
}

pub(crate) struct World {
    /// The only source of a run's draws. Changing their order changes what every seed does.
    rng: Rng,
    scenario: Scenario,
    now: u64,
    /// When the faults stop.
    quiet_from: u64,
    end: u64,
    /// The liveness bound: from this time on there must be a leader, and it must stay (I6).
    led_from: u64,
    queue: Queue<Event>,
    store: Store,
    fence: Fence,
    nodes: Vec<Node>,
    third_parties: Vec<ThirdParty>,
    /// The third-party client that wrote last. I1 is checked only for this one, because such clients keep no safety
    /// margin between each other.
    last_third_party: usize,
    /// How many acquisitions have begun. The count gives each its number.
    acquisitions: Acquisition,
    /// The acquisitions whose claim was refused, or whose release was confirmed or found needless.
    given_up: Vec<Acquisition>,
    /// The acquisitions whose release was left to the claim of the same client's next caller.
    passed_on: FxHashSet<Acquisition>,
    /// How many callers there have been. The count gives each its id.
    callers: u64,
    /// How many requests were sent. The count gives each its id.
    requests: u64,
    /// How many versions were made. The count makes each unique.
    versions: u64,
    /// The fencing token of the claim that the store applied last (I2).
    last_fencing_token: u64,
    /// The highest fencing token that the fenced resource has accepted, and the acquisition that sent it (I4).
    resource: Option<(u64, Acquisition)>,
    /// The acquisitions that an operator has asked to step down (I10).
    asked: FxHashSet<Acquisition>,
    orphans: Vec<Orphan>,
    /// The leader since `led_from`.
    steady_leader: Option<Acquisition>,
    /// Whether there has been a leader since the faults stopped.
    has_recovered: bool,
    /// Whether the last check found several valid holders, one of them with a failed clock. Such an overlap is counted
    /// once, when it begins.
    has_excused_overlap: bool,
    /// When the store last applied a node's write.
    written_at: u64,
    /// When the store fails for all clients.
    outage: Range<u64>,
    /// When the store throttles the writes of all clients.
    writes_refused: Range<u64>,
    /// The shortest time in this run from the end of a lease's validity to its takeover.
    smallest_margin: u64,
    log: Option<Vec<String>>,
    stats: Stats,
    /// The message of the first check that failed.
    broken: Option<String>,
    /// The number of attempts in each second. They are counted only if this is `Some`.
    pub(crate) rates: Option<Vec<u32>>,
}

/// The result of a run, its statistics, and its log. The log of a failed run is in [`Broken`] instead.
pub(crate) type Outcome = (Result<(), Broken>, Stats, Vec<String>);

pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A clock with a random origin, so that the readings of two clocks cannot be compared.
fn random_clock(rng: &mut Rng, drift: i64) -> LocalClock {
    LocalClock::new(rng.u64(1..10_000_000_000_000), drift)
}

impl World {
    /// A random scenario, which follows from the seed.
    pub(crate) fn swarm(seed: u64, logging: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut scenario = Scenario::swarm(&mut rng);
        scenario.has_startup = seed % 4 == 3 && !scenario.locks;
        Self::new(scenario, rng, logging)
    }

    pub(crate) fn new(mut scenario: Scenario, mut rng: Rng, logging: bool) -> Self {
        if on(Mutant::TokenInDeletedRecord) {
            scenario.deletes = true;
        }

        let mut nodes = Vec::new();
        for setting in &scenario.settings {
            let clock = random_clock(&mut rng, setting.drift);
            nodes.push(Node::new(clock, setting.timing, scenario.at_tolerance));
        }

        let lease = scenario.settings[0].timing.lease();
        let mut third_parties = Vec::new();
        for index in 0..scenario.third_parties {
            let clock = random_clock(&mut rng, scenario.third_party_drift);
            third_parties.push(ThirdParty::new(index, clock, lease, scenario.third_parties_delete));
        }

        let mut world = Self {
            rng,
            now: 0,
            quiet_from: nanos(scenario.quiet),
            end: nanos(scenario.end),
            led_from: nanos(scenario.quiet + scenario.liveness_bound()),
            queue: Queue::default(),
            store: Store::new(scenario.deletes, scenario.may_lose_record()),
            fence: Fence::default(),
            nodes,
            third_parties,
            last_third_party: 0,
            acquisitions: 0,
            given_up: Vec::new(),
            passed_on: FxHashSet::default(),
            callers: 0,
            requests: 0,
            versions: 0,
            last_fencing_token: 0,
            resource: None,
            asked: FxHashSet::default(),
            orphans: Vec::new(),
            steady_leader: None,
            has_recovered: false,
            has_excused_overlap: false,
            written_at: 0,
            outage: 0..0,
            writes_refused: 0..0,
            smallest_margin: NEVER,
            log: logging.then(Vec::new),
            stats: Stats::default(),
            broken: None,
            rates: None,
            scenario,
        };
        world.schedule_first_events();
        world.record_scenario();
        world
    }

    fn schedule_first_events(&mut self) {
        for node in 0..self.nodes.len() {
            let at = self.rng.u64(0..2_000_000_000);
            self.queue.push(at, Event::Restart { node, incarnation: 0 });
        }
        for index in 0..self.third_parties.len() {
            let at = self.rng.u64(0..5_000_000_000);
            self.queue.push(at, Event::ThirdPartyActs(index));
        }

        for fault in Fault::ALL {
            self.schedule_fault(fault);
        }
        if self.scenario.final_crash {
            self.queue.push(self.quiet_from - 1, Event::FinalCrash);
        }
        if self.scenario.operator_writes_record() {
            // When the faults stop, the operator repairs the record, so that a leader is possible again.
            self.queue.push(self.quiet_from, Event::Repair);
            // The operator may have restored a paused record.
            self.queue.push(self.quiet_from + 1, Event::Resume);
        }

        if self.scenario.load.is_some() {
            self.queue.push(0, Event::CallerArrives);
        }
        if self.scenario.keeps_nominating {
            self.queue.push(0, Event::NominateNobody);
        }
    }

    /// Describes the scenario in the log and in the statistics.
    fn record_scenario(&mut self) {
        let scenario = format!("{:?}", self.scenario);
        self.trace(OUTSIDE, || scenario);

        self.stats.seeds = 1;
        self.stats.seconds = self.scenario.end.as_secs();
        self.stats.default_seconds = if self.scenario.is_default() { self.stats.seconds } else { 0 };
        self.stats.counts.tolerance = u64::from(self.scenario.at_tolerance);
        self.stats.counts.operated = u64::from(self.scenario.operator_writes_record());
        self.stats.counts.forgetful = u64::from(self.scenario.may_lose_record());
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

    /// Like [`Self::run`], but also returns [`Self::rates`].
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

        if self.smallest_margin != NEVER {
            self.stats.smallest_margin.note(self.smallest_margin);
        }
        let log = self.log.take().unwrap_or_default();
        let rates = self.rates.take().unwrap_or_default();
        match self.broken {
            None => ((Ok(()), self.stats, log), rates),
            Some(what) => ((Err(Broken { what, log }), self.stats, Vec::new()), rates),
        }
    }

    /// Advances true time to the next event or timer, and handles it. Returns `false` at the end of the run.
    fn step(&mut self) -> bool {
        let mut at = self.queue.next_at().unwrap_or(NEVER);
        let mut due_node = None;
        for (index, node) in self.nodes.iter().enumerate() {
            let due = node.due();
            if due < at {
                at = due;
                due_node = Some(index);
            }
        }
        if at >= self.end {
            return false;
        }

        self.now = at;
        if let Some(index) = due_node {
            self.on_timer(index);
        } else if let Some(event) = self.queue.pop() {
            self.handle(event);
        }
        true
    }

    fn trace(&mut self, node: usize, text: impl FnOnce() -> String) {
        if let Some(log) = &mut self.log {
            let who = if node == OUTSIDE { "world".into() } else { format!("node {node}") };
            log.push(format!("{:>15} ns  {who}  {}", self.now, text()));
        }
    }

    /// Records a failed check, which ends the run after the current event. Only the first failure is kept.
    fn fail(&mut self, what: String) {
        if self.broken.is_none() {
            self.trace(OUTSIDE, || format!("BROKEN {what}"));
            self.broken = Some(what);
        }
    }

    /// What the node's clock shows now.
    fn local(&self, node: usize) -> Moment {
        self.nodes[node].clock.local(self.now)
    }

    /// Whether the faults have stopped.
    fn is_quiet(&self) -> bool {
        self.now >= self.quiet_from
    }

    /// Draws whether a fault with this probability happens now. None happens in the quiet end of a run.
    fn happens(&mut self, probability: f64) -> bool {
        probability > 0.0 && !self.is_quiet() && self.rng.f64() < probability
    }

    fn handle(&mut self, event: Event) {
        match event {
            // A request in the network arrives even if its sender is gone.
            Event::Arrive { node, incarnation, request_id, gets_response, request } => {
                self.arrive(node, incarnation, request_id, &request, gets_response);
            }
            Event::Effect { acquisition, fencing_token } => self.apply_effect(acquisition, fencing_token),
            Event::Fault(fault) => self.inject(fault),
            Event::Fence(event) => self.on_fence_event(event),
            Event::Undamage => self.store.is_malformed = false,
            Event::FinalCrash => self.final_crash(),
            Event::Repair => self.repair(),
            Event::Instruct(instruction) => self.apply_instruction(&instruction),
            Event::Resume => self.resume(),
            Event::NominateNobody => self.nominate_nobody(),
            Event::CallerArrives => self.caller_arrives(),
            Event::CallerDrops { node, caller } => self.caller_drops(node, caller),
            Event::CrashRelease { node, write } => self.apply_crash_release(node, &write),
            Event::ThirdPartyActs(index) => self.third_party_acts(index),
            Event::ThirdPartyArrive(index, request) => self.third_party_arrive(index, *request),
            Event::ThirdPartyResponse(index, exchange) => {
                let (request, response) = *exchange;
                self.on_third_party_response(index, request, response);
            }
            Event::Response { node, incarnation, .. }
            | Event::Work { node, incarnation, .. }
            | Event::Restart { node, incarnation }
            | Event::Start { node, incarnation } => {
                if self.nodes[node].incarnation != incarnation {
                    return;
                }

                let paused_until = self.nodes[node].paused_until;
                if paused_until > self.now {
                    self.queue.push(paused_until, event);
                } else {
                    self.receive(node, event);
                }
            }
        }
    }

    /// An event reaches a running node.
    fn receive(&mut self, node: usize, event: Event) {
        match event {
            Event::Response { request_id, response, .. } => self.on_attempt_response(node, request_id, response),
            Event::Work { acquisition, .. } => {
                // A step of the work changes no state machine, so there is nothing to drive.
                self.work(node, acquisition);
                return;
            }
            Event::Restart { .. } => self.restart(node),
            Event::Start { .. } => self.step_start(node),
            _ => {}
        }
        self.drive(node);
    }

    /// One of a node's timers has fired.
    fn on_timer(&mut self, index: usize) {
        let now = self.now;
        let node = &mut self.nodes[index];

        if let Some(in_flight) = node.due_request(now) {
            let request_id = in_flight.id;
            if now < in_flight.times_out_at {
                // Further attempts happen inside the SDK, where the state machines do not see them.
                self.attempt_again(index, request_id);
                return;
            }
            self.complete_request(index, request_id, None);
        } else if node.timers.compare <= now {
            node.timers.compare = NEVER;
            self.compare_clock(index);
        } else {
            node.timers.wake = NEVER;
        }

        self.drive(index);
    }

    fn restart(&mut self, index: usize) {
        // Node 0 models a client that has found so many keys without a record that it claims a lock without a read.
        if index == 0 {
            let optimistic_claims = &mut self.nodes[index].memory.all_keys.optimistic_claims;
            while !optimistic_claims.are_enabled() {
                optimistic_claims.found(true);
            }
        }

        if self.scenario.has_startup {
            self.begin_start(index);
        } else {
            self.add_standing_caller(index, ClaimBackoff::default(), Duration::ZERO);
        }
        self.trace(index, || "starts".into());
    }

    /// How long the node lets other candidates claim first. Three mutants lengthen this delay, to break I6.
    fn claim_delay(&self, index: usize) -> Duration {
        let lease = self.nodes[index].timing.lease();
        let mut delay = self.scenario.settings[index].delay;
        if on(Mutant::WaitsHalfAgain) {
            delay += lease / 2;
        }
        if on(Mutant::WaitsTwice) {
            delay += lease;
        }
        if on(Mutant::WaitsThrice) {
            delay += lease * 2;
        }
        delay
    }
}
