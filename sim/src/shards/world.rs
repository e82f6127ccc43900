//! The simulation of one seed: two to eight processes for ten minutes, with a random half of all kinds of fault.
//!
//! This file has the state, the loop of events, and the driver of each member. Times are in milliseconds. A *node* is a
//! host, which runs one process at a time.

mod checks;
mod faults;
mod leases;
mod network;
mod shard_stats;
pub(super) mod trouble;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;

use self::shard_stats::ShardStats;
use super::lasting::Scenario;
use crate::protocol::{EndReason, Moment, OVERTIME};
use crate::shard_plan::{
    Action, ExitReason, GroupMap, Member, MemberTiming, RejoinHistory, Response, SLOTS, ShardId, ShardSet, Slot,
    SlotTerm,
};
use crate::simulator::{Queue, grouped};

pub(super) const SEEDS_AN_HOUR: u64 = 6;
const END: u64 = 3_600_000 / SEEDS_AN_HOUR;
/// No fault begins or lasts after this time, but late messages still arrive.
const FAULTS_END: u64 = END - 80_000;
/// Work stops failing earlier than the other faults end, because its restart may be delayed by up to a minute (G9).
const WORK_FAILURES_END: u64 = FAULTS_END - 80_000;
const MAX_SHARDS: usize = 20;
const NEVER: u64 = u64::MAX;
const LEASE: u64 = 10_000;

#[derive(Debug)]
enum Event {
    /// An input for the process on a node. It is dropped if the node's [`Node::epoch`] has changed meanwhile.
    Input {
        node: usize,
        epoch: u64,
        input: Input,
    },
    /// A write reaches the table. `sender` has the node and the epoch of the process that still waits for the response.
    Write {
        replaces: u64,
        map: Arc<GroupMap>,
        sender: Option<(usize, u64)>,
    },
    Fault,
    CheckRecovery,
    CheckMeasuresEnd,
    BeginTrouble,
    HostFault(usize, HostFault),
}

#[derive(Debug)]
enum Input {
    /// The process reads the map, in order to join the group.
    Join,
    /// The process has read this map, and tries to acquire a slot.
    Acquire(Arc<GroupMap>),
    Wake,
    Response(Response),
    /// The process tries to acquire the slot of a member that it watches.
    Claim(SlotTerm),
    /// The process learns that it has acquired a watched slot, with this term.
    TookOver(SlotTerm),
    Shutdown,
    /// Something happens to the work of a shard. `start` is the [`Run::number`] of that work.
    Work {
        shard: ShardId,
        start: u64,
        event: WorkEvent,
    },
}

#[derive(Debug, Clone, Copy)]
enum WorkEvent {
    /// The work returns without having been cancelled.
    Returns {
        has_failed: bool,
    },
    SavesCheckpoint,
    /// A blocking thread of the work goes on after the member has dropped the work.
    Blocks,
    /// The work and all its handles have ended, after the member has stopped or dropped the work.
    Ends,
    KillsProcess,
}

#[derive(Debug, Default)]
struct Node {
    /// Rises when the process crashes or leaves the group, which voids the inputs that are queued for it.
    epoch: u64,
    /// How many processes have died on this node. The number identifies the current process.
    process: u64,
    /// What the process remembers from its previous membership.
    rejoin_history: RejoinHistory,
    /// If a bad release is deployed on this node, each process crashes this long after its start.
    dies_after: Option<u64>,
    term: Option<Term>,
    weight: u32,
    max_shards: Option<u32>,
    frozen_until: u64,
    partitioned_until: u64,
    /// All work that starts before this time fails.
    work_fails_until: u64,
}

/// A process's hold on a slot, and its membership in the group.
#[derive(Debug)]
struct Term {
    id: SlotTerm,
    member: Member,
    /// `NEVER` while heartbeats succeed.
    valid_until: u64,
    /// `NEVER` while heartbeats succeed.
    hard_deadline: u64,
    wake_at: u64,
    /// The terms of other members that this member watches, each with the time at which the watch began.
    watched: Vec<(SlotTerm, u64)>,
}

/// The ground truth about the latest start of a shard.
#[derive(Debug, Clone, Copy)]
struct Run {
    /// The position of this start among all starts of the seed.
    number: u64,
    owner: SlotTerm,
    fencing_token: u64,
    is_cancelled: bool,
    /// Whether a handle survives when the work is dropped (G10).
    leaks_handle: bool,
    /// Whether that handle belongs to a blocking thread, which the member has been told of (G10).
    is_blocking: bool,
    /// From when the shard may start again: the work has ended, or has been invalid for as long as the rules promise.
    over_at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// A process dies, and a new process starts later.
    Crash,
    /// A process leaves gracefully, and a new process starts later.
    Shutdown,
    /// A process stands still, as in a paused VM. It sends no heartbeats, and handles its inputs late.
    Freeze,
    /// A network partition between a node and the table.
    Partition,
    /// DynamoDB throttles requests for the map. `Partition` covers throttled heartbeats.
    Throttle,
    /// An operator changes the map.
    Operator,
    /// Work fails soon after its start.
    FailingWork,
    /// Work is slow to stop, and may exceed the drain timeout.
    SlowDrain,
}

impl Fault {
    const ALL: [Self; 8] = [
        Self::Crash,
        Self::Shutdown,
        Self::Freeze,
        Self::Partition,
        Self::Throttle,
        Self::Operator,
        Self::FailingWork,
        Self::SlowDrain,
    ];
}

/// A fault that lasting trouble inflicts on one node at a planned time.
#[derive(Debug, Clone, Copy)]
enum HostFault {
    Kill,
    /// Kills the process with this number, if it still runs.
    KillProcess(u64),
    Partition {
        length: u64,
    },
    /// Kills the process, and deploys a release whose processes die after this time, or never.
    Deploy {
        dies_after: Option<u64>,
    },
}

/// The lease of a slot.
#[derive(Debug, Clone, Copy, Default)]
struct Lease {
    fencing_token: u64,
    state: LeaseState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum LeaseState {
    #[default]
    Released,
    /// The holder's heartbeats succeed.
    Renewed,
    /// The holder's last write was at this time.
    SilentSince(u64),
}

/// Counts of events, which show that a simulation has exercised the rules.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    seeds: u64,
    pub(crate) starts: u64,
    pub(crate) evictions: u64,
    /// Writes that were applied after their senders had stopped waiting.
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
        write!(
            f,
            "{hours} hours: {starts} starts, {lost} lost leases, {evictions} evictions, {failed} failed requests, \
             {late} late writes applied; all shards ran within {recovery} s of the last fault",
            hours = grouped(self.seeds / SEEDS_AN_HOUR),
            starts = grouped(self.starts),
            lost = grouped(self.lost_leases),
            evictions = grouped(self.evictions),
            failed = grouped(self.failed_requests),
            late = grouped(self.late_writes),
            recovery = self.slowest_recovery / 1_000,
        )
    }
}

pub(super) struct World {
    rng: Rng,
    prints: bool,
    now: u64,
    end: u64,
    queue: Queue<Event>,
    timing: MemberTiming,
    /// Whether work saves checkpoints.
    saves_checkpoints: bool,

    /// All revisions of the map. The last is the stored map.
    maps: Vec<Arc<GroupMap>>,
    leases: Vec<Lease>,
    nodes: Vec<Node>,
    /// The latest start of each shard, by the shard's number.
    runs: Vec<Option<Run>>,
    /// A buffer for the actions of a step, which is kept to save allocations.
    actions: Vec<Action>,

    /// The kinds of fault that this seed injects.
    faults: Vec<Fault>,
    /// The share of messages that meet a fault of the network, in 256ths.
    network_fault_rate: u8,
    throttled_until: u64,

    /// The lasting trouble, in a seed of the sweep.
    scenario: Option<Arc<Scenario>>,
    /// Whether members and shards are blamed for failures (G9, G13). The sweep switches that off for comparison.
    blames: bool,
    /// The shard whose work does not fail on a broken host.
    spared_shard: Option<usize>,
    /// The write units that the map has used in each second.
    write_units: Vec<u64>,
    shard_stats: Vec<ShardStats>,

    /// Whether a process has crashed or shut down. Otherwise no shard may be blamed for a crash (O6).
    has_process_ended: bool,
    /// The owners of the poison shards, whose starts G13 delays.
    poison_owners: Vec<Option<Slot>>,
    poison_owners_changed_at: u64,
    counts: Counts,
}

fn moment(millis: u64) -> Moment {
    Moment::from_nanos(millis * 1_000_000)
}

fn millis(moment: Moment) -> u64 {
    moment.nanos().div_ceil(1_000_000)
}

fn shard_name(number: usize) -> Arc<str> {
    format!("{number:02}").into()
}

fn shard_number(shard: &ShardId) -> usize {
    match shard {
        ShardId::Number(number) => *number,
        ShardId::Name(name) => {
            name.rsplit('#').next().and_then(|end| end.parse().ok()).expect("a shard's name ends with its number")
        }
    }
}

impl World {
    pub(super) fn new(seed: u64, prints: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let shards = rng.usize(1..=MAX_SHARDS);
        let are_nodes_equal = rng.u8(..4) > 0;
        let is_numbered = rng.u8(..3) > 0;
        let set = if is_numbered {
            ShardSet::Numbered(shards)
        } else {
            ShardSet::Named((0..shards).map(shard_name).collect())
        };

        let members = [2, 2, 3, 3, 3, 4, 5, 8][rng.usize(..8)];
        let mut nodes = Vec::new();
        for index in 0..members {
            let weight = if are_nodes_equal { 1 } else { rng.u32(1..4) };
            // The first node has no limit, so that there is room for all shards.
            let has_limit = !are_nodes_equal && index > 0 && rng.bool();
            let max_shards = if has_limit { Some(rng.u32(1..6)) } else { None };
            nodes.push(Node { weight, max_shards, ..Node::default() });
        }

        let saves_checkpoints = rng.bool();
        let timing = MemberTiming {
            lease: Duration::from_millis(LEASE),
            poll: Duration::from_secs(1),
            drain: Duration::from_secs(5),
            rebalance_delay: Duration::from_secs([0, 10, 10][rng.usize(..3)]),
        };

        let mut faults = Fault::ALL.to_vec();
        faults.retain(|_| rng.bool());
        let network_fault_rate = [0, 5, 25, 80][rng.usize(..4)];

        Self {
            rng,
            prints,
            now: 0,
            end: END,
            queue: Queue::default(),
            timing,
            saves_checkpoints,
            maps: vec![Arc::new(GroupMap::new(set))],
            leases: vec![Lease::default(); SLOTS.into()],
            nodes,
            runs: vec![None; MAX_SHARDS],
            actions: Vec::new(),
            faults,
            network_fault_rate,
            throttled_until: 0,
            scenario: None,
            blames: true,
            spared_shard: None,
            write_units: Vec::new(),
            shard_stats: vec![ShardStats::default(); MAX_SHARDS],
            has_process_ended: false,
            poison_owners: Vec::new(),
            poison_owners_changed_at: 0,
            counts: Counts { seeds: 1, ..Counts::default() },
        }
    }

    /// Returns the counts of the seed, or its first violation.
    pub(super) fn run(mut self) -> Result<Counts, String> {
        let first_fault_at = self.rng.u64(..20_000);
        self.queue.push(first_fault_at, Event::Fault);
        // One fault comes just before all faults end, so that no later fault can hide its damage from the checks.
        let last_fault_at = FAULTS_END - self.rng.u64(1..12_000);
        self.queue.push(last_fault_at, Event::Fault);
        self.queue.push(FAULTS_END, Event::CheckRecovery);
        self.queue.push(FAULTS_END, Event::CheckMeasuresEnd);

        self.run_events()?;

        self.check_blame()?;
        self.check_final_state()?;
        Ok(self.counts)
    }

    /// Starts all processes, and handles events until the end of the seed, or until a check fails.
    fn run_events(&mut self) -> Result<(), String> {
        for node in 0..self.nodes.len() {
            self.send_within(3_000, node, Input::Join);
        }

        while let Some(at) = self.queue.next_at()
            && at < self.end
        {
            self.now = at;
            let event = self.queue.pop().expect("the queue has a next event");
            if self.prints {
                println!("{at:>6} {event:?}");
            }

            match event {
                Event::Input { node, epoch, .. } if self.nodes[node].epoch != epoch => {}
                Event::Input { node, input, .. } if at < self.nodes[node].frozen_until => {
                    self.send_at(self.nodes[node].frozen_until, node, input);
                }
                Event::Input { node, input, .. } => self.handle_input(node, input)?,
                Event::Write { replaces, map, sender } => self.apply_write(replaces, map, sender),
                Event::Fault => self.inject_fault(),
                Event::CheckRecovery => self.check_recovery()?,
                Event::CheckMeasuresEnd => self.check_measures_end()?,
                Event::BeginTrouble => self.begin_trouble(),
                Event::HostFault(node, fault) => self.inject_host_fault(node, fault),
            }
        }
        Ok(())
    }

    /// The map that the table stores now.
    fn map(&self) -> &Arc<GroupMap> {
        &self.maps[self.maps.len() - 1]
    }

    fn send_at(&mut self, at: u64, node: usize, input: Input) {
        self.queue.push(at, Event::Input { node, epoch: self.nodes[node].epoch, input });
    }

    fn send_within(&mut self, max_delay: u64, node: usize, input: Input) {
        let at = self.now + self.rng.u64(..=max_delay);
        self.send_at(at, node, input);
    }

    /// Passes an input to the member on a node and executes its next step, as `src/shards/driver.rs` does.
    fn handle_input(&mut self, node: usize, input: Input) -> Result<(), String> {
        let now = moment(self.now);
        let Some(term) = &mut self.nodes[node].term else {
            self.join(node, input);
            return Ok(());
        };
        if self.now >= term.valid_until {
            term.member.leave(ExitReason::LeaseEnded(EndReason::Deadline), now);
        }

        match input {
            Input::Join | Input::Acquire(_) | Input::Wake => {}
            Input::Response(response) => {
                let evictions = term.member.on_response(&response, self.rng.f64(), now);
                self.counts.evictions += evictions as u64;
            }
            Input::Claim(watched) => {
                self.claim(node, watched);
                return Ok(());
            }
            Input::TookOver(takeover) => term.member.on_takeover(takeover, now),
            Input::Shutdown => term.member.leave(ExitReason::ShutDown, now),
            Input::Work { shard, start, event } => {
                // The event is void if the work is over, or the shard has started again.
                let Some(run) = &mut self.runs[shard_number(&shard)] else { return Ok(()) };
                if run.number != start || run.over_at <= self.now {
                    return Ok(());
                }

                match event {
                    WorkEvent::Returns { has_failed } => {
                        term.member.on_returned(shard, has_failed, now);
                    }
                    WorkEvent::SavesCheckpoint => term.member.on_saved(&shard, true, now),
                    WorkEvent::Blocks => {
                        term.member.on_blocking(&shard, true, now);
                        run.is_blocking = true;
                        run.over_at = millis(now.after(OVERTIME)).min(term.hard_deadline);
                    }
                    WorkEvent::Ends => {
                        term.member.on_ended(&shard, now);
                        run.over_at = self.now;
                    }
                    WorkEvent::KillsProcess => {
                        self.kill(node);
                        return Ok(());
                    }
                }
            }
        }

        self.step(node)
    }

    fn step(&mut self, node: usize) -> Result<(), String> {
        let term = self.nodes[node].term.as_mut().expect("only a member makes steps");
        let mut actions = std::mem::take(&mut self.actions);
        let next_step = if self.now >= term.hard_deadline {
            Err(ExitReason::LeaseEnded(EndReason::Deadline))
        } else {
            term.member.step(moment(self.now), &mut actions).map(millis)
        };

        if let Ok(due) = next_step {
            // If an earlier timer is pending, no new timer is needed, because the step at that time names `due` again.
            let has_earlier_timer = self.now < term.wake_at && term.wake_at <= due;
            let is_never_due = due >= NEVER / 1_000_000;
            if !has_earlier_timer && !is_never_due {
                term.wake_at = due;
                self.send_at(due, node, Input::Wake);
            }
        }

        for action in actions.drain(..) {
            self.execute(node, action)?;
        }
        self.actions = actions;

        match next_step {
            Ok(_) => Ok(()),
            Err(reason) => self.exit(node, reason),
        }
    }

    fn execute(&mut self, node: usize, action: Action) -> Result<(), String> {
        if self.prints {
            println!("       {node}: {action:?}");
        }

        match action {
            Action::Read(consistency) => self.read(node, consistency),
            Action::Write(map) => self.write(node, map),
            Action::Watch(terms) => self.watch(node, &terms),
            Action::Start { shard, token: fencing_token } => {
                self.record_and_check_start(node, &shard, fencing_token)?;

                let fails = self.now < self.nodes[node].work_fails_until
                    || (self.now < WORK_FAILURES_END && self.draw_fault(Fault::FailingWork, 10));
                if fails {
                    let event = WorkEvent::Returns { has_failed: true };
                    self.send_within(500, node, Input::Work { shard, start: self.counts.starts, event });
                } else {
                    self.plan_work_events(node, &shard);
                }
            }
            Action::Stop { shard, until, .. } => {
                let max_drain = if self.draw_fault(Fault::SlowDrain, 3) { 25_000 } else { 200 };
                let run = self.runs[shard_number(&shard)].as_mut().expect("a stopped shard has started");
                run.is_cancelled = true;
                // G10: the shard may move one lease after its handles have become invalid, even if one of them
                // survives.
                run.over_at = run.over_at.min(millis(until) + LEASE);
                let start = run.number;

                self.set_productive(shard_number(&shard), false);
                self.send_within(max_drain, node, Input::Work { shard, start, event: WorkEvent::Ends });
            }
            Action::Drop(shard) => {
                let Some(run) = self.runs[shard_number(&shard)] else { return Ok(()) };
                // Every other surviving handle is a thread's. Like a failure, a thread delays the recovery.
                let has_thread = run.number.is_multiple_of(2) && self.now < WORK_FAILURES_END;

                if !run.leaks_handle {
                    self.send_within(0, node, Input::Work { shard, start: run.number, event: WorkEvent::Ends });
                } else if has_thread {
                    self.send_within(0, node, Input::Work { shard, start: run.number, event: WorkEvent::Blocks });
                }
            }
        }
        Ok(())
    }

    /// The member on a node has left the group. Its process joins again, or after a shutdown a new process joins.
    fn exit(&mut self, node: usize, reason: ExitReason) -> Result<(), String> {
        // O4: no member is evicted while it has its lease.
        if matches!(reason, ExitReason::Displaced | ExitReason::Regressed) {
            return Err(format!("O4: process {node} leaves as {reason:?}, although it had its lease"));
        }
        self.release_slot(node);

        // On a bad network a member may fail to remove its entry, so that its shutdown looks like a crash.
        let is_shutdown = reason == ExitReason::ShutDown;
        if is_shutdown {
            self.has_process_ended = true;
        }

        let state = &mut self.nodes[node];
        state.epoch += 1;
        state.rejoin_history = match state.term.take() {
            Some(term) if !is_shutdown && self.blames => term.member.rejoin_history(moment(self.now)),
            _ => RejoinHistory::default(),
        };

        let join_at = if is_shutdown {
            self.draw_fault_end(15_000)
        } else {
            millis(moment(self.now).after(reason.pause(self.timing)))
        };
        // In the sweep, a shutdown is part of a deploy, in which a process on another node has already joined.
        let is_replaced = is_shutdown && self.scenario.is_some();
        if !is_replaced {
            self.send_at(join_at, node, Input::Join);
        }
        Ok(())
    }
}
