//! When a candidate checks whether it could do the leader's work, and how long its campaign waits for that.

use std::time::Duration;

use crate::protocol::types::Moment;

/// What a check says about this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fitness {
    /// It can do the work as well as any other process.
    Fit,
    /// It can't do the work, but a process with another role or a newer version may.
    Unfit,
    /// DynamoDB has not answered, so what was known before still counts.
    Unknown,
}

/// The checks of one campaign.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FitnessChecks {
    /// Until then the campaign waits for the first check, which counts as [`Fitness::Unknown`] afterwards. A slow store
    /// must not delay the campaign for long. A leader that turns out to be unfit steps down.
    pub(crate) first_until: Moment,
    every: Duration,
}

impl FitnessChecks {
    pub(crate) fn new(operation_timeout: Duration, lease: Duration, now: Moment) -> Self {
        Self { first_until: now.after(operation_timeout), every: lease }
    }

    /// When to check again after this result. One check that has passed is enough for a campaign.
    pub(crate) fn next(self, latest: Fitness, now: Moment) -> Option<Moment> {
        (latest != Fitness::Fit).then(|| now.after(self.every))
    }
}
