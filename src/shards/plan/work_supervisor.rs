//! The work of a member's shards: when it restarts (G9), and when it is dropped and given up (G10).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::action::{Action, MemberTiming};
use super::failure_streak::{FailureStreak, HEALTHY_RUN, Progress, RESTART_BACKOFF, STREAK_THRESHOLD};
use super::map::{GroupMap, ShardId};
use super::ownership::Ownership;
use crate::protocol::{EndReason, Moment};

/// While shards seem to have one cause, one of them tries this often whether it is over.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// The least time between two restarts of all failing shards, since a probe may only seem to work.
const WAKE_EVERY: Duration = Duration::from_secs(10);

/// Each stage has its own meaning of the timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WorkState {
    /// Since then. Until it seems to have recovered, and then until earlier failures are forgotten.
    Working(Moment),
    /// Until the work is dropped.
    Cancelled,
    /// Until a handle that survives is given up.
    Dropped,
    /// Until the restart. A shard that is held back has no timer.
    Waiting,
}

#[derive(Debug)]
pub(super) struct WorkSupervisor {
    timing: MemberTiming,
    stages: BTreeMap<ShardId, (WorkState, Option<Moment>)>,
    timers: BTreeSet<(Moment, ShardId)>,
    failures: BTreeMap<ShardId, FailureStreak>,
    /// The present runs that have saved their checkpoints.
    saving: BTreeMap<ShardId, Progress>,
    /// When the last such run ended, and when the member joined.
    saved_at: Moment,
    began_at: Moment,
    has_made_progress: bool,
    /// The shards that have moved for their failures, and have made progress here. Their runs may be too short for a review.
    cured: BTreeSet<ShardId>,
    /// G13: the shards with strikes, and since when each is held back, or else runs.
    suspects: BTreeMap<ShardId, Moment>,
    /// Those that the map holds back.
    held: BTreeSet<ShardId>,
    /// Whether most shards of the group fail, and when that last ended.
    is_shared: bool,
    others_recovered_at: Moment,
    /// When the next failing shard starts before its time, and when all do. `NEVER` while that does not apply.
    probe_at: Moment,
    wake_all_at: Moment,
    wake_all_from: Moment,
    pub(super) actions: Vec<Action>,
}

impl WorkSupervisor {
    pub(super) fn new(timing: MemberTiming) -> Self {
        Self {
            timing,
            stages: BTreeMap::new(),
            timers: BTreeSet::new(),
            failures: BTreeMap::new(),
            saving: BTreeMap::new(),
            saved_at: Moment::default(),
            began_at: Moment::NEVER,
            has_made_progress: false,
            cured: BTreeSet::new(),
            suspects: BTreeMap::new(),
            held: BTreeSet::new(),
            is_shared: false,
            others_recovered_at: Moment::default(),
            probe_at: Moment::NEVER,
            wake_all_at: Moment::NEVER,
            wake_all_from: Moment::default(),
            actions: Vec::new(),
        }
    }

    fn stage(&self, shard: &ShardId) -> Option<WorkState> {
        self.stages.get(shard).map(|(stage, _)| *stage)
    }

    fn enter(&mut self, shard: &ShardId, stage: WorkState, until: Option<Moment>) {
        if let Some((_, Some(due))) = self.stages.insert(shard.clone(), (stage, until)) {
            self.timers.remove(&(due, shard.clone()));
        }
        self.timers.extend(until.map(|due| (due, shard.clone())));
    }

    /// Follows a new map, from which this member has got these shards.
    pub(super) fn begin(&mut self, shards: Vec<ShardId>, ownership: &Ownership, now: Moment) {
        let history = |shard: &ShardId| ownership.map().history(shard);
        self.began_at = self.began_at.min(now);
        self.cured.retain(|shard| history(shard).moves > 0);
        self.suspects.retain(|shard, _| history(shard).strikes > 0);
        let released: Vec<ShardId> = self.held.extract_if(.., |shard| !history(shard).is_quarantined()).collect();
        for shard in released.into_iter().chain(shards) {
            if history(&shard).strikes > 0 {
                self.suspects.insert(shard.clone(), now);
            }
            // G13: the other shards get time to work between two of its kills.
            if history(&shard).is_quarantined() {
                self.enter(&shard, WorkState::Waiting, None);
                self.held.insert(shard);
            } else {
                self.start(shard, ownership, now);
            }
        }
    }

    fn start(&mut self, shard: ShardId, ownership: &Ownership, now: Moment) {
        let review_at = self.failures.get(&shard).map(|streak| now.after(streak.next_review(Duration::ZERO)));
        self.enter(&shard, WorkState::Working(now), review_at);
        self.actions.push(Action::Start { shard, token: ownership.token() });
    }

    /// Stops shards in order to give them away.
    pub(super) fn stop(&mut self, shards: Vec<ShardId>, reason: EndReason, ownership: &mut Ownership, now: Moment) {
        for shard in shards {
            ownership.stop(&shard);
            match self.stage(&shard) {
                Some(WorkState::Working(_)) => self.cancel(shard, reason, now),
                Some(WorkState::Waiting) => self.ended(&shard, ownership, now),
                Some(WorkState::Cancelled | WorkState::Dropped) | None => {}
            }
        }
    }

    fn cancel(&mut self, shard: ShardId, reason: EndReason, now: Moment) {
        let until = now.after(self.timing.drain);
        self.enter(&shard, WorkState::Cancelled, Some(until));
        self.actions.push(Action::Stop { shard, reason, until });
    }

    /// The work of a shard has saved its checkpoint.
    pub(super) fn saved(&mut self, shard: &ShardId, progress: Progress, map: &GroupMap, now: Moment) {
        if !matches!(self.stage(shard), Some(WorkState::Working(_))) {
            return;
        }
        let best = self.saving.entry(shard.clone()).or_insert(progress);
        *best = progress.max(*best);
        if progress == Progress::Made {
            self.has_made_progress = true;
            if map.history(shard).moves > 0 {
                self.cured.insert(shard.clone());
            }
            let was_stalled = self.failures.get(shard).is_some_and(|streak| streak.is_stalled());
            self.failures.entry(shard.clone()).and_modify(FailureStreak::interrupt);
            if was_stalled {
                self.wake_all(now);
            }
        }
    }

    /// The future of the work has ended. Returns whether that counts as a failure.
    pub(super) fn returned(&mut self, shard: ShardId, has_failed: bool, map: &GroupMap, now: Moment) -> bool {
        let Some(WorkState::Working(since)) = self.stage(&shard) else { return false };
        let progress = self.progress(&shard, map);
        self.end_saving(&shard, now);
        let (earlier, lasted) = (self.failures.remove(&shard), now.since(since));
        if has_failed {
            self.failures.insert(shard.clone(), FailureStreak::after_failure(earlier, lasted, progress, now));
        } else {
            if earlier.is_some_and(FailureStreak::is_stalled) {
                self.wake_all(now);
            }
            // Such work may just have no traffic. A shard that has moved for this shows at once whether that has helped.
            if progress == Progress::None && (self.is_barren(now) || map.history(&shard).moves > 0) {
                self.failures.insert(shard.clone(), FailureStreak::after_empty_run(earlier, lasted, now));
            }
        }
        self.cancel(shard, if has_failed { EndReason::WorkFailed } else { EndReason::WorkEnded }, now);
        has_failed
    }

    /// That of the present run.
    fn progress(&self, shard: &ShardId, map: &GroupMap) -> Progress {
        self.saving.get(shard).copied().unwrap_or(if map.saves { Progress::None } else { Progress::Unknown })
    }

    fn end_saving(&mut self, shard: &ShardId, now: Moment) {
        if self.saving.remove(shard).is_some() {
            self.saved_at = now;
        }
    }

    /// Whether no run here has saved anything for a long time.
    fn is_barren(&self, now: Moment) -> bool {
        self.saving.is_empty() && now.since(self.saved_at.max(self.began_at)) >= HEALTHY_RUN
    }

    /// The work and all its handles are gone.
    pub(super) fn ended(&mut self, shard: &ShardId, ownership: &mut Ownership, now: Moment) {
        if ownership.running().contains(shard) {
            let pause = self.failures.get(shard).map_or(RESTART_BACKOFF.first, |streak| streak.pause);
            return self.enter(shard, WorkState::Waiting, Some(now.after(pause)));
        }
        if let Some((_, Some(due))) = self.stages.remove(shard) {
            self.timers.remove(&(due, shard.clone()));
        }
        self.end_saving(shard, now);
        self.failures.remove(shard);
        self.cured.remove(shard);
        self.suspects.remove(shard);
        self.held.remove(shard);
        ownership.drained(shard);
    }

    /// Begins or ends the probes. `is_shared` says that most shards of the group fail.
    pub(super) fn expect_recovery(&mut self, is_shared: bool, now: Moment) {
        // The others work again, so these shards get another try before this member takes the blame for them.
        if std::mem::replace(&mut self.is_shared, is_shared) && !is_shared {
            self.others_recovered_at = now;
            self.wake_all(now);
        }
        let stalled = self.stalled();
        let is_all = stalled > 1 && stalled == self.stages.len();
        if stalled < STREAK_THRESHOLD as usize && !is_all && !(is_shared && stalled > 0) {
            self.probe_at = Moment::NEVER;
        } else if self.probe_at == Moment::NEVER {
            self.probe_at = now.after(RESTART_BACKOFF.first);
        }
    }

    /// What one shard has waited for, the others may wait for too.
    fn wake_all(&mut self, now: Moment) {
        self.wake_all_at = self.wake_all_from.max(now);
    }

    /// Starts this many failing shards before their time, the earliest first.
    fn start_early(&mut self, most: usize, ownership: &Ownership, now: Moment) {
        let waits =
            |shard: &&ShardId| self.stage(shard) == Some(WorkState::Waiting) && self.failures.contains_key(shard);
        let early: Vec<ShardId> =
            self.timers.iter().map(|(_, shard)| shard).filter(waits).take(most).cloned().collect();
        early.into_iter().for_each(|shard| self.start(shard, ownership, now));
    }

    /// A run that began at `since`, after failures, still goes on.
    fn review(&mut self, shard: &ShardId, since: Moment, now: Moment) {
        let (Some(earlier), ran) = (self.failures.remove(shard), now.since(since)) else { return };
        if earlier.is_stalled() {
            self.wake_all(now);
        }
        if let Some(streak) = earlier.after_running(ran) {
            self.enter(shard, WorkState::Working(since), Some(since.after(streak.next_review(ran))));
            self.failures.insert(shard.clone(), streak);
        }
    }

    pub(super) fn step(&mut self, ownership: &mut Ownership, now: Moment) {
        while self.timers.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, shard)) = self.timers.pop_first()
        {
            match self.stage(&shard) {
                Some(WorkState::Working(since)) => self.review(&shard, since, now),
                None => {}
                Some(WorkState::Cancelled) => {
                    // G10: a handle that survives is invalid by now. Its user gets as long to notice as a lost leader.
                    self.enter(&shard, WorkState::Dropped, Some(now.after(self.timing.lease)));
                    self.actions.push(Action::Drop(shard));
                }
                Some(WorkState::Dropped) => self.ended(&shard, ownership, now),
                Some(WorkState::Waiting) => self.start(shard, ownership, now),
            }
        }
        if now >= self.wake_all_at {
            (self.wake_all_at, self.wake_all_from) = (Moment::NEVER, now.after(WAKE_EVERY));
            self.start_early(usize::MAX, ownership, now);
        } else if now >= self.probe_at {
            self.start_early(1, ownership, now);
        }
        if now >= self.probe_at {
            self.probe_at = now.after(PROBE_EVERY);
        }
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.timers.first().map_or(Moment::NEVER, |(due, _)| *due).min(self.probe_at).min(self.wake_all_at)
    }

    /// The shards whose work has failed lately.
    pub(super) fn failing(&self) -> impl Iterator<Item = &ShardId> {
        self.failures.iter().filter(|(_, streak)| streak.is_reported).map(|(shard, _)| shard)
    }

    /// Those, and the shards whose runs end without a result.
    pub(super) fn unproductive(&self) -> impl Iterator<Item = &ShardId> {
        self.failures.keys()
    }

    /// How many shards get nothing done, since they fail soon after each start.
    pub(super) fn stalled(&self) -> usize {
        self.failures.values().filter(|streak| streak.is_stalled()).count()
    }

    pub(super) fn keeps_failing(&self, shard: &ShardId) -> bool {
        self.failures.get(shard).is_some_and(|streak| streak.lasts())
    }

    /// Whether it has [kept failing](Self::keeps_failing) for `time`, and no run gives hope.
    pub(super) fn still_fails_after(&self, shard: &ShardId, time: Duration, now: Moment) -> bool {
        self.failures.get(shard).is_some_and(|streak| {
            let is_down =
                self.stage(shard) == Some(WorkState::Waiting) || now.since(streak.latest) < self.timing.poll * 2;
            is_down && streak.latest > self.others_recovered_at && streak.has_lasted(time, now)
        })
    }

    pub(super) fn has_made_progress(&self) -> bool {
        self.has_made_progress
    }

    /// Whether a shard that has moved for its failures works here.
    pub(super) fn has_proven_itself(&self, shard: &ShardId, map: &GroupMap, now: Moment) -> bool {
        let is_long = matches!(self.stage(shard), Some(WorkState::Working(since)) if now.since(since) >= HEALTHY_RUN);
        self.cured.contains(shard) || (is_long && self.progress(shard, map) == Progress::Unknown)
    }

    /// G13: whether a shard with strikes has been held back for long enough, or else has run for long enough.
    pub(super) fn is_long_suspected(&self, shard: &ShardId, now: Moment) -> bool {
        self.suspects.get(shard).is_some_and(|since| now.since(*since) >= HEALTHY_RUN)
    }

    /// G13: whether a shard with strikes already ran here when the member died that was evicted at `evicted_at`.
    pub(super) fn has_outlived(&self, shard: &ShardId, evicted_at: Moment) -> bool {
        self.suspects.get(shard).is_some_and(|since| evicted_at.since(*since) >= self.timing.lease)
    }
}
