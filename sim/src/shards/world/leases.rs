//! A model of the leases of slots, at default timing. Heartbeats are not simulated: a lease counts as renewed until a
//! fault stops them.

use std::sync::Arc;

use super::{Input, LEASE, LeaseState, NEVER, Term, World};
use crate::shard_plan::{GroupMap, Member, MemberEntry, MemberState, Slot, SlotTerm};

const HEARTBEAT_INTERVAL: u64 = 2_500;
/// For how long after its last heartbeat a member may start and run work.
const VALIDITY: u64 = 8_000;
/// The time from a member's last heartbeat to its hard deadline, at which its work is dropped.
const HARD_LIMIT: u64 = 9_600;

impl World {
    /// Handles the input of a process without a slot.
    pub(super) fn join(&mut self, node: usize, input: Input) {
        match input {
            Input::Join => {
                let max_delay = self.draw_max_delay();
                self.send_within(max_delay, node, Input::Acquire(Arc::clone(self.map())));
            }
            Input::Acquire(map) => self.try_acquire_slot(node, map),
            _ => {}
        }
    }

    fn try_acquire_slot(&mut self, node: usize, map: Arc<GroupMap>) {
        // In a full group, a real process also takes slots that the map still lists. One attempt in four models that.
        let any_slot = self.rng.u8(..4);
        let attempt = self.rng.u32(..3);
        let jitter = self.rng.f64();
        let slot = match map.free_slot(attempt, jitter) {
            Some(free_slot) if self.rng.u8(..4) > 0 => free_slot,
            _ => any_slot,
        };

        if self.now < self.nodes[node].partitioned_until || self.acquirable_at(slot, 0) > self.now {
            self.send_within(1_000, node, Input::Join);
            return;
        }

        let id = self.acquire(slot, LeaseState::Renewed);
        let state = &mut self.nodes[node];
        let entry =
            MemberEntry { term: id, joined: 0, weight: state.weight, max: state.max_shards, state: MemberState::New };
        let member = Member::new(entry, map, 0, self.timing, state.rejoin_history.clone());
        state.term =
            Some(Term { id, member, valid_until: NEVER, hard_deadline: NEVER, wake_at: 0, watched: Vec::new() });
        self.send_within(0, node, Input::Wake);
    }

    /// When a process can acquire a slot. Under R2, it counts the lease from when it first saw the last heartbeat.
    fn acquirable_at(&self, slot: Slot, watched_since: u64) -> u64 {
        match self.leases[usize::from(slot)].state {
            LeaseState::Released => 0,
            LeaseState::Renewed => NEVER,
            LeaseState::SilentSince(since) => since.max(watched_since) + LEASE,
        }
    }

    fn acquire(&mut self, slot: Slot, state: LeaseState) -> SlotTerm {
        let lease = &mut self.leases[usize::from(slot)];
        lease.fencing_token += 1;
        let term = SlotTerm { slot, token: lease.fencing_token };

        self.set_lease_state(term, state);
        term
    }

    /// Changes the lease of `term`, unless its slot has a later term. Each watcher of the slot then tries a claim.
    fn set_lease_state(&mut self, term: SlotTerm, state: LeaseState) {
        let lease = &mut self.leases[usize::from(term.slot)];
        if lease.fencing_token != term.token {
            return;
        }
        lease.state = state;

        for node in 0..self.nodes.len() {
            let Some(watcher) = &self.nodes[node].term else { continue };
            if let Some(&(watched, _)) = watcher.watched.iter().find(|(watched, _)| watched.slot == term.slot) {
                self.send_within(HEARTBEAT_INTERVAL, node, Input::Claim(watched));
            }
        }
    }

    /// Sets the terms whose slots the member on `node` waits for (G8).
    pub(super) fn watch(&mut self, node: usize, terms: &[SlotTerm]) {
        let Some(watcher) = &mut self.nodes[node].term else { return };
        watcher.watched.retain(|(watched, _)| terms.contains(watched));

        let is_new = |term: &SlotTerm| watcher.watched.iter().all(|(watched, _)| watched != term);
        let new_terms: Vec<SlotTerm> = terms.iter().copied().filter(is_new).collect();
        watcher.watched.extend(new_terms.iter().map(|term| (*term, self.now)));

        for term in new_terms {
            self.send_within(15, node, Input::Claim(term));
        }
    }

    /// Tries to take over the slot of a watched member, which allows its eviction (G5).
    pub(super) fn claim(&mut self, node: usize, watched: SlotTerm) {
        let Some(watcher) = &self.nodes[node].term else { return };
        let Some(&(_, watched_since)) = watcher.watched.iter().find(|(term, _)| *term == watched) else { return };

        let claim_at = self.acquirable_at(watched.slot, watched_since).max(self.nodes[node].partitioned_until);
        if claim_at == NEVER {
            return;
        }
        if claim_at > self.now {
            self.send_at(claim_at, node, Input::Claim(watched));
            return;
        }

        // The watcher releases the slot at once, but that release may be lost.
        let state = if self.draw_network_fault() { LeaseState::SilentSince(self.now) } else { LeaseState::Released };
        let takeover = self.acquire(watched.slot, state);
        let max_delay = self.draw_max_delay();
        self.send_within(max_delay, node, Input::TookOver(takeover));
    }

    /// Lets all heartbeats of a node fail until `until`. The lease is lost if its validity ends by then.
    pub(super) fn stop_heartbeats(&mut self, node: usize, until: u64) {
        let Some(term) = &mut self.nodes[node].term else { return };
        let is_already_lost = term.valid_until != NEVER;
        if is_already_lost {
            return;
        }

        let last_heartbeat = self.now.saturating_sub(self.rng.u64(..HEARTBEAT_INTERVAL));
        let valid_until = last_heartbeat + VALIDITY;
        let hard_deadline = last_heartbeat + HARD_LIMIT;
        if until < valid_until {
            return;
        }

        self.counts.lost_leases += 1;
        term.valid_until = valid_until;
        term.hard_deadline = hard_deadline;
        let id = term.id;
        for run in self.runs.iter_mut().flatten().filter(|run| run.owner == id) {
            run.over_at = run.over_at.min(hard_deadline);
        }

        self.send_at(valid_until, node, Input::Wake);
        self.send_at(hard_deadline, node, Input::Wake);
        self.set_lease_state(id, LeaseState::SilentSince(last_heartbeat));
    }

    /// Releases the slot of a node. If the release is lost, the lease has to expire.
    ///
    /// The lease also expires beside a blocking thread. Its renewals until then are left to the simulator of elections.
    pub(super) fn release_slot(&mut self, node: usize) {
        let owner = self.nodes[node].term.as_ref().map(|term| term.id);
        let mut own_runs = self.runs.iter().flatten().filter(|run| Some(run.owner) == owner);
        let has_thread = own_runs.any(|run| run.is_blocking && run.over_at > self.now);

        let is_lost = self.now < self.nodes[node].partitioned_until || self.draw_network_fault();
        if is_lost || has_thread {
            self.stop_heartbeats(node, NEVER);
        } else if let Some(term) = &self.nodes[node].term {
            self.set_lease_state(term.id, LeaseState::Released);
        }
    }
}
