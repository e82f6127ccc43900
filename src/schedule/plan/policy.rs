//! A job's policies for runs that fail, are interrupted, are late, or overlap.

use std::time::Duration;

/// What happens to a run that was interrupted: its process crashed, or lost or gave up the leadership.
///
/// There is no default, because the right choice depends on the effect of the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Delivery {
    /// The run is reported as interrupted, and is not repeated. Use this for effects that must not happen twice, such
    /// as sending an e-mail.
    AtMostOnce,
    /// The run is repeated with the same id. Use this for effects that are idempotent, or that use the id to recognise
    /// a repetition.
    AtLeastOnce,
}

/// Which occurrences run late if they could not start on time, because there was no leader, the job was busy, or the
/// process was stopped.
///
/// All other late occurrences are reported as missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CatchUp {
    /// Nothing is caught up. An occurrence runs only if it can start within 5 s of its time.
    Skip,
    /// The latest occurrence runs, if it was due at most `within` ago.
    Latest {
        /// How late the occurrence may be. Use `Duration::MAX` for no limit.
        within: Duration,
    },
    /// The latest occurrences run in order, if they were due at most `within` ago. Occurrences that become due
    /// meanwhile wait for their turn.
    ///
    /// With [`Overlap::Skip`] or [`Overlap::Allow`], they also wait behind a run that is slow, is retried or hangs, as
    /// long as occurrences of the catch-up are left. Nothing is reported as missed during that wait, so bound it with
    /// `within` or with the job's timeout.
    ///
    /// In all other cases, the [`Overlap`] policy applies to a run that takes so long that it would have overlapped even
    /// if it had started on time. To run every occurrence, also choose [`Overlap::Queue`] and a timeout.
    All {
        /// How late an occurrence may be. Use `Duration::MAX` for no limit.
        within: Duration,
        /// The maximum number of late occurrences that run, up to 10,000. All earlier occurrences are missed.
        at_most: usize,
    },
}

impl Default for CatchUp {
    /// By default the latest occurrence runs, however late it is.
    fn default() -> Self {
        Self::Latest { within: Duration::MAX }
    }
}

/// What happens when an occurrence is due while an earlier run of the same job is still in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Overlap {
    /// The occurrence is missed.
    #[default]
    Skip,
    /// The occurrence waits for the earlier run to end. Then [`CatchUp`] decides which of the waiting occurrences run.
    Queue,
    /// The earlier run is cancelled, and the occurrence starts when that run has ended.
    Cancel,
    /// Up to `at_most` runs proceed concurrently. Further occurrences are missed.
    Allow {
        /// The maximum number of concurrent runs. A value of 0 counts as 1.
        at_most: usize,
    },
}

/// How often a failed run is retried, and with which backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Retries {
    pub(crate) at_most: u32,
    /// The backoff before the first retry. It doubles with each further retry, up to [`MAX_BACKOFF`].
    pub(crate) pause: Duration,
}

/// An occurrence that starts at most this long after its scheduled time counts as on time.
pub(super) const ON_TIME_TOLERANCE: Duration = Duration::from_secs(5);

/// The longest wait between two attempts of a run.
const MAX_BACKOFF: Duration = Duration::from_secs(3_600);

impl Retries {
    /// The backoff after the failed attempt with this number, counting from 1. `None` if no retries are left.
    pub(crate) fn pause_after(self, attempt: u32) -> Option<Duration> {
        if attempt <= self.at_most { Some(self.backoff(attempt.saturating_sub(1))) } else { None }
    }

    /// The backoff after an attempt whose leader has crashed. It grows from the second attempt on, because the run
    /// itself may have caused the crash, and would then crash each new leader.
    pub(super) fn pause_after_interruption(self, attempt: u32) -> Duration {
        if attempt <= 1 { Duration::ZERO } else { self.backoff(attempt - 2) }
    }

    fn backoff(self, doublings: u32) -> Duration {
        let factor = 1_u32.checked_shl(doublings).unwrap_or(u32::MAX);
        self.pause.saturating_mul(factor).min(MAX_BACKOFF)
    }
}

/// One job's settings for interrupted, late, overlapping and failed runs.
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
            CatchUp::Skip => ON_TIME_TOLERANCE,
            CatchUp::Latest { within } | CatchUp::All { within, .. } => within.max(ON_TIME_TOLERANCE),
        }
    }

    pub(crate) fn max_concurrent_runs(self) -> usize {
        match self.overlap {
            Overlap::Skip | Overlap::Queue | Overlap::Cancel => 1,
            Overlap::Allow { at_most } => at_most.max(1),
        }
    }
}
