//! Recognises the names of shard groups and semaphores, which the verbs for elections must not be used on.

use dynamo_elector::{Error, LockClient};

use super::groups::records::{is_group, is_held_slot, possible_group};
use crate::input::slot_keys;
use crate::output::shell_quote;

/// How many of the 64 possible slots of a semaphore are probed. Scripts query absent names in loops, so reading all
/// slots each time could throttle a small table.
const PROBED_SLOTS: u8 = 4;

/// Returns a hint at the right verbs if `name` is a shard group or a semaphore. Neither has a record under its own
/// name, so without the hint the user would conclude that nothing is running.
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

    for slot in slot_keys(name, Some(PROBED_SLOTS)) {
        if locks.get(slot.as_str()).await.ok()?.is_some() {
            return Some(format!(
                "{name} looks like a semaphore, whose slots are separate locks such as {slot}: `list {}` shows them",
                shell_quote(&format!("{name}/*"))
            ));
        }
    }
    None
}

/// If `name` is a member slot, a checkpoint or the map of a shard group, returns the name of that group.
///
/// Operators must not change such a record directly. The member in a paused slot can't be evicted, unlocking a slot
/// gives its shards two owners, and emptying the map loses the fencing tokens.
pub(crate) async fn group_of_record<'a>(locks: &LockClient, name: &'a str) -> Result<Option<&'a str>, Error> {
    let Some(group) = possible_group(name) else { return Ok(None) };
    // Check the slot itself too, because the IAM role may have no access to the map, or the map may have been deleted
    // while its members are running.
    if is_group(locks, group).await? || locks.get(name).await?.as_ref().is_some_and(is_held_slot) {
        return Ok(Some(group));
    }
    Ok(None)
}
