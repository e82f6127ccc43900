//! The slots, at default timing. Heartbeats are no events: a lease changes only when they stop.

use std::sync::Arc;

use super::{Input, LEASE, LeaseState, NEVER, Term, World};
use crate::shard_plan::{Member, MemberEntry, MemberState, Slot, SlotTerm};

const HEARTBEAT: u64 = 2_500;
const VALIDITY: u64 = 8_000;
const HARD_LIMIT: u64 = 9_600;

impl World {
    /// Handles the input of a process without a slot.
    pub(super) fn join(&mut self, node: usize, input: Input) {
        let map = match input {
            Input::Join => {
                let longest = self.longest_delay();
                return self.within(longest, node, Input::Acquire(Arc::clone(self.map())));
            }
            Input::Acquire(map) => map,
            _ => return,
        };
        // In a full group a process also takes listed slots.
        let any = self.rng.u8(..4);
        let slot = map.free_slot(self.rng.u32(..3), self.rng.f64()).filter(|_| self.rng.u8(..4) > 0).unwrap_or(any);
        if self.now < self.nodes[node].cut_until || self.free_at(slot, 0) > self.now {
            return self.within(1_000, node, Input::Join);
        }
        let (id, state) = (self.acquire(slot, LeaseState::Renewed), &mut self.nodes[node]);
        let entry = MemberEntry { term: id, joined: 0, weight: state.weight, max: state.max, state: MemberState::New };
        let member = Member::new(entry, map, 0, self.timing, state.rejoin_history.clone());
        state.term =
            Some(Term { id, member, valid_until: NEVER, hard_deadline: NEVER, wake_at: 0, watched: Vec::new() });
        self.within(0, node, Input::Wake);
    }

    /// R2: a client counts a lease from when it first read the record.
    fn free_at(&self, slot: Slot, watched_since: u64) -> u64 {
        match self.leases[usize::from(slot)].state {
            LeaseState::Released => 0,
            LeaseState::Renewed => NEVER,
            LeaseState::SilentSince(since) => since.max(watched_since) + LEASE,
        }
    }

    fn acquire(&mut self, slot: Slot, state: LeaseState) -> SlotTerm {
        self.leases[usize::from(slot)].token += 1;
        let term = SlotTerm { slot, token: self.leases[usize::from(slot)].token };
        self.change(term, state);
        term
    }

    fn change(&mut self, term: SlotTerm, state: LeaseState) {
        let lease = &mut self.leases[usize::from(term.slot)];
        if lease.token != term.token {
            return;
        }
        lease.state = state;
        for node in 0..self.nodes.len() {
            let mut watched = self.nodes[node].term.iter().flat_map(|term| &term.watched);
            if let Some(&(watched, _)) = watched.find(|(watched, _)| watched.slot == term.slot) {
                self.within(HEARTBEAT, node, Input::Claim(watched));
            }
        }
    }

    pub(super) fn watch(&mut self, node: usize, terms: &[SlotTerm]) {
        let Some(term) = &mut self.nodes[node].term else { return };
        term.watched.retain(|(watched, _)| terms.contains(watched));
        let new: Vec<_> = terms.iter().filter(|new| term.watched.iter().all(|(old, _)| old != *new)).collect();
        term.watched.extend(new.iter().map(|new| (**new, self.now)));
        new.into_iter().for_each(|new| self.within(15, node, Input::Claim(*new)));
    }

    pub(super) fn claim(&mut self, node: usize, watched: SlotTerm) {
        let mut all = self.nodes[node].term.iter().flat_map(|term| &term.watched);
        let Some(&(_, since)) = all.find(|(term, _)| *term == watched) else { return };
        match self.free_at(watched.slot, since).max(self.nodes[node].cut_until) {
            NEVER => {}
            at if at > self.now => self.send(at, node, Input::Claim(watched)),
            _ => {
                // The release of the watcher may be lost.
                let state = if self.is_unlucky() { LeaseState::SilentSince(self.now) } else { LeaseState::Released };
                let (takeover, longest) = (self.acquire(watched.slot, state), self.longest_delay());
                self.within(longest, node, Input::TookOver(takeover));
            }
        }
    }

    /// No heartbeat of this process succeeds until then.
    pub(super) fn silence(&mut self, node: usize, until: u64) {
        let Some(term) = self.nodes[node].term.as_mut().filter(|term| term.valid_until == NEVER) else { return };
        let last = self.now.saturating_sub(self.rng.u64(..HEARTBEAT));
        if until < last + VALIDITY {
            return;
        }
        self.counts.lost_leases += 1;
        (term.valid_until, term.hard_deadline) = (last + VALIDITY, last + HARD_LIMIT);
        let id = term.id;
        for run in self.runs.iter_mut().flatten().filter(|run| run.owner == id) {
            run.over_at = run.over_at.min(last + HARD_LIMIT);
        }
        self.send(last + VALIDITY, node, Input::Wake);
        self.send(last + HARD_LIMIT, node, Input::Wake);
        self.change(id, LeaseState::SilentSince(last));
    }

    pub(super) fn release(&mut self, node: usize) {
        if self.now < self.nodes[node].cut_until || self.is_unlucky() {
            self.silence(node, NEVER);
        } else if let Some(term) = &self.nodes[node].term {
            self.change(term.id, LeaseState::Released);
        }
    }
}
