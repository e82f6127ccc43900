//! The records of a group: their keys, and reads and writes of the map and the checkpoints.

use std::sync::Arc;

use super::map_encoding::{self, MAX_MAP_BYTES, MAX_SHARDS};
use super::plan::{GroupMap, ShardSet, Slot};
use crate::error::{Error, ErrorKind};
use crate::lease::{Context, no_randomness};
use crate::lock::{Document, LockClient};
use crate::protocol::{Consistency, Version};
use crate::store::{CheckpointWrite, DataChange, Key, StoredCheckpoint, StoredFailure, Versioned, breaks_a_line};

const MAX_NAME_BYTES: usize = 256;
/// The maximum length of a group's name. Even with the longest shard name appended, keys fit into DynamoDB's 2,048
/// bytes.
const MAX_GROUP_BYTES: usize = 1_024;

/// The placeholder shard set of a map that is missing, or was reset by a repair. The next member fills in its own set.
pub(super) const BLANK: ShardSet = ShardSet::Numbered(0);

#[derive(Debug, Clone)]
pub(super) struct GroupStore {
    pub(super) locks: LockClient,
    pub(super) key: Key,
}

/// A map with the version of its record, which the next conditional write needs.
#[derive(Debug, Clone)]
pub(super) struct VersionedMap {
    /// `None` if there is no record. The map is [blank](BLANK) then.
    pub(super) version: Option<Version>,
    pub(super) map: Arc<GroupMap>,
}

impl VersionedMap {
    fn of(record: Option<Versioned<GroupMap>>) -> Self {
        match record {
            Some(record) => Self { version: Some(record.version), map: Arc::new(record.content) },
            None => Self { version: None, map: Arc::new(GroupMap::new(BLANK)) },
        }
    }

    /// Returns the stored map. If that is [blank](BLANK), returns a new map with the shards of `set` and the same
    /// revision.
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

    fn record_key(&self, suffix: std::fmt::Arguments<'_>) -> Key {
        self.key.with_suffix(&format!("#{suffix}"))
    }

    pub(super) fn map(&self) -> Document<GroupMap> {
        Document::new(&self.locks, self.record_key(format_args!("shards")))
    }

    pub(super) fn slot_key(&self, slot: Slot) -> Key {
        self.record_key(format_args!("member#{slot}"))
    }

    pub(super) fn checkpoint_key(&self, shard: &str) -> Key {
        self.record_key(format_args!("shard#{shard}"))
    }

    pub(super) fn jitter(&self) -> f64 {
        self.locks.context().background_random.jitter()
    }

    /// Returns a revision above any that the map can have reached before it was deleted or restored from a backup.
    ///
    /// A group writes less than once per millisecond, so the wall clock in milliseconds is ahead of its revisions.
    /// Using the clock also gives different revisions if the same backup is restored twice.
    pub(super) fn revision_after_loss(&self, known: u64) -> u64 {
        let millis = u64::try_from(self.locks.context().clock.wall().as_millis()).unwrap_or(0);
        (known + 1_000_000).max(millis)
    }

    pub(super) async fn read(&self, consistency: Consistency) -> Result<VersionedMap, Error> {
        self.map().read(consistency).await.map(VersionedMap::of)
    }

    /// Writes `map` if the stored version is still `known` (G1). Otherwise returns the stored map as `Ok(Err(_))`.
    pub(super) async fn replace(
        &self,
        known: Option<Version>,
        map: GroupMap,
    ) -> Result<Result<VersionedMap, VersionedMap>, Error> {
        match self.map().replace(known, map).await? {
            Ok(written) => Ok(Ok(VersionedMap::of(Some(written)))),
            Err(stored) => Ok(Err(VersionedMap::of(stored))),
        }
    }

    pub(super) async fn read_checkpoint(&self, shard: &str) -> Result<Option<StoredCheckpoint>, Error> {
        let key = self.checkpoint_key(shard);
        self.locks.call(|context: Arc<Context>| async move { context.store.read_checkpoint(&key).await }).await
    }

    /// Notes in the checkpoint of a shard that the shard is being removed from the map of this `revision`.
    pub(super) async fn mark_removed(&self, shard: &str, revision: u64) -> Result<(), Error> {
        let key = self.checkpoint_key(shard);
        let write = |context: Arc<Context>| async move {
            let version = context.background_random.version().ok_or_else(no_randomness)?;
            context.store.mark_removed(&key, revision, &version, &context.settings.owner).await
        };
        self.locks.call(write).await
    }

    pub(super) async fn write_failure(&self, shard: &str, failure: StoredFailure) -> Result<(), Error> {
        let key = self.checkpoint_key(shard);
        let write = |context: Arc<Context>| async move {
            let version = context.background_random.version().ok_or_else(no_randomness)?;
            context.store.write_shard_failure(&key, &failure, &version, &context.settings.owner).await
        };
        self.locks.call(write).await
    }

    /// Writes a checkpoint, without retries. If the stored checkpoint has a larger `(token, number)`, the write
    /// is refused, and that checkpoint is returned as `Ok(Err(_))` (G12).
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
            let owner = &context.settings.owner;
            let time = context.store.corrected(context.clock.wall());
            let write = CheckpointWrite { fencing_token: token, number, value: &value, time, version: &version, owner };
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

/// Checks that a map with these shards stays within the size limits under every possible assignment.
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
