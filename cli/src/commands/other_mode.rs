//! Keeps `run` from starting beside its own service in the other mode.
//!
//! A leader and a group of shards with one name don't exclude each other, so both would work in a rollout that adds or
//! removes `--shards`. Only an observed heartbeat stops the start. A read that is denied, fails or is slow does not.

use std::time::Duration;

use anyhow::bail;
use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector::shards::ShardAdmin;
use dynamo_elector::{ErrorKind, Key, LockClient};
use futures::StreamExt;
use tokio::time::timeout;

use crate::view::liveness::{Liveness, RecordRead};
use crate::view::record::{is_lock, title_of};
use crate::view::same_name::{UNTIL_HEARTBEAT, watch_members};

/// How long the start waits for a first read. An operator's reads are retried for much longer.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if a member of the group `name` is alive, unless all shards are paused and have stopped.
pub(super) async fn refuse_working_group(locks: &LockClient, name: &str) -> anyhow::Result<()> {
    let Ok(admin) = ShardAdmin::new(locks, name) else { return Ok(()) };
    let Ok(Ok(status)) = timeout(READ_TIMEOUT, admin.status()).await else { return Ok(()) };

    let key = Key::new(name);
    let watches = watch_members(locks, &key, &status);
    let is_working = watches.any(|read| std::future::ready(read.is_ok_and(|read| has_heartbeat(&read)))).await;
    if is_working {
        bail!(
            "{name} is running as a group of shards, and a leader would work beside them: stop all replicas with --shards \
             or --shard-names first, or use another name"
        );
    }
    Ok(())
}

/// Fails if the election `name` has a living leader. The holder of a lock and the leader of a schedule do other work.
pub(super) async fn refuse_working_leader(locks: &LockClient, name: &str) -> anyhow::Result<()> {
    let key = Key::new(name);
    let Ok(Ok(first_read)) = timeout(READ_TIMEOUT, RecordRead::fetch(locks, &key, None)).await else { return Ok(()) };
    let is_other_holder = |read: &RecordRead| read.record.as_deref().is_some_and(is_lock);
    if first_read.liveness().is_vacant() || is_other_holder(&first_read) || may_have_schedule(locks, name).await {
        return Ok(());
    }

    let Ok(read) = first_read.watch_further(locks, &key, UNTIL_HEARTBEAT).await else { return Ok(()) };
    if has_heartbeat(&read)
        && !is_other_holder(&read)
        && let Some(record) = &read.record
    {
        bail!(
            "{name} is running as an election with the leader {}, and shards would work beside it: stop all replicas \
             without --shards first, or use another name",
            title_of(record)
        );
    }
    Ok(())
}

fn has_heartbeat(read: &RecordRead) -> bool {
    read.has_changed() && read.liveness() == Liveness::Alive
}

async fn may_have_schedule(locks: &LockClient, name: &str) -> bool {
    let Ok(admin) = ScheduleAdmin::new(locks, name) else { return false };
    match timeout(READ_TIMEOUT, admin.summary()).await {
        Ok(Ok(summary)) => summary.digest.is_some() || !summary.jobs.is_empty(),
        // A role that may read the election but not its schedule was made for `run`, because `cron` needs both.
        Ok(Err(error)) if error.kind() == ErrorKind::AccessDenied => false,
        Ok(Err(_)) | Err(_) => true,
    }
}
