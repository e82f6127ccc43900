//! The invariants, judged by what truly runs.

use std::fmt;

use super::{CALM, END, Event, NEVER, Run, SEEDS_AN_HOUR, World, number};
use crate::shard_plan::{Mark, ShardId};
use crate::simulator::grouped;

/// O3: all shards run this soon after the last fault.
const RECOVERY: u64 = 45_000;
/// O4: no shard starts after this.
const SETTLED: u64 = END - 20_000;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(super) seeds: u64,
    pub(crate) starts: u64,
    pub(crate) evictions: u64,
    /// Applied after their senders had stopped waiting.
    pub(crate) late_writes: u64,
    pub(super) lost_leases: u64,
    pub(super) failed_requests: u64,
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

impl World {
    pub(super) fn check_start(&mut self, node: usize, shard: &ShardId, token: u64) -> Result<(), String> {
        let term = self.nodes[node].term.as_ref().expect("a member has asked for it");
        self.counts.starts += 1;
        let (owner, over_at, leaks_handle) = (term.id, term.hard_deadline, self.rng.u8(..4) == 0);
        let run = Run { number: self.counts.starts, owner, token, is_cancelled: false, leaks_handle, over_at };
        match self.runs[number(shard)].replace(run) {
            _ if self.now >= term.valid_until => Err(format!("O1: {shard} starts without a lease")),
            Some(last) if last.over_at > self.now => Err(format!("O1: {shard} starts as {run:?} beside {last:?}")),
            Some(last) if token < last.token + u64::from(last.owner != owner) => {
                Err(format!("O2: {shard} starts as {run:?} after {last:?}"))
            }
            _ if self.now > SETTLED => Err(format!("O4: {shard} still moves")),
            _ => Ok(()),
        }
    }

    /// The work of each shard, if it runs under a lease that goes on.
    fn healthy(&self) -> impl Iterator<Item = (usize, Run)> {
        let runs = self.runs.iter().enumerate().filter_map(|(number, run)| Some((number, (*run)?)));
        runs.filter(|(_, run)| !run.is_cancelled && run.over_at == NEVER)
    }

    /// Whether exactly those shards run that operators want.
    fn all_run(&self) -> bool {
        let map = self.map();
        let wanted = (0..map.cells.len()).filter(|index| map.cells[*index].mark == Mark::Run);
        wanted.map(|index| number(&map.id(index))).eq(self.healthy().map(|(number, _)| number))
    }

    pub(super) fn check_recovery(&mut self) -> Result<(), String> {
        self.undrain();
        self.counts.slowest_recovery = self.now - CALM;
        if self.all_run() {
            return Ok(());
        }
        self.queue.push(self.now + 1_000, Event::Check);
        if self.now < CALM + RECOVERY { Ok(()) } else { Err(format!("O3: not all shards run of {:?}", self.map())) }
    }

    pub(super) fn check_balance(&self) -> Result<(), String> {
        let map = self.map();
        if !self.all_run() {
            return Err(format!("O3: at the end not all shards run of {map:?}"));
        }
        let load = |term| self.healthy().filter(|(_, run)| run.owner == term).map(|_| 1).sum::<u32>();
        let loads: Vec<_> =
            map.entries.iter().map(|it| (load(it.term), it.weight, it.max.unwrap_or(u32::MAX))).collect();
        // With one more shard, no member that has room would be lighter than another is now.
        let is_fair = |&(load, weight, max): &(u32, u32, u32)| {
            load == max || (load < max && loads.iter().all(|other| (load + 1) * other.1 >= other.0 * weight))
        };
        let is_tidy =
            map.cells.iter().all(|cell| cell.mark == Mark::Run || (cell.mark, cell.owner) == (Mark::Paused, None));
        let holds = loads.len() == self.nodes.len() && loads.iter().all(is_fair) && is_tidy;
        if holds { Ok(()) } else { Err(format!("O4: {map:?} has not settled")) }
    }
}
