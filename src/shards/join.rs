//! The way into a group: reads the map, checks it, and acquires a slot.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::group_store::invalid;
use super::local_member::LocalMember;
use super::member_metadata::MemberMetadata;
use super::plan::{GroupMap, Member, MemberEntry, MemberState, MemberTiming, SLOTS, ShardSet, Slot, SlotTerm};
use crate::error::{Error, ErrorKind};
use crate::lease::{Watchdog, WorkLimits};
use crate::lock::Lock;
use crate::protocol::{Backoff, Consistency};
use crate::telemetry::ShardEvent;

/// After this many slots that others were faster at, the free ones may be held by processes that died as they joined.
const QUICK_ATTEMPTS: u32 = 30;
/// How many members of a full group a process waits for, before it waits for all.
const SAMPLE: usize = 2;

/// Tries until it has a slot. Once the process has been a member, it outlasts all errors that an operator can correct.
pub(super) async fn join(local: &LocalMember, watchdog: &Arc<Watchdog>) -> Result<(Lock, Member), Error> {
    let is_start = local.known.lock().map.is_none();
    let MemberTiming { poll, lease, .. } = local.settings.timing;
    if let Some(file) = &local.settings.release_files.for_successor {
        let is_slot = |key: &_| {
            (0..SLOTS).any(|slot| local.group.locks.key(local.group.slot_key(slot)).is_ok_and(|own| own == *key))
        };
        // G13 keeps shards from a member in a crash loop, so it need not wait here.
        local.group.locks.succeed(file, &local.label, is_slot).await;
    }
    let (mut beaten, mut failures) = (0, 0);
    loop {
        let (backoff, earlier) = match try_join(local, watchdog, beaten).await {
            Ok(Some((lock, member))) => {
                if is_start {
                    report_missing_names(local, member.ownership().map());
                }
                return Ok((lock, member));
            }
            Ok(None) => (Backoff { first: poll / 4, longest: poll * 2 }, &mut beaten),
            Err(error) => {
                let kind = error.kind();
                let is_final = matches!(kind, ErrorKind::InvalidInput | ErrorKind::ShutDown | ErrorKind::KeeperFailed);
                if is_final || (is_start && !kind.is_transient()) {
                    return Err(error);
                }
                local.store_failed(error);
                (Backoff { first: poll, longest: if kind.is_transient() { poll * 2 } else { lease } }, &mut failures)
            }
        };
        tokio::time::sleep(backoff.pause(*earlier, local.group.jitter())).await;
        *earlier = earlier.saturating_add(1);
    }
}

/// G11: the map defines the shards, so a name that a deploy has added to the settings does not run.
fn report_missing_names(local: &LocalMember, map: &GroupMap) {
    let ShardSet::Named(names) = &local.set else { return };
    let names: Vec<String> = names.iter().filter(|name| map.find(name).is_none()).map(ToString::to_string).collect();
    if !names.is_empty() {
        local.report(ShardEvent::Missing { names });
    }
}

/// `None` if another process was faster.
async fn try_join(local: &LocalMember, watchdog: &Arc<Watchdog>, beaten: u32) -> Result<Option<(Lock, Member)>, Error> {
    let (group, settings) = (&local.group, &local.settings);
    let last = local.known.lock().map.clone().map(|known| known.map);
    // A deleted map comes back with the names that it had.
    let map = group.read(Consistency::Strong).await?.or_new(last.as_ref().map_or(&local.set, |last| &last.set));
    check_set(local, &map)?;
    let lost = last.filter(|last| last.revision > map.revision);
    let min_revision = lost.map_or(0, |lost| group.revision_after_loss(lost.revision));
    let won = match map.free_slot(beaten, group.jitter()) {
        Some(slot) if beaten < QUICK_ATTEMPTS => acquire(local, watchdog, slot, GiveUpIf::Held).await?,
        Some(_) => acquire_any(local, watchdog, 0..SLOTS).await?,
        None => replace_dead(local, watchdog, &map).await?,
    };
    Ok(won.map(|(term, lock)| {
        let known = local.known.lock();
        let state = if known.is_drained { MemberState::Drained } else { MemberState::New };
        let entry = MemberEntry { term, joined: 0, weight: settings.weight, max: settings.max, state };
        (lock, Member::new(entry, map, min_revision, settings.timing, known.rejoin_history.clone()))
    }))
}

/// G11: a process with another count would look for keys in other shards.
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

/// Which holder makes an acquisition give up.
enum GiveUpIf {
    Held,
    HolderIsAlive,
}

async fn acquire(
    local: &LocalMember,
    watchdog: &Arc<Watchdog>,
    slot: Slot,
    yields_to: GiveUpIf,
) -> Result<Option<(SlotTerm, Lock)>, Error> {
    let settings = &local.settings;
    let acquire = local.group.locks.acquire(local.group.slot_key(slot));
    let acquire = acquire.data(MemberMetadata::encode(&settings.name, &[], false, &settings.advertised));
    let acquire = acquire.for_work(WorkLimits {
        drain: settings.timing.drain,
        max_term: None,
        watchdog: Some((Arc::clone(watchdog), settings.watchdog_timeout)),
        release_files: settings.release_files.clone(),
    });
    let acquire = match yields_to {
        GiveUpIf::Held => acquire,
        GiveUpIf::HolderIsAlive => acquire.take_over_if_dead(),
    };
    match acquire.try_now().await {
        Ok(Some(lock)) => Ok(Some((SlotTerm { slot, token: lock.fencing_token()? }, lock))),
        Ok(None) => Ok(None),
        // Another slot does as well.
        Err(error) if ErrorKind::OF_RECORDS.contains(&error.kind()) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A full map may list only dead members, and then no member is left to evict them. Where many have died, many
/// processes start. So each tries a few slots, and all of them only if no member comes or goes meanwhile.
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
    let rounds: [BTreeSet<Slot>; 2] = [(0..SAMPLE).map(pick).collect(), (0..SLOTS).collect()];
    for slots in rounds {
        let won = acquire_any(local, watchdog, slots).await?;
        if won.is_some() || terms(&local.group.read(Consistency::Strong).await?.map) != terms(map) {
            return Ok(won);
        }
    }
    let message = format!("the group {} has {SLOTS} members, which is the limit: stop one first", local.label);
    Err(Error::new(ErrorKind::Refused, message))
}

/// The first of these slots that is free, or whose holder is dead.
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
