//! What a job wants when runs fail, are interrupted, come late, or take too long.

use std::time::Duration;

/// What happens to a run that was interrupted: its process crashed, or lost the leadership.
///
/// There is no default, because the right choice depends on the effect of the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Delivery {
    /// It is not repeated, and reported as interrupted. For effects that must not happen twice, such as an e-mail.
    AtMostOnce,
    /// It is repeated with the same id. For effects that can be repeated, or that use the id to recognise a repetition.
    AtLeastOnce,
}

/// Which occurrences run late if they could not start on time, because there was no leader, the job was busy, or the
/// process was stopped.
///
/// All others are skipped and reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CatchUp {
    /// None. An occurrence runs only if it can start within 5 s of its time.
    Skip,
    /// The latest occurrence, if it was due at most `within` ago.
    Latest {
        /// `Duration::MAX` for any time.
        within: Duration,
    },
    /// The latest occurrences, in order, if they were due at most `within` ago. Occurrences that become due meanwhile
    /// wait for their turn, unless a run takes so long that it would have overlapped with them even if it had started
    /// on time.
    All {
        /// `Duration::MAX` for any time.
        within: Duration,
        /// How many run at most, up to 10,000. All earlier ones are skipped.
        at_most: usize,
    },
}

impl Default for CatchUp {
    /// The latest one, whenever it was due: until the next one is due, it is never too late.
    fn default() -> Self {
        Self::Latest { within: Duration::MAX }
    }
}

/// What happens when an occurrence is due while an earlier run of the same job is still in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Overlap {
    /// The occurrence is skipped.
    #[default]
    Skip,
    /// The occurrence waits for the earlier run to end. Then [`CatchUp`] decides which of the waiting occurrences run.
    Queue,
    /// The earlier run is cancelled, and the occurrence starts when that run has ended.
    Cancel,
    /// Up to `at_most` runs proceed concurrently. Further occurrences are skipped.
    Allow {
        /// At least one.
        at_most: usize,
    },
}

/// How failed runs are tried again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Retries {
    pub(crate) at_most: u32,
    /// The pause before the first one. It doubles each time, up to an hour.
    pub(crate) pause: Duration,
}

/// An occurrence that starts so soon after its time is never late.
pub(super) const PUNCTUAL: Duration = Duration::from_secs(5);

/// The longest pause between two tries.
const MAX_PAUSE: Duration = Duration::from_secs(3_600);

impl Retries {
    /// The pause after a failed attempt, which counts from 1. `None` if it was the last one.
    pub(crate) fn pause_after(self, attempt: u32) -> Option<Duration> {
        (attempt <= self.at_most).then(|| self.doubled(attempt.saturating_sub(1)))
    }

    /// The pause after an attempt whose leader has crashed. Perhaps the run itself has crashed it, and would crash each
    /// next leader.
    pub(super) fn pause_after_interruption(self, attempt: u32) -> Duration {
        if attempt <= 1 { Duration::ZERO } else { self.doubled(attempt - 2) }
    }

    fn doubled(self, times: u32) -> Duration {
        let factor = 1_u32.checked_shl(times).unwrap_or(u32::MAX);
        self.pause.saturating_mul(factor).min(MAX_PAUSE)
    }
}

/// All choices of one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Policy {
    pub(crate) delivery: Delivery,
    pub(crate) catch_up: CatchUp,
    pub(crate) overlap: Overlap,
    pub(crate) retries: Retries,
}

impl Policy {
    /// How late an occurrence may start.
    pub(crate) fn max_lateness(self) -> Duration {
        match self.catch_up {
            CatchUp::Skip => PUNCTUAL,
            CatchUp::Latest { within } | CatchUp::All { within, .. } => within.max(PUNCTUAL),
        }
    }

    /// How many runs may go on at once.
    pub(super) fn most_runs(self) -> usize {
        match self.overlap {
            Overlap::Skip | Overlap::Queue | Overlap::Cancel => 1,
            Overlap::Allow { at_most } => at_most.max(1),
        }
    }
}
