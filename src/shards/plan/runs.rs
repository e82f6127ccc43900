//! The work of a member's shards: when it restarts (G9), and when it is dropped and given up (G10).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::act::{Act, Pace};
use super::map::ShardId;
use super::ownership::Ownership;
use crate::protocol::{Backoff, EndReason, Moment};

const RESTART: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(60) };
/// A shard whose runs are shorter gets nothing done.
const GOOD_RUN: Duration = Duration::from_secs(10);
/// After a run of this length a failure is no reason to move. Work may wait half a minute for a host that it can't reach.
const LONG_RUN: Duration = Duration::from_secs(45);
/// After a run of this length all is forgotten. G13: a shard that kills its process waits as long before it starts.
const PROOF: Duration = Duration::from_secs(60);
/// Failures that are over sooner are not worth a write of the map.
const LASTING: Duration = Duration::from_secs(5);
/// Failures in a row that are no accident. As many shards that fail together may have one cause.
const SEVERAL: u32 = 3;
/// While shards seem to have one cause, one of them tries this often whether it is over.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// The least time between two restarts of all failing shards, since a probe may only seem to work.
const WAKE_EVERY: Duration = Duration::from_secs(10);

/// Each stage has its own meaning of the timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Since then. Until it seems to have recovered, and then until earlier failures are forgotten.
    Working(Moment),
    /// Until the work is dropped.
    Cancelled,
    /// Until a handle that survives is given up.
    Dropped,
    /// Until the restart.
    Waiting,
}

/// The failures of one shard.
#[derive(Debug, Clone, Copy)]
struct Series {
    /// Those since the last [long run](LONG_RUN), and the time of the first.
    failures: u32,
    since: Moment,
    /// Those since the last [good run](GOOD_RUN).
    quick: u32,
    /// The failure with which the series became [lasting](LASTING).
    lasts_since: Option<Moment>,
    latest: Moment,
    /// The length of the latest run.
    lasted: Duration,
    /// The time from the latest failure to the restart.
    pause: Duration,
}

impl Series {
    fn after(earlier: Option<Self>, lasted: Duration, now: Moment) -> Self {
        let first =
            Self { failures: 0, since: now, quick: 0, lasts_since: None, latest: now, lasted, pause: Duration::ZERO };
        let earlier = earlier.filter(|_| lasted < LONG_RUN).unwrap_or(first);
        let Self { failures, since, quick, lasts_since, .. } = earlier;
        let pause = RESTART.after_work(earlier.pause, lasted);
        let lasts_since = lasts_since.or((now.since(since) >= LASTING).then_some(now));
        let quick = if lasted < GOOD_RUN { quick.saturating_add(1) } else { 1 };
        Self { failures: failures.saturating_add(1), since, quick, lasts_since, latest: now, lasted, pause }
    }

    /// The time after which the next run has clearly come further than the last ones.
    fn recovery(self) -> Duration {
        if self.quick >= SEVERAL { (self.lasted * 2).max(RESTART.first) } else { PROOF }
    }
}

#[derive(Debug)]
pub(super) struct Runs {
    pace: Pace,
    stages: BTreeMap<ShardId, (Stage, Option<Moment>)>,
    timers: BTreeSet<(Moment, ShardId)>,
    failures: BTreeMap<ShardId, Series>,
    /// Those whose start it has delayed, until the map no longer says that they kill.
    held: BTreeSet<ShardId>,
    /// When the next failing shard starts before its time, and when all do. `NEVER` while that does not apply.
    probe_at: Moment,
    wake_all_at: Moment,
    wake_all_from: Moment,
    pub(super) acts: Vec<Act>,
}

impl Runs {
    pub(super) fn new(pace: Pace) -> Self {
        Self {
            pace,
            stages: BTreeMap::new(),
            timers: BTreeSet::new(),
            failures: BTreeMap::new(),
            held: BTreeSet::new(),
            probe_at: Moment::NEVER,
            wake_all_at: Moment::NEVER,
            wake_all_from: Moment::default(),
            acts: Vec::new(),
        }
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

    /// Follows a new map, from which this member has got these shards.
    pub(super) fn begin(&mut self, shards: Vec<ShardId>, own: &Ownership, now: Moment) {
        let map = own.map();
        let kills = |shard: &ShardId| map.index(shard).is_some_and(|index| map.cells[index].history.kills());
        for shard in self.held.extract_if(.., |shard| !kills(shard)).collect::<Vec<_>>() {
            if self.stage(&shard) == Some(Stage::Waiting) {
                self.start(shard, own, now);
            }
        }
        for shard in shards {
            // G13: the other shards get time to work between two of its kills.
            if map.cells.len() > 1 && kills(&shard) {
                self.enter(&shard, Stage::Waiting, Some(now.after(PROOF)));
                self.held.insert(shard);
            } else {
                self.start(shard, own, now);
            }
        }
    }

    fn start(&mut self, shard: ShardId, own: &Ownership, now: Moment) {
        self.enter(&shard, Stage::Working(now), self.failures.get(&shard).map(|series| now.after(series.recovery())));
        self.acts.push(Act::Start { shard, token: own.token() });
    }

    /// Stops shards in order to give them away.
    pub(super) fn stop(&mut self, shards: Vec<ShardId>, reason: EndReason, own: &mut Ownership, now: Moment) {
        for shard in shards {
            own.stop(&shard);
            match self.stage(&shard) {
                Some(Stage::Working(_)) => self.cancel(shard, reason, now),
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
        let Some(Stage::Working(since)) = self.stage(&shard) else { return false };
        let earlier = self.failures.remove(&shard);
        if has_failed {
            self.failures.insert(shard.clone(), Series::after(earlier, now.since(since), now));
        } else if earlier.is_some_and(|series| series.quick >= SEVERAL) {
            self.wake_all(now);
        }
        self.cancel(shard, if has_failed { EndReason::WorkFailed } else { EndReason::WorkEnded }, now);
        has_failed
    }

    /// The work and all its handles are gone.
    pub(super) fn ended(&mut self, shard: &ShardId, own: &mut Ownership, now: Moment) {
        if own.running().contains(shard) {
            let pause = self.failures.get(shard).map_or(RESTART.first, |series| series.pause);
            return self.enter(shard, Stage::Waiting, Some(now.after(pause)));
        }
        if let Some((_, Some(due))) = self.stages.remove(shard) {
            self.timers.remove(&(due, shard.clone()));
        }
        self.failures.remove(shard);
        own.drained(shard);
    }

    /// Begins or ends the probes. `is_shared` says that most shards of the group fail.
    pub(super) fn expect_recovery(&mut self, is_shared: bool, now: Moment) {
        let stalled = self.stalled();
        let is_all = stalled > 1 && stalled == self.stages.len();
        if stalled < SEVERAL as usize && !is_all && !(is_shared && stalled > 0) {
            self.probe_at = Moment::NEVER;
        } else if self.probe_at == Moment::NEVER {
            self.probe_at = now.after(RESTART.first);
        }
    }

    /// What one shard has waited for, the others may wait for too.
    fn wake_all(&mut self, now: Moment) {
        self.wake_all_at = self.wake_all_from.max(now);
    }

    /// Starts this many failing shards before their time, the earliest first.
    fn start_early(&mut self, most: usize, own: &Ownership, now: Moment) {
        let waits = |shard: &&ShardId| self.stage(shard) == Some(Stage::Waiting) && self.failures.contains_key(shard);
        let early: Vec<ShardId> =
            self.timers.iter().map(|(_, shard)| shard).filter(waits).take(most).cloned().collect();
        early.into_iter().for_each(|shard| self.start(shard, own, now));
    }

    pub(super) fn step(&mut self, own: &mut Ownership, now: Moment) {
        while self.timers.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, shard)) = self.timers.pop_first()
        {
            match self.stage(&shard) {
                Some(Stage::Working(since)) if now.since(since) < PROOF => {
                    if let Some(series) = self.failures.get_mut(&shard) {
                        series.quick = 0;
                        series.pause = Duration::ZERO;
                    }
                    self.enter(&shard, Stage::Working(since), Some(since.after(PROOF)));
                    self.wake_all(now);
                }
                Some(Stage::Working(_)) | None => _ = self.failures.remove(&shard),
                Some(Stage::Cancelled) => {
                    // G10: a handle that survives is invalid by now. Its user gets as long to notice as a lost leader.
                    self.enter(&shard, Stage::Dropped, Some(now.after(self.pace.lease)));
                    self.acts.push(Act::Drop(shard));
                }
                Some(Stage::Dropped) => self.ended(&shard, own, now),
                Some(Stage::Waiting) => self.start(shard, own, now),
            }
        }
        if now >= self.wake_all_at {
            (self.wake_all_at, self.wake_all_from) = (Moment::NEVER, now.after(WAKE_EVERY));
            self.start_early(usize::MAX, own, now);
        } else if now >= self.probe_at {
            self.start_early(1, own, now);
        }
        if now >= self.probe_at {
            self.probe_at = now.after(PROBE_EVERY);
        }
    }

    pub(super) fn wake_at(&self) -> Moment {
        self.timers.first().map_or(Moment::NEVER, |(due, _)| *due).min(self.probe_at).min(self.wake_all_at)
    }

    pub(super) fn failing(&self) -> impl Iterator<Item = &ShardId> {
        self.failures.keys()
    }

    /// How many shards get nothing done, since they fail soon after each start.
    pub(super) fn stalled(&self) -> usize {
        self.failures.values().filter(|series| series.quick >= SEVERAL).count()
    }

    pub(super) fn keeps_failing(&self, shard: &ShardId) -> bool {
        self.failures.get(shard).is_some_and(|series| series.lasts_since.is_some())
    }

    /// Whether it has [kept failing](Self::keeps_failing) for `time`, and no run gives hope.
    pub(super) fn still_fails_after(&self, shard: &ShardId, time: Duration, now: Moment) -> bool {
        self.failures.get(shard).is_some_and(|series| {
            let is_down = self.stage(shard) == Some(Stage::Waiting) || now.since(series.latest) < self.pace.poll * 2;
            is_down && series.failures >= SEVERAL && series.lasts_since.is_some_and(|since| now.since(since) >= time)
        })
    }

    pub(super) fn has_proven_itself(&self, shard: &ShardId, now: Moment) -> bool {
        matches!(self.stage(shard), Some(Stage::Working(since)) if now.since(since) >= PROOF)
    }
}
