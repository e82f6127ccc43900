//! The invariants, judged by what truly runs.

use super::{CALM, Event, NEVER, Run, World, number};
use crate::shard_plan::{DesiredState, MemberState, ShardId};

/// O3: all shards run this soon after the last fault.
const RECOVERY: u64 = 45_000;
/// G13: a shard that seems to kill its process starts this much later.
const HELD: u64 = 60_000;
/// A member has read the map this soon after a write.
const NOTICED: u64 = 2_000;
/// O4: no shard starts this shortly before the end.
const SETTLED: u64 = 20_000;
/// O4: this soon after the last fault, no member or shard is blamed any more.
const FORGIVEN: u64 = 35 * 60_000;

impl World {
    pub(super) fn check_start(&mut self, node: usize, shard: &ShardId, token: u64) -> Result<(), String> {
        let term = self.nodes[node].term.as_ref().expect("a member has asked for it");
        self.counts.starts += 1;
        let (owner, over_at, leaks_handle) = (term.id, term.hard_deadline, self.rng.u8(..4) == 0);
        let run = Run { number: self.counts.starts, owner, token, is_cancelled: false, leaks_handle, over_at };
        let account = &mut self.accounts[number(shard)];
        account.starts += 1;
        account.moves += u64::from(self.runs[number(shard)].is_some_and(|last| last.owner != owner));
        match self.runs[number(shard)].replace(run) {
            _ if self.now >= term.valid_until => Err(format!("O1: {shard} starts without a lease")),
            Some(last) if last.over_at > self.now => Err(format!("O1: {shard} starts as {run:?} beside {last:?}")),
            Some(last) if token < last.token + u64::from(last.owner != owner) => {
                Err(format!("O2: {shard} starts as {run:?} after {last:?}"))
            }
            _ if self.scenario.is_none() && self.now > self.end - SETTLED => Err(format!("O4: {shard} still moves")),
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
        let wanted = (0..map.shards.len()).filter(|index| map.shards[*index].desired == DesiredState::Run);
        wanted.map(|index| number(&map.id(index))).eq(self.healthy().map(|(number, _)| number))
    }

    pub(super) fn check_recovery(&mut self) -> Result<(), String> {
        self.undrain();
        self.counts.slowest_recovery = self.now - CALM;
        if self.all_run() {
            return Ok(());
        }
        self.queue.push(self.now + 1_000, Event::Check);
        let is_held = self.maps.iter().any(|map| map.shards.iter().any(|cell| cell.history.is_poison()));
        let killers = self.map().shards.iter().filter(|cell| cell.history.is_poison());
        let owners: Vec<_> = killers.map(|cell| cell.owner).collect();
        if owners != self.held.0 {
            self.held = (owners, self.now);
        }
        // A member that has only such shards must give one away for the balance, and its delay begins anew.
        let deadline = if is_held { (CALM + RECOVERY).max(self.held.1 + NOTICED) + HELD } else { CALM + RECOVERY };
        if self.now < deadline { Ok(()) } else { Err(format!("O3: not all shards run of {:?}", self.map())) }
    }

    /// The seed goes on until a minute after the group has forgotten its trouble.
    pub(super) fn linger(&mut self) -> Result<(), String> {
        self.queue.push(self.now + 5_000, Event::Linger);
        let is_limited = self.nodes.iter().filter_map(|node| node.term.as_ref()).any(|term| term.member.is_limited());
        let is_distrusted = self.map().members.iter().any(|entry| entry.state == MemberState::New);
        if is_limited
            || (is_distrusted && self.now > CALM + RECOVERY)
            || self.map().crashes.is_some()
            || self.map().shards.iter().any(|cell| cell.history.fails)
        {
            self.end = self.end.max(self.now + 60_000);
        }
        if self.now < CALM + FORGIVEN { Ok(()) } else { Err(format!("O4: {:?} is still troubled", self.map())) }
    }

    pub(super) fn check_blame(&self) -> Result<(), String> {
        let blamed = self.blamed().next().filter(|_| !self.has_deaths);
        blamed.map_or(Ok(()), |shard| Err(format!("O6: shard {shard} is blamed, although no process has died")))
    }

    pub(super) fn check_balance(&self) -> Result<(), String> {
        let map = self.map();
        if !self.all_run() {
            return Err(format!("O3: at the end not all shards run of {map:?}"));
        }
        let load = |term| self.healthy().filter(|(_, run)| run.owner == term).map(|_| 1).sum::<u32>();
        let loads: Vec<_> =
            map.members.iter().map(|it| (load(it.term), it.weight, it.max.unwrap_or(u32::MAX))).collect();
        // With one more shard, no member that has room would be lighter than another is now.
        let is_fair = |&(load, weight, max): &(u32, u32, u32)| {
            load == max || (load < max && loads.iter().all(|other| (load + 1) * other.1 >= other.0 * weight))
        };
        let is_tidy = map.shards.iter().all(|cell| {
            cell.desired == DesiredState::Run || (cell.desired, cell.owner) == (DesiredState::Paused, None)
        });
        let holds = loads.len() == self.nodes.len() && loads.iter().all(is_fair) && is_tidy;
        if holds { Ok(()) } else { Err(format!("O4: {map:?} has not settled")) }
    }
}
