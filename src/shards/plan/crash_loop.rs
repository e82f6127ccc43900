//! G13: who is to blame when members keep dying, a member or a shard. The map remembers it, since no process may live
//! long enough to. Names play no part, because a process may get a new one with each start.
//!
//! | guess | effect | if it is wrong |
//! | --- | --- | --- |
//! | a new member is the next start of one that crashes | older members get the shards | shares are uneven until it outlives a crash, or for [`FORGET_CRASHES_AFTER`] |
//! | one of these shards kills | they are dealt to different members | some more shards move, without a gap |
//! | this shard kills | it starts a minute late | it loses that minute: the next crash without it, or a minute of work, clears it |
//!
//! An eviction does not prove a death. A process that returns [takes all of this back](super::rejoin_history).

use std::time::Duration;

use super::balance::Balance;
use super::map::{CrashHistory, FailureHistory, GroupMap, MemberEntry, MemberState, Slot};

/// Crashes that are further apart cost a shard a tenth of its time at most, and are forgotten.
pub(super) const FORGET_CRASHES_AFTER: Duration = Duration::from_secs(120);
/// A member's own crash loop strikes a shard three times at most, since its shards then go to veterans.
const STRIKES_OF_A_KILLER: u8 = 4;

/// Whether a member that joined after a crash has crashed too. Members that die together are no loop.
pub(crate) fn is_crash_loop(map: &GroupMap) -> bool {
    map.crashes.is_some_and(|crashes| crashes.generations > 1)
}

/// Whether it has outlived a whole generation.
fn is_veteran(map: &GroupMap, entry: &MemberEntry) -> bool {
    map.crashes.is_some_and(|crashes| entry.joined < crashes.previous)
}

/// Whether a member may be the next start of the one that crashes. Without a veteran the cause is one that all share.
pub(super) fn is_on_probation(map: &GroupMap, entry: &MemberEntry) -> bool {
    let stands_in = |other: &MemberEntry| other.state.receives() && is_veteran(map, other);
    is_crash_loop(map) && !is_veteran(map, entry) && map.members.iter().any(stands_in)
}

/// Removes the entry of a member that is proven gone, if there is one, and frees its shards.
pub(super) fn evict(map: &mut GroupMap, slot: Slot) {
    if let Some(victim) = map.member(slot).filter(|entry| entry.state != MemberState::Leaving).copied() {
        note_crash(map, victim);
    }
    map.remove_member(slot);
}

/// Counts the crash of `victim`, and looks for a shard that causes such crashes.
///
/// A *generation* is the members that joined between two crashes. For example, A and B die together: that is one
/// generation, and no loop. If C then joins and dies too, that is the second.
fn note_crash(map: &mut GroupMap, victim: MemberEntry) {
    let mut crashes = CrashHistory { latest: map.revision, ..map.crashes.unwrap_or_default() };
    let joined_after_last_generation = victim.joined >= crashes.current;
    if joined_after_last_generation {
        crashes.generations = crashes.generations.saturating_add(1);
        crashes.previous = crashes.current;
        crashes.current = map.revision;
    }
    map.crashes = Some(crashes);

    let (mut orphans, mut others): (Vec<&mut FailureHistory>, Vec<&mut FailureHistory>) = Default::default();
    for cell in map.shards.iter_mut().filter(|cell| cell.is_wanted()) {
        if cell.owner == Some(victim.term.slot) { &mut orphans } else { &mut others }.push(&mut cell.history);
    }
    // The death of a member without shards says nothing about any shard.
    if orphans.is_empty() {
        return;
    }
    // A known killer that has run explains this crash, so the shards beside it get no strike.
    let mut is_explained = false;
    for killer in orphans.iter_mut().filter(|history| history.is_poison() && history.is_on_trial) {
        killer.is_on_trial = false;
        is_explained = true;
    }
    if !is_explained {
        is_explained = strike(&mut orphans, &others, crashes.generations > 1);
    }
    if is_explained {
        // If a shard is the cause, the members are not, and none of them is put on probation.
        map.crashes = Some(CrashHistory { generations: 1, ..crashes });
    } else {
        // Members die without the shards that were blamed. One that does kill is blamed again at its next kill.
        for history in others.into_iter().filter(|history| history.is_poison()) {
            history.set_strikes(STRIKES_OF_A_KILLER - 1);
        }
    }
}

/// Gives each shard of a crashed member a strike. Returns whether one of them is now blamed.
///
/// That takes two comparisons. It has at least two strikes more than each shard that died with it, so it is not their
/// host that kills. And some shard has less than half as many, so it is not something that kills all members, such as a
/// bad release.
fn strike(orphans: &mut [&mut FailureHistory], others: &[&mut FailureHistory], is_crash_loop: bool) -> bool {
    for history in orphans.iter_mut() {
        // A blamed shard was still held back, so it has an alibi. Strikes alone do not reach the number that means blame.
        history.set_strikes(if history.is_poison() {
            0
        } else {
            (history.strikes + 1).min(FailureHistory::POISON - 1)
        });
    }
    orphans.sort_by_key(|history| std::cmp::Reverse(history.strikes));
    let fewest = orphans.iter().chain(others).map(|history| history.strikes).min().unwrap_or(0);
    let [suspect, runner_up, ..] = orphans else { return false };
    let stands_out_here = suspect.strikes > runner_up.strikes + 1;
    let stands_out_in_group = fewest * 2 < suspect.strikes;
    let kills = is_crash_loop && suspect.strikes >= STRIKES_OF_A_KILLER && stands_out_here && stands_out_in_group;
    if kills {
        suspect.set_strikes(FailureHistory::POISON);
    }
    kills
}

/// Gives the shards of members that have just crashed to those that are not on probation, as far as they have room.
pub(super) fn assign_orphans(map: &mut GroupMap) {
    let mut closed = map.clone();
    let loads = Balance::of(map).loads;
    for (entry, load) in closed.members.iter_mut().zip(&loads) {
        if is_on_probation(map, entry) {
            entry.max = u32::try_from(*load).ok();
        }
    }
    part_suspects(&mut closed, &loads);
    map.shards.clone_from(&closed.shards);
    if is_crash_loop(map) {
        Balance::of(&closed).assign(map);
    }
}

/// Deals the free shards with the most strikes to as many members as possible, if they have died together before.
///
/// Otherwise the replacement of their owner would inherit them all, and they could never be told apart. So four members
/// single one shard out of 64 with three more crashes. Some shard is singled out whatever the cause of the crashes, so
/// it is parted from the rest once more before it is blamed. The balance of the shares then moves other shards.
fn part_suspects(map: &mut GroupMap, loads: &[usize]) {
    let free = || (0..map.shards.len()).filter(|index| map.shards[*index].needs_owner());
    let most = free().map(|index| map.shards[index].history.strikes).max().unwrap_or(0);
    let suspects: Vec<usize> = free().filter(|index| map.shards[*index].history.strikes == most).collect();
    let has_companions = free().count() > 1;
    if most < 2 || !has_companions {
        return;
    }
    let mut takers: Vec<(&MemberEntry, usize)> =
        map.members.iter().zip(loads.iter().copied()).filter(|(entry, load)| entry.capacity() > *load).collect();
    takers.sort_by_key(|(_, load)| *load);
    // The lightest member inherits the other shards, so a single suspect goes to the next one.
    if suspects.len() == 1 && takers.len() > 1 {
        takers.remove(0);
    }
    // Neighbours stay together, which keeps the text of the map short.
    let parts = suspects.chunks(suspects.len().div_ceil(takers.len().max(1)));
    for (part, (taker, load)) in parts.zip(takers) {
        for index in part.iter().take(taker.capacity() - load) {
            map.shards[*index].owner = Some(taker.term.slot);
        }
    }
}

pub(super) fn forget(map: &mut GroupMap) {
    map.crashes = None;
    map.shards.iter_mut().for_each(|cell| cell.history.set_strikes(0));
}
