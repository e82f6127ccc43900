//! What one member may start, and what it may write: G1 to G7. It knows no time, so the model check can try every order.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::balance::Balance;
use super::crash_loop;
use super::map::{DesiredState, GroupMap, MemberEntry, MemberState, ShardId, SlotTerm};
use crate::protocol::invariant;

/// The changes of the map that depend on time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteIntent {
    pub(crate) activates: bool,
    pub(crate) assigns: bool,
    pub(crate) leaves: bool,
}

/// Each shard that the map lists under this member is running, draining or idle.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Ownership {
    /// The entry with which it joins.
    me: MemberEntry,
    map: Arc<GroupMap>,
    balance: Balance,
    /// The lowest revision that it writes.
    min_revision: u64,
    has_joined: bool,
    /// It starts nothing any more.
    is_closed: bool,
    /// It writes nothing any more.
    is_displaced: bool,
    running: BTreeSet<ShardId>,
    draining: BTreeSet<ShardId>,
    idle: BTreeSet<ShardId>,
    /// Acquisitions by this process that prove a listed member gone.
    takeovers: BTreeSet<SlotTerm>,
}

impl Ownership {
    /// `map` was read before the slot was acquired.
    pub(crate) fn new(me: MemberEntry, map: Arc<GroupMap>, min_revision: u64) -> Self {
        Self {
            me,
            balance: Balance::of(&map),
            min_revision,
            has_joined: false,
            is_closed: false,
            is_displaced: map.member(me.term.slot).is_some_and(|entry| entry.term.token >= me.term.token),
            map,
            running: BTreeSet::new(),
            draining: BTreeSet::new(),
            idle: BTreeSet::new(),
            takeovers: BTreeSet::new(),
        }
    }

    pub(crate) fn map(&self) -> &Arc<GroupMap> {
        &self.map
    }

    pub(crate) fn balance(&self) -> &Balance {
        &self.balance
    }

    pub(super) fn term(&self) -> SlotTerm {
        self.me.term
    }

    /// The position of its entry. G2: the entry of an earlier term in the same slot is not its own.
    pub(crate) fn member_index(&self) -> Option<usize> {
        let member = self.map.member_index(self.me.term.slot).filter(|_| !self.is_displaced)?;
        (self.map.members[member].term == self.me.term).then_some(member)
    }

    pub(crate) fn state(&self) -> Option<MemberState> {
        self.member_index().map(|member| self.map.members[member].state)
    }

    /// G2: the fencing token for work that starts now.
    pub(crate) fn token(&self) -> u64 {
        self.map.revision
    }

    pub(crate) fn running(&self) -> &BTreeSet<ShardId> {
        &self.running
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.running.is_empty() || self.is_draining()
    }

    pub(super) fn is_draining(&self) -> bool {
        !self.draining.is_empty()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn is_displaced(&self) -> bool {
        self.is_displaced
    }

    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn displace(&mut self) {
        self.is_displaced = true;
    }

    /// Takes in a map, and returns the shards to start. `None` if the map is nothing new.
    pub(crate) fn observe(&mut self, map: &Arc<GroupMap>) -> Option<Vec<ShardId>> {
        // G1: an older map may list a shard that was given away since.
        if map.revision < self.map.revision {
            return None;
        }
        // G4: a write that gives idle shards away may still replace this revision.
        if map.revision == self.map.revision {
            return None;
        }
        self.is_displaced |= !map.set.agrees_with(&self.map.set);
        (self.map, self.balance) = (Arc::clone(map), Balance::of(map));
        self.takeovers.retain(|takeover| evicts(map, *takeover));
        self.idle.clear();
        let Some(member) = self.member_index() else {
            let is_taken = map.member_index(self.me.term.slot).is_some() && !evicts(map, self.me.term);
            self.is_displaced |= self.has_joined || is_taken;
            return Some(Vec::new());
        };
        self.has_joined = true;
        let owner = Some(self.me.term.slot);
        self.is_displaced |= !self.keeps_work(map);
        let target = if self.is_closed || self.is_displaced { 0 } else { self.balance.targets[member] };
        let capacity = target.saturating_sub(self.marked(true).count());
        let mut started = Vec::new();
        for (index, cell) in map.shards.iter().enumerate().filter(|(_, cell)| cell.owner == owner) {
            let shard = map.id(index);
            if self.running.contains(&shard) || self.draining.contains(&shard) {
                continue;
            }
            if cell.desired == DesiredState::Run && started.len() < capacity {
                self.running.insert(shard.clone());
                started.push(shard);
            } else {
                self.idle.insert(shard);
            }
        }
        self.check(&started);
        Some(started)
    }

    /// What is true after each new map, from which this member starts these shards.
    fn check(&self, started: &[ShardId]) {
        invariant!(
            started.is_empty() || !(self.is_closed || self.is_displaced),
            "G6: a member that leaves starts nothing"
        );
        invariant!(
            self.running.is_disjoint(&self.draining) && self.with_work().all(|shard| !self.idle.contains(shard)),
            "G4: a shard is running, draining or idle, and never two of them"
        );
        invariant!(
            started.iter().all(|shard| self.running.contains(shard)),
            "G3: a shard that starts counts as running"
        );
    }

    /// The shards whose work runs or drains.
    fn with_work(&self) -> impl Iterator<Item = &ShardId> {
        self.running.iter().chain(&self.draining)
    }

    /// Whether `map` lists all of those under the slot of this member.
    pub(super) fn keeps_work(&self, map: &GroupMap) -> bool {
        let owner = Some(self.me.term.slot);
        self.with_work().all(|shard| map.index(shard).is_some_and(|index| map.shards[index].owner == owner))
    }

    /// The indices of the running shards that operators want to run, or of the others.
    fn marked(&self, to_run: bool) -> impl Iterator<Item = usize> {
        let indices = self.running.iter().filter_map(|shard| self.map.index(shard));
        indices.filter(move |index| (self.map.shards[*index].desired == DesiredState::Run) == to_run)
    }

    /// Running shards that are paused or removed.
    pub(super) fn unwanted(&self) -> Vec<ShardId> {
        self.marked(false).map(|index| self.map.id(index)).collect()
    }

    /// Running shards above its target.
    pub(super) fn surplus(&self) -> Vec<ShardId> {
        let target = self.member_index().map_or(0, |member| self.balance.targets[member]);
        let indices: Vec<usize> = self.marked(true).collect();
        Balance::choose(&self.map, &indices, target).into_iter().map(|index| self.map.id(index)).collect()
    }

    /// The work of a shard is told to stop, for good.
    pub(crate) fn stop(&mut self, shard: &ShardId) {
        self.draining.extend(self.running.take(shard));
    }

    /// Its work and its handles have ended.
    pub(crate) fn drained(&mut self, shard: &ShardId) {
        invariant!(!self.running.contains(shard), "G3: work is told to stop before its shard counts as drained");
        self.idle.extend(self.draining.take(shard));
    }

    /// This process has acquired another slot. Returns whether that evicts a member.
    pub(crate) fn took_over(&mut self, takeover: SlotTerm) -> bool {
        evicts(&self.map, takeover) && self.takeovers.insert(takeover)
    }

    pub(super) fn takeovers(&self) -> &BTreeSet<SlotTerm> {
        &self.takeovers
    }

    pub(crate) fn wants_write(&self, intent: WriteIntent) -> bool {
        let Some(state) = self.state() else { return !self.is_displaced && !self.is_closed };
        // G4: only a newer revision lets an idle shard start again, so the write is repeated even if it changes nothing.
        !self.idle.is_empty()
            || !self.takeovers.is_empty()
            || next_state(state, intent) != state
            || (intent.assigns && self.balance.can_assign())
            || self.may_leave()
    }

    /// G6: the entry goes last.
    fn may_leave(&self) -> bool {
        self.is_closed && !self.has_work()
    }

    /// The map to write, with everything that is drained or proven so far. Only if it is listed, or
    /// [wants to](Self::wants_write) join.
    pub(crate) fn next_map(&self, intent: WriteIntent) -> GroupMap {
        let (mut map, slot) = (self.map.successor(), self.me.term.slot);
        map.revision = map.revision.max(self.min_revision);
        if let Some(member) = self.member_index() {
            map.members[member].state = next_state(map.members[member].state, intent);
        } else {
            // G5: an entry in its own slot is of an earlier term, or this member would be displaced.
            crash_loop::evict(&mut map, slot);
            map.members.push(MemberEntry { joined: map.revision, ..self.me });
            map.members.sort_by_key(|entry| entry.term.slot);
        }
        self.takeovers.iter().for_each(|takeover| crash_loop::evict(&mut map, takeover.slot));
        if self.may_leave() {
            map.remove_member(slot);
        }
        if map.crashes != self.map.crashes {
            crash_loop::assign_orphans(&mut map);
        }
        let balance = Balance::of(&map);
        // G3: only shards without work.
        for index in self.idle.iter().filter_map(|shard| self.map.index(shard)) {
            map.shards[index].free();
        }
        if intent.assigns || !self.idle.is_empty() {
            balance.assign(&mut map);
        }
        map.forget_removed();
        invariant!(!self.is_displaced, "G5: a member that has lost its place writes nothing");
        invariant!(map.revision > self.map.revision, "G1: a write raises the revision");
        invariant!(self.keeps_work(&map), "G3: no shard is given away while it has work");
        map
    }
}

/// G5: only a later term of the same slot proves that a member has stopped.
fn evicts(map: &GroupMap, takeover: SlotTerm) -> bool {
    map.member(takeover.slot).is_some_and(|entry| entry.term.token < takeover.token)
}

fn next_state(state: MemberState, intent: WriteIntent) -> MemberState {
    match state {
        _ if intent.leaves => MemberState::Leaving,
        MemberState::New if intent.activates => MemberState::Active,
        state => state,
    }
}
