//! Releases that a shutdown could not confirm, and which the next shutdown retries.

use super::driver::LeaseDriver;
use crate::protocol::ReleaseOutcome;
use crate::store::Key;

pub(crate) struct UnconfirmedRelease {
    /// Its index in the report of the shutdown.
    pub(super) reported_at: usize,
    pub(super) driver: Box<LeaseDriver>,
}

impl UnconfirmedRelease {
    /// Adds a claim that could not be taken back to the report, if the client is shut down.
    pub(super) fn of_claim(key: &Key, driver: Box<LeaseDriver>) -> Option<Self> {
        let outcome = driver.outcome().filter(|outcome| *outcome == ReleaseOutcome::Unknown)?;
        Some(Self { reported_at: driver.context().report(key, outcome)?, driver })
    }

    /// Tries again and corrects the report. Returns `self` if the release is still not confirmed.
    pub(super) async fn release_again(mut self) -> Option<Self> {
        let now = self.driver.clock().now();
        self.driver.holder().release_again(now);
        let outcome = self.driver.finish().await;
        self.driver.context().amend(self.reported_at, outcome);
        (outcome == ReleaseOutcome::Unknown).then_some(self)
    }
}
