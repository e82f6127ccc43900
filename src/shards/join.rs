//! Joins a group: reads the map, checks it against the settings, and acquires a slot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::group_store::invalid;
use super::local_member::LocalMember;
use super::member_metadata::MemberMetadata;
use super::plan::{GroupMap, Member, MemberEntry, MemberState, MemberTiming, SLOTS, ShardSet, Slot, SlotTerm};
use super::removals::{Past, names_with_past};
use crate::error::{Error, ErrorKind};
use crate::lease::{Watchdog, WorkLimits};
use crate::lock::Lock;
use crate::protocol::{Backoff, Consistency};
use crate::telemetry::{ShardEvent, command_that_adds};

/// How many times a process tries a single unlisted slot before it tries all slots. Unlisted slots may be held by
/// processes that died while joining, and taking those over means waiting for their leases.
const QUICK_ATTEMPTS: u32 = 30;
/// How many members of a full group a joining process checks for being dead, before it checks all of them.
const SAMPLED_SLOTS: usize = 2;
/// A slot gets less overtime than a leader, because a leaving member drains its shards before its slot begins to drain.
const SLOT_OVERTIME: Duration = Duration::from_secs(50);

/// Retries until this process has a slot. The first join fails on errors that need an operator, such as denied access.
/// A process that rejoins keeps retrying after those too.
pub(super) async fn join(local: &LocalMember, watchdog: &Arc<Watchdog>) -> Result<(Lock, Member), Error> {
    let is_first_join = local.known.lock().map.is_none();
    let MemberTiming { poll, lease, .. } = local.settings.timing;

    if let Some(file) = &local.settings.release_files.for_successor {
        let is_slot = |key: &_| {
            (0..SLOTS).any(|slot| local.group.locks.key(local.group.slot_key(slot)).is_ok_and(|own| own == *key))
        };
        // The restart delay that this returns is ignored, because the group itself keeps shards away from a member in a
        // crash loop (G13).
        local.group.locks.succeed(file, &local.label, is_slot).await;
    }

    let mut lost_races = 0;
    let mut failures = 0;
    loop {
        let (backoff, attempts) = match try_join(local, watchdog, lost_races).await {
            Ok(Some(joined)) => return Ok(joined),
            Ok(None) => (Backoff { first: poll / 4, longest: poll * 2 }, &mut lost_races),
            Err(error) => {
                let kind = error.kind();
                let is_final = matches!(kind, ErrorKind::InvalidInput | ErrorKind::ShutDown | ErrorKind::KeeperFailed);
                if is_final || (is_first_join && !kind.is_transient()) {
                    return Err(error);
                }
                local.store_failed(error);
                let longest = if kind.is_transient() { poll * 2 } else { lease };
                (Backoff { first: poll, longest }, &mut failures)
            }
        };

        tokio::time::sleep(backoff.pause(*attempts, local.group.jitter())).await;
        *attempts = attempts.saturating_add(1);
    }
}

/// Logs the configured shard names that the map lacks, once in the member's life. They do not run, because only the map
/// defines the shards (G11). `missing_at_join` are the [`missing_names`] when this process joined.
pub(super) async fn report_missing_names(local: &LocalMember, missing_at_join: Vec<String>) {
    let MemberTiming { poll, lease, .. } = local.settings.timing;

    let are_names_checked = local.known.lock().are_names_checked;
    if !are_names_checked && !missing_at_join.is_empty() {
        // A program may add its names itself as it starts.
        tokio::time::sleep(poll).await;
        // The member's own requests report a failing table.
        while try_report_missing_names(local).await.is_err() {
            tokio::time::sleep(lease).await;
        }
    }
    local.known.lock().are_names_checked = true;
}

async fn try_report_missing_names(local: &LocalMember) -> Result<(), Error> {
    let map = local.group.read(Consistency::Strong).await?.or_new(&local.set);
    let mut missing = missing_names(local, &map);
    let never_added = names_with_past(&local.group, &missing, Past::NeverAdded).await?;
    missing.retain(|name| !never_added.contains(name));

    if !never_added.is_empty() {
        local.report(ShardEvent::NeverAdded { names: never_added });
    }
    if !missing.is_empty() {
        local.report(ShardEvent::Missing { names: missing });
    }
    Ok(())
}

pub(super) fn missing_names(local: &LocalMember, map: &GroupMap) -> Vec<String> {
    let ShardSet::Named(names) = &local.set else { return Vec::new() };
    names.iter().filter(|name| map.find(name).is_none()).map(ToString::to_string).collect()
}

/// Refuses to join if a configured name was never added to the group, because its work would never run (G11).
async fn check_names(local: &LocalMember, map: &GroupMap) -> Result<(), Error> {
    let unknown = names_with_past(&local.group, &missing_names(local, map), Past::NeverAdded).await?;
    if unknown.is_empty() {
        return Ok(());
    }
    Err(invalid(format!(
        "the group {} lacks shards that this process names, so they would never run: add them with `{}`, or take them \
         out of this process's list",
        local.label,
        command_that_adds(&local.label, &unknown)
    )))
}

/// Makes one attempt to join. Returns `None` if another process got the slot first.
async fn try_join(
    local: &LocalMember,
    watchdog: &Arc<Watchdog>,
    lost_races: u32,
) -> Result<Option<(Lock, Member)>, Error> {
    let LocalMember { group, settings, .. } = local;
    let last = local.known.lock().map.clone().map(|known| known.map);

    // If the map was deleted, recreate it with the shards that this process saw last, so that added names are kept.
    let set = last.as_ref().map_or(&local.set, |last| &last.set);
    let map = group.read(Consistency::Strong).await?.or_new(set);
    check_set(local, &map)?;
    if settings.refuses_unknown_names && last.is_none() {
        check_names(local, &map).await?;
    }
    let lost = last.filter(|last| last.revision > map.revision);
    let min_revision = lost.map_or(0, |lost| group.revision_after_loss(lost.revision));

    let won = match map.free_slot(lost_races, group.jitter()) {
        Some(slot) if lost_races < QUICK_ATTEMPTS => acquire(local, watchdog, slot, GiveUpIf::Held).await?,
        Some(_) => acquire_any(local, watchdog, 0..SLOTS).await?,
        None => replace_dead(local, watchdog, &map).await?,
    };
    let Some((term, lock)) = won else { return Ok(None) };

    let known = local.known.lock();
    let state = if known.is_drained { MemberState::Drained } else { MemberState::New };
    let entry = MemberEntry { term, joined: 0, weight: settings.weight, max: settings.max, state };
    let member = Member::new(entry, map, min_revision, settings.timing, known.rejoin_history.clone());
    Ok(Some((lock, member)))
}

/// Refuses to join a group with a different shard count, because this process would map keys to the wrong shards (G11).
fn check_set(local: &LocalMember, map: &GroupMap) -> Result<(), Error> {
    if local.set.agrees_with(&map.set) {
        return Ok(());
    }
    let describe =
        |set: &ShardSet| set.count().map_or_else(|| "named shards".to_owned(), |count| format!("{count} shards"));
    Err(invalid(format!(
        "the group {} has {}, but this process is set to {}: correct the setting, or change the count of the paused \
         group with `dynamo-elector shards NAME count`",
        local.label,
        describe(&map.set),
        describe(&local.set)
    )))
}

/// When an attempt to acquire a slot gives up: as soon as the slot is held, or only once its holder proves to be alive.
enum GiveUpIf {
    Held,
    HolderIsAlive,
}

async fn acquire(
    local: &LocalMember,
    watchdog: &Arc<Watchdog>,
    slot: Slot,
    give_up_if: GiveUpIf,
) -> Result<Option<(SlotTerm, Lock)>, Error> {
    let settings = &local.settings;
    let acquire = local.group.locks.acquire(local.group.slot_key(slot)).failure_log(&local.slot_failures);
    let acquire = acquire.data(MemberMetadata::new(&settings.name, &[]).encode(&settings.advertised));
    let acquire = acquire.for_work(WorkLimits {
        drain: settings.timing.drain,
        overtime: SLOT_OVERTIME,
        max_term: None,
        watchdog: Some((Arc::clone(watchdog), settings.watchdog_timeout)),
        release_files: settings.release_files.clone(),
    });
    let acquire = match give_up_if {
        GiveUpIf::Held => acquire.within_limit(),
        GiveUpIf::HolderIsAlive => acquire.take_over_if_dead(),
    };

    match acquire.try_now().await {
        Ok(Some(lock)) => Ok(Some((SlotTerm { slot, token: lock.fencing_token()? }, lock))),
        Ok(None) => Ok(None),
        // This slot's record is unusable, so let the caller try another slot.
        Err(error) if ErrorKind::OF_RECORDS.contains(&error.kind()) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Joins a full group by taking over the slot of a dead member. If all members are dead, nobody else can evict them.
///
/// After a mass crash many processes do this at once. To save requests, each first tries a few of the older members'
/// slots. It tries all slots only if the list of members has not changed meanwhile.
async fn replace_dead(
    local: &LocalMember,
    watchdog: &Arc<Watchdog>,
    map: &GroupMap,
) -> Result<Option<(SlotTerm, Lock)>, Error> {
    let mut oldest = map.members.clone();
    oldest.sort_by_key(|entry| entry.joined);
    #[allow(clippy::cast_possible_truncation, reason = "`jitter` is in 0.0..1.0")]
    let pick = |_| oldest[(local.group.jitter() * f64::from(SLOTS / 2)) as usize].term.slot;
    let terms = |map: &GroupMap| map.members.iter().map(|entry| entry.term).collect::<Vec<_>>();
    let rounds: [BTreeSet<Slot>; 2] = [(0..SAMPLED_SLOTS).map(pick).collect(), (0..SLOTS).collect()];

    for slots in rounds {
        let won = acquire_any(local, watchdog, slots).await?;
        if won.is_some() || terms(&local.group.read(Consistency::Strong).await?.map) != terms(map) {
            return Ok(won);
        }
    }

    let message = format!("the group {} has {SLOTS} members, which is the limit: stop one first", local.label);
    Err(Error::new(ErrorKind::Refused, message))
}

/// Tries these slots concurrently, and returns the first that turns out to be free or to have a dead holder.
async fn acquire_any(
    local: &LocalMember,
    watchdog: &Arc<Watchdog>,
    slots: impl IntoIterator<Item = Slot> + Send,
) -> Result<Option<(SlotTerm, Lock)>, Error> {
    let mut tries = FuturesUnordered::new();
    for slot in slots {
        tries.push(acquire(local, watchdog, slot, GiveUpIf::HolderIsAlive));
    }

    while let Some(tried) = tries.next().await {
        if let Some(won) = tried? {
            return Ok(Some(won));
        }
    }
    Ok(None)
}
