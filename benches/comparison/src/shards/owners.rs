//! Which shards each member claims to hold.

use std::collections::{BTreeMap, BTreeSet};

use dynamo_elector_rig::exclusion::{Hold, overlaps};

#[derive(Debug, Default)]
pub(super) struct Owners {
    /// Of the members that are ready and alive.
    pub(super) held: BTreeMap<String, BTreeSet<String>>,
    pub(super) starts: usize,
    /// Of each shard. All members write to one pipe, so the number of a line serves as its time.
    holds: BTreeMap<String, Vec<Hold<String>>>,
    lines: u64,
    /// The last line that does not count.
    counted_after: u64,
}

impl Owners {
    /// Applies a line of a [member](super::member).
    pub(super) fn note(&mut self, line: &str) {
        self.lines += 1;
        match line.split(' ').collect::<Vec<_>>()[..] {
            [member, "ready"] => _ = self.held.insert(member.to_owned(), BTreeSet::new()),
            [member, "start", shard] => self.start(member, shard),
            [member, "stop", shard] => self.stop(member, shard),
            _ => eprintln!("not a line of a member: {line}"),
        }
    }

    pub(super) fn note_crash(&mut self, member: &str) {
        for shard in self.held.remove(member).unwrap_or_default() {
            self.stop(member, &shard);
        }
    }

    fn start(&mut self, member: &str, shard: &str) {
        self.starts += 1;
        // The last lines of a member may be read after its crash.
        let Some(held) = self.held.get_mut(member) else { return };
        held.insert(shard.to_owned());
        let hold = Hold { holder: member.to_owned(), token: None, from: self.lines, until: u64::MAX };
        self.holds.entry(shard.to_owned()).or_default().push(hold);
    }

    fn stop(&mut self, member: &str, shard: &str) {
        _ = self.held.get_mut(member).map(|held| held.remove(shard));
        for hold in self.holds.get_mut(shard).into_iter().flatten().filter(|hold| hold.holder == member) {
            hold.until = hold.until.min(self.lines);
        }
    }

    /// Earlier starts count neither as starts nor as overlaps.
    pub(super) fn restart_counts(&mut self) {
        (self.starts, self.counted_after) = (0, self.lines);
    }

    /// Starts of a shard that another member still held.
    pub(super) fn overlaps(&self) -> usize {
        let starts = self.holds.values().flat_map(|holds| overlaps(holds)).map(|overlap| overlap.second.from);
        starts.filter(|line| *line > self.counted_after).collect::<BTreeSet<_>>().len()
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
        assert_eq!((owners.overlaps(), owners.running(), owners.is_balanced(2, 2)), (1, 1, false));
        ["a stop 0", "a start 1"].iter().for_each(|line| owners.note(line));
        assert_eq!((owners.overlaps(), owners.starts, owners.is_balanced(2, 2)), (1, 3, true));
    }

    #[test]
    fn shard_of_a_crashed_member_is_free() {
        let mut owners = Owners::default();
        ["a ready", "b ready", "a start 0", "a start 1", "b start 1"].iter().for_each(|line| owners.note(line));
        owners.restart_counts();
        owners.note_crash("a");
        owners.note("b start 0");
        assert_eq!((owners.overlaps(), owners.starts, owners.is_balanced(2, 1)), (0, 1, true));
    }
}
