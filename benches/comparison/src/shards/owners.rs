//! Which shards each member claims to hold.

use std::collections::{BTreeMap, BTreeSet};

use dynamo_elector_rig::exclusion::{Hold, overlaps};

#[derive(Debug, Default)]
pub(super) struct Owners {
    /// The shards of each member that is ready and alive.
    pub(super) held: BTreeMap<String, BTreeSet<String>>,
    /// How often a member has started a shard since `restart_counts`.
    pub(super) starts: usize,
    /// The past and present holds of each shard. All members write to one pipe, so a line's number serves as its time.
    holds: BTreeMap<String, Vec<Hold<String>>>,
    /// How many lines the members have printed.
    lines: u64,
    /// The number of the last line before `restart_counts`.
    counted_after: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct GroupSize {
    pub(super) shards: usize,
    pub(super) members: usize,
}

impl Owners {
    /// Applies a line that a [member](super::member) has printed.
    pub(super) fn note(&mut self, line: &str) {
        self.lines += 1;

        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            [member, "ready"] => {
                self.held.insert(member.to_owned(), BTreeSet::new());
            }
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
        if let Some(held) = self.held.get_mut(member) {
            held.remove(shard);
        }

        let Some(holds) = self.holds.get_mut(shard) else { return };
        for hold in holds.iter_mut().filter(|hold| hold.holder == member) {
            hold.until = hold.until.min(self.lines);
        }
    }

    /// Excludes the starts so far from `starts` and from `overlaps`.
    pub(super) fn restart_counts(&mut self) {
        self.starts = 0;
        self.counted_after = self.lines;
    }

    /// How often a member has started a shard that another member still held.
    pub(super) fn overlaps(&self) -> usize {
        let start_lines = self.holds.values().flat_map(|holds| overlaps(holds)).map(|overlap| overlap.second.from);
        let counted_lines: BTreeSet<u64> = start_lines.filter(|line| *line > self.counted_after).collect();
        counted_lines.len()
    }

    /// How many shards have at least one owner.
    pub(super) fn running(&self) -> usize {
        self.held.values().flatten().collect::<BTreeSet<_>>().len()
    }

    /// How many shards each member holds.
    pub(super) fn shares(&self) -> Vec<usize> {
        self.held.values().map(BTreeSet::len).collect()
    }

    /// Whether each shard has one owner, and all members have the same number of shards.
    pub(super) fn is_balanced(&self, GroupSize { shards, members }: GroupSize) -> bool {
        self.shares() == vec![shards / members; members] && self.running() == shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note_all(owners: &mut Owners, lines: &[&str]) {
        for line in lines {
            owners.note(line);
        }
    }

    #[test]
    fn shard_with_two_owners_is_an_overlap_and_no_balance() {
        let size = GroupSize { shards: 2, members: 2 };
        let mut owners = Owners::default();

        note_all(&mut owners, &["a ready", "b ready", "a start 0", "b start 0"]);
        assert_eq!(owners.overlaps(), 1);
        assert_eq!(owners.running(), 1);
        assert!(!owners.is_balanced(size), "{owners:?}");

        note_all(&mut owners, &["a stop 0", "a start 1"]);
        assert_eq!(owners.overlaps(), 1);
        assert_eq!(owners.starts, 3);
        assert!(owners.is_balanced(size), "{owners:?}");
    }

    #[test]
    fn shard_of_a_crashed_member_is_free() {
        let mut owners = Owners::default();
        note_all(&mut owners, &["a ready", "b ready", "a start 0", "a start 1", "b start 1"]);
        owners.restart_counts();

        owners.note_crash("a");
        owners.note("b start 0");

        assert_eq!(owners.overlaps(), 0);
        assert_eq!(owners.starts, 1);
        assert!(owners.is_balanced(GroupSize { shards: 2, members: 1 }), "{owners:?}");
    }
}
