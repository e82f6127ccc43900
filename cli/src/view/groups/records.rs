//! Tells the records of groups from elections. A name alone proves nothing, because any lock may have it.

use dynamo_elector::{Error, ErrorKind, Key, LockClient, LockRecord};

const MAP: &str = "#shards";
const SLOT: &str = "#member#";
const CHECKPOINT: &str = "#shard#";

pub(crate) fn slot(group: &str, slot: u32) -> String {
    format!("{group}{SLOT}{slot}")
}

/// The group whose map this is.
pub(crate) fn group_of_map(record: &LockRecord) -> Option<Key> {
    let group = record.key().partition().strip_suffix(MAP).filter(|_| record.is_of_shards())?;
    // The checkpoint of a shard with the name `shards`.
    (!record.key().partition().contains(CHECKPOINT)).then(|| beside(record.key(), group))
}

/// The group that would have a slot with this key.
pub(crate) fn group_of_slot(key: &Key) -> Option<Key> {
    let (group, slot) = key.partition().rsplit_once(SLOT)?;
    slot.parse::<u32>().ok().map(|_| beside(key, group))
}

/// Whether this is the lease of a member, by its key and by the note that is the first line of its data.
pub(crate) fn is_held_slot(record: &LockRecord) -> bool {
    let line = record.data().and_then(|data| data.split(|byte| *byte == b'\n').next());
    let note = line.and_then(|line| serde_json::from_slice::<serde_json::Value>(line).ok());
    let has_note = note.is_some_and(|note| note.get("failingCount").is_some());
    has_note && !record.is_released() && group_of_slot(record.key()).is_some()
}

pub(crate) fn beside(key: &Key, partition: &str) -> Key {
    key.sort_value().into_iter().fold(Key::new(partition), Key::sort)
}

pub(crate) async fn is_group(locks: &LockClient, name: &str) -> Result<bool, Error> {
    match locks.get(format!("{name}{MAP}")).await {
        Ok(map) => Ok(map.is_some_and(|map| map.is_of_shards())),
        // The policy of an election grants no such key.
        Err(error) if matches!(error.kind(), ErrorKind::AccessDenied | ErrorKind::InvalidInput) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The group that would have a slot, a checkpoint or a map with this name. [`is_group`] tells whether it exists.
pub(crate) fn possible_group(name: &str) -> Option<&str> {
    let parts = name.split_once(CHECKPOINT).or_else(|| name.rsplit_once(SLOT));
    parts.map(|(group, _)| group).or_else(|| name.strip_suffix(MAP))
}
