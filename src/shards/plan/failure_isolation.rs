//! Finds out whether work keeps failing because of a shard, a member or a shared dependency, and reacts (G9).
//!
//! Each owner marks its failing shards in the map, so that the members can compare their failures.
//!
//! | where the work fails | likely cause | reaction |
//! | --- | --- | --- |
//! | on the other members too | a shared dependency | the shards stay |
//! | on this member, but not on the next owners | this member | the member takes no more shards for a while |
//! | on this member and on the next owners | the shards | the shards wait longer before each further move |
//!
//! A member sheds shards by lowering the shard limit in its own entry, which members of every release respect.
//!
//! Only shards that get nothing done move, so a wrong guess stops no work. It leaves the group unbalanced, and the
//! member reported as limited, until the next owners have failed too or [`LIMIT_DURATION`] is over.

use std::time::Duration;

use super::crash_loop;
use super::map::{CrashHistory, FailureHistory, GroupMap, MemberState, ShardId};
use super::ownership::Ownership;
use super::work_supervisor::WorkSupervisor;
use crate::protocol::{Backoff, Moment};

/// How long a shard must be marked as failing before it moves, indexed by its number of earlier moves. The first delay
/// gives the other members time to report their own failures.
const MOVE_DELAY_SECS: [u64; FailureHistory::MAX_MOVES as usize + 1] = [10, 60, 240, 960, 3_600];
/// How long a member keeps a lowered limit. The time grows, because whenever a broken member takes shards again, those
/// shards lose about 20 s of work.
const LIMIT_DURATION: Backoff = Backoff { first: Duration::from_secs(120), longest: Duration::from_secs(1_920) };
/// The minimum time before a limit is lowered further. It lets the next owners report whether the shards fail there
/// too.
const LOWER_AGAIN_AFTER: Duration = Duration::from_secs(15);

/// A temporary shard limit, by which a member sheds its failing shards.
#[derive(Debug)]
struct LoweredLimit {
    max: u32,
    since: Moment,
    /// The shards that were failing on this member when it lowered the limit.
    failed: Vec<ShardId>,
}

#[derive(Debug)]
pub(super) struct FailureIsolation {
    /// The shard limit that the user has set.
    configured_max: Option<u32>,
    limit: Option<LoweredLimit>,
    /// How many lowered limits were lifted in a row. Each doubles the duration of the next limit.
    lifted_count: u32,
    last_lifted_at: Moment,

    /// The crash history in the latest map.
    crashes: Option<CrashHistory>,
    /// When this member last saw `crashes` change.
    crashes_changed_at: Moment,

    /// Whether the next write should clear the crash history, because it has expired.
    forgets_crashes: bool,
    /// Whether the next write should set [`GroupMap::saves`], because work on this member has saved a new checkpoint.
    reports_saves: bool,
    /// The failure histories of this member's shards that the next write should update.
    history_updates: Vec<(ShardId, FailureHistory)>,
}

impl FailureIsolation {
    pub(super) fn new(max: Option<u32>) -> Self {
        Self {
            configured_max: max,
            limit: None,
            lifted_count: 0,
            last_lifted_at: Moment::default(),
            crashes: None,
            crashes_changed_at: Moment::default(),
            forgets_crashes: false,
            reports_saves: false,
            history_updates: Vec::new(),
        }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    fn wanted_max(&self) -> Option<u32> {
        self.limit.as_ref().map(|limit| limit.max).or(self.configured_max)
    }

    /// Called with each map that is read. Decides what this member should write into the map, and whether to lower or
    /// lift its shard limit.
    ///
    /// For example, four of the member's ten shards keep failing, and none fails elsewhere. The member marks the four,
    /// and 10 s later lowers its limit to six. If three of them fail on their next owners too, the member was not the
    /// cause, and lifts the limit.
    pub(super) fn review(&mut self, ownership: &Ownership, supervisor: &mut WorkSupervisor, now: Moment) {
        let Some(member) = ownership.member_index() else { return };
        self.review_crashes(ownership.map(), member, now);
        self.history_updates = history_updates(ownership, member, supervisor, self.crashes_changed_at, now);
        self.reports_saves = supervisor.has_made_progress() && !ownership.map().saves;

        let balance = ownership.balance();
        let failing: usize = balance.failing.iter().sum();
        let owned: usize = balance.loads.iter().sum();
        // If most shards of the whole group fail, they depend on something that is down, and will recover together.
        let is_group_outage = failing > 1 && failing * 2 > owned;
        supervisor.update_probing(is_group_outage, now);

        // A review never lifts the limit and lowers it again, because the lifted limit must first take effect in the
        // map.
        if self.limit.as_ref().is_some_and(|limit| self.should_lift(limit, ownership, member, now)) {
            self.limit = None;
            self.lifted_count = self.lifted_count.saturating_add(1);
            self.last_lifted_at = now;
        } else if balance.failing[member] > 0 {
            self.lower_limit_if_due(ownership, member, supervisor, is_group_outage, now);
        }
    }

    /// Expires the map's crash history once it has been unchanged for a while, by this member's clock (G13).
    fn review_crashes(&mut self, map: &GroupMap, member: usize, now: Moment) {
        if self.crashes != map.crashes {
            self.crashes = map.crashes;
            self.crashes_changed_at = now;
        }

        // The expiry is staggered by slot, so that the members do not all send the same write at once.
        let stagger = Duration::from_millis(100) * u32::from(map.members[member].term.slot);
        let unchanged_for = now.since(self.crashes_changed_at);
        self.forgets_crashes = map.crashes.is_some() && unchanged_for >= crash_loop::FORGET_CRASHES_AFTER + stagger;
    }

    /// Whether this member should lift its lowered limit, and take its full share of shards again.
    fn should_lift(&self, limit: &LoweredLimit, ownership: &Ownership, member: usize, now: Moment) -> bool {
        let map = ownership.map();
        let balance = ownership.balance();

        // Until a shard has moved, its failure mark is this member's own, and says nothing about the next owner.
        let have_all_moved = balance.surplus(member) == 0 && !ownership.is_draining();
        let moved = limit.failed.iter().filter(|shard| !ownership.running().contains(shard));
        let failing_elsewhere = moved.clone().filter(|shard| map.history(shard).fails).count();
        let is_cause_elsewhere = have_all_moved && failing_elsewhere * 2 > moved.count();

        // If no other member has room for a shard, trying it on this member is better than not running it at all.
        let is_needed = balance.unowned > 0 && !balance.can_assign();
        let has_expired = now.since(limit.since) >= LIMIT_DURATION.pause(self.lifted_count, 1.0);
        is_cause_elsewhere || is_needed || has_expired
    }

    /// Lowers this member's limit if a shard has failed for long enough, and a healthier member has room for it.
    fn lower_limit_if_due(
        &mut self,
        ownership: &Ownership,
        member: usize,
        supervisor: &WorkSupervisor,
        is_group_outage: bool,
        now: Moment,
    ) {
        let map = ownership.map();
        let balance = ownership.balance();

        let marked: Vec<&ShardId> = supervisor.unproductive().filter(|shard| map.history(shard).fails).collect();
        let move_delay = |shard| Duration::from_secs(MOVE_DELAY_SECS[usize::from(map.history(shard).moves)]);
        let is_due = marked.iter().any(|shard| supervisor.still_fails_after(shard, move_delay(shard), now));

        let since_lifted = now.since(self.last_lifted_at);
        let is_too_soon = match &self.limit {
            Some(limit) => now.since(limit.since) < LOWER_AGAIN_AFTER,
            None if is_group_outage && self.lifted_count > 0 => {
                since_lifted < LIMIT_DURATION.pause(self.lifted_count - 1, 1.0)
            }
            None => false,
        };
        if !is_due || is_too_soon || balance.surplus(member) > 0 {
            return;
        }

        // While most shards fail, a member that looks healthy may just be idle. Move a single shard first, to test
        // that.
        let wanted_moves = if is_group_outage && self.limit.is_none() { 1 } else { marked.len() };
        let moves = wanted_moves.min(spare_capacity_of_healthier(ownership, member));
        if moves == 0 {
            return;
        }

        if self.limit.is_none() && since_lifted > LIMIT_DURATION.longest * 2 {
            self.lifted_count = 0;
        }
        let max = u32::try_from(balance.loads[member].saturating_sub(moves)).unwrap_or(u32::MAX);
        self.limit = Some(LoweredLimit { max, since: now, failed: marked.into_iter().cloned().collect() });
    }

    pub(super) fn wants_write(&self, ownership: &Ownership) -> bool {
        if ownership.is_closed() {
            return false;
        }
        let Some(member) = ownership.member_index() else { return false };

        let has_updates = self.forgets_crashes || self.reports_saves || !self.history_updates.is_empty();
        has_updates || ownership.map().members[member].max != self.wanted_max()
    }

    /// Applies the results of the latest review to `next`, the map that is about to be written. No shard changes its
    /// owner.
    pub(super) fn amend(&self, ownership: &Ownership, next: &mut GroupMap) {
        if ownership.member_index().is_none() {
            return;
        }

        if let Some(member) = next.member_index(ownership.term().slot) {
            next.members[member].max = self.wanted_max();
        }
        next.saves |= self.reports_saves;

        for (shard, history) in &self.history_updates {
            let Some(index) = next.index(shard) else { continue };
            // An eviction in the same write may have changed the shard's history. The update then waits for the next
            // review.
            let is_unchanged = next.shards[index].history == ownership.map().history(shard);
            if is_unchanged && ownership.running().contains(shard) {
                next.shards[index].history = *history;
            }
        }

        if self.forgets_crashes && next.crashes == self.crashes {
            crash_loop::forget(next);
        }
    }
}

/// Returns a new failure history for each of this member's shards whose history in the map is out of date. `crash_at`
/// is when the member learnt of the latest crash.
fn history_updates(
    ownership: &Ownership,
    member: usize,
    supervisor: &WorkSupervisor,
    crash_at: Moment,
    now: Moment,
) -> Vec<(ShardId, FailureHistory)> {
    let map = ownership.map();
    let owner = Some(ownership.term().slot);
    let with_history = map
        .shards
        .iter()
        .enumerate()
        .filter(|(_, entry)| entry.owner == owner && entry.history != FailureHistory::default())
        .map(|(index, _)| map.id(index));

    let mut updates = Vec::new();
    for shard in with_history.chain(supervisor.unproductive().cloned()) {
        if !ownership.running().contains(&shard) {
            continue;
        }
        let Some(index) = map.index(&shard) else { continue };
        let stored = map.shards[index].history;

        let mut history = FailureHistory { fails: supervisor.keeps_failing(&shard), ..stored };
        if stored.moves > 0 && !history.fails && supervisor.has_recovered(&shard, map, now) {
            history.moves = 0;
        }

        if stored.is_quarantined() {
            // The end of the quarantine is written before the shard starts. Otherwise the other members could not tell
            // whether the shard was running at the next crash.
            history.is_on_trial = supervisor.is_observation_over(&shard, now) || !would_harm_others(ownership, member);
        } else if stored.is_poison() {
            if supervisor.is_observation_over(&shard, now) {
                history.set_strikes(0);
            }
        } else if supervisor.has_outlived(&shard, crash_at) {
            history.set_strikes(0);
        }

        if history != stored {
            updates.push((shard, history));
        }
    }
    updates
}

/// Whether this member has a second shard, or is going to get one. If not, a crash interrupts no other shard, so a
/// poison shard needs no quarantine (G13).
fn would_harm_others(ownership: &Ownership, member: usize) -> bool {
    let members = &ownership.map().members;
    let balance = ownership.balance();

    let receivers = members.iter().filter(|entry| entry.capacity() > 0).count();
    let shards = balance.loads.iter().sum::<usize>() + balance.unowned;
    balance.loads[member] > 1 || (shards > receivers && members[member].capacity() > 1)
}

/// How many more shards the healthier members can take. A member is healthier if its fraction of failing shards is less
/// than half that of `member`.
fn spare_capacity_of_healthier(ownership: &Ownership, member: usize) -> usize {
    let map = ownership.map();
    let loads = &ownership.balance().loads;
    let failing = &ownership.balance().failing;

    let mut spare = 0;
    for (other, entry) in map.members.iter().enumerate() {
        let is_healthier = failing[other] * loads[member] * 2 < failing[member] * loads[other].max(1);
        if other != member && entry.state == MemberState::Active && is_healthier {
            spare += match entry.max {
                Some(max) => (max as usize).saturating_sub(loads[other]),
                None => map.shards.len(),
            };
        }
    }
    spare
}
