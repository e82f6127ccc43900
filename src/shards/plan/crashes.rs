//! G13: who is to blame when members keep dying, a member or a shard. The map remembers it, since no process may live
//! long enough to. Names play no part, because a process may get a new one with each start.
//!
//! While members keep crashing, a new member gets no shards from the survivors until it too has survived such a crash,
//! or until no member has crashed for 2 minutes. Many unrelated crashes may cast suspicion on a healthy shard, which
//! then starts a minute late; a minute of work clears it.

use std::time::Duration;

use super::map::{Crashes, Entry, History, Map, MemberState, Slot};
use super::shares::Shares;

/// Crashes that are further apart cost a shard a tenth of its time at most, and are forgotten.
pub(super) const MEMORY: Duration = Duration::from_secs(120);
/// A member's own crash loop strikes a shard twice at most, since its shards then go to veterans.
const STRIKES_OF_A_KILLER: u8 = 3;

/// Whether a member that joined after a crash has crashed too. Members that die together are no loop.
pub(crate) fn is_loop(map: &Map) -> bool {
    map.crashes.is_some_and(|crashes| crashes.generations > 1)
}

/// Whether it has outlived a whole generation.
fn is_veteran(map: &Map, entry: &Entry) -> bool {
    map.crashes.is_some_and(|crashes| entry.joined < crashes.previous)
}

/// Whether a member may be the next start of the one that crashes. Without a veteran the cause is one that all share.
pub(super) fn is_on_probation(map: &Map, entry: &Entry) -> bool {
    let stands_in = |other: &Entry| other.state.receives() && is_veteran(map, other);
    is_loop(map) && !is_veteran(map, entry) && map.entries.iter().any(stands_in)
}

/// Removes the entry of a member that is proven gone, if there is one, and frees its shards.
pub(super) fn evict(map: &mut Map, slot: Slot) {
    if let Some(victim) = map.entry(slot).filter(|entry| entry.state != MemberState::Leaving).copied() {
        note_crash(map, victim);
    }
    map.vacate(slot);
}

/// Counts the crash of `victim`, and looks for a shard that causes such crashes.
///
/// A *generation* is the members that joined between two crashes. For example, A and B die together: that is one
/// generation, and no loop. If C then joins and dies too, that is the second, and each shard of C gets a strike.
fn note_crash(map: &mut Map, victim: Entry) {
    let mut crashes = Crashes { latest: map.revision, ..map.crashes.unwrap_or_default() };
    let joined_after_last_generation = victim.joined >= crashes.current;
    if joined_after_last_generation {
        crashes.generations = crashes.generations.saturating_add(1);
        crashes.previous = crashes.current;
        crashes.current = map.revision;
    }
    let owned = map.cells.iter_mut().filter(|cell| cell.owner == Some(victim.term.slot));
    let mut orphans: Vec<&mut History> = owned.map(|cell| &mut cell.history).collect();
    let has_killer = |orphans: &[&mut History]| orphans.iter().any(|history| history.kills());
    // A known killer explains this crash, so the shards beside it get no strike.
    let is_loop = crashes.generations > 1;
    if is_loop && !has_killer(&orphans) {
        strike(&mut orphans);
    }
    // If a shard is the cause, the members are not, and none of them is put on probation.
    if has_killer(&orphans) {
        crashes.generations = 1;
    }
    map.crashes = Some(crashes);
}

/// Gives each shard of a crashed member a strike. One that has several, and more than all the others, is a killer.
fn strike(orphans: &mut [&mut History]) {
    for history in orphans.iter_mut() {
        // The largest number means a conviction, which strikes alone do not reach.
        history.strikes = (history.strikes + 1).min(History::KILLS - 1);
    }
    orphans.sort_by_key(|history| std::cmp::Reverse(history.strikes));
    let [suspect, others @ ..] = orphans else { return };
    // Shards that have always moved together can't be told apart.
    let stands_out = others.first().is_none_or(|next| next.strikes < suspect.strikes);
    if suspect.strikes >= STRIKES_OF_A_KILLER && stands_out {
        suspect.strikes = History::KILLS;
    }
}

/// Gives free shards to the members that are not on probation, as far as they have room.
pub(super) fn assign_to_veterans(map: &mut Map) {
    if !is_loop(map) {
        return;
    }
    let mut closed = map.clone();
    for (entry, load) in closed.entries.iter_mut().zip(Shares::of(map).loads) {
        if is_on_probation(map, entry) {
            entry.max = u32::try_from(load).ok();
        }
    }
    Shares::of(&closed).assign(map);
}

pub(super) fn forget(map: &mut Map) {
    map.crashes = None;
    map.cells.iter_mut().for_each(|cell| cell.history.strikes = 0);
}
