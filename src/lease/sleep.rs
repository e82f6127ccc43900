//! A sleep with an optional end, for arms of `select!` that may have no timer.

use crate::clock::Clock;
use crate::protocol::Moment;

/// Waits until that moment, or for ever if there is none.
pub(super) async fn sleep_until(clock: Clock, until: Option<Moment>) {
    match until {
        Some(until) => clock.sleep_until(until).await,
        None => std::future::pending().await,
    }
}
