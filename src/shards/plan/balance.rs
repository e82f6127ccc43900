//! How many shards each member should have. A function of the map alone, so all members agree. Safety never depends
//! on it.

use std::cmp::Ordering;
use std::sync::Arc;

use super::map::{DesiredState, GroupMap, MemberEntry, MemberState, ShardEntry, ShardSet, Slot};

/// All lists are in the order of the map's entries. Paused and removed shards do not count.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Balance {
    pub(crate) loads: Vec<usize>,
    pub(crate) targets: Vec<usize>,
    /// The part of each load that keeps failing.
    pub(super) failing: Vec<usize>,
    pub(crate) unowned: usize,
}

impl Balance {
    /// The order of ties is fixed, so the targets stay the same while members move towards them.
    pub(crate) fn of(map: &GroupMap) -> Self {
        let (members, loads, failing) = (&map.members, count(map, |_| true), count(map, |cell| cell.history.fails));
        let unowned = map.shards.iter().filter(|cell| cell.needs_owner()).count();
        let mut targets: Vec<usize> =
            members.iter().zip(&loads).map(|(entry, load)| entry.capacity().min(*load)).collect();
        // New members take part here, so that a replacement inherits the shards of the member that it replaces.
        for _ in 0..unowned + loads.iter().sum::<usize>() - targets.iter().sum::<usize>() {
            let Some(receiver) = lightest(members, &targets, |_| true) else { break };
            targets[receiver] += 1;
        }
        // They take no part here, so that a process in a crash loop disturbs no owner.
        let is_active = |entry: &MemberEntry| entry.state == MemberState::Active;
        while let Some(receiver) = lightest(members, &targets, is_active) {
            let load = |member: usize| (&members[member], targets[member]);
            let active = (0..members.len()).filter(|member| is_active(&members[*member]));
            // Among equals, one gives that has a failing shard, since its move interrupts nothing.
            let by_failures = |one: usize, other: usize| (failing[one] > 0).cmp(&(failing[other] > 0));
            let heaviest = active.max_by(|&one, &other| {
                by_load(load(one), load(other))
                    .then(by_failures(one, other))
                    .then(by_load_then_age(load(one), load(other)))
            });
            let gains = |donor: &usize| by_load((&members[receiver], targets[receiver] + 1), load(*donor)).is_lt();
            let Some(donor) = heaviest.filter(gains) else { break };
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

    /// Gives free shards to the members below their targets.
    ///
    /// Numbered neighbours stay together, which keeps the text short. Names are dealt in rounds, since those that sort
    /// together often have the same load. Within a round their hashes decide, since so do names that recur in a pattern.
    pub(super) fn assign(&self, map: &mut GroupMap) {
        let loads = count(map, |_| true);
        let lacking = loads.into_iter().zip(&self.targets).map(|(load, target)| target.saturating_sub(load));
        let turns = |(entry, lacks): (&MemberEntry, usize)| {
            let slot = entry.term.slot;
            (0..lacks).map(move |turn| (2 * turn + 1, lacks, slot))
        };
        let mut owners: Vec<(usize, usize, Slot)> = map.members.iter().zip(lacking).flat_map(turns).collect();
        let mut free: Vec<usize> = (0..map.shards.len()).filter(|index| map.shards[*index].needs_owner()).collect();
        if let ShardSet::Named(names) = &map.set {
            owners.sort_by(|one, other| (one.0 * other.1).cmp(&(other.0 * one.1)));
            // Each receiver has a turn in about each round.
            let dealt = free.len().min(owners.len());
            let fewest_turns = owners.iter().map(|(_, lacks, _)| *lacks).min().unwrap_or(0);
            shuffle_rounds(&mut free[..dealt], fewest_turns * dealt / owners.len().max(1), names);
        }
        for (index, (.., owner)) in free.into_iter().zip(owners) {
            map.shards[index].owner = Some(owner);
        }
    }

    /// Which of these ascending indices to give away. Failing shards go first. Then, for the same reasons as above,
    /// the numbers with the fewest neighbours, or names at about even distances. A shard that is held back goes
    /// last, since its next owner would begin the wait anew (G13).
    pub(crate) fn choose(map: &GroupMap, indices: &[usize], keep: usize) -> Vec<usize> {
        let surplus = indices.len().saturating_sub(keep);
        let (mut chosen, others): (Vec<usize>, Vec<usize>) =
            indices.iter().partition(|index| map.shards[**index].history.fails);
        let (held, mut sound): (Vec<usize>, Vec<usize>) =
            others.iter().partition(|index| map.shards[**index].history.is_quarantined());
        chosen.truncate(surplus);
        let more = sound.len().min(surplus - chosen.len());
        if let ShardSet::Named(names) = &map.set {
            // Each round has about one name of the smaller part, be that the one which goes or the one which stays.
            let smaller = more.min(sound.len() - more);
            shuffle_rounds(&mut sound, smaller, names);
            chosen.extend((0..more).map(|turn| sound[(2 * turn + 1) * sound.len() / (2 * more)]));
        } else {
            let mut ranges: Vec<&[usize]> = sound.chunk_by(|one, next| one + 1 == *next).collect();
            ranges.sort_by_key(|range| range.len());
            chosen.extend(ranges.into_iter().flatten().take(more));
        }
        chosen.extend(held.iter().take(surplus - chosen.len()));
        chosen
    }
}

/// How many of each member's shards are like this.
fn count(map: &GroupMap, counts: fn(&ShardEntry) -> bool) -> Vec<usize> {
    let mut loads = vec![0; map.members.len()];
    for shards in
        map.shards.chunk_by(PartialEq::eq).filter(|shards| shards[0].desired == DesiredState::Run && counts(&shards[0]))
    {
        if let Some(member) = shards[0].owner.and_then(|slot| map.member_index(slot)) {
            loads[member] += shards.len();
        }
    }
    loads
}

/// Cuts these indices into about this many rounds, and orders each by the hashes of its names.
fn shuffle_rounds(indices: &mut [usize], rounds: usize, names: &[Arc<str>]) {
    let length = (indices.len() / rounds.max(1)).max(1);
    indices.chunks_mut(length).for_each(|round| round.sort_by_cached_key(|index| hash(&names[*index])));
}

/// FNV-1a, with a last step that lets each byte change each bit. Names that differ in one place get unrelated numbers.
fn hash(name: &str) -> u64 {
    let sum =
        name.bytes().fold(0xCBF2_9CE4_8422_2325, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3));
    let mixed = (sum ^ (sum >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xBF58_476D_1CE4_E5B9)
}

/// The member that has the lowest load per weight with one more shard.
fn lightest(members: &[MemberEntry], loads: &[usize], takes_part: impl Fn(&MemberEntry) -> bool) -> Option<usize> {
    let grown = |member: &usize| (&members[*member], loads[*member] + 1);
    (0..members.len())
        .filter(|member| takes_part(&members[*member]) && loads[*member] < members[*member].capacity())
        .min_by(|one, other| by_load_then_age(grown(one), grown(other)))
}

fn by_load(one: (&MemberEntry, usize), other: (&MemberEntry, usize)) -> Ordering {
    (one.1 * other.0.weight as usize).cmp(&(other.1 * one.0.weight as usize))
}

/// The older member counts as heavier: a deploy stops it sooner.
fn by_load_then_age(one: (&MemberEntry, usize), other: (&MemberEntry, usize)) -> Ordering {
    by_load(one, other).then(other.0.joined.cmp(&one.0.joined))
}
