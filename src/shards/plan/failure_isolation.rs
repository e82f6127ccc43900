//! G9: who is to blame for work that keeps failing. Each owner marks such shards in the map, and compares.
//!
//! | they fail | the cause is | so |
//! | --- | --- | --- |
//! | on the other members too | something that all share | they stay |
//! | here, and not on their next owners | this member | it takes no more shards for a while |
//! | here, and on their next owners | in these shards | they wait ever longer for their next move |
//!
//! A member gives shards away by lowering the limit in its own entry. All members follow that, whatever their version.
//!
//! Only shards that get nothing done move, so a wrong guess stops no work. It costs uneven shares, and a member that is
//! reported as limited, until the next owners have failed too or [`REST`] is over.

use std::time::Duration;

use super::crash_loop;
use super::map::{CrashHistory, FailureHistory, GroupMap, MemberEntry, MemberState, ShardId};
use super::ownership::Ownership;
use super::work_supervisor::WorkSupervisor;
use crate::protocol::{Backoff, Moment};

/// How long a shard is marked before it moves, by the moves that it has had. Within the first, others report too.
const PATIENCE: [u64; FailureHistory::MAX_MOVES as usize + 1] = [10, 60, 240, 960, 3_600];
/// How long a member keeps its limit. Each return costs the shards that it gets about 20 s.
const REST: Backoff = Backoff { first: Duration::from_secs(120), longest: Duration::from_secs(1_920) };
/// Until then the next owners have marked the shards that fail at once.
const VERDICT: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct LoweredLimit {
    max: u32,
    since: Moment,
    /// The shards that have failed here.
    failed: Vec<ShardId>,
}

#[derive(Debug)]
pub(super) struct FailureIsolation {
    /// The limit in its settings.
    max: Option<u32>,
    limit: Option<LoweredLimit>,
    /// Limits in a row that it has lifted, and when the last one.
    lifted: (u32, Moment),
    /// What the map says about crashes, and since when.
    crashes: (Option<CrashHistory>, Moment),
    forgets_crashes: bool,
    /// Work has saved a checkpoint here, and the map does not say yet that the work of this group does so.
    tells_of_saves: bool,
    /// What the map should say about its shards, where it says something else.
    changes: Vec<(ShardId, FailureHistory)>,
}

impl FailureIsolation {
    pub(super) fn new(max: Option<u32>) -> Self {
        let never = Moment::default();
        Self {
            max,
            limit: None,
            lifted: (0, never),
            crashes: (None, never),
            forgets_crashes: false,
            tells_of_saves: false,
            changes: Vec::new(),
        }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    fn wanted_max(&self) -> Option<u32> {
        self.limit.as_ref().map(|limit| limit.max).or(self.max)
    }

    /// Called with each map that is read. Decides what this member should write into it, and whether it limits its share.
    ///
    /// For example, four of its ten shards keep failing, and none does elsewhere. It marks the four, and 10 s later lowers
    /// its limit to six. If three of them fail on their next owners too, it was not the cause, and lifts the limit.
    pub(super) fn review(&mut self, ownership: &Ownership, supervisor: &mut WorkSupervisor, now: Moment) {
        let Some(member) = ownership.member_index() else { return };
        self.review_crashes(ownership.map(), member, now);
        self.changes = changes(ownership, member, supervisor, self.crashes.1, now);
        self.tells_of_saves = supervisor.has_made_progress() && !ownership.map().saves;

        let balance = ownership.balance();
        let failing: usize = balance.failing.iter().sum();
        let owned: usize = balance.loads.iter().sum();
        // If most shards of the whole group fail, they depend on something that is down, and will recover together.
        let is_shared = failing > 1 && failing * 2 > owned;
        supervisor.expect_recovery(is_shared, now);

        // Never both in one review: a limit that was just lifted must first show its effect in the map.
        if self.limit.as_ref().is_some_and(|limit| self.is_over(limit, ownership, member, now)) {
            self.limit = None;
            self.lifted = (self.lifted.0.saturating_add(1), now);
        } else if balance.failing[member] > 0 {
            self.limit_if_due(ownership, member, supervisor, is_shared, now);
        }
    }

    /// G13: the map forgets crashes when its note about them has not changed for a while, by the clock of this member.
    fn review_crashes(&mut self, map: &GroupMap, member: usize, now: Moment) {
        if self.crashes.0 != map.crashes {
            self.crashes = (map.crashes, now);
        }
        let unchanged_for = now.since(self.crashes.1);
        // Each slot waits a little longer than the one before, so that the first write serves all.
        let memory =
            crash_loop::FORGET_CRASHES_AFTER + Duration::from_millis(100) * u32::from(map.members[member].term.slot);
        self.forgets_crashes = map.crashes.is_some() && unchanged_for >= memory;
    }

    /// Whether this member takes its full share again.
    fn is_over(&self, limit: &LoweredLimit, ownership: &Ownership, member: usize, now: Moment) -> bool {
        let (map, balance) = (ownership.map(), ownership.balance());
        let fails = |shard: &&ShardId| map.history(shard).fails;
        let moved = limit.failed.iter().filter(|shard| !ownership.running().contains(shard));
        // Shards that are still on their way carry the mark that this member has set, which proves nothing.
        let have_arrived = balance.surplus(member) == 0 && !ownership.is_draining();
        let most_fail_elsewhere = moved.clone().filter(fails).count() * 2 > moved.count();
        let is_acquitted = have_arrived && most_fail_elsewhere;
        // A shard that may fail here is better than one that runs nowhere.
        let is_needed = balance.unowned > 0 && !balance.can_assign();
        let has_rested = now.since(limit.since) >= REST.pause(self.lifted.0, 1.0);
        is_acquitted || is_needed || has_rested
    }

    fn limit_if_due(
        &mut self,
        ownership: &Ownership,
        member: usize,
        supervisor: &WorkSupervisor,
        is_shared: bool,
        now: Moment,
    ) {
        let (map, balance) = (ownership.map(), ownership.balance());
        let marked: Vec<&ShardId> = supervisor.unproductive().filter(|shard| map.history(shard).fails).collect();
        let patience = |shard| Duration::from_secs(PATIENCE[usize::from(map.history(shard).moves)]);
        let is_due = marked.iter().any(|shard| supervisor.still_fails_after(shard, patience(shard), now));
        let is_too_soon = match (&self.limit, self.lifted) {
            (Some(limit), _) => now.since(limit.since) < VERDICT,
            (None, (lifted, at)) => is_shared && lifted > 0 && now.since(at) < REST.pause(lifted - 1, 1.0),
        };
        // Where most shards fail, a member without failures may just have no traffic. One shard finds that out.
        let most = if is_shared && self.limit.is_none() { 1 } else { marked.len() };
        let moves = most.min(room_of_healthier(ownership, member));
        if !is_due || is_too_soon || moves == 0 || balance.surplus(member) > 0 {
            return;
        }
        if self.limit.is_none() && now.since(self.lifted.1) > REST.longest * 2 {
            self.lifted.0 = 0;
        }
        let max = u32::try_from(balance.loads[member].saturating_sub(moves)).unwrap_or(u32::MAX);
        self.limit = Some(LoweredLimit { max, since: now, failed: marked.into_iter().cloned().collect() });
    }

    pub(super) fn wants_write(&self, ownership: &Ownership) -> bool {
        let Some(member) = ownership.member_index().filter(|_| !ownership.is_closed()) else { return false };
        let has_findings = self.forgets_crashes || self.tells_of_saves || !self.changes.is_empty();
        has_findings || ownership.map().members[member].max != self.wanted_max()
    }

    /// Adds its findings to the successor of the map that it has reviewed. It changes no owner.
    pub(super) fn amend(&self, ownership: &Ownership, next: &mut GroupMap) {
        let Some(slot) = ownership.member_index().map(|member| ownership.map().members[member].term.slot) else {
            return;
        };
        if let Some(member) = next.member_index(slot) {
            next.members[member].max = self.wanted_max();
        }
        next.saves |= self.tells_of_saves;
        for (shard, history) in self.changes.iter().filter(|(shard, _)| ownership.running().contains(shard)) {
            // An eviction in the same write may have changed its history, and the next review takes that in.
            if let Some(index) = next.index(shard).filter(|_| next.history(shard) == ownership.map().history(shard)) {
                next.shards[index].history = *history;
            }
        }
        if self.forgets_crashes && next.crashes == self.crashes.0 {
            crash_loop::forget(next);
        }
    }
}

/// The histories of its own shards that are out of date. The member saw the latest crash at `crash_at`.
fn changes(
    ownership: &Ownership,
    member: usize,
    supervisor: &WorkSupervisor,
    crash_at: Moment,
    now: Moment,
) -> Vec<(ShardId, FailureHistory)> {
    let (map, owner) = (ownership.map(), Some(ownership.term().slot));
    let noted = map
        .shards
        .iter()
        .enumerate()
        .filter(|(_, cell)| cell.owner == owner && cell.history != FailureHistory::default());
    let shards = noted.map(|(index, _)| map.id(index)).chain(supervisor.unproductive().cloned());
    let change = |shard: ShardId| {
        let stored = map.shards[map.index(&shard).filter(|_| ownership.running().contains(&shard))?].history;
        let mut history = FailureHistory { fails: supervisor.keeps_failing(&shard), ..stored };
        if stored.moves > 0 && !history.fails && supervisor.has_proven_itself(&shard, map, now) {
            history.moves = 0;
        }
        if stored.is_quarantined() {
            // The map says so before the shard starts, or nobody could tell whether it was running at the next crash.
            history.is_on_trial = supervisor.is_long_suspected(&shard, now) || !would_harm_others(ownership, member);
        } else if stored.is_poison() {
            if supervisor.is_long_suspected(&shard, now) {
                history.set_strikes(0);
            }
        } else if supervisor.has_outlived(&shard, crash_at) {
            history.set_strikes(0);
        }
        (history != stored).then_some((shard, history))
    };
    shards.filter_map(change).collect()
}

/// G13: whether this member has a second shard, or is going to get one. Otherwise a hold would protect nothing.
fn would_harm_others(ownership: &Ownership, member: usize) -> bool {
    let (members, balance) = (&ownership.map().members, ownership.balance());
    let receivers = members.iter().filter(|entry| entry.capacity() > 0).count();
    let is_crowded = balance.loads.iter().sum::<usize>() + balance.unowned > receivers;
    balance.loads[member] > 1 || (is_crowded && members[member].capacity() > 1)
}

/// How many more shards the members take on which less than half as large a share fails.
fn room_of_healthier(ownership: &Ownership, member: usize) -> usize {
    let (loads, failing) = (&ownership.balance().loads, &ownership.balance().failing);
    let is_healthier = |other: usize| failing[other] * loads[member] * 2 < failing[member] * loads[other].max(1);
    let capacity = |(other, entry): (usize, &MemberEntry)| {
        let takes = entry.state == MemberState::Active && other != member && is_healthier(other);
        if takes {
            entry.max.map_or(ownership.map().shards.len(), |max| (max as usize).saturating_sub(loads[other]))
        } else {
            0
        }
    };
    ownership.map().members.iter().enumerate().map(capacity).sum()
}
