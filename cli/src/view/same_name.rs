//! Finds the other half of a name that is both an election and a group of shards.
//!
//! A service has both after a move from `run` to `run --shards`, or back. Their records are separate, so neither one
//! excludes the other, and a pause of one does not stop the other.

use dynamo_elector::shards::{GroupStatus, ShardAdmin, ShardState};
use dynamo_elector::{Error, ErrorKind, Key, LockClient};
use futures::stream::FuturesUnordered;
use futures::{Stream, TryStreamExt};

use super::groups::records::{slot_name, with_partition};
use super::liveness::{RecordRead, WatchPolicy};
use super::record::{is_lock, title_of};
use crate::output::shell_quote;

/// A process that has just been killed must not count as working.
pub(crate) const UNTIL_HEARTBEAT: WatchPolicy = WatchPolicy { needs_heartbeat: true, ..WatchPolicy::IN_DOUBT };

/// The state of the group of shards that has the name of an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SameNameGroup {
    Absent,
    /// The map is damaged, or the IAM role has no access to it, as with the policies for an election.
    Unreadable,
    /// No member is alive, or all shards are paused and have stopped.
    Idle,
    Working,
}

impl SameNameGroup {
    /// Sends one request if there is no such group.
    pub(crate) async fn read(locks: &LockClient, election: &Key) -> Result<Self, Error> {
        let read_status = async { ShardAdmin::new(locks, election.clone())?.status().await };
        match read_status.await {
            Ok(status) if is_working(locks, election, &status).await? => Ok(Self::Working),
            Ok(_) => Ok(Self::Idle),
            Err(error) => match error.kind() {
                // The name of an election may not be valid for a group.
                ErrorKind::NoRecord | ErrorKind::InvalidInput => Ok(Self::Absent),
                ErrorKind::AccessDenied | ErrorKind::MalformedRecord => Ok(Self::Unreadable),
                _ => Err(error),
            },
        }
    }
}

/// Whether a member may be alive, and a shard is running or may start.
async fn is_working(locks: &LockClient, group: &Key, status: &GroupStatus) -> Result<bool, Error> {
    watch_members(locks, group, status).try_any(|read| std::future::ready(!read.liveness().is_vacant())).await
}

/// Watches the lease of each member until a heartbeat or its expiry. Watches none if all shards are paused and have
/// stopped.
pub(crate) fn watch_members(
    locks: &LockClient,
    group: &Key,
    status: &GroupStatus,
) -> impl Stream<Item = Result<RecordRead, Error>> {
    let has_stopped = status.map.shards().all(|shard| shard.state == ShardState::Paused && shard.owner.is_none());

    let watch = |slot| async move {
        let key = with_partition(group, &slot_name(group.partition(), slot));
        RecordRead::watch(locks, &key, UNTIL_HEARTBEAT).await
    };
    let holders = status.members.iter().filter(|member| !has_stopped && member.owner.is_some());
    holders.map(|member| watch(member.slot)).collect::<FuturesUnordered<_>>()
}

/// Says that the group `name` is working, and which verbs apply to it.
pub(crate) fn working_group_text(name: &str) -> String {
    let verb = format!("shards {}", shell_quote(name));
    format!(
        "{name} is also a group of shards, which keeps working: use `{verb} status`, `{verb} pause SHARD...` or \
         `{verb} resume SHARD...`"
    )
}

/// Returns [`working_group_text`] if it applies. The hint is optional, so a group that can't be read counts as absent.
pub(crate) async fn hint_at_working_group(locks: &LockClient, name: &str) -> Option<String> {
    match SameNameGroup::read(locks, &Key::new(name)).await {
        Ok(SameNameGroup::Working) => Some(working_group_text(name)),
        Ok(_) | Err(_) => None,
    }
}

/// The title of the process that may be leading the election with the name of `group`. The holder of a plain lock does
/// not count. `None` also if the IAM role has no access to the election, as with the policies for a group.
pub(crate) async fn leader_beside_group(locks: &LockClient, group: &str) -> Result<Option<String>, Error> {
    let key = Key::new(group);
    let first_read = match RecordRead::fetch(locks, &key, None).await {
        Ok(read) if read.record.as_deref().is_some_and(is_lock) => return Ok(None),
        Ok(read) => read,
        Err(error) if matches!(error.kind(), ErrorKind::AccessDenied | ErrorKind::MalformedRecord) => return Ok(None),
        Err(error) => return Err(error),
    };

    let read = first_read.watch_further(locks, &key, UNTIL_HEARTBEAT).await?;
    if read.liveness().is_vacant() {
        return Ok(None);
    }
    Ok(read.record.as_deref().map(title_of))
}

/// Describes a name whose election and group both work.
pub(crate) fn both_work_text(name: &str) -> String {
    format!("{name} is both an election and a group of shards, and both are working")
}
