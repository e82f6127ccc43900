//! Recognises the records of shard groups: maps, member slots and checkpoints.
//!
//! The name of a record is not enough for that, because a user may give an ordinary lock any name.

use dynamo_elector::{Error, ErrorKind, Key, LockClient, LockRecord};

const MAP: &str = "#shards";
const SLOT: &str = "#member#";
const CHECKPOINT: &str = "#shard#";

/// The name of the record that holds the lease of the member in `slot`.
pub(crate) fn slot_name(group: &str, slot: u32) -> String {
    format!("{group}{SLOT}{slot}")
}

pub(crate) fn map_name(group: &str) -> String {
    format!("{group}{MAP}")
}

/// If `record` is the map of a shard group, returns the key of that group.
pub(crate) fn group_of_map(record: &LockRecord) -> Option<Key> {
    let name = record.key().partition();
    let group = name.strip_suffix(MAP)?;
    // The checkpoint of a shard that is named `shards` has the same suffix as a map.
    if !record.is_of_shards() || name.contains(CHECKPOINT) {
        return None;
    }
    Some(with_partition(record.key(), group))
}

/// If `key` has the form of a member slot, returns the key of the slot's group. That group need not exist.
pub(crate) fn group_of_slot(key: &Key) -> Option<Key> {
    let (group, slot) = key.partition().rsplit_once(SLOT)?;
    if slot.parse::<u32>().is_ok() { Some(with_partition(key, group)) } else { None }
}

/// Whether `record` is the unreleased lease of a group member. A member writes a JSON note as the first line of the
/// record's data, which distinguishes its slot from a lock with the same name.
pub(crate) fn is_held_slot(record: &LockRecord) -> bool {
    let first_line = record.data().and_then(|data| data.split(|byte| *byte == b'\n').next());
    let note = first_line.and_then(|line| serde_json::from_slice::<serde_json::Value>(line).ok());
    let has_note = note.is_some_and(|note| note.get("failingCount").is_some());
    has_note && !record.is_released() && group_of_slot(record.key()).is_some()
}

/// A key with the given partition key, and with the same sort key as `key`.
pub(crate) fn with_partition(key: &Key, partition: &str) -> Key {
    match key.sort_value() {
        Some(sort) => Key::new(partition).sort(sort),
        None => Key::new(partition),
    }
}

pub(crate) async fn is_group(locks: &LockClient, name: &str) -> Result<bool, Error> {
    match locks.get(map_name(name)).await {
        Ok(map) => Ok(map.is_some_and(|map| map.is_of_shards())),
        // The IAM policy for an election gives no access to a map, and the map's name may not be a valid key.
        Err(error) if matches!(error.kind(), ErrorKind::AccessDenied | ErrorKind::InvalidInput) => Ok(false),
        Err(error) => Err(error),
    }
}

/// If `name` has the form of a slot, a checkpoint or a map, returns the name of its group. Use [`is_group`] to find out
/// whether that group exists.
pub(crate) fn possible_group(name: &str) -> Option<&str> {
    let parts = name.split_once(CHECKPOINT).or_else(|| name.rsplit_once(SLOT));
    parts.map(|(group, _)| group).or_else(|| name.strip_suffix(MAP))
}
