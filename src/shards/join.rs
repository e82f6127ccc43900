//! The way into a group: reads the map, checks it, and acquires a slot.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::group::invalid;
use super::local::Local;
use super::note::Note;
use super::plan::{Entry, Map, Member, MemberState, SLOTS, Set, Slot, SlotTerm};
use crate::error::{Error, ErrorKind};
use crate::lease::Watchdog;
use crate::lock::Lock;
use crate::protocol::Consistency;

/// After this many slots that others were faster at, the free ones may be held by processes that died as they joined.
const QUICK_ATTEMPTS: u32 = 30;

/// Tries until it has a slot. Once the process has been a member, it outlasts all errors that an operator can correct.
pub(super) async fn join(local: &Local, watchdog: &Arc<Watchdog>) -> Result<(Lock, Member), Error> {
    let is_start = local.known.lock().map.is_none();
    let (poll, mut beaten) = (local.settings.pace.poll, 0);
    loop {
        let pause = match try_join(local, watchdog, beaten).await {
            Ok(Some(joined)) => return Ok(joined),
            Ok(None) => {
                beaten += 1;
                poll / 10 * beaten.min(10)
            }
            Err(error) => {
                let kind = error.kind();
                let is_final = matches!(kind, ErrorKind::InvalidInput | ErrorKind::ShutDown | ErrorKind::KeeperFailed);
                if is_final || (is_start && !kind.is_transient()) {
                    return Err(error);
                }
                local.store_failed(error);
                if kind.is_transient() { poll } else { local.settings.pace.lease }
            }
        };
        tokio::time::sleep(pause.mul_f64(0.5 + local.group.jitter())).await;
    }
}

/// `None` if another process was faster.
async fn try_join(local: &Local, watchdog: &Arc<Watchdog>, beaten: u32) -> Result<Option<(Lock, Member)>, Error> {
    let (group, settings) = (&local.group, &local.settings);
    let last = local.known.lock().map.clone().map(|known| known.map);
    // A deleted map comes back with the names that it had.
    let map = group.read(Consistency::Strong).await?.or_new(last.as_ref().map_or(&local.set, |last| &last.set));
    check_set(local, &map)?;
    let lost = last.filter(|last| last.revision > map.revision);
    let floor = lost.map_or(0, |lost| group.revision_after_loss(lost.revision));
    let won = match map.free_slot(beaten, group.jitter()).filter(|_| beaten < QUICK_ATTEMPTS) {
        Some(slot) => acquire(local, watchdog, slot, Holder::Any).await?,
        None => acquire_any(local, watchdog).await?,
    };
    if won.is_none() && map.entries.len() == usize::from(SLOTS) {
        let message = format!("the group {} has {SLOTS} members, which is the limit: stop one first", local.label);
        return Err(Error::new(ErrorKind::Refused, message));
    }
    Ok(won.map(|(term, lock)| {
        let state = if local.known.lock().is_drained { MemberState::Drained } else { MemberState::New };
        let entry = Entry { term, joined: 0, weight: settings.weight, max: settings.max, state };
        (lock, Member::new(entry, map, floor, settings.pace))
    }))
}

/// G11: a process with another count would look for keys in other shards.
fn check_set(local: &Local, map: &Map) -> Result<(), Error> {
    if local.set.agrees_with(&map.set) {
        return Ok(());
    }
    let describe = |set: &Set| set.count().map_or_else(|| "named shards".to_owned(), |count| format!("{count} shards"));
    Err(invalid(format!(
        "the group {} has {}, but this process is set to {}: correct the setting, or begin a group with another name",
        local.label,
        describe(&map.set),
        describe(&local.set)
    )))
}

/// Which holder makes an acquisition give up.
enum Holder {
    Any,
    Alive,
}

async fn acquire(
    local: &Local,
    watchdog: &Arc<Watchdog>,
    slot: Slot,
    yields_to: Holder,
) -> Result<Option<(SlotTerm, Lock)>, Error> {
    let settings = &local.settings;
    let acquire = local.group.locks.acquire(local.group.slot_key(slot));
    let acquire = acquire.data(Note::encode(&settings.name, &[], &settings.advertised));
    let acquire = acquire.for_work(settings.pace.drain, Arc::clone(watchdog), settings.watchdog_timeout);
    let acquire = match yields_to {
        Holder::Any => acquire,
        Holder::Alive => acquire.take_over_if_dead(),
    };
    match acquire.try_now().await {
        Ok(Some(lock)) => Ok(Some((SlotTerm { slot, token: lock.fencing_token()? }, lock))),
        Ok(None) => Ok(None),
        // Another slot does as well.
        Err(error) if ErrorKind::OF_RECORDS.contains(&error.kind()) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A full map may list only dead members, and then no member is left to evict them.
async fn acquire_any(local: &Local, watchdog: &Arc<Watchdog>) -> Result<Option<(SlotTerm, Lock)>, Error> {
    let mut tries: FuturesUnordered<_> = (0..SLOTS).map(|slot| acquire(local, watchdog, slot, Holder::Alive)).collect();
    while let Some(tried) = tries.next().await {
        if let Some(won) = tried? {
            return Ok(Some(won));
        }
    }
    Ok(None)
}
