//! The safety rules of shards, G1 to G7: which shards a member may start, and which maps it may write.
//!
//! Nothing here depends on time, so the model check can try every order of events.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::balance::Balance;
use super::crash_loop;
use super::map::{DesiredState, GroupMap, MemberEntry, MemberState, ShardId, SlotTerm};
use crate::protocol::invariant;

/// The changes that a member wants to make to the map. The caller decides them, because they depend on timers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteIntent {
    /// Change the member's state from `New` to `Active`.
    pub(crate) activates: bool,
    /// Assign the shards that have no owner.
    pub(crate) assigns: bool,
    /// Change the member's state to `Leaving`.
    pub(crate) leaves: bool,
}

/// Each shard that the map lists under this member is running, draining or idle.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Ownership {
    /// The entry that this member adds to the map when it joins.
    me: MemberEntry,
    map: Arc<GroupMap>,
    balance: Balance,
    /// The lowest revision that this member writes. It keeps fencing tokens rising after the map was deleted or
    /// restored.
    min_revision: u64,
    has_joined: bool,
    /// Whether the member is stopping, and so starts no more shards.
    is_closed: bool,
    /// Whether the member has lost its place in the map, and so must not write the map again.
    is_displaced: bool,
    running: BTreeSet<ShardId>,
    draining: BTreeSet<ShardId>,
    /// The shards that this member owns but has no work for. Its next write gives them away.
    idle: BTreeSet<ShardId>,
    /// The slots of other members that this process has acquired, which proves that those members have stopped.
    takeovers: BTreeSet<SlotTerm>,
}

impl Ownership {
    /// `map` must have been read before the slot was acquired.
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

    /// This member's index in the map, if it is listed. An entry that an earlier holder of the slot left does not count
    /// (G2).
    pub(crate) fn member_index(&self) -> Option<usize> {
        if self.is_displaced {
            return None;
        }

        let index = self.map.member_index(self.me.term.slot)?;
        let is_own_entry = self.map.members[index].term == self.me.term;
        if is_own_entry { Some(index) } else { None }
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

    /// Adopts a newer map, and returns the shards to start. Returns `None` if the map is not newer than the known one.
    pub(crate) fn observe(&mut self, map: &Arc<GroupMap>) -> Option<Vec<ShardId>> {
        // G1: ignore an older map, because it may still assign this member a shard that has been given away since.
        if map.revision < self.map.revision {
            return None;
        }
        // G4: idle shards must not restart from the same revision, because a delayed write may still give them away.
        if map.revision == self.map.revision {
            return None;
        }

        if !map.set.agrees_with(&self.map.set) {
            self.displace();
        }
        self.map = Arc::clone(map);
        self.balance = Balance::of(map);
        self.takeovers.retain(|takeover| evicts(map, *takeover));
        self.idle.clear();

        let Some(member) = self.member_index() else {
            let is_taken = map.member_index(self.me.term.slot).is_some() && !evicts(map, self.me.term);
            if self.has_joined || is_taken {
                self.displace();
            }
            return Some(Vec::new());
        };
        self.has_joined = true;
        if !self.keeps_work(map) {
            self.displace();
        }

        // Start the newly assigned shards, up to this member's target. The others stay idle, to be given away.
        let owner = Some(self.me.term.slot);
        let target = if self.is_closed || self.is_displaced { 0 } else { self.balance.targets[member] };
        let capacity = target.saturating_sub(self.running_indices(true).count());
        let mut started = Vec::new();
        for (index, entry) in map.shards.iter().enumerate().filter(|(_, entry)| entry.owner == owner) {
            let shard = map.id(index);
            if self.running.contains(&shard) || self.draining.contains(&shard) {
                continue;
            }
            if entry.desired == DesiredState::Run && started.len() < capacity {
                self.running.insert(shard.clone());
                started.push(shard);
            } else {
                self.idle.insert(shard);
            }
        }

        self.check_invariants(&started);
        Some(started)
    }

    fn check_invariants(&self, started: &[ShardId]) {
        invariant!(started.is_empty() || !self.is_closed, "G6: a member that leaves starts nothing");
        invariant!(started.is_empty() || !self.is_displaced, "G6: a displaced member starts nothing");
        invariant!(self.running.is_disjoint(&self.draining), "G4: no shard is both running and draining");
        invariant!(self.with_work().all(|shard| !self.idle.contains(shard)), "G4: a shard with work is not idle");
        invariant!(
            started.iter().all(|shard| self.running.contains(shard)),
            "G3: a shard that starts counts as running"
        );
    }

    /// The shards whose work runs or drains.
    fn with_work(&self) -> impl Iterator<Item = &ShardId> {
        self.running.iter().chain(&self.draining)
    }

    /// Whether `map` still assigns every running or draining shard to this member.
    pub(super) fn keeps_work(&self, map: &GroupMap) -> bool {
        let owner = Some(self.me.term.slot);
        self.with_work().all(|shard| map.index(shard).is_some_and(|index| map.shards[index].owner == owner))
    }

    /// The indices of the running shards that should run or, if `is_wanted` is false, that are paused or removed.
    fn running_indices(&self, is_wanted: bool) -> impl Iterator<Item = usize> {
        let indices = self.running.iter().filter_map(|shard| self.map.index(shard));
        indices.filter(move |index| self.map.shards[*index].is_wanted() == is_wanted)
    }

    /// Running shards that are paused or removed.
    pub(super) fn unwanted(&self) -> Vec<ShardId> {
        self.running_indices(false).map(|index| self.map.id(index)).collect()
    }

    /// The running shards that this member should hand off to get down to its target.
    pub(super) fn surplus(&self) -> Vec<ShardId> {
        let target = self.member_index().map_or(0, |member| self.balance.targets[member]);
        let indices: Vec<usize> = self.running_indices(true).collect();
        Balance::choose(&self.map, &indices, target).into_iter().map(|index| self.map.id(index)).collect()
    }

    /// Moves a shard from running to draining, because it is going to be given away.
    pub(crate) fn stop(&mut self, shard: &ShardId) {
        if let Some(shard) = self.running.take(shard) {
            self.draining.insert(shard);
        }
    }

    /// Moves a shard from draining to idle, once its work and all its handles are gone.
    pub(crate) fn drained(&mut self, shard: &ShardId) {
        invariant!(!self.running.contains(shard), "G3: work is told to stop before its shard counts as drained");
        if let Some(shard) = self.draining.take(shard) {
            self.idle.insert(shard);
        }
    }

    /// Records that this process has acquired another member's slot. Returns whether that adds an eviction to the next
    /// write.
    pub(crate) fn took_over(&mut self, takeover: SlotTerm) -> bool {
        evicts(&self.map, takeover) && self.takeovers.insert(takeover)
    }

    pub(super) fn takeovers(&self) -> &BTreeSet<SlotTerm> {
        &self.takeovers
    }

    pub(crate) fn wants_write(&self, intent: WriteIntent) -> bool {
        let Some(state) = self.state() else { return !self.is_displaced && !self.is_closed };
        // G4: only a newer revision lets an idle shard start again, so the write is repeated even if it changes
        // nothing.
        !self.idle.is_empty()
            || !self.takeovers.is_empty()
            || next_state(state, intent) != state
            || (intent.assigns && self.balance.can_assign())
            || self.may_leave()
    }

    /// Whether the member may remove itself from the map. It must first have stopped all its work (G6).
    fn may_leave(&self) -> bool {
        self.is_closed && !self.has_work()
    }

    /// Builds the next map to write: updates this member's entry, evicts dead members, and gives idle shards away. Call
    /// it only if the member is listed, or [wants to](Self::wants_write) join.
    pub(crate) fn next_map(&self, intent: WriteIntent) -> GroupMap {
        let slot = self.me.term.slot;
        let mut map = self.map.successor();
        map.revision = map.revision.max(self.min_revision);

        if let Some(member) = self.member_index() {
            map.members[member].state = next_state(map.members[member].state, intent);
        } else {
            // G5: any entry in this member's slot belongs to an earlier holder. A later one would have displaced this
            // member.
            crash_loop::evict(&mut map, slot);
            map.members.push(MemberEntry { joined: map.revision, ..self.me });
            map.members.sort_by_key(|entry| entry.term.slot);
        }

        for takeover in &self.takeovers {
            crash_loop::evict(&mut map, takeover.slot);
        }
        if self.may_leave() {
            map.remove_member(slot);
        }
        if map.crashes != self.map.crashes {
            crash_loop::assign_orphans(&mut map);
        }

        let balance = Balance::of(&map);
        // G3: only idle shards are given away, because their work has ended.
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

/// Whether `takeover` proves that the member listed in its slot has stopped, which takes a larger fencing token (G5).
fn evicts(map: &GroupMap, takeover: SlotTerm) -> bool {
    map.member(takeover.slot).is_some_and(|entry| entry.term.token < takeover.token)
}

fn next_state(state: MemberState, intent: WriteIntent) -> MemberState {
    if intent.leaves {
        MemberState::Leaving
    } else if state == MemberState::New && intent.activates {
        MemberState::Active
    } else {
        state
    }
}
