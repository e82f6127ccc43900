//! When a candidate checks whether it could do the leader's work, and how long its campaign waits for that.

use std::time::Duration;

use crate::protocol::types::Moment;

/// Whether this process could do the leader's work, for example whether it has the permissions that the work needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fitness {
    /// This process can do the work as well as any other process.
    Fit,
    /// This process can't do the work, but one with another IAM role or a newer version may.
    Unfit,
    /// DynamoDB has not responded, so the result of the previous check still applies.
    Unknown,
}

/// The timing of the fitness checks during one campaign.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FitnessChecks {
    /// How long the campaign waits for the first check. After that it goes ahead with [`Fitness::Unknown`], so that a
    /// slow store does not delay the election. A leader that turns out to be unfit steps down.
    pub(crate) first_until: Moment,
    every: Duration,
}

impl FitnessChecks {
    pub(crate) fn new(operation_timeout: Duration, lease: Duration, now: Moment) -> Self {
        Self { first_until: now.after(operation_timeout), every: lease }
    }

    /// When to check again, or `None` once a check has passed.
    pub(crate) fn next(self, latest: Fitness, now: Moment) -> Option<Moment> {
        if latest == Fitness::Fit { None } else { Some(now.after(self.every)) }
    }
}
