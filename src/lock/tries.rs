//! Drives a [`Retry`] for calls that users await. The pauses use the keeper's timer, so the caller needs no runtime.

use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::lease::Keeper;
use crate::protocol::Retry;

/// How long an operator's change is retried. The time is long enough to outlast a burst of throttling, and short enough
/// that a waiting person or script soon learns that the table needs attention.
pub(crate) const OPERATOR_PATIENCE: Duration = Duration::from_secs(15);

/// The retry state of one call. Retries of throttled requests, and retries after a refused conditional write, share one
/// deadline and one backoff.
pub(crate) struct Tries<'a> {
    keeper: &'a Keeper,
    retry: Retry,
}

impl<'a> Tries<'a> {
    /// Allows retries for `time` from now.
    pub(super) fn within(keeper: &'a Keeper, time: Duration) -> Self {
        let deadline = keeper.context().clock.now().after(time);
        Self { keeper, retry: Retry::until(deadline) }
    }

    /// Moves the deadline to `time` from now, unless it is already earlier.
    #[cfg(feature = "shards")]
    pub(crate) fn end_within(&mut self, time: Duration) {
        let deadline = self.keeper.context().clock.now().after(time);
        self.retry.end_by(deadline);
    }

    /// Waits until the next try is due, or returns `error` if there is no time for one.
    ///
    /// After a refused conditional write, read the record again before the next write, because the record that came with
    /// the refusal is stale after the pause.
    pub(crate) async fn back_off(&mut self, error: Error) -> Result<(), Error> {
        let context = self.keeper.context();
        let now = context.clock.now();
        let jitter = context.background_random.jitter();
        let next_try = self.retry.after_failure(now, jitter).ok_or(error)?;
        self.keeper.pause(next_try.since(now)).await
    }

    /// Sends `request` until DynamoDB neither throttles it nor reports a conflict. The request must be idempotent,
    /// because an attempt before the throttled one may have been applied without a response.
    ///
    /// Other errors are returned immediately. The SDK and the store have already retried a request that got no response,
    /// and an operator who has given a wrong endpoint should get the error soon.
    pub(crate) async fn send<T, F>(&mut self, request: impl Fn() -> F + Send) -> Result<T, Error>
    where
        T: Send,
        F: Future<Output = Result<T, Error>> + Send,
    {
        loop {
            match request().await {
                Err(error) if error.kind() == ErrorKind::Throttled => self.back_off(error).await?,
                result => return result,
            }
        }
    }
}
