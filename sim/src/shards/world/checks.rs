//! The invariants, judged by what truly runs.

use super::{CALM, END, Event, NEVER, Run, World, number};
use crate::shard_plan::{Mark, ShardId};

/// O3: all shards run this soon after the last fault.
const RECOVERY: u64 = 45_000;
/// O4: no shard starts after this.
const SETTLED: u64 = END - 20_000;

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
