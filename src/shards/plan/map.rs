//! The map of a group: its shards, its members, and who owns what.

use std::fmt;
use std::sync::Arc;

/// The number of a member's lease.
pub(crate) type Slot = u8;
pub(crate) const SLOTS: Slot = 128;

/// One acquisition of a slot. Slots are reused, so only both parts identify a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SlotTerm {
    pub(crate) slot: Slot,
    pub(crate) token: u64,
}

/// Which shards a member receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MemberState {
    /// It has just joined, and receives only shards that need a new owner anyway.
    New,
    /// It gives and receives shards until the shares are even.
    Active,
    /// An operator has asked it to give all its shards away.
    Drained,
    /// It gives all its shards away, and then leaves.
    Leaving,
}

impl MemberState {
    /// The text used in records and output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Active => "active",
            Self::Drained => "drained",
            Self::Leaving => "leaving",
        }
    }

    pub(crate) fn receives(self) -> bool {
        matches!(self, Self::New | Self::Active)
    }
}

/// A member, as the map lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct MemberEntry {
    pub(crate) term: SlotTerm,
    /// The revision that added it.
    pub(crate) joined: u64,
    pub(crate) weight: u32,
    pub(crate) max: Option<u32>,
    pub(crate) state: MemberState,
}

impl MemberEntry {
    /// The most shards that it takes.
    pub(super) fn capacity(&self) -> usize {
        if self.state.receives() { self.max.map_or(usize::MAX, |max| max as usize) } else { 0 }
    }
}

/// Identifies a shard across maps. Its position does not, since names come and go.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ShardId {
    Number(usize),
    Name(Arc<str>),
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// The shards of a group.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum ShardSet {
    Numbered(usize),
    /// In ascending order.
    Named(Vec<Arc<str>>),
}

impl ShardSet {
    pub(crate) fn count(&self) -> Option<usize> {
        match self {
            Self::Numbered(count) => Some(*count),
            Self::Named(_) => None,
        }
    }

    /// G11: whether processes with these two sets find the same shard for a key.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        self.count() == other.count()
    }
}

/// What operators want of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) enum DesiredState {
    #[default]
    Run,
    Paused,
    Removed,
}

/// The trouble that a shard has had lately. Safety never depends on it, and writes of 894a76c drop it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct FailureHistory {
    /// G9: its work keeps failing on its present owner.
    pub(crate) fails: bool,
    /// How often it was given away while it failed.
    pub(crate) moves: u8,
    /// G13: how many of its owners have died lately, or else [`POISON`](Self::POISON).
    pub(crate) strikes: u8,
    /// It seems to kill, but has waited and may run. Writes of c69a586 drop this.
    pub(crate) is_on_trial: bool,
}

impl FailureHistory {
    pub(crate) const MAX_MOVES: u8 = 4;
    pub(crate) const POISON: u8 = 25;

    /// Whether it seems to kill its process.
    pub(crate) fn is_poison(self) -> bool {
        self.strikes == Self::POISON
    }

    /// Whether it must not start yet.
    pub(crate) fn is_quarantined(self) -> bool {
        self.is_poison() && !self.is_on_trial
    }

    pub(super) fn set_strikes(&mut self, strikes: u8) {
        self.strikes = strikes;
        self.is_on_trial = false;
    }
}

/// G13: the crashes that a group has had lately. A generation ends when a member dies that has joined within it. As a
/// [`FailureHistory`], it may be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct CrashHistory {
    /// Those that have ended.
    pub(crate) generations: u32,
    /// The revisions with which the last two began.
    pub(crate) previous: u64,
    pub(crate) current: u64,
    /// The revision of the last eviction.
    pub(crate) latest: u64,
}

/// What the map has for one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct ShardEntry {
    pub(crate) owner: Option<Slot>,
    pub(crate) desired: DesiredState,
    pub(crate) history: FailureHistory,
}

impl ShardEntry {
    pub(crate) fn needs_owner(self) -> bool {
        self.owner.is_none() && self.is_wanted()
    }

    pub(super) fn is_wanted(self) -> bool {
        self.desired == DesiredState::Run
    }

    pub(super) fn free(&mut self) {
        let moves = (self.history.moves + u8::from(self.history.fails)).min(FailureHistory::MAX_MOVES);
        self.owner = None;
        self.history = FailureHistory { fails: false, moves, ..self.history };
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct GroupMap {
    /// 0 while there is no record.
    pub(crate) revision: u64,
    pub(crate) set: ShardSet,
    /// One for each shard, in the order of the set. Each owner has an entry.
    pub(crate) shards: Vec<ShardEntry>,
    /// In ascending order of slots.
    pub(crate) members: Vec<MemberEntry>,
    pub(crate) crashes: Option<CrashHistory>,
    /// G9: the work of this group saves checkpoints. A member on which it never gets that far can't know that otherwise. As
    /// a [`FailureHistory`], it may be lost.
    pub(crate) saves: bool,
    /// The length of its text, which sets the price of a request.
    pub(crate) bytes: usize,
}

impl GroupMap {
    pub(crate) fn new(set: ShardSet) -> Self {
        let shards = match &set {
            ShardSet::Numbered(count) => *count,
            ShardSet::Named(names) => names.len(),
        };
        let shards = vec![ShardEntry::default(); shards];
        Self { revision: 0, set, shards, members: Vec::new(), crashes: None, saves: false, bytes: 0 }
    }

    /// G1: a copy to change and write.
    pub(crate) fn successor(&self) -> Self {
        Self { revision: self.revision + 1, ..self.clone() }
    }

    pub(crate) fn id(&self, index: usize) -> ShardId {
        match &self.set {
            ShardSet::Numbered(_) => ShardId::Number(index),
            ShardSet::Named(names) => ShardId::Name(Arc::clone(&names[index])),
        }
    }

    pub(crate) fn index(&self, shard: &ShardId) -> Option<usize> {
        match (&self.set, shard) {
            (ShardSet::Numbered(count), ShardId::Number(number)) => Some(*number).filter(|number| number < count),
            (ShardSet::Named(names), ShardId::Name(name)) => names.binary_search(name).ok(),
            (ShardSet::Numbered(_), ShardId::Name(_)) | (ShardSet::Named(_), ShardId::Number(_)) => None,
        }
    }

    pub(super) fn history(&self, shard: &ShardId) -> FailureHistory {
        self.index(shard).map(|index| self.shards[index].history).unwrap_or_default()
    }

    /// The index of the shard that users call `name`.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.index(&match self.set {
            ShardSet::Numbered(_) => ShardId::Number(name.parse().ok()?),
            ShardSet::Named(_) => ShardId::Name(name.into()),
        })
    }

    /// The position of a slot among the entries.
    pub(crate) fn member_index(&self, slot: Slot) -> Option<usize> {
        self.members.binary_search_by_key(&slot, |entry| entry.term.slot).ok()
    }

    pub(crate) fn member(&self, slot: Slot) -> Option<&MemberEntry> {
        self.member_index(slot).map(|member| &self.members[member])
    }

    /// One of the lowest unlisted slots. The choice widens with each failed attempt, so that a crowd spreads out.
    #[allow(clippy::cast_possible_truncation, reason = "`jitter` is in 0.0..1.0")]
    pub(crate) fn free_slot(&self, attempt: u32, jitter: f64) -> Option<Slot> {
        let free: Vec<Slot> =
            (0..SLOTS).filter(|slot| self.member_index(*slot).is_none()).take(2 << attempt.min(6)).collect();
        free.get((free.len() as f64 * jitter) as usize).copied()
    }

    /// Removes the entry of a slot, and frees its shards.
    pub(crate) fn remove_member(&mut self, slot: Slot) {
        self.members.retain(|entry| entry.term.slot != slot);
        self.shards.iter_mut().filter(|cell| cell.owner == Some(slot)).for_each(ShardEntry::free);
    }

    /// Adds a name, or takes its removal back.
    pub(crate) fn add(&mut self, name: Arc<str>) {
        let ShardSet::Named(names) = &mut self.set else { return };
        match names.binary_search(&name) {
            Ok(index) if self.shards[index].desired == DesiredState::Removed => {
                self.shards[index].desired = DesiredState::Run
            }
            Ok(_) => {}
            Err(index) => {
                names.insert(index, name);
                self.shards.insert(index, ShardEntry::default());
            }
        }
    }

    /// G7: forgets removed names once they have no owner. Otherwise a name that is added again could get a second one.
    pub(crate) fn forget_removed(&mut self) {
        let ShardSet::Named(names) = &mut self.set else { return };
        let stays = |cell: &ShardEntry| cell.desired != DesiredState::Removed || cell.owner.is_some();
        let mut shards = self.shards.iter();
        names.retain(|_| shards.next().is_some_and(stays));
        self.shards.retain(stays);
    }
}
