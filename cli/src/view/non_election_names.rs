//! Recognises names that belong to a group of shards or a semaphore, for which the verbs for elections are wrong.

use dynamo_elector::{Error, LockClient};

use super::groups::records::{is_group, is_held_slot, possible_group};
use crate::input::slot_keys;
use crate::output::shell_quote;

/// Scripts ask for absent names in loops, and reading all 64 slots each time could throttle a small table.
const SLOTS_READ: u8 = 4;

/// Groups and semaphores have no record under their own names, so it would look as if nothing ran.
///
/// The hint is optional, so a record that can't be read counts as absent.
pub(crate) async fn hint_at_other_kind(locks: &LockClient, name: &str) -> Option<String> {
    if is_group(locks, name).await.unwrap_or_default() {
        let verb = format!("shards {}", shell_quote(name));
        return Some(format!(
            "{name} is a group of shards: use `{verb} status`, `{verb} pause SHARD...`, `{verb} resume SHARD...` or \
             `{verb} drain MEMBER`"
        ));
    }

    for slot in slot_keys(name, Some(SLOTS_READ)) {
        if locks.get(slot.as_str()).await.ok()?.is_some() {
            return Some(format!(
                "{name} looks like a semaphore, whose slots are separate locks such as {slot}: `list {}` shows them",
                shell_quote(&format!("{name}/*"))
            ));
        }
    }
    None
}

/// The group whose slot, checkpoint or map has this name.
///
/// Operators must not change such a record directly: a paused slot can't be evicted, an unlocked one makes two owners,
/// and an emptied map loses its fencing tokens.
pub(crate) async fn group_of_record<'a>(locks: &LockClient, name: &'a str) -> Result<Option<&'a str>, Error> {
    let Some(group) = possible_group(name) else { return Ok(None) };
    // This role may be denied the map, and a map may be lost while its members run.
    if is_group(locks, group).await? || locks.get(name).await?.as_ref().is_some_and(is_held_slot) {
        return Ok(Some(group));
    }
    Ok(None)
}
