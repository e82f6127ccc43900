//! What the checkpoints say about names that a group lacks. The map forgets a removed name, so only the checkpoint tells
//! a removed shard from one that was never added.

use futures::future::try_join_all;

use super::group_store::GroupStore;
use crate::error::{Error, ErrorKind};
use crate::lock::OPERATOR_PATIENCE;
use crate::store::StoredCheckpoint;

/// How many checkpoints are read or marked concurrently.
const BATCH_SIZE: usize = 32;

/// The past of a name that is not in the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Past {
    NeverAdded,
    /// The shard was removed. It has no checkpoint, or an operator has set its checkpoint since.
    Removed,
    /// The shard was removed, and its checkpoint has a value from before that.
    RemovedWithCheckpoint,
    /// The checkpoint is damaged, or access to it is denied.
    Unknown,
}

impl Past {
    fn of(stored: Option<&StoredCheckpoint>) -> Self {
        let Some(stored) = stored else { return Self::NeverAdded };

        // An owner's write proves that the shard was in the group, even if its removal has left no mark. An operator's
        // write has 0 as its fencing token or as its number.
        let is_from_owner = stored.fencing_token > 0 && stored.number > 0;
        if !is_from_owner && stored.removed_at.is_none() {
            return Self::NeverAdded;
        }

        let is_old = is_from_owner || stored.removed_at.is_some_and(|revision| stored.fencing_token <= revision);
        if is_old && stored.value.is_some() { Self::RemovedWithCheckpoint } else { Self::Removed }
    }
}

/// Those of `names` that have the past `wanted`. The group must lack these names, or be removing them.
pub(super) async fn names_with_past(group: &GroupStore, names: &[String], wanted: Past) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    for batch in names.chunks(BATCH_SIZE) {
        let pasts = try_join_all(batch.iter().map(|name| read_past(group, name))).await?;
        for (name, past) in batch.iter().zip(pasts) {
            if past == wanted {
                found.push(name.clone());
            }
        }
    }
    Ok(found)
}

async fn read_past(group: &GroupStore, name: &str) -> Result<Past, Error> {
    match group.locks.tries(OPERATOR_PATIENCE).send(|| group.read_checkpoint(name)).await {
        Ok(stored) => Ok(Past::of(stored.as_ref())),
        Err(error) if matches!(error.kind(), ErrorKind::AccessDenied | ErrorKind::MalformedRecord) => Ok(Past::Unknown),
        Err(error) => Err(error),
    }
}

/// Marks the checkpoints of shards that are about to be removed from the map of this `revision`.
pub(super) async fn mark_removed(group: &GroupStore, names: &[String], revision: u64) -> Result<(), Error> {
    for batch in names.chunks(BATCH_SIZE) {
        try_join_all(batch.iter().map(|name| mark_one(group, name, revision))).await?;
    }
    Ok(())
}

async fn mark_one(group: &GroupStore, name: &str, revision: u64) -> Result<(), Error> {
    group.locks.tries(OPERATOR_PATIENCE).send(|| group.mark_removed(name, revision)).await
}
