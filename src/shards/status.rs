//! What is known about a group, as plain data.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use super::plan::{Balance, DesiredState, GroupMap, MemberState, ShardEntry, is_crash_loop};
use crate::error::Error;
use crate::store::StoredCheckpoint;

/// The number of the shard that `key` belongs to, in a group of `count` numbered shards.
///
/// It is the CRC-32 of the key, as zlib calculates it, modulo `count`. That never changes, and most languages have it.
/// Pass a stored id instead of a request's text, because `7` and `07` can belong to different shards.
///
/// # Panics
///
/// If `count` is 0.
///
/// # Examples
///
/// ```
/// // In Python: zlib.crc32(b"123456789") % 10_000
/// assert_eq!(dynamo_elector::shards::shard_of("123456789", 10_000), 262);
/// ```
pub fn shard_of(key: impl AsRef<[u8]>, count: u32) -> u32 {
    let mut crc = u32::MAX;
    for byte in key.as_ref() {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ (0xEDB8_8320 * (crc & 1));
        }
    }
    !crc % count
}

/// Who owned which shard when the map was read. Cheap to clone.
///
/// Use it for routing and reporting. It may be stale, so only a [`Shard`](super::Shard) grants the right to act.
#[derive(Debug, Clone)]
pub struct ShardMap {
    pub(super) map: Arc<GroupMap>,
    /// The indices of the shards that are about to move. They are computed lazily, because most maps are never asked
    /// for them.
    moving: Arc<OnceLock<BTreeSet<usize>>>,
}

impl ShardMap {
    pub(super) fn new(map: Arc<GroupMap>) -> Self {
        Self { map, moving: Arc::default() }
    }

    /// Rises with each change of the map.
    pub fn revision(&self) -> u64 {
        self.map.revision
    }

    /// The number of numbered shards. `None` if the shards have names.
    pub fn count(&self) -> Option<u32> {
        self.map.set.count().and_then(|count| count.try_into().ok())
    }

    /// The size of the encoded map in bytes, [`MAX_MAP_BYTES`](super::MAX_MAP_BYTES) at most.
    pub fn bytes(&self) -> usize {
        self.map.bytes
    }

    /// All shards, in the order of their numbers or names.
    pub fn shards(&self) -> impl Iterator<Item = ShardStatus> + '_ {
        (0..self.map.shards.len()).map(|index| self.status(index))
    }

    /// The shard with this name or number.
    pub fn shard(&self, name: &str) -> Option<ShardStatus> {
        self.map.find(name).map(|index| self.status(index))
    }

    /// The shard that `key` belongs to: by [`shard_of`] if shards are numbered, else the one that has it as its name.
    pub fn shard_of(&self, key: impl AsRef<[u8]>) -> Option<ShardStatus> {
        match self.count() {
            Some(count) => Some(self.status(shard_of(key, count) as usize)),
            None => self.shard(str::from_utf8(key.as_ref()).ok()?),
        }
    }

    /// How many shards are [moving](ShardState::Moving).
    pub fn imbalance(&self) -> usize {
        self.moving().len()
    }

    /// Whether the group is in a crash loop: processes that joined after a crash have crashed too, or there is a
    /// [poison shard](ShardStatus::kills_owners). This clears two minutes after the last crash, or when a member that
    /// had only lost its lease returns.
    pub fn has_crash_loop(&self) -> bool {
        is_crash_loop(&self.map) || self.map.shards.iter().any(|shard| shard.history.is_poison())
    }

    /// Whether the map lists this many members, and no shard is unowned while a member has room for it.
    #[cfg(feature = "test-util")]
    pub(crate) fn is_complete_with(&self, members: usize) -> bool {
        self.map.members.len() == members && !Balance::of(&self.map).can_assign()
    }

    fn moving(&self) -> &BTreeSet<usize> {
        self.moving.get_or_init(|| {
            let map = &self.map;
            let balance = Balance::of(map);

            let mut moving = BTreeSet::new();
            for (member, entry) in map.members.iter().enumerate() {
                if balance.surplus(member) == 0 {
                    continue;
                }
                let is_owned =
                    |shard: ShardEntry| shard.owner == Some(entry.term.slot) && shard.desired == DesiredState::Run;
                let owned: Vec<usize> = (0..map.shards.len()).filter(|index| is_owned(map.shards[*index])).collect();
                moving.extend(Balance::choose(map, &owned, balance.targets[member]));
            }
            moving
        })
    }

    fn status(&self, index: usize) -> ShardStatus {
        let ShardEntry { owner, desired, history } = self.map.shards[index];
        let state = match desired {
            DesiredState::Paused => ShardState::Paused,
            DesiredState::Removed => ShardState::Removing,
            DesiredState::Run if owner.is_none() => ShardState::Unowned,
            DesiredState::Run if self.moving().contains(&index) => ShardState::Moving,
            DesiredState::Run => ShardState::Owned,
        };
        ShardStatus {
            name: self.map.id(index).to_string(),
            owner: owner.map(u32::from),
            state,
            kills_owners: history.is_poison(),
        }
    }
}

/// One shard of a [`ShardMap`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardStatus {
    /// The shard's name, or its number as text.
    pub name: String,
    /// The [slot](MemberStatus::slot) of its owner.
    pub owner: Option<u32>,
    /// Whether the shard is owned, moving, unowned, paused or being removed.
    pub state: ShardState,
    /// Whether this looks like a poison shard: its owners keep crashing, while those of other shards do not. Its
    /// restart is then delayed by a minute after each crash, unless it is the only shard of its member. This is a
    /// heuristic, and it clears once the work has run for a minute.
    pub kills_owners: bool,
}

/// The state of a shard's assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ShardState {
    /// The shard stays with its owner.
    Owned,
    /// The shard's owner must hand it off to another member.
    Moving,
    /// The shard is waiting for an owner.
    Unowned,
    /// An operator has paused the shard. It has an owner until its work has stopped.
    Paused,
    /// An operator has removed the shard, and its work has not stopped yet.
    Removing,
}

impl ShardState {
    /// The text used in output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Owned => "owned",
            Self::Moving => "moving",
            Self::Unowned => "unowned",
            Self::Paused => "paused",
            Self::Removing => "removing",
        }
    }
}

/// A map, and the members that it lists: see [`ShardAdmin::status`](super::ShardAdmin::status).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Who owns which shard.
    pub map: ShardMap,
    /// The members, sorted by slot.
    pub members: Vec<MemberStatus>,
}

impl GroupStatus {
    /// The owner of [the shard that `key` belongs to](ShardMap::shard_of).
    pub fn owner_of(&self, key: impl AsRef<[u8]>) -> Option<&MemberStatus> {
        let slot = self.map.shard_of(key)?.owner?;
        self.members.iter().find(|member| member.slot == slot)
    }
}

/// One member of a group.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The number of the member's lease. Later members reuse it.
    pub slot: u32,
    /// The member's state, which decides whether it receives shards.
    pub state: MemberState,
    /// See [`ShardsBuilder::weight`](super::ShardsBuilder::weight).
    pub weight: u32,
    /// See [`ShardsBuilder::max_shards`](super::ShardsBuilder::max_shards).
    pub max_shards: Option<u32>,
    /// Whether the member has lowered [`max_shards`](Self::max_shards) for a while, since work has kept failing on it.
    pub is_limited: bool,
    /// How many shards the member owns.
    pub shards: usize,
    /// See [`ShardsBuilder::member_name`](super::ShardsBuilder::member_name). `None` if it no longer has its slot.
    pub name: Option<String>,
    /// The [owner name](crate::LockClient::owner) of its lock client. `None` if it no longer has its slot.
    pub owner: Option<String>,
    /// Whether this client has seen no heartbeat from the member for a whole lease, as
    /// [`LockRecord::is_expired`](crate::LockRecord::is_expired).
    pub is_expired: bool,
    /// See [`ShardsBuilder::advertise`](super::ShardsBuilder::advertise).
    pub advertised: Vec<u8>,
    /// How many of its shards are [failing](LocalStatus::failing).
    pub failing_count: usize,
    /// The names of the failing shards. A long list is truncated.
    pub failing: Vec<String>,
    /// The last failure of one shard, as an example of why the member has failing shards or is limited. `None` if the member
    /// is well, and if that failure can't be read.
    pub failure: Option<ShardFailure>,
}

/// The last failure of a shard's work: see [`ShardAdmin::last_failure`](super::ShardAdmin::last_failure).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardFailure {
    /// The shard's name, or its number as text.
    pub shard: String,
    /// When the work failed.
    pub at: SystemTime,
    /// The [name](super::ShardsBuilder::member_name) of the member that ran the work.
    pub member: String,
    /// The first 160 characters of the work's error.
    pub reason: String,
}

impl ShardFailure {
    pub(super) fn of(shard: &str, checkpoint: StoredCheckpoint) -> Option<Self> {
        let failure = checkpoint.last_failure?;
        let at = UNIX_EPOCH.checked_add(failure.time)?;
        Some(Self { shard: shard.to_owned(), at, member: failure.member, reason: failure.reason })
    }
}

/// What this process does in its group: see [`Shards::status`](super::Shards::status).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LocalStatus {
    /// The [slot](MemberStatus::slot) of this member. `None` while the process is not in the group.
    pub slot: Option<u32>,
    /// The state of this member. `None` while the process is not in the group.
    pub state: Option<MemberState>,
    /// The shards whose work runs or drains here.
    pub running: Vec<String>,
    /// The shards whose work has failed, and has neither succeeded nor run for a minute since, and those that have
    /// exceeded the [stall timeout](super::ShardsBuilder::stall_timeout). A shard that kept failing on its previous owner
    /// counts too, until it has run as well here, or has saved a new checkpoint.
    pub failing: Vec<String>,
    /// Why the map or a slot can't be used, why access to checkpoints is denied, or why [`run`](super::Shards::run) has
    /// failed. `None` once the problem is resolved.
    pub last_error: Option<Error>,
}
