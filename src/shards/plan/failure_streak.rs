//! G9: the runs of one shard that have come to nothing, and the pause before the next.
//!
//! A saved checkpoint is evidence of progress. Only where there is no such evidence does the length of a run stand in for
//! it. If that guess is wrong, a failing shard stays where it is, or a shard that is down anyway moves.

use std::time::Duration;

use crate::protocol::{Backoff, Moment};

pub(super) const RESTART_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(60) };
/// A run of this length counts as good work. G13: a shard that kills its process waits as long before it starts.
pub(super) const HEALTHY_RUN: Duration = Duration::from_secs(60);
/// Failures in a row that are no accident. As many shards that fail together may have one cause.
pub(super) const STREAK_THRESHOLD: u32 = 3;
/// A shard whose runs are shorter, and save nothing new, is reported as stalled.
const GOOD_RUN: Duration = Duration::from_secs(10);
/// Failures that are over sooner are not worth a write of the map.
const LASTING: Duration = Duration::from_secs(5);

/// What its checkpoint says about a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// It has not saved, although the work of its group does.
    None,
    /// The work of its group saves nothing. Or it has saved the value that was there, as work does that has no traffic, and
    /// work that fails and saves as its last step.
    Unknown,
    /// It has saved a new value.
    Made,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FailureStreak {
    /// The runs since the last progress, and the end of the first.
    runs: u32,
    since: Moment,
    /// The failures since the last [good run](GOOD_RUN).
    quick: u32,
    /// The end of the run with which the series became [lasting](LASTING).
    lasts_since: Option<Moment>,
    /// The end of the latest run, and its length.
    pub(super) latest: Moment,
    lasted: Duration,
    /// The length of a run that ends the series.
    proof: Duration,
    /// The time from the latest run to the next.
    pub(super) pause: Duration,
    /// Whether its status says that the shard fails.
    pub(super) is_reported: bool,
}

impl FailureStreak {
    pub(super) fn after_failure(earlier: Option<Self>, lasted: Duration, progress: Progress, now: Moment) -> Self {
        let earlier = earlier.filter(|_| progress != Progress::Made).unwrap_or_default();
        // An attempt may wait for any time until it times out. So without a save only a clearly longer run gives hope.
        let proof = if progress == Progress::None { HEALTHY_RUN.max(lasted * 2) } else { HEALTHY_RUN };
        let quick = if lasted < GOOD_RUN { earlier.quick.saturating_add(1) } else { 1 };
        let pause = RESTART_BACKOFF.after_work(earlier.pause, lasted);
        Self { quick, proof, pause, is_reported: true, ..earlier.extended(lasted, now) }
    }

    /// After a run that has returned `Ok` without a save. The shard may move for that, but is neither slowed nor reported.
    pub(super) fn after_empty_run(earlier: Option<Self>, lasted: Duration, now: Moment) -> Self {
        let extended = earlier.unwrap_or_default().extended(lasted, now);
        Self {
            quick: 0,
            proof: HEALTHY_RUN.max(lasted * 2),
            pause: RESTART_BACKOFF.first,
            is_reported: false,
            ..extended
        }
    }

    fn extended(self, lasted: Duration, now: Moment) -> Self {
        let since = if self.runs == 0 { now } else { self.since };
        let lasts_since = self.lasts_since.or((now.since(since) >= LASTING).then_some(now));
        Self { runs: self.runs.saturating_add(1), since, lasts_since, latest: now, lasted, ..self }
    }

    /// The work has made progress. All that stays is the report of its latest failure.
    pub(super) fn interrupt(&mut self) {
        *self = Self { proof: HEALTHY_RUN, is_reported: self.is_reported, ..Self::default() };
    }

    /// The length at which a run that has reached `ran` changes the series next.
    pub(super) fn next_review(self, ran: Duration) -> Duration {
        if self.is_stalled() {
            // It has then clearly come further than the last ones.
            (self.lasted * 2).max(RESTART_BACKOFF.first)
        } else if ran < HEALTHY_RUN {
            HEALTHY_RUN
        } else {
            self.proof
        }
    }

    /// What is left of the series at a [review](Self::next_review).
    pub(super) fn after_running(self, ran: Duration) -> Option<Self> {
        let is_reported = self.is_reported && ran < HEALTHY_RUN;
        (ran < self.proof).then_some(Self { quick: 0, pause: Duration::ZERO, is_reported, ..self })
    }

    pub(super) fn is_stalled(self) -> bool {
        self.quick >= STREAK_THRESHOLD
    }

    pub(super) fn lasts(self) -> bool {
        self.lasts_since.is_some()
    }

    pub(super) fn has_lasted(self, time: Duration, now: Moment) -> bool {
        self.runs >= STREAK_THRESHOLD && self.lasts_since.is_some_and(|since| now.since(since) >= time)
    }
}
