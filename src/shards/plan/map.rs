//! The map of a group: its shards, its members, and who owns what.

use std::fmt;
use std::sync::Arc;

/// A group has [`SLOTS`] numbered leases, called slots. Each member holds one of them.
pub(crate) type Slot = u8;
pub(crate) const SLOTS: Slot = 128;

/// Identifies a member by its slot and the fencing token with which it acquired the slot. The slot alone is not enough,
/// because later members reuse it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SlotTerm {
    pub(crate) slot: Slot,
    pub(crate) token: u64,
}

/// Which shards a member receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MemberState {
    /// The member has just joined, and receives only shards that need a new owner anyway.
    New,
    /// The member gives and receives shards until the group is balanced.
    Active,
    /// An operator has asked the member to give all its shards away.
    Drained,
    /// The member is giving all its shards away, and will then leave the group.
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
    /// The revision of the map in which the member joined.
    pub(crate) joined: u64,
    pub(crate) weight: u32,
    /// The member's current limit on its number of shards.
    pub(crate) max: Option<u32>,
    pub(crate) state: MemberState,
}

impl MemberEntry {
    /// The maximum number of shards that this member accepts in total.
    pub(super) fn capacity(&self) -> usize {
        if !self.state.receives() {
            return 0;
        }
        self.max.map_or(usize::MAX, |max| max as usize)
    }
}

/// Identifies a shard across revisions of the map. An index can't do that, because adding or removing a name shifts it.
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
    /// The names are sorted, for binary search.
    Named(Vec<Arc<str>>),
}

impl ShardSet {
    pub(crate) fn count(&self) -> Option<usize> {
        match self {
            Self::Numbered(count) => Some(*count),
            Self::Named(_) => None,
        }
    }

    /// Whether both sets map keys to shards in the same way: both are named, or both have the same count (G11).
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        self.count() == other.count()
    }
}

/// Whether a shard should run, or an operator has paused or removed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) enum DesiredState {
    #[default]
    Run,
    Paused,
    Removed,
}

/// A shard's recent failures and crashes. Safety never depends on this data, which a stored map may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct FailureHistory {
    /// Whether the shard's work keeps failing on its current owner (G9).
    pub(crate) fails: bool,
    /// How many times the shard was given away while it was failing.
    pub(crate) moves: u8,
    /// How many of the shard's owners have crashed recently, or [`POISON`](Self::POISON) (G13).
    pub(crate) strikes: u8,
    /// Whether a poison shard has finished its quarantine and may run again. A stored map may lack this flag.
    pub(crate) is_on_trial: bool,
}

impl FailureHistory {
    pub(crate) const MAX_MOVES: u8 = 4;
    /// The value of `strikes` that marks a poison shard. It is stored as the letter `z`.
    pub(crate) const POISON: u8 = 25;

    /// Whether the shard's work is believed to crash the process that runs it.
    pub(crate) fn is_poison(self) -> bool {
        self.strikes == Self::POISON
    }

    /// Whether this is a poison shard that its owner must not start yet.
    pub(crate) fn is_quarantined(self) -> bool {
        self.is_poison() && !self.is_on_trial
    }

    pub(super) fn set_strikes(&mut self, strikes: u8) {
        self.strikes = strikes;
        self.is_on_trial = false;
    }
}

/// The recent crashes of a group's members (G13). Like a [`FailureHistory`], a stored map may lack it.
///
/// Crashes are counted in *generations*, so that members that die together count once. A crash starts a new generation
/// only if the crashed member joined during the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct CrashHistory {
    /// How many generations have ended in a crash.
    pub(crate) generations: u32,
    /// The revision at which the previous generation began.
    pub(crate) previous: u64,
    /// The revision at which the current generation began.
    pub(crate) current: u64,
    /// The revision of the last eviction.
    pub(crate) latest: u64,
}

/// A shard, as the map lists it.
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

    /// Takes the shard from its owner. If the shard was failing, that counts as a move in its history.
    pub(super) fn free(&mut self) {
        self.owner = None;
        if self.history.fails {
            self.history.fails = false;
            self.history.moves = (self.history.moves + 1).min(FailureHistory::MAX_MOVES);
        }
    }
}

/// The assignment of shards to members, which is stored in one record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct GroupMap {
    /// Rises with each write. It is 0 until the map is first stored.
    pub(crate) revision: u64,
    pub(crate) set: ShardSet,
    /// One entry per shard, in the order of `set`. Every owner is listed in `members`.
    pub(crate) shards: Vec<ShardEntry>,
    /// The members, sorted by slot.
    pub(crate) members: Vec<MemberEntry>,
    pub(crate) crashes: Option<CrashHistory>,
    /// Whether any work in this group has saved a new checkpoint (G9). This tells a member whose work always fails
    /// before its first save that saves are expected. A stored map may lack the flag.
    pub(crate) saves: bool,
    /// The revision in which an operator last paused a shard or changed the count. It is 0 if the stored map lacks it.
    pub(crate) last_pause: u64,
    /// Like `last_pause`, for a resume.
    pub(crate) last_resume: u64,
    /// The size of the encoded map, which determines how many capacity units a request consumes.
    pub(crate) bytes: usize,
}

impl GroupMap {
    /// The share of the shards that an operator has paused. Removed shards do not count.
    #[allow(clippy::cast_precision_loss, reason = "a group has fewer than 2^20 shards")]
    pub(crate) fn paused_ratio(&self) -> f64 {
        let paused = self.shards.iter().filter(|shard| shard.desired == DesiredState::Paused).count();
        let wanted = self.shards.iter().filter(|shard| shard.is_wanted()).count();
        if paused == 0 { 0.0 } else { paused as f64 / (paused + wanted) as f64 }
    }

    /// How many poison shards the member in `slot` owns. Paused and removed shards do not count.
    pub(crate) fn poison_shards_of(&self, slot: Slot) -> usize {
        let owned = self.shards.iter().filter(|shard| shard.owner == Some(slot) && shard.is_wanted());
        owned.filter(|shard| shard.history.is_poison()).count()
    }

    /// The shards of the member in `slot` that have moved because they failed, and have made no progress since.
    pub(crate) fn moved_shards_of(&self, slot: Slot) -> impl Iterator<Item = ShardId> {
        let has_moved =
            move |shard: &ShardEntry| shard.owner == Some(slot) && shard.is_wanted() && shard.history.moves > 0;
        (0..self.shards.len()).filter(move |index| has_moved(&self.shards[*index])).map(|index| self.id(index))
    }

    pub(crate) fn new(set: ShardSet) -> Self {
        let shards = match &set {
            ShardSet::Numbered(count) => *count,
            ShardSet::Named(names) => names.len(),
        };
        let shards = vec![ShardEntry::default(); shards];
        Self {
            revision: 0,
            set,
            shards,
            members: Vec::new(),
            crashes: None,
            saves: false,
            last_pause: 0,
            last_resume: 0,
            bytes: 0,
        }
    }

    /// Returns a copy with the next revision, for the caller to change and write (G1).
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
        let shard = match self.set {
            ShardSet::Numbered(_) => ShardId::Number(name.parse().ok()?),
            ShardSet::Named(_) => ShardId::Name(name.into()),
        };
        self.index(&shard)
    }

    /// The indices of the shards that should run but have no owner.
    pub(super) fn unowned(&self) -> Vec<usize> {
        (0..self.shards.len()).filter(|index| self.shards[*index].needs_owner()).collect()
    }

    /// The index in `members` of the member in `slot`.
    pub(crate) fn member_index(&self, slot: Slot) -> Option<usize> {
        self.members.binary_search_by_key(&slot, |entry| entry.term.slot).ok()
    }

    pub(crate) fn member(&self, slot: Slot) -> Option<&MemberEntry> {
        self.member_index(slot).map(|member| &self.members[member])
    }

    /// Picks one of the lowest unused slots at random. The number of candidates doubles with each failed attempt, so
    /// that processes that start together stop colliding.
    #[allow(clippy::cast_possible_truncation, reason = "`jitter` is in 0.0..1.0")]
    pub(crate) fn free_slot(&self, attempt: u32, jitter: f64) -> Option<Slot> {
        let max_candidates = 2 << attempt.min(6);
        let unused = (0..SLOTS).filter(|slot| self.member_index(*slot).is_none());
        let candidates: Vec<Slot> = unused.take(max_candidates).collect();
        candidates.get((candidates.len() as f64 * jitter) as usize).copied()
    }

    /// Removes the member in `slot`, and leaves its shards without an owner.
    pub(crate) fn remove_member(&mut self, slot: Slot) {
        self.members.retain(|entry| entry.term.slot != slot);
        for shard in &mut self.shards {
            if shard.owner == Some(slot) {
                shard.free();
            }
        }
    }

    /// Adds a named shard. If the shard exists and is being removed, the removal is cancelled.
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

    /// Deletes removed shards from the map once they have no owner (G7). If a shard were deleted while its work still
    /// runs, adding its name again could give it a second owner.
    pub(crate) fn forget_removed(&mut self) {
        let ShardSet::Named(names) = &mut self.set else { return };
        let is_kept = |shard: &ShardEntry| shard.desired != DesiredState::Removed || shard.owner.is_some();
        let mut shards = self.shards.iter();
        names.retain(|_| shards.next().is_some_and(is_kept));
        self.shards.retain(is_kept);
    }
}
