//! What happens to processes, to work and to the table.

use std::sync::Arc;

use super::{CALM, Event, Fault, Input, MAX_SHARDS, NEVER, WORK_HEALS, World, name};
use crate::shard_plan::{DesiredState, MemberState, RejoinHistory};

impl World {
    pub(super) fn meets(&mut self, fault: Fault, one_in: u8) -> bool {
        self.now < CALM && self.faults.contains(&fault) && self.rng.u8(..one_in) == 0
    }

    pub(super) fn fault_end(&mut self, longest: u64) -> u64 {
        (self.now + self.rng.u64(..longest)).min(CALM).max(self.now)
    }

    /// Faults come in bursts, and some hit several processes or all.
    pub(super) fn inject(&mut self) {
        let Some(&fault) = self.rng.choice(&self.faults).filter(|_| self.now < CALM) else { return };
        let longest = if self.rng.bool() { 3_000 } else { 90_000 };
        self.queue.push(self.now + self.rng.u64(..longest), Event::Fault);
        let all = self.nodes.len();
        let (first, hit) = (self.rng.usize(..all), if self.rng.u8(..5) == 0 { self.rng.usize(1..=all) } else { 1 });
        for node in (first..first + hit).map(|node| node % all) {
            let until = self.fault_end(25_000);
            if self.prints {
                println!("       {node}: {fault:?} until {until}");
            }
            match fault {
                Fault::Crash => self.crash(node, until),
                Fault::Shutdown | Fault::SlowDrain => self.within(0, node, Input::Shutdown),
                Fault::Freeze => {
                    self.nodes[node].frozen_until = until;
                    self.silence(node, until);
                }
                Fault::Cut => {
                    self.nodes[node].cut_until = until;
                    self.silence(node, until);
                }
                Fault::Throttle => self.throttled_until = self.fault_end(60_000),
                Fault::Operator => self.operate(),
                Fault::FailingWork => self.nodes[node].sick_until = self.fault_end(120_000).min(WORK_HEALS),
            }
        }
    }

    pub(super) fn crash(&mut self, node: usize, restart_at: u64) {
        self.silence(node, NEVER);
        self.has_deaths = true;
        let state = &mut self.nodes[node];
        state.epoch += 1;
        state.process += 1;
        state.rejoin_history = RejoinHistory::default();
        let dead = state.term.take().map(|term| term.id);
        for shard in 0..self.runs.len() {
            if self.runs[shard].is_some_and(|run| Some(run.owner) == dead) {
                self.note_work(shard, false);
            }
        }
        self.send(restart_at, node, Input::Join);
    }

    /// As `ShardAdmin`.
    fn operate(&mut self) {
        let mut map = self.map().successor();
        let is_named = map.set.count().is_none();
        let cell = self.rng.choice(&mut map.shards).filter(|cell| cell.desired != DesiredState::Removed);
        match (self.rng.u8(..5), cell, self.rng.choice(&mut map.members)) {
            (0, Some(cell), _) => {
                cell.desired = if cell.desired == DesiredState::Run { DesiredState::Paused } else { DesiredState::Run }
            }
            (1, _, Some(entry)) if entry.state.receives() => entry.state = MemberState::Drained,
            (2 | 3, Some(cell), _) if is_named => cell.desired = DesiredState::Removed,
            _ => (0..MAX_SHARDS).filter(|_| self.rng.bool()).for_each(|number| map.add(name(number))),
        }
        map.forget_removed();
        self.maps.push(Arc::new(map));
    }

    /// Without this no member might have room at the end.
    pub(super) fn undrain(&mut self) {
        let mut map = self.map().successor();
        let drained = map.members.iter_mut().filter(|entry| entry.state == MemberState::Drained);
        drained.for_each(|entry| entry.state = MemberState::Active);
        if map.members != self.map().members {
            self.maps.push(Arc::new(map));
        }
    }
}
