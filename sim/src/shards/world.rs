//! One seed: two to eight processes for ten minutes, with a random half of all faults. Times are in milliseconds.

mod checks;
mod faults;
mod leases;
mod ledger;
mod network;
pub(super) mod trouble;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;

use self::ledger::Account;
use super::lasting::Scenario;
use crate::protocol::{EndReason, Moment};
use crate::shard_plan::{
    Action, ExitReason, GroupMap, Member, MemberTiming, RejoinHistory, Response, SLOTS, ShardId, ShardSet, Slot,
    SlotTerm,
};
use crate::simulator::{Queue, grouped};

pub(super) const SEEDS_AN_HOUR: u64 = 6;
const END: u64 = 3_600_000 / SEEDS_AN_HOUR;
/// No fault begins or lasts after this, but late messages still arrive.
const CALM: u64 = END - 80_000;
/// Failing work delays itself by up to a minute (G9), so it ends earlier.
const WORK_HEALS: u64 = CALM - 80_000;
const MAX_SHARDS: usize = 20;
const NEVER: u64 = u64::MAX;
const LEASE: u64 = 10_000;

#[derive(Debug)]
enum Event {
    /// For a process, unless it has crashed or left since this epoch.
    For(usize, u64, Input),
    /// A write reaches the store, with the process that still waits for its response.
    Write {
        replaces: u64,
        map: Arc<GroupMap>,
        from: Option<(usize, u64)>,
    },
    Fault,
    Check,
    Linger,
    Onset,
    Blow(usize, Blow),
}

#[derive(Debug)]
enum Input {
    Join,
    /// With the map that it has read.
    Acquire(Arc<GroupMap>),
    Wake,
    Response(Response),
    Claim(SlotTerm),
    TookOver(SlotTerm),
    Shutdown,
    Returns {
        shard: ShardId,
        start: u64,
        has_failed: bool,
    },
    /// With the number of the start.
    Saves(ShardId, u64),
    Ends(ShardId, u64),
    Kills(ShardId, u64),
}

#[derive(Debug, Default)]
struct Node {
    epoch: u64,
    /// The number of the process on this host, and what it remembers.
    process: u64,
    rejoin_history: RejoinHistory,
    /// Its release crashes this long after each start.
    dies_after: Option<u64>,
    term: Option<Term>,
    weight: u32,
    max: Option<u32>,
    frozen_until: u64,
    cut_until: u64,
    /// All work that starts before this fails.
    sick_until: u64,
}

#[derive(Debug)]
struct Term {
    id: SlotTerm,
    member: Member,
    /// Both are `NEVER` while heartbeats succeed.
    valid_until: u64,
    hard_deadline: u64,
    wake_at: u64,
    /// Since when it has watched each.
    watched: Vec<(SlotTerm, u64)>,
}

/// The truth about the latest start of a shard.
#[derive(Debug, Clone, Copy)]
struct Run {
    number: u64,
    owner: SlotTerm,
    token: u64,
    is_cancelled: bool,
    /// Dropping the work does not end it.
    leaks_handle: bool,
    /// When it has ended, or has been invalid for as long as the rules promise.
    over_at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Crash,
    Shutdown,
    Freeze,
    Cut,
    /// Of the map alone. Throttled heartbeats are a cut.
    Throttle,
    Operator,
    FailingWork,
    SlowDrain,
}

impl Fault {
    const ALL: [Self; 8] = [
        Self::Crash,
        Self::Shutdown,
        Self::Freeze,
        Self::Cut,
        Self::Throttle,
        Self::Operator,
        Self::FailingWork,
        Self::SlowDrain,
    ];
}

/// The lease of a slot.
#[derive(Debug, Clone, Copy, Default)]
struct Lease {
    token: u64,
    state: LeaseState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum LeaseState {
    #[default]
    Released,
    Renewed,
    SilentSince(u64),
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    seeds: u64,
    pub(crate) starts: u64,
    pub(crate) evictions: u64,
    /// Applied after their senders had stopped waiting.
    pub(crate) late_writes: u64,
    lost_leases: u64,
    failed_requests: u64,
    pub(super) slowest_recovery: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.starts += other.starts;
        self.evictions += other.evictions;
        self.late_writes += other.late_writes;
        self.lost_leases += other.lost_leases;
        self.failed_requests += other.failed_requests;
        self.slowest_recovery = self.slowest_recovery.max(other.slowest_recovery);
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [hours, starts, lost, evictions, failed, late] = [
            self.seeds / SEEDS_AN_HOUR,
            self.starts,
            self.lost_leases,
            self.evictions,
            self.failed_requests,
            self.late_writes,
        ]
        .map(grouped);
        write!(f, "{hours} hours: {starts} starts, {lost} lost leases, {evictions} evictions, ")?;
        write!(f, "{failed} failed requests, {late} late writes applied; ")?;
        write!(f, "all shards ran within {} s of the last fault", self.slowest_recovery / 1_000)
    }
}

pub(super) struct World {
    rng: Rng,
    prints: bool,
    now: u64,
    end: u64,
    /// Only in the sweep.
    scenario: Option<Arc<Scenario>>,
    blames: bool,
    /// Whether work saves checkpoints.
    saves: bool,
    has_deaths: bool,
    /// The owners of the shards that G13 delays, and since when they are these.
    held: (Vec<Option<Slot>>, u64),
    accounts: Vec<Account>,
    /// The shard that a broken host spares.
    spared: Option<usize>,
    /// Those that the map has used in each second.
    write_units: Vec<u64>,
    queue: Queue<Event>,
    timing: MemberTiming,
    faults: Vec<Fault>,
    /// The share of requests that meet a fault, in 256ths.
    loss: u8,
    throttled_until: u64,
    /// All revisions.
    maps: Vec<Arc<GroupMap>>,
    leases: Vec<Lease>,
    nodes: Vec<Node>,
    runs: Vec<Option<Run>>,
    actions: Vec<Action>,
    counts: Counts,
}

/// What is done to the host of a process.
#[derive(Debug, Clone, Copy)]
enum Blow {
    Kill,
    /// If the process with this number still runs.
    Dies(u64),
    Cut {
        length: u64,
    },
    /// Kills the process. The next ones die after this time, or never.
    Release {
        dies_after: Option<u64>,
    },
}

fn moment(millis: u64) -> Moment {
    Moment::from_nanos(millis * 1_000_000)
}

fn millis(moment: Moment) -> u64 {
    moment.nanos().div_ceil(1_000_000)
}

fn name(number: usize) -> Arc<str> {
    format!("{number:02}").into()
}

fn number(shard: &ShardId) -> usize {
    match shard {
        ShardId::Number(number) => *number,
        ShardId::Name(name) => {
            name.rsplit('#').next().and_then(|end| end.parse().ok()).expect("it ends with its number")
        }
    }
}

impl World {
    pub(super) fn new(seed: u64, prints: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let (shards, are_equal) = (rng.usize(1..=MAX_SHARDS), rng.u8(..4) > 0);
        let set =
            if rng.u8(..3) > 0 { ShardSet::Numbered(shards) } else { ShardSet::Named((0..shards).map(name).collect()) };
        let members = [2, 2, 3, 3, 3, 4, 5, 8][rng.usize(..8)];
        // The first one has no limit, so that each shard can run.
        let node = |index| Node {
            weight: if are_equal { 1 } else { rng.u32(1..4) },
            max: (!are_equal && index > 0 && rng.bool()).then(|| rng.u32(1..6)),
            ..Node::default()
        };
        Self {
            nodes: (0..members).map(node).collect(),
            prints,
            now: 0,
            end: END,
            scenario: None,
            blames: true,
            saves: rng.bool(),
            has_deaths: false,
            held: (Vec::new(), 0),
            accounts: vec![Account::default(); MAX_SHARDS],
            spared: None,
            write_units: Vec::new(),
            queue: Queue::default(),
            timing: MemberTiming {
                lease: Duration::from_millis(LEASE),
                poll: Duration::from_secs(1),
                drain: Duration::from_secs(5),
                rebalance_delay: Duration::from_secs([0, 10, 10][rng.usize(..3)]),
            },
            faults: Fault::ALL.into_iter().filter(|_| rng.bool()).collect(),
            loss: [0, 5, 25, 80][rng.usize(..4)],
            throttled_until: 0,
            maps: vec![Arc::new(GroupMap::new(set))],
            leases: vec![Lease::default(); SLOTS.into()],
            runs: vec![None; MAX_SHARDS],
            actions: Vec::new(),
            counts: Counts { seeds: 1, ..Counts::default() },
            rng,
        }
    }

    pub(super) fn run(mut self) -> Result<Counts, String> {
        self.queue.push(self.rng.u64(..20_000), Event::Fault);
        // The last fault meets no further one that could hide what it has done.
        self.queue.push(CALM - self.rng.u64(1..12_000), Event::Fault);
        self.queue.push(CALM, Event::Check);
        self.queue.push(CALM, Event::Linger);
        self.play()?;
        self.check_blame()?;
        self.check_balance().map(|()| self.counts)
    }

    fn play(&mut self) -> Result<(), String> {
        for node in 0..self.nodes.len() {
            self.within(3_000, node, Input::Join);
        }
        while let Some(at) = self.queue.next_at().filter(|at| *at < self.end)
            && let Some(event) = self.queue.pop()
        {
            self.now = at;
            if self.prints {
                println!("{at:>6} {event:?}");
            }
            match event {
                Event::For(node, epoch, _) if self.nodes[node].epoch != epoch => {}
                Event::For(node, _, input) if at < self.nodes[node].frozen_until => {
                    self.send(self.nodes[node].frozen_until, node, input);
                }
                Event::For(node, _, input) => self.take_in(node, input)?,
                Event::Write { replaces, map, from } => self.apply(replaces, map, from),
                Event::Fault => self.inject(),
                Event::Check => self.check_recovery()?,
                Event::Linger => self.linger()?,
                Event::Onset => self.begin_trouble(),
                Event::Blow(node, blow) => self.strike(node, blow),
            }
        }
        Ok(())
    }

    fn map(&self) -> &Arc<GroupMap> {
        &self.maps[self.maps.len() - 1]
    }

    fn send(&mut self, at: u64, node: usize, input: Input) {
        self.queue.push(at, Event::For(node, self.nodes[node].epoch, input));
    }

    fn within(&mut self, longest: u64, node: usize, input: Input) {
        let at = self.now + self.rng.u64(..=longest);
        self.send(at, node, input);
    }

    /// As the driver of the crate.
    fn take_in(&mut self, node: usize, input: Input) -> Result<(), String> {
        let (now, lost) = (moment(self.now), ExitReason::LeaseEnded(EndReason::Deadline));
        let Some(term) = &mut self.nodes[node].term else {
            self.join(node, input);
            return Ok(());
        };
        if self.now >= term.valid_until {
            term.member.leave(lost, now);
        }
        let is_current =
            |shard, start| self.runs[number(shard)].is_some_and(|run| run.number == start && run.over_at > self.now);
        match input {
            Input::Response(response) => {
                self.counts.evictions += term.member.on_response(&response, self.rng.f64(), now) as u64;
            }
            Input::Claim(watched) => {
                self.claim(node, watched);
                return Ok(());
            }
            Input::TookOver(takeover) => term.member.on_takeover(takeover, now),
            Input::Shutdown => term.member.leave(ExitReason::ShutDown, now),
            Input::Returns { ref shard, start, has_failed } if is_current(shard, start) => {
                term.member.on_returned(shard.clone(), has_failed, now);
            }
            Input::Saves(ref shard, start) if is_current(shard, start) => term.member.on_saved(shard, true, now),
            Input::Ends(ref shard, start) if is_current(shard, start) => {
                term.member.on_ended(shard, now);
                self.runs[number(shard)].iter_mut().for_each(|run| run.over_at = self.now);
            }
            Input::Kills(ref shard, start) if is_current(shard, start) => {
                self.kill(node);
                return Ok(());
            }
            Input::Join | Input::Acquire(_) | Input::Wake => {}
            Input::Returns { .. } | Input::Saves(..) | Input::Ends(..) | Input::Kills(..) => return Ok(()),
        }
        let mut actions = std::mem::take(&mut self.actions);
        let next =
            if self.now >= term.hard_deadline { Err(lost) } else { term.member.step(now, &mut actions).map(millis) };
        // An earlier timer asks again.
        let timer =
            next.ok().filter(|due| *due < NEVER / 1_000_000 && (*due < term.wake_at || term.wake_at <= self.now));
        if let Some(due) = timer {
            term.wake_at = due;
            self.send(due, node, Input::Wake);
        }
        actions.drain(..).try_for_each(|act| self.execute(node, act))?;
        self.actions = actions;
        next.map(drop).or_else(|exit| self.exit(node, exit))
    }

    fn execute(&mut self, node: usize, act: Action) -> Result<(), String> {
        if self.prints {
            println!("       {node}: {act:?}");
        }
        match act {
            Action::Read(consistency) => self.read(node, consistency),
            Action::Write(map) => self.write(node, map),
            Action::Watch(terms) => self.watch(node, &terms),
            Action::Start { shard, token } => {
                self.check_start(node, &shard, token)?;
                if self.now < self.nodes[node].sick_until
                    || (self.now < WORK_HEALS && self.meets(Fault::FailingWork, 10))
                {
                    self.within(500, node, Input::Returns { shard, start: self.counts.starts, has_failed: true });
                } else {
                    self.afflict(node, &shard);
                }
            }
            Action::Stop { shard, until, .. } => {
                let longest = if self.meets(Fault::SlowDrain, 3) { 25_000 } else { 200 };
                let run = self.runs[number(&shard)].as_mut().expect("it has started");
                (run.is_cancelled, run.over_at) = (true, run.over_at.min(millis(until) + LEASE));
                let start = run.number;
                self.note_work(number(&shard), false);
                self.within(longest, node, Input::Ends(shard, start));
            }
            Action::Drop(shard) => {
                if let Some(run) = self.runs[number(&shard)].filter(|run| !run.leaks_handle) {
                    self.within(0, node, Input::Ends(shard, run.number));
                }
            }
        }
        Ok(())
    }

    fn exit(&mut self, node: usize, exit: ExitReason) -> Result<(), String> {
        if matches!(exit, ExitReason::Displaced | ExitReason::Regressed) {
            return Err(format!("O4: process {node} leaves as {exit:?}, although it had its lease"));
        }
        self.release(node);
        // On a bad network it may not have been able to say goodbye.
        self.has_deaths |= exit == ExitReason::ShutDown;
        let state = &mut self.nodes[node];
        state.epoch += 1;
        let term = state.term.take().filter(|_| exit != ExitReason::ShutDown && self.blames);
        state.rejoin_history = term.map(|term| term.member.rejoin_history(moment(self.now))).unwrap_or_default();
        let at = millis(moment(self.now).after(exit.pause(self.timing)));
        let at = if exit == ExitReason::ShutDown { self.fault_end(15_000) } else { at };
        // In a deploy another process has taken its place.
        if exit != ExitReason::ShutDown || self.scenario.is_none() {
            self.send(at, node, Input::Join);
        }
        Ok(())
    }
}
