//! Detects crash loops, and finds out whether a bad host or a poison shard causes them (G13).
//!
//! The evidence is kept in the map, because no process may live long enough to collect it. Member names are not used,
//! because a process may get a new name with each start. A shard gets a *strike* whenever its owner crashes.
//!
//! | guess | reaction | cost of a wrong guess |
//! | --- | --- | --- |
//! | a new member is a restart of the crashing process | older members get the shards | the group is unbalanced until the new member survives a crash, or for [`FORGET_CRASHES_AFTER`] |
//! | one of several shards is poison | they are spread over different members | some extra handoffs |
//! | a certain shard is poison | it is quarantined: it starts a minute late | the shard loses that minute; a crash without it, or a minute of work, clears it |
//!
//! An evicted member may only have lost its lease. If it rejoins, it [clears the evidence](super::rejoin_history).

use std::time::Duration;

use super::balance::Balance;
use super::map::{CrashHistory, FailureHistory, GroupMap, MemberEntry, MemberState, Slot};

/// The crash history expires after this time without a crash. Rarer crashes cost a shard at most a tenth of its uptime.
pub(super) const FORGET_CRASHES_AFTER: Duration = Duration::from_secs(120);
/// A shard is marked as poison only after this many crashes of its owners. A bad host causes at most three, because its
/// shards then go to members that have survived.
const MIN_POISON_STRIKES: u8 = 4;

/// Whether a member that joined after a crash has crashed too. Members that die together do not count as a loop.
pub(crate) fn is_crash_loop(map: &GroupMap) -> bool {
    map.crashes.is_some_and(|crashes| crashes.generations > 1)
}

/// Whether the member has stayed alive through a whole [generation](CrashHistory) of crashes.
fn is_survivor(map: &GroupMap, entry: &MemberEntry) -> bool {
    map.crashes.is_some_and(|crashes| entry.joined < crashes.previous)
}

/// Whether a member should be kept from taking shards, because it may be a restart of the crashing process. That
/// requires a survivor to take the shards instead: if all members crash, no single host is the cause.
pub(super) fn is_on_probation(map: &GroupMap, entry: &MemberEntry) -> bool {
    let can_take_over = |other: &MemberEntry| other.state.receives() && is_survivor(map, other);
    is_crash_loop(map) && !is_survivor(map, entry) && map.members.iter().any(can_take_over)
}

/// Removes the member in `slot`, if any, and frees its shards. Unless the member was leaving, this counts as a crash.
/// The caller must have proved that the member has stopped.
pub(super) fn evict(map: &mut GroupMap, slot: Slot) {
    if let Some(&entry) = map.member(slot)
        && entry.state != MemberState::Leaving
    {
        record_crash(map, entry);
    }
    map.remove_member(slot);
}

/// Counts the crash of `crashed`, and looks for a shard that causes such crashes.
///
/// A *generation* is the members that joined between two crashes. For example, A and B die together: that is one
/// generation, and no loop. If C then joins and dies too, that is the second.
fn record_crash(map: &mut GroupMap, crashed: MemberEntry) {
    let mut crashes = CrashHistory { latest: map.revision, ..map.crashes.unwrap_or_default() };
    let joined_after_last_generation = crashed.joined >= crashes.current;
    if joined_after_last_generation {
        crashes.generations = crashes.generations.saturating_add(1);
        crashes.previous = crashes.current;
        crashes.current = map.revision;
    }
    map.crashes = Some(crashes);

    let mut orphans = Vec::new();
    let mut others = Vec::new();
    for shard in map.shards.iter_mut().filter(|shard| shard.is_wanted()) {
        if shard.owner == Some(crashed.term.slot) {
            orphans.push(&mut shard.history);
        } else {
            others.push(&mut shard.history);
        }
    }
    // The death of a member without shards says nothing about any shard.
    if orphans.is_empty() {
        return;
    }

    // If a known poison shard was running on the member, it explains the crash. It goes back into quarantine, and the
    // member's other shards are not suspected.
    let mut is_explained = false;
    for poison in orphans.iter_mut().filter(|history| history.is_poison() && history.is_on_trial) {
        poison.is_on_trial = false;
        is_explained = true;
    }
    if !is_explained {
        is_explained = add_strikes(&mut orphans, &others, crashes.generations > 1);
    }

    if is_explained {
        // A shard caused the crash, so reset the count of generations that would put new members on probation.
        map.crashes = Some(CrashHistory { generations: 1, ..crashes });
    } else {
        // The crash happened without the shards that are marked as poison, so unmark them. They stay one strike below
        // the threshold, so that a real poison shard is marked again at its next crash.
        for history in others.into_iter().filter(|history| history.is_poison()) {
            history.set_strikes(MIN_POISON_STRIKES - 1);
        }
    }
}

/// Counts a crash against each shard of the crashed member. Returns whether one of these shards is now marked as
/// poison.
///
/// A poison shard must stand out in two ways. It has at least two more strikes than the member's other shards, which
/// rules out a bad host. And some shard in the group has less than half as many strikes, which rules out a cause that
/// crashes all members, such as a bad release.
fn add_strikes(orphans: &mut [&mut FailureHistory], others: &[&mut FailureHistory], is_crash_loop: bool) -> bool {
    for history in orphans.iter_mut() {
        if history.is_poison() {
            // This shard was still in quarantine, so it can't have caused the crash.
            history.set_strikes(0);
        } else {
            // The count stays below the value that is reserved for poison shards.
            history.set_strikes((history.strikes + 1).min(FailureHistory::POISON - 1));
        }
    }

    orphans.sort_by_key(|history| std::cmp::Reverse(history.strikes));
    let fewest = orphans.iter().chain(others).map(|history| history.strikes).min().unwrap_or(0);
    let [suspect, runner_up, ..] = orphans else { return false };

    let stands_out_on_member = suspect.strikes > runner_up.strikes + 1;
    let stands_out_in_group = fewest * 2 < suspect.strikes;
    let is_poison =
        is_crash_loop && suspect.strikes >= MIN_POISON_STRIKES && stands_out_on_member && stands_out_in_group;
    if is_poison {
        suspect.set_strikes(FailureHistory::POISON);
    }
    is_poison
}

/// Assigns the shards of members that have just crashed to members that have room and are not on probation. Outside of
/// a crash loop only the suspected shards are assigned, and the rest is left to normal balancing.
pub(super) fn assign_orphans(map: &mut GroupMap) {
    // Plan on a copy of the map in which members on probation are capped at their current load.
    let mut capped = map.clone();
    let loads = Balance::of(map).loads;
    for (entry, load) in capped.members.iter_mut().zip(&loads) {
        if is_on_probation(map, entry) {
            entry.max = u32::try_from(*load).ok();
        }
    }

    spread_suspects(&mut capped, &loads);
    map.shards.clone_from(&capped.shards);
    if is_crash_loop(map) {
        Balance::of(&capped).assign(map);
    }
}

/// Spreads the unowned shards with the most strikes over as many members as possible, from their second crash on.
///
/// Otherwise the replacement of the crashed member would inherit them all, and the poison shard could never be told
/// from the others. With four members, three more crashes narrow 64 suspects down to one. This search ends at one shard
/// even if none is poison, so the last suspect is separated from the other shards once more before it is marked.
fn spread_suspects(map: &mut GroupMap, loads: &[usize]) {
    let unowned = map.unowned();
    let strikes = |index: &usize| map.shards[*index].history.strikes;
    let max_strikes = unowned.iter().map(strikes).max().unwrap_or(0);
    if max_strikes < 2 || unowned.len() < 2 {
        return;
    }
    let suspects: Vec<usize> = unowned.into_iter().filter(|index| strikes(index) == max_strikes).collect();

    let mut receivers: Vec<(&MemberEntry, usize)> =
        map.members.iter().zip(loads.iter().copied()).filter(|(entry, load)| entry.capacity() > *load).collect();
    receivers.sort_by_key(|(_, load)| *load);
    // The least loaded member will inherit the other unowned shards, so a single suspect must go to a different member.
    if suspects.len() == 1 && receivers.len() > 1 {
        receivers.remove(0);
    }

    // Consecutive shards go to the same member, which keeps the run-length encoded map small.
    let chunks = suspects.chunks(suspects.len().div_ceil(receivers.len().max(1)));
    for (chunk, (receiver, load)) in chunks.zip(receivers) {
        for index in chunk.iter().take(receiver.capacity() - load) {
            map.shards[*index].owner = Some(receiver.term.slot);
        }
    }
}

/// Clears the group's crash history, and the strikes of all shards.
pub(super) fn forget(map: &mut GroupMap) {
    map.crashes = None;
    for shard in &mut map.shards {
        shard.history.set_strikes(0);
    }
}
