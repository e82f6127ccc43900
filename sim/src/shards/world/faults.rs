//! Injects the random faults of a seed. [`Fault`] says what each models.

use std::sync::Arc;

use super::{Event, FAULTS_END, Fault, Input, MAX_SHARDS, NEVER, WORK_FAILURES_END, World, shard_name};
use crate::shard_plan::{DesiredState, MemberState, RejoinHistory};

impl World {
    /// Draws whether `fault` happens now, with a chance of one in `one_in` if this seed has that kind of fault.
    pub(super) fn draw_fault(&mut self, fault: Fault, one_in: u8) -> bool {
        self.now < FAULTS_END && self.faults.contains(&fault) && self.rng.u8(..one_in) == 0
    }

    /// Draws when a fault ends that begins now.
    pub(super) fn draw_fault_end(&mut self, max_length: u64) -> u64 {
        let length = self.rng.u64(..max_length);
        (self.now + length).min(FAULTS_END).max(self.now)
    }

    /// Injects a random fault, and schedules the next one.
    pub(super) fn inject_fault(&mut self) {
        let Some(&fault) = self.rng.choice(&self.faults) else { return };
        if self.now >= FAULTS_END {
            return;
        }

        // Half of the gaps are short, so that faults come in bursts.
        let max_gap = if self.rng.bool() { 3_000 } else { 90_000 };
        let next_fault_at = self.now + self.rng.u64(..max_gap);
        self.queue.push(next_fault_at, Event::Fault);

        // One fault in five is correlated, and may hit several nodes or all.
        let nodes = self.nodes.len();
        let first = self.rng.usize(..nodes);
        let affected = if self.rng.u8(..5) == 0 { self.rng.usize(1..=nodes) } else { 1 };
        for offset in 0..affected {
            self.inject_on_node(fault, (first + offset) % nodes);
        }
    }

    fn inject_on_node(&mut self, fault: Fault, node: usize) {
        let until = self.draw_fault_end(25_000);
        if self.prints {
            println!("       {node}: {fault:?} until {until}");
        }

        match fault {
            Fault::Crash => self.crash(node, until),
            Fault::Shutdown | Fault::SlowDrain => self.send_within(0, node, Input::Shutdown),
            Fault::Freeze => {
                self.nodes[node].frozen_until = until;
                self.stop_heartbeats(node, until);
            }
            Fault::Partition => {
                self.nodes[node].partitioned_until = until;
                self.stop_heartbeats(node, until);
            }
            Fault::Throttle => self.throttled_until = self.draw_fault_end(60_000),
            Fault::Operator => self.act_as_operator(),
            Fault::FailingWork => {
                self.nodes[node].work_fails_until = self.draw_fault_end(120_000).min(WORK_FAILURES_END)
            }
        }
    }

    pub(super) fn crash(&mut self, node: usize, restart_at: u64) {
        self.stop_heartbeats(node, NEVER);
        self.has_process_ended = true;

        let state = &mut self.nodes[node];
        state.epoch += 1;
        state.process += 1;
        state.rejoin_history = RejoinHistory::default();

        if let Some(term) = state.term.take() {
            for shard in 0..self.runs.len() {
                if self.runs[shard].is_some_and(|run| run.owner == term.id) {
                    self.set_productive(shard, false);
                }
            }
        }

        self.send_at(restart_at, node, Input::Join);
    }

    /// Models a call of `ShardAdmin`: an operator pauses, resumes, removes or adds shards, or drains a member.
    fn act_as_operator(&mut self) {
        let mut map = self.map().successor();
        let is_named = map.set.count().is_none();
        let cell = self.rng.choice(&mut map.shards).filter(|cell| cell.desired != DesiredState::Removed);
        let operation = self.rng.u8(..5);
        let entry = self.rng.choice(&mut map.members);

        match (operation, cell, entry) {
            (0, Some(cell), _) => {
                cell.desired = if cell.desired == DesiredState::Run { DesiredState::Paused } else { DesiredState::Run }
            }
            (1, _, Some(entry)) if entry.state.receives() => entry.state = MemberState::Drained,
            (2 | 3, Some(cell), _) if is_named => cell.desired = DesiredState::Removed,
            _ => {
                for number in 0..MAX_SHARDS {
                    if self.rng.bool() {
                        map.add(shard_name(number));
                    }
                }
            }
        }

        map.forget_removed();
        self.maps.push(Arc::new(map));
    }

    /// Makes all drained members active again, because O3 holds only if some member has room.
    pub(super) fn undrain_members(&mut self) {
        let mut map = self.map().successor();
        for entry in &mut map.members {
            if entry.state == MemberState::Drained {
                entry.state = MemberState::Active;
            }
        }

        if map.members != self.map().members {
            self.maps.push(Arc::new(map));
        }
    }
}
