//! Every order of events for a few members and shards. There is no time: a member may stop any shard at any moment,
//! and a write may arrive at any later moment or never. A member whose lease has ended does not notice, and writes on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::mutant::{Mutant, on};
use crate::shard_plan::{
    DesiredState, GroupMap, MemberEntry, MemberState, Ownership, ShardId, ShardSet, Slot, SlotTerm, WriteIntent,
};

/// A third member therefore reuses a slot.
const SLOTS: Slot = 2;
const INTENT: WriteIntent = WriteIntent { activates: false, assigns: true, leaves: false };

#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    members: usize,
    shards: usize,
    writes: u64,
    /// Stops of shards, leaves and lost leases.
    ends: u8,
    /// Acquisitions of a slot by watchers.
    takeovers: u8,
    /// Removals, pauses and additions by an operator.
    changes: u8,
}

impl Bounds {
    pub(crate) const QUICK: [Self; 3] = [
        Self { members: 2, shards: 2, writes: 4, ends: 2, takeovers: 1, changes: 0 },
        Self { members: 2, shards: 1, writes: 5, ends: 1, takeovers: 0, changes: 2 },
        Self { members: 3, shards: 1, writes: 4, ends: 1, takeovers: 1, changes: 0 },
    ];
    pub(crate) const THOROUGH: [Self; 3] = [
        Self { members: 2, shards: 2, writes: 7, ends: 4, takeovers: 1, changes: 0 },
        Self { members: 2, shards: 2, writes: 6, ends: 2, takeovers: 1, changes: 2 },
        Self { members: 3, shards: 2, writes: 6, ends: 3, takeovers: 1, changes: 0 },
    ];
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Node {
    own: Ownership,
    slot: Slot,
    is_valid: bool,
    /// The truth: work that has started and not ended.
    work: BTreeSet<ShardId>,
    /// Its writes that can still be applied.
    in_flight: Vec<Arc<GroupMap>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    /// The stored map, and the one that a stale read returns.
    maps: [Arc<GroupMap>; 2],
    slot_tokens: [u64; SLOTS as usize],
    nodes: Vec<Node>,
    /// The fencing token of the latest start of each shard, and its member.
    started: BTreeMap<ShardId, (u64, usize)>,
    has_moved: bool,
    ends: u8,
    takeovers: u8,
    changes: u8,
    broken: Option<&'static str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    Join(Slot),
    Mark(DesiredState),
    Read {
        node: usize,
        age: usize,
    },
    Write(usize),
    Apply {
        node: usize,
        write: usize,
    },
    /// Stops the shard, or ends its drain.
    WindDown(usize, ShardId),
    Close(usize),
    LeaseEnds(usize),
    TakeOver(usize, Slot),
}

impl State {
    fn acquire(&mut self, slot: Slot) -> SlotTerm {
        self.slot_tokens[usize::from(slot)] += 1;
        SlotTerm { slot, token: self.slot_tokens[usize::from(slot)] }
    }

    fn store(&mut self, map: Arc<GroupMap>) {
        self.maps = [map, Arc::clone(&self.maps[0])];
        if !on(Mutant::UnconditionalMapWrite) {
            self.nodes.iter_mut().for_each(|node| node.in_flight.clear());
        }
    }

    fn start(&mut self, node: usize, shard: ShardId) {
        if self.nodes[node].is_valid {
            let token = self.nodes[node].own.token();
            let last = self.started.insert(shard.clone(), (token, node)).filter(|(_, owner)| *owner != node);
            self.has_moved |= last.is_some();
            if self.nodes.iter().any(|other| other.is_valid && other.work.contains(&shard)) {
                self.broken = Some("O1");
            } else if last.is_some_and(|(earlier, _)| earlier >= token) {
                self.broken = Some("O2");
            }
        }
        self.nodes[node].work.insert(shard);
    }

    fn is_end(&self, action: &Action) -> bool {
        match action {
            Action::WindDown(node, shard) => self.nodes[*node].own.running().contains(shard),
            _ => matches!(action, Action::Close(_) | Action::LeaseEnds(_)),
        }
    }

    /// `None` if the action is impossible, or changes nothing.
    fn after(mut self, action: Action) -> Option<Self> {
        self.ends += u8::from(self.is_end(&action));
        match action {
            Action::Join(slot) => {
                let entry = MemberEntry {
                    term: self.acquire(slot),
                    joined: 0,
                    weight: 1,
                    max: None,
                    state: MemberState::Active,
                };
                let own = Ownership::new(entry, Arc::clone(&self.maps[0]), 0);
                self.nodes.push(Node { own, slot, is_valid: true, work: BTreeSet::new(), in_flight: Vec::new() });
            }
            Action::Mark(mark) => {
                let mut map = self.maps[0].successor();
                map.add("0".into());
                map.shards[0].desired = mark;
                map.forget_removed();
                self.changes += 1;
                self.store(Arc::new(map));
            }
            Action::Read { node, age } => {
                self.nodes[node].own.observe(&self.maps[age])?.into_iter().for_each(|shard| self.start(node, shard));
            }
            Action::Write(node) => {
                let Node { own, in_flight, .. } = &mut self.nodes[node];
                let can_apply = own.map().revision == self.maps[0].revision || on(Mutant::UnconditionalMapWrite);
                let map = (can_apply && own.wants_write(INTENT)).then(|| Arc::new(own.next_map(INTENT)));
                in_flight.push(map.filter(|map| in_flight.len() < 2 && !in_flight.contains(map))?);
            }
            Action::Apply { node, write } => {
                let map = self.nodes[node].in_flight.remove(write);
                self.store(map);
            }
            Action::WindDown(node, shard) if self.nodes[node].own.running().contains(&shard) => {
                self.nodes[node].own.stop(&shard)
            }
            Action::WindDown(node, shard) => {
                let Node { own, work, is_valid, .. } = &mut self.nodes[node];
                work.remove(&shard);
                own.drained(&shard);
                // G4: without a write the shard would stay stopped for ever.
                if *is_valid && !own.wants_write(INTENT) {
                    self.broken = Some("O3");
                }
            }
            Action::Close(node) => self.nodes[node].own.close(),
            Action::LeaseEnds(node) => self.nodes[node].is_valid = false,
            Action::TakeOver(node, slot) => {
                let takeover = self.acquire(slot);
                self.takeovers += 1;
                self.nodes[node].own.took_over(takeover).then_some(())?;
            }
        }
        Some(self)
    }
}

struct Group(Bounds, Option<Mutant>);

impl Model for Group {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let map = Arc::new(GroupMap::new(ShardSet::Named(
            (0..self.0.shards).map(|number| number.to_string().into()).collect(),
        )));
        vec![State {
            maps: [Arc::clone(&map), map],
            slot_tokens: [0; _],
            nodes: Vec::new(),
            started: BTreeMap::new(),
            has_moved: false,
            ends: 0,
            takeovers: 0,
            changes: 0,
            broken: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let (bounds, may_write) = (self.0, state.maps[0].revision < self.0.writes);
        let free = || (0..SLOTS).filter(|slot| !state.nodes.iter().any(|node| node.is_valid && node.slot == *slot));
        if may_write && state.nodes.len() < bounds.members {
            // The slots are alike for the first member.
            actions.extend(free().take(state.nodes.len() + 1).map(Action::Join));
        }
        if may_write && state.changes < bounds.changes {
            actions.extend([DesiredState::Run, DesiredState::Paused, DesiredState::Removed].map(Action::Mark));
        }
        for (node, it) in state.nodes.iter().enumerate() {
            actions.extend([0, 1].map(|age| Action::Read { node, age }));
            // After the last write only starts can break something.
            if !may_write {
                continue;
            }
            actions.extend((!it.own.is_closed()).then_some(Action::Close(node)));
            actions.extend(it.is_valid.then_some(Action::LeaseEnds(node)));
            actions.push(Action::Write(node));
            actions.extend((0..it.in_flight.len()).map(|write| Action::Apply { node, write }));
            actions.extend(it.work.iter().map(|shard| Action::WindDown(node, shard.clone())));
            if state.takeovers < bounds.takeovers {
                actions.extend(free().filter(|slot| *slot != it.slot).map(|slot| Action::TakeOver(node, slot)));
            }
        }
        actions.retain(|action| state.ends < bounds.ends || !state.is_end(action));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        match self.1 {
            #[cfg(feature = "mutants")]
            Some(mutant) => crate::mutant::run_with(mutant, || state.clone().after(action)),
            _ => state.clone().after(action),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("holds", |_, state: &State| state.broken.is_none()),
            Property::sometimes("moves", |_, state: &State| state.has_moved),
        ]
    }
}

/// Returns the number of different states, or the invariant that breaks and the steps to it.
pub(crate) fn check(bounds: Bounds, mutant: Option<Mutant>, threads: usize) -> Result<usize, String> {
    let search = Group(bounds, mutant).checker().threads(threads).finish_when(HasDiscoveries::AnyFailures);
    let checker = search.spawn_dfs().join();
    if let Some(path) = checker.discovery("holds") {
        let invariant = path.last_state().broken.unwrap_or_default();
        return Err(format!("{invariant}: {:?}", path.into_actions()));
    }
    checker.discovery("moves").map(|_| checker.unique_state_count()).ok_or_else(|| "no shard moves".to_owned())
}

#[cfg(all(test, feature = "slow"))]
mod tests {
    use super::*;

    #[test]
    fn no_order_of_events_gives_a_shard_two_owners() {
        for bounds in Bounds::QUICK {
            println!("{bounds:?}: {} states", check(bounds, None, 1).unwrap());
        }
    }
}
