//! The work of a member's shards: when it restarts (G9), and when it is dropped and given up (G10).

use std::collections::{BTreeMap, BTreeSet};

use super::act::{Act, MAX_BACKOFF, Pace, backoff};
use super::map::ShardId;
use super::ownership::Ownership;
use crate::protocol::{EndReason, Moment};

/// A member leaves when each of its shards has failed this often in a row.
const MAX_FAILURES: u32 = 3;

/// Each stage has its own meaning of the timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Until earlier failures are forgotten.
    Working,
    /// Until the work is dropped.
    Cancelled,
    /// Until a handle that survives is given up.
    Dropped,
    /// Until the restart.
    Waiting,
}

#[derive(Debug)]
pub(super) struct Runs {
    pace: Pace,
    stages: BTreeMap<ShardId, (Stage, Option<Moment>)>,
    timers: BTreeSet<(Moment, ShardId)>,
    /// Failures in a row.
    failures: BTreeMap<ShardId, u32>,
    pub(super) acts: Vec<Act>,
}

impl Runs {
    pub(super) fn new(pace: Pace) -> Self {
        Self { pace, stages: BTreeMap::new(), timers: BTreeSet::new(), failures: BTreeMap::new(), acts: Vec::new() }
    }

    fn stage(&self, shard: &ShardId) -> Option<Stage> {
        self.stages.get(shard).map(|(stage, _)| *stage)
    }

    fn enter(&mut self, shard: &ShardId, stage: Stage, until: Option<Moment>) {
        if let Some((_, Some(due))) = self.stages.insert(shard.clone(), (stage, until)) {
            self.timers.remove(&(due, shard.clone()));
        }
        self.timers.extend(until.map(|due| (due, shard.clone())));
    }

    pub(super) fn start(&mut self, shard: ShardId, own: &Ownership, now: Moment) {
        self.enter(&shard, Stage::Working, self.failures.contains_key(&shard).then(|| now.after(MAX_BACKOFF)));
        self.acts.push(Act::Start { shard, token: own.token() });
    }

    /// Stops shards in order to give them away.
    pub(super) fn stop(&mut self, shards: Vec<ShardId>, reason: EndReason, own: &mut Ownership, now: Moment) {
        for shard in shards {
            own.stop(&shard);
            match self.stage(&shard) {
                Some(Stage::Working) => self.cancel(shard, reason, now),
                Some(Stage::Waiting) => self.ended(&shard, own, now),
                Some(Stage::Cancelled | Stage::Dropped) | None => {}
            }
        }
    }

    fn cancel(&mut self, shard: ShardId, reason: EndReason, now: Moment) {
        let until = now.after(self.pace.drain);
        self.enter(&shard, Stage::Cancelled, Some(until));
        self.acts.push(Act::Stop { shard, reason, until });
    }

    /// The future of the work has ended. Returns whether that counts as a failure.
    pub(super) fn returned(&mut self, shard: ShardId, has_failed: bool, now: Moment) -> bool {
        if self.stage(&shard) != Some(Stage::Working) {
            return false;
        }
        if has_failed {
            *self.failures.entry(shard.clone()).or_default() += 1;
        } else {
            self.failures.remove(&shard);
        }
        self.cancel(shard, if has_failed { EndReason::WorkFailed } else { EndReason::WorkEnded }, now);
        has_failed
    }

    /// The work and all its handles are gone.
    pub(super) fn ended(&mut self, shard: &ShardId, own: &mut Ownership, now: Moment) {
        if own.running().contains(shard) {
            let pause = backoff(self.failures.get(shard).copied().unwrap_or(0));
            return self.enter(shard, Stage::Waiting, Some(now.after(pause)));
        }
        if let Some((_, Some(due))) = self.stages.remove(shard) {
            self.timers.remove(&(due, shard.clone()));
        }
        self.failures.remove(shard);
        own.drained(shard);
    }

    pub(super) fn step(&mut self, own: &mut Ownership, now: Moment) {
        while self.wake_at().is_some_and(|due| due <= now)
            && let Some((_, shard)) = self.timers.pop_first()
        {
            match self.stage(&shard) {
                Some(Stage::Working) | None => _ = self.failures.remove(&shard),
                Some(Stage::Cancelled) => {
                    // G10: a handle that survives is invalid by now. Its user gets as long to notice as a lost leader.
                    self.enter(&shard, Stage::Dropped, Some(now.after(self.pace.lease)));
                    self.acts.push(Act::Drop(shard));
                }
                Some(Stage::Dropped) => self.ended(&shard, own, now),
                Some(Stage::Waiting) => self.start(shard, own, now),
            }
        }
    }

    pub(super) fn wake_at(&self) -> Option<Moment> {
        self.timers.first().map(|(due, _)| *due)
    }

    pub(super) fn failing(&self) -> impl ExactSizeIterator<Item = &ShardId> {
        self.failures.keys()
    }

    /// Whether the cause seems to be this process, and not a shard.
    pub(super) fn all_fail(&self) -> bool {
        self.failures.len() == self.stages.len() && self.failures.values().all(|failures| *failures >= MAX_FAILURES)
    }
}
