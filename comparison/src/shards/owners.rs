//! Which shards each member claims to hold.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Owners {
    /// Of the members that are ready and alive.
    pub(super) held: BTreeMap<String, BTreeSet<String>>,
    pub(super) starts: usize,
    /// Starts of a shard that another member still held.
    pub(super) overlaps: usize,
}

impl Owners {
    /// Applies a line of a [member](super::member).
    pub(super) fn note(&mut self, line: &str) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            [member, "ready"] => _ = self.held.insert(member.to_owned(), BTreeSet::new()),
            [member, "start", shard] => {
                self.starts += 1;
                self.overlaps += usize::from(self.held.values().any(|held| held.contains(shard)));
                _ = self.held.get_mut(member).map(|held| held.insert(shard.to_owned()));
            }
            [member, "stop", shard] => _ = self.held.get_mut(member).map(|held| held.remove(shard)),
            _ => eprintln!("not a line of a member: {line}"),
        }
    }

    pub(super) fn running(&self) -> usize {
        self.held.values().flatten().collect::<BTreeSet<_>>().len()
    }

    pub(super) fn shares(&self) -> Vec<usize> {
        self.held.values().map(BTreeSet::len).collect()
    }

    /// Each shard has one owner, and all members have the same number.
    pub(super) fn is_balanced(&self, shards: usize, members: usize) -> bool {
        self.shares() == vec![shards / members; members] && self.running() == shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_with_two_owners_is_an_overlap_and_no_balance() {
        let mut owners = Owners::default();
        ["a ready", "b ready", "a start 0", "b start 0"].iter().for_each(|line| owners.note(line));
        assert_eq!((owners.overlaps, owners.running(), owners.is_balanced(2, 2)), (1, 1, false));
        ["a stop 0", "a start 1"].iter().for_each(|line| owners.note(line));
        assert_eq!((owners.overlaps, owners.starts, owners.is_balanced(2, 2)), (1, 3, true));
    }
}
