//! A model check of the rules G1 to G7. It tries every order of events for a few members and shards, with the crate's
//! own [`Ownership`], and checks O1, O2, and that no stopped shard is stuck (O3).
//!
//! The model has no time: a member may stop any shard at any moment, and a write may arrive at any later moment or
//! never. A member whose lease has ended does not notice that, and keeps writing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::mutant::{Mutant, on};
use crate::shard_plan::{
    DesiredState, GroupMap, MemberEntry, MemberState, Ownership, ShardId, ShardSet, Slot, SlotTerm, WriteIntent,
};

/// There are only two slots, so that a third member has to reuse one.
const SLOTS: Slot = 2;
/// The limit for each node.
const MAX_WRITES_IN_FLIGHT: usize = 2;
const INTENT: WriteIntent = WriteIntent { activates: false, assigns: true, leaves: false };

/// The limits that keep the number of states finite.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    members: usize,
    shards: usize,
    /// Applied writes of the map.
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
    ownership: Ownership,
    slot: Slot,
    has_lease: bool,
    /// The ground truth: the shards whose work has started on this node and has not ended.
    work: BTreeSet<ShardId>,
    /// The node's writes that can still be applied.
    in_flight: Vec<Arc<GroupMap>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    /// The stored map, and the previous map, which a stale read returns.
    maps: [Arc<GroupMap>; 2],
    slot_fencing_tokens: [u64; SLOTS as usize],
    nodes: Vec<Node>,
    /// The fencing token and the node of the latest start of each shard.
    last_starts: BTreeMap<ShardId, (u64, usize)>,
    /// Whether a shard has changed its owner. A search without such a state would prove nothing.
    has_moved: bool,
    /// How much of [`Bounds::ends`] is used up.
    ends: u8,
    takeovers: u8,
    changes: u8,
    /// The name of the invariant that this state violates.
    violation: Option<&'static str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    /// A new node acquires this slot.
    Join(Slot),
    /// An operator sets the desired state of the first shard, and adds that shard if it is missing.
    SetDesired(DesiredState),
    /// A node reads the map with this index in [`State::maps`].
    Read {
        node: usize,
        age: usize,
    },
    /// A node sends a write.
    Write(usize),
    /// The table applies the write with this index in [`Node::in_flight`].
    Apply {
        node: usize,
        write: usize,
    },
    /// A node stops a running shard, or the work of a stopped shard ends.
    WindDown(usize, ShardId),
    /// A node begins to leave the group.
    Close(usize),
    LeaseEnds(usize),
    /// A node acquires a slot whose holder has lost its lease, in order to evict that holder.
    TakeOver(usize, Slot),
}

impl State {
    fn acquire(&mut self, slot: Slot) -> SlotTerm {
        let fencing_token = &mut self.slot_fencing_tokens[usize::from(slot)];
        *fencing_token += 1;
        SlotTerm { slot, token: *fencing_token }
    }

    fn store(&mut self, map: Arc<GroupMap>) {
        self.maps = [map, Arc::clone(&self.maps[0])];

        // G1: all other writes in flight are conditional on the replaced map, so they can never be applied.
        if !on(Mutant::UnconditionalMapWrite) {
            for node in &mut self.nodes {
                node.in_flight.clear();
            }
        }
    }

    fn join(&mut self, slot: Slot) {
        let term = self.acquire(slot);
        let entry = MemberEntry { term, joined: 0, weight: 1, max: None, state: MemberState::Active };
        let ownership = Ownership::new(entry, Arc::clone(&self.maps[0]), 0);
        self.nodes.push(Node { ownership, slot, has_lease: true, work: BTreeSet::new(), in_flight: Vec::new() });
    }

    fn set_desired(&mut self, desired: DesiredState) {
        let mut map = self.maps[0].successor();
        map.add("0".into());
        map.shards[0].desired = desired;
        map.forget_removed();

        self.changes += 1;
        self.store(Arc::new(map));
    }

    /// Starts the work of a shard. Without a lease the work is invalid (G2), so O1 and O2 say nothing about it.
    fn start(&mut self, node: usize, shard: ShardId) {
        if self.nodes[node].has_lease {
            self.record_and_check_start(node, &shard);
        }
        self.nodes[node].work.insert(shard);
    }

    fn record_and_check_start(&mut self, node: usize, shard: &ShardId) {
        let fencing_token = self.nodes[node].ownership.token();
        let last_start = self.last_starts.insert(shard.clone(), (fencing_token, node));
        let start_of_other_owner = last_start.filter(|(_, owner)| *owner != node);
        if start_of_other_owner.is_some() {
            self.has_moved = true;
        }

        if self.nodes.iter().any(|other| other.has_lease && other.work.contains(shard)) {
            // O1: a shard has at most one valid owner.
            self.violation = Some("O1");
        } else if start_of_other_owner.is_some_and(|(earlier, _)| earlier >= fencing_token) {
            // O2: each owner has a larger fencing token than the owner before.
            self.violation = Some("O2");
        }
    }

    /// Puts the next write of a node in flight. Returns `None` if there is no new write that could be applied.
    fn send_write(&mut self, node: usize) -> Option<()> {
        let Node { ownership, in_flight, .. } = &mut self.nodes[node];
        let can_apply = ownership.map().revision == self.maps[0].revision || on(Mutant::UnconditionalMapWrite);
        if !can_apply || !ownership.wants_write(INTENT) {
            return None;
        }

        let map = Arc::new(ownership.next_map(INTENT));
        if in_flight.len() >= MAX_WRITES_IN_FLIGHT || in_flight.contains(&map) {
            return None;
        }
        in_flight.push(map);
        Some(())
    }

    fn wind_down(&mut self, node: usize, shard: &ShardId) {
        let Node { ownership, work, has_lease, .. } = &mut self.nodes[node];
        if ownership.running().contains(shard) {
            ownership.stop(shard);
            return;
        }

        work.remove(shard);
        ownership.drained(shard);

        // O3: under G4 the shard starts again only from a newer revision, so without a write it would stay stopped.
        if *has_lease && !ownership.wants_write(INTENT) {
            self.violation = Some("O3");
        }
    }

    /// Whether an action counts against [`Bounds::ends`].
    fn is_end(&self, action: &Action) -> bool {
        match action {
            Action::WindDown(node, shard) => self.nodes[*node].ownership.running().contains(shard),
            _ => matches!(action, Action::Close(_) | Action::LeaseEnds(_)),
        }
    }

    /// The state after an action. `None` if the action is impossible, or changes nothing.
    fn after(mut self, action: Action) -> Option<Self> {
        self.ends += u8::from(self.is_end(&action));

        match action {
            Action::Join(slot) => self.join(slot),
            Action::SetDesired(desired) => self.set_desired(desired),
            Action::Read { node, age } => {
                let shards_to_start = self.nodes[node].ownership.observe(&self.maps[age])?;
                for shard in shards_to_start {
                    self.start(node, shard);
                }
            }
            Action::Write(node) => self.send_write(node)?,
            Action::Apply { node, write } => {
                let map = self.nodes[node].in_flight.remove(write);
                self.store(map);
            }
            Action::WindDown(node, shard) => self.wind_down(node, &shard),
            Action::Close(node) => self.nodes[node].ownership.close(),
            Action::LeaseEnds(node) => self.nodes[node].has_lease = false,
            Action::TakeOver(node, slot) => {
                let takeover = self.acquire(slot);
                self.takeovers += 1;
                let evicts = self.nodes[node].ownership.took_over(takeover);
                if !evicts {
                    return None;
                }
            }
        }
        Some(self)
    }
}

struct Group {
    bounds: Bounds,
    mutant: Option<Mutant>,
}

impl Model for Group {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let shard_names = (0..self.bounds.shards).map(|number| number.to_string().into()).collect();
        let map = Arc::new(GroupMap::new(ShardSet::Named(shard_names)));

        vec![State {
            maps: [Arc::clone(&map), map],
            slot_fencing_tokens: [0; _],
            nodes: Vec::new(),
            last_starts: BTreeMap::new(),
            has_moved: false,
            ends: 0,
            takeovers: 0,
            changes: 0,
            violation: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let bounds = self.bounds;
        let may_write = state.maps[0].revision < bounds.writes;
        let free_slots =
            || (0..SLOTS).filter(|slot| !state.nodes.iter().any(|node| node.has_lease && node.slot == *slot));

        if may_write && state.nodes.len() < bounds.members {
            // The slots are symmetric for the first member, so it tries only one of them.
            actions.extend(free_slots().take(state.nodes.len() + 1).map(Action::Join));
        }
        if may_write && state.changes < bounds.changes {
            actions.extend([DesiredState::Run, DesiredState::Paused, DesiredState::Removed].map(Action::SetDesired));
        }

        for (index, node) in state.nodes.iter().enumerate() {
            actions.extend([0, 1].map(|age| Action::Read { node: index, age }));
            // After the last write only reads are tried, because they start shards, which could violate O1 or O2.
            if !may_write {
                continue;
            }

            if !node.ownership.is_closed() {
                actions.push(Action::Close(index));
            }
            if node.has_lease {
                actions.push(Action::LeaseEnds(index));
            }
            actions.push(Action::Write(index));
            actions.extend((0..node.in_flight.len()).map(|write| Action::Apply { node: index, write }));
            actions.extend(node.work.iter().map(|shard| Action::WindDown(index, shard.clone())));
            if state.takeovers < bounds.takeovers {
                let other_slots = free_slots().filter(|slot| *slot != node.slot);
                actions.extend(other_slots.map(|slot| Action::TakeOver(index, slot)));
            }
        }

        if state.ends >= bounds.ends {
            actions.retain(|action| !state.is_end(action));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        match self.mutant {
            #[cfg(feature = "mutants")]
            Some(mutant) => crate::mutant::run_with(mutant, || state.clone().after(action)),
            _ => state.clone().after(action),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("holds", |_, state: &State| state.violation.is_none()),
            Property::sometimes("moves", |_, state: &State| state.has_moved),
        ]
    }
}

/// Returns the number of different states, or the violated invariant and the actions that lead to the violation.
pub(crate) fn check(bounds: Bounds, mutant: Option<Mutant>, threads: usize) -> Result<usize, String> {
    let search = Group { bounds, mutant }.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures);
    let checker = search.spawn_dfs().join();

    if let Some(path) = checker.discovery("holds") {
        let invariant = path.last_state().violation.unwrap_or_default();
        return Err(format!("{invariant}: {:?}", path.into_actions()));
    }
    if checker.discovery("moves").is_none() {
        return Err("no shard moves".to_owned());
    }
    Ok(checker.unique_state_count())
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
