//! Load balancing: how many shards each member should have, and which shards move.
//!
//! The result depends only on the map, so all members agree on it. Safety never depends on it.

use std::cmp::Ordering;
use std::sync::Arc;

use super::map::{GroupMap, MemberEntry, MemberState, ShardEntry, ShardSet, Slot};

/// The current and the target number of shards of each member, indexed like [`GroupMap::members`]. Paused and removed
/// shards do not count.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Balance {
    pub(crate) loads: Vec<usize>,
    pub(crate) targets: Vec<usize>,
    /// How many of each member's shards keep failing.
    pub(super) failing: Vec<usize>,
    pub(crate) unowned: usize,
}

/// A member's turn to receive a shard: turn `number` of the `total` that it needs to reach its target.
struct AssignmentTurn {
    slot: Slot,
    number: usize,
    total: usize,
}

impl AssignmentTurn {
    /// Compares the fractions `(number + 0.5) / total`. Sorting by them spreads each member's turns evenly over the
    /// list.
    fn cmp_position(&self, other: &Self) -> Ordering {
        ((2 * self.number + 1) * other.total).cmp(&((2 * other.number + 1) * self.total))
    }
}

impl Balance {
    /// Computes the loads and targets. Ties are broken in a fixed order, so the targets stay the same while shards
    /// move.
    pub(crate) fn of(map: &GroupMap) -> Self {
        let members = &map.members;
        let loads = count_per_member(map, |_| true);
        let failing = count_per_member(map, |shard| shard.history.fails);
        let unowned = map.shards.iter().filter(|shard| shard.needs_owner()).count();
        let mut targets: Vec<usize> =
            members.iter().zip(&loads).map(|(entry, load)| entry.capacity().min(*load)).collect();

        // First distribute the shards that need a new owner anyway. New members are included, so that a replacement
        // inherits the shards of the member that it replaces.
        let over_capacity = loads.iter().sum::<usize>() - targets.iter().sum::<usize>();
        for _ in 0..unowned + over_capacity {
            let Some(receiver) = least_loaded(members, &targets, |_| true) else { break };
            targets[receiver] += 1;
        }

        // Then even out the active members. New members are excluded, so that a process in a crash loop takes no shards
        // from a healthy owner.
        let is_active = |entry: &MemberEntry| entry.state == MemberState::Active;
        while let Some(receiver) = least_loaded(members, &targets, is_active) {
            let load = |member: usize| (&members[member], targets[member]);
            let active = (0..members.len()).filter(|member| is_active(&members[*member]));
            // At equal load, prefer a donor with a failing shard, because moving that shard interrupts no useful work.
            let by_failures = |one: usize, other: usize| (failing[one] > 0).cmp(&(failing[other] > 0));
            let most_loaded = active.max_by(|&one, &other| {
                by_load(load(one), load(other))
                    .then(by_failures(one, other))
                    .then(by_load_then_age(load(one), load(other)))
            });
            let Some(donor) = most_loaded else { break };

            let improves_balance = by_load((&members[receiver], targets[receiver] + 1), load(donor)).is_lt();
            if !improves_balance {
                break;
            }
            targets[donor] -= 1;
            targets[receiver] += 1;
        }

        Self { loads, targets, failing, unowned }
    }

    pub(crate) fn surplus(&self, member: usize) -> usize {
        self.loads[member].saturating_sub(self.targets[member])
    }

    /// How many shards their owners still have to give away.
    pub(crate) fn imbalance(&self) -> usize {
        (0..self.loads.len()).map(|member| self.surplus(member)).sum()
    }

    pub(super) fn expects(&self, member: usize) -> bool {
        self.targets[member] > self.loads[member]
    }

    /// Whether a shard has no owner although a member has room for it.
    pub(crate) fn can_assign(&self) -> bool {
        self.unowned > 0 && (0..self.loads.len()).any(|member| self.expects(member))
    }

    /// Assigns unowned shards to the members that are below their targets.
    ///
    /// Numbered shards are assigned in consecutive ranges, which keeps the encoded map small. Named shards are assigned
    /// round-robin, because names that sort together often have similar traffic. Each round is shuffled, so that a
    /// repeating pattern such as `a-large, a-small, b-large, b-small` does not put all busy shards on one member.
    pub(super) fn assign(&self, map: &mut GroupMap) {
        let loads = count_per_member(map, |_| true);
        let mut turns = Vec::new();
        for (member, entry) in map.members.iter().enumerate() {
            let total = self.targets[member].saturating_sub(loads[member]);
            turns.extend((0..total).map(|number| AssignmentTurn { slot: entry.term.slot, number, total }));
        }

        let mut unowned = map.unowned();
        if let ShardSet::Named(names) = &map.set {
            turns.sort_by(AssignmentTurn::cmp_position);

            // Choose the number of rounds so that even the member with the fewest turns gets about one shard per round.
            let assigned = unowned.len().min(turns.len());
            let fewest_turns = turns.iter().map(|turn| turn.total).min().unwrap_or(0);
            let rounds = fewest_turns * assigned / turns.len().max(1);
            shuffle_rounds(&mut unowned[..assigned], rounds, names);
        }

        for (index, turn) in unowned.into_iter().zip(turns) {
            map.shards[index].owner = Some(turn.slot);
        }
    }

    /// Chooses which of a member's shards to give away, so that `keep` remain. `indices` must be sorted.
    ///
    /// Failing shards go first. Healthy shards follow: the shortest ranges of numbered shards, or evenly spaced names,
    /// for the reasons given at [`assign`](Self::assign). Quarantined shards go last, because a move restarts the
    /// quarantine.
    pub(crate) fn choose(map: &GroupMap, indices: &[usize], keep: usize) -> Vec<usize> {
        let surplus = indices.len().saturating_sub(keep);
        let (mut chosen, others): (Vec<usize>, Vec<usize>) =
            indices.iter().partition(|index| map.shards[**index].history.fails);
        let (quarantined, mut healthy): (Vec<usize>, Vec<usize>) =
            others.iter().partition(|index| map.shards[**index].history.is_quarantined());
        chosen.truncate(surplus);

        let to_give = healthy.len().min(surplus - chosen.len());
        if let ShardSet::Named(names) = &map.set {
            // Shuffle within rounds that each give away about one shard or, if most shards go, keep about one.
            let rounds = to_give.min(healthy.len() - to_give);
            shuffle_rounds(&mut healthy, rounds, names);
            chosen.extend((0..to_give).map(|turn| healthy[(2 * turn + 1) * healthy.len() / (2 * to_give)]));
        } else {
            let mut ranges: Vec<&[usize]> = healthy.chunk_by(|one, next| one + 1 == *next).collect();
            ranges.sort_by_key(|range| range.len());
            chosen.extend(ranges.into_iter().flatten().take(to_give));
        }

        chosen.extend(quarantined.iter().take(surplus - chosen.len()));
        chosen
    }
}

/// Counts, for each member, the shards that should run and for which `matches` is true.
fn count_per_member(map: &GroupMap, matches: fn(&ShardEntry) -> bool) -> Vec<usize> {
    let mut counts = vec![0; map.members.len()];
    for equal_shards in map.shards.chunk_by(PartialEq::eq) {
        let shard = &equal_shards[0];
        if !shard.is_wanted() || !matches(shard) {
            continue;
        }
        if let Some(member) = shard.owner.and_then(|slot| map.member_index(slot)) {
            counts[member] += equal_shards.len();
        }
    }
    counts
}

/// Splits `indices` into about `rounds` chunks, and shuffles each chunk deterministically, by the hashes of the names.
fn shuffle_rounds(indices: &mut [usize], rounds: usize, names: &[Arc<str>]) {
    let length = (indices.len() / rounds.max(1)).max(1);
    for round in indices.chunks_mut(length) {
        round.sort_by_cached_key(|index| hash(&names[*index]));
    }
}

/// FNV-1a with a final mixing step, so that names that differ in one character get unrelated hashes.
fn hash(name: &str) -> u64 {
    let sum =
        name.bytes().fold(0xCBF2_9CE4_8422_2325, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3));
    let mixed = (sum ^ (sum >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xBF58_476D_1CE4_E5B9)
}

/// The eligible member with spare capacity whose load per weight would be lowest after receiving one more shard.
fn least_loaded(members: &[MemberEntry], loads: &[usize], is_eligible: impl Fn(&MemberEntry) -> bool) -> Option<usize> {
    let grown = |member: &usize| (&members[*member], loads[*member] + 1);
    (0..members.len())
        .filter(|member| is_eligible(&members[*member]) && loads[*member] < members[*member].capacity())
        .min_by(|one, other| by_load_then_age(grown(one), grown(other)))
}

/// Compares two members by their number of shards per weight.
fn by_load((one, one_load): (&MemberEntry, usize), (other, other_load): (&MemberEntry, usize)) -> Ordering {
    (one_load * other.weight as usize).cmp(&(other_load * one.weight as usize))
}

/// Like [`by_load`], but in a tie the older member counts as more loaded, because a rolling deploy will stop it sooner.
fn by_load_then_age(one: (&MemberEntry, usize), other: (&MemberEntry, usize)) -> Ordering {
    by_load(one, other).then(other.0.joined.cmp(&one.0.joined))
}
