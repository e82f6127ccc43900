//! The records of a group: their keys, and reads and writes of the map and the checkpoints.

use std::sync::Arc;

use super::map_encoding::{self, MAX_MAP_BYTES, MAX_SHARDS};
use super::plan::{GroupMap, ShardSet, Slot};
use crate::error::{Error, ErrorKind};
use crate::lease::{Context, no_randomness};
use crate::lock::{Document, LockClient};
use crate::protocol::{Consistency, Version};
use crate::store::{CheckpointWrite, DataChange, Key, StoredCheckpoint, Versioned, breaks_a_line};

const MAX_NAME_BYTES: usize = 256;
/// With the longest name of a shard, all keys stay below DynamoDB's 2,048 bytes.
const MAX_GROUP_BYTES: usize = 1_024;

/// The set of a map that was repaired. The next member replaces it with its own.
pub(super) const BLANK: ShardSet = ShardSet::Numbered(0);

#[derive(Debug, Clone)]
pub(super) struct GroupStore {
    pub(super) locks: LockClient,
    pub(super) key: Key,
}

/// A map, and the version that a write must name to replace it.
#[derive(Debug, Clone)]
pub(super) struct VersionedMap {
    /// `None` if there is no record. The map is [blank](BLANK) then.
    pub(super) version: Option<Version>,
    pub(super) map: Arc<GroupMap>,
}

impl VersionedMap {
    fn of(record: Option<Versioned<GroupMap>>) -> Self {
        let (version, map) = record.map(|record| (record.version, record.content)).unzip();
        Self { version, map: Arc::new(map.unwrap_or_else(|| GroupMap::new(BLANK))) }
    }

    /// The map, or one of `set` in place of a blank one.
    pub(super) fn or_new(self, set: &ShardSet) -> Arc<GroupMap> {
        if self.map.set != BLANK {
            return self.map;
        }
        Arc::new(GroupMap { revision: self.map.revision, ..GroupMap::new(set.clone()) })
    }
}

impl GroupStore {
    pub(super) fn new(locks: &LockClient, name: Key) -> Result<Self, Error> {
        let key = locks.key(name)?;
        let bytes = key.partition().len();
        if bytes > MAX_GROUP_BYTES {
            return Err(invalid(format!("the name of the group has {bytes} bytes: at most {MAX_GROUP_BYTES}")));
        }
        Ok(Self { locks: locks.clone(), key })
    }

    fn beside(&self, suffix: std::fmt::Arguments<'_>) -> Key {
        self.key.with_suffix(&format!("#{suffix}"))
    }

    pub(super) fn map(&self) -> Document<GroupMap> {
        Document::new(&self.locks, self.beside(format_args!("shards")))
    }

    pub(super) fn slot_key(&self, slot: Slot) -> Key {
        self.beside(format_args!("member#{slot}"))
    }

    pub(super) fn checkpoint_key(&self, shard: &str) -> Key {
        self.beside(format_args!("shard#{shard}"))
    }

    pub(super) fn jitter(&self) -> f64 {
        self.locks.context().background_random.jitter()
    }

    /// A revision above those that a lost map has reached. A group takes less than one write a millisecond, so the
    /// wall clock outruns it. That keeps two restores of one backup apart.
    pub(super) fn revision_after_loss(&self, known: u64) -> u64 {
        let millis = u64::try_from(self.locks.context().clock.wall().as_millis()).unwrap_or(0);
        (known + 1_000_000).max(millis)
    }

    pub(super) async fn read(&self, consistency: Consistency) -> Result<VersionedMap, Error> {
        self.map().read(consistency).await.map(VersionedMap::of)
    }

    /// G1: replaces the version that was read. `Err` inside has what another write has left.
    pub(super) async fn replace(
        &self,
        known: Option<Version>,
        map: GroupMap,
    ) -> Result<Result<VersionedMap, VersionedMap>, Error> {
        Ok(self.map().replace(known, map).await?.map(Some).map(VersionedMap::of).map_err(VersionedMap::of))
    }

    /// G12: one try. `Err` inside has the record of a later request.
    pub(super) async fn write_checkpoint(
        &self,
        shard: &str,
        token: u64,
        number: u64,
        value: DataChange,
    ) -> Result<Result<StoredCheckpoint, StoredCheckpoint>, Error> {
        let key = self.checkpoint_key(shard);
        let write = |context: Arc<Context>| async move {
            let version = context.background_random.version().ok_or_else(no_randomness)?;
            let (owner, time) = (&context.settings.owner, context.store.corrected(context.clock.wall()));
            let write = CheckpointWrite { token, number, value: &value, time, version: &version, owner };
            context.store.write_checkpoint(&key, &write).await
        };
        self.locks.call(write).await
    }
}

pub(super) fn check_name(name: &str) -> Result<(), Error> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(breaks_a_line) {
        let rule = format!("use 1 to {MAX_NAME_BYTES} bytes without control characters");
        return Err(invalid(format!("{name:?} can't be the name of a shard: {rule}")));
    }
    Ok(())
}

/// Checks that a map of this set stays within its limits, whoever owns what.
pub(super) fn check_size(set: &ShardSet) -> Result<(), Error> {
    match set {
        ShardSet::Numbered(1..=MAX_SHARDS) => Ok(()),
        ShardSet::Numbered(count) => {
            Err(invalid(format!("a group can't have {count} shards: choose 1 to {MAX_SHARDS}")))
        }
        ShardSet::Named(names) => match map_encoding::largest_size(names) {
            ..=MAX_MAP_BYTES => Ok(()),
            bytes => Err(invalid(format!(
                "with {} names the map could take {bytes} bytes, above its limit of {MAX_MAP_BYTES}: use shorter \
                 names, several groups, or numbered shards",
                names.len()
            ))),
        },
    }
}

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, message)
}
