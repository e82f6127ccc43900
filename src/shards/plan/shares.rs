//! How many shards each member should have. A function of the map alone, so all members agree. Safety never depends
//! on it.

use std::cmp::Ordering;

use super::map::{Entry, Map, Mark, MemberState};

/// Both lists are in the order of the map's entries. Paused and removed shards do not count.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Shares {
    pub(crate) loads: Vec<usize>,
    pub(crate) targets: Vec<usize>,
    pub(crate) unowned: usize,
}

impl Shares {
    /// The order of ties is fixed, so the targets stay the same while members move towards them.
    pub(crate) fn of(map: &Map) -> Self {
        let (entries, loads) = (&map.entries, loads(map));
        let unowned = map.cells.iter().filter(|cell| cell.needs_owner()).count();
        let mut targets: Vec<usize> = entries.iter().zip(&loads).map(|(entry, load)| room(entry).min(*load)).collect();
        // New members take part here, so that a replacement inherits the shards of the member that it replaces.
        for _ in 0..unowned + loads.iter().sum::<usize>() - targets.iter().sum::<usize>() {
            let Some(receiver) = lightest(entries, &targets, |_| true) else { break };
            targets[receiver] += 1;
        }
        // They take no part here, so that a process in a crash loop disturbs no owner.
        let is_active = |entry: &Entry| entry.state == MemberState::Active;
        while let Some(receiver) = lightest(entries, &targets, is_active) {
            let load = |rank: usize| (&entries[rank], targets[rank]);
            let active = (0..entries.len()).filter(|rank| is_active(&entries[*rank]));
            let heaviest = active.max_by(|one, other| by_load_then_age(load(*one), load(*other)));
            let gains = |donor: &usize| by_load((&entries[receiver], targets[receiver] + 1), load(*donor)).is_lt();
            let Some(donor) = heaviest.filter(gains) else { break };
            targets[donor] -= 1;
            targets[receiver] += 1;
        }
        Self { loads, targets, unowned }
    }

    pub(crate) fn surplus(&self, rank: usize) -> usize {
        self.loads[rank].saturating_sub(self.targets[rank])
    }

    /// How many shards their owners still have to give away.
    pub(crate) fn imbalance(&self) -> usize {
        (0..self.loads.len()).map(|rank| self.surplus(rank)).sum()
    }

    pub(super) fn expects(&self, rank: usize) -> bool {
        self.targets[rank] > self.loads[rank]
    }

    /// Whether a shard has no owner although a member has room for it.
    pub(crate) fn can_assign(&self) -> bool {
        self.unowned > 0 && (0..self.loads.len()).any(|rank| self.expects(rank))
    }

    /// Gives free shards to the members below their targets. Neighbours stay together, which keeps the text short.
    pub(super) fn assign(&self, map: &mut Map) {
        let lacking = loads(map).into_iter().zip(&self.targets).map(|(load, target)| target.saturating_sub(load));
        let owners = map.entries.iter().zip(lacking).flat_map(|(entry, n)| std::iter::repeat_n(entry.term.slot, n));
        for (cell, owner) in map.cells.iter_mut().filter(|cell| cell.needs_owner()).zip(owners) {
            cell.owner = Some(owner);
        }
    }

    /// Which of these ascending indices to give away: those with the fewest neighbours, for the same reason.
    pub(crate) fn choose(indices: &[usize], keep: usize) -> Vec<usize> {
        let mut ranges: Vec<&[usize]> = indices.chunk_by(|one, next| one + 1 == *next).collect();
        ranges.sort_by_key(|range| range.len());
        ranges.into_iter().flatten().copied().take(indices.len().saturating_sub(keep)).collect()
    }
}

fn loads(map: &Map) -> Vec<usize> {
    let mut loads = vec![0; map.entries.len()];
    for cells in map.cells.chunk_by(PartialEq::eq).filter(|cells| cells[0].mark == Mark::Run) {
        if let Some(rank) = cells[0].owner.and_then(|slot| map.rank(slot)) {
            loads[rank] += cells.len();
        }
    }
    loads
}

fn room(entry: &Entry) -> usize {
    if entry.state.receives() { entry.max.map_or(usize::MAX, |max| max as usize) } else { 0 }
}

/// The member that has the lowest load per weight with one more shard.
fn lightest(entries: &[Entry], loads: &[usize], takes_part: impl Fn(&Entry) -> bool) -> Option<usize> {
    let grown = |rank: &usize| (&entries[*rank], loads[*rank] + 1);
    (0..entries.len())
        .filter(|rank| takes_part(&entries[*rank]) && loads[*rank] < room(&entries[*rank]))
        .min_by(|one, other| by_load_then_age(grown(one), grown(other)))
}

fn by_load(one: (&Entry, usize), other: (&Entry, usize)) -> Ordering {
    (one.1 * other.0.weight as usize).cmp(&(other.1 * one.0.weight as usize))
}

/// The older member counts as heavier: a deploy stops it sooner.
fn by_load_then_age(one: (&Entry, usize), other: (&Entry, usize)) -> Ordering {
    by_load(one, other).then(other.0.joined.cmp(&one.0.joined))
}
