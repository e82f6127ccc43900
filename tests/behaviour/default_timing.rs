//! The values of the default timing, written out so that a changed default is noticed.

use std::time::Duration;

use dynamo_elector::Lock;
use tokio::time::Instant;

pub(crate) const LEASE: Duration = Duration::from_secs(10);
pub(crate) const VALIDITY: Duration = Duration::from_secs(8);

/// Timers have a resolution of one millisecond, and a deadline may have to wait for one.
pub(crate) const TICK: Duration = Duration::from_millis(2);

/// The lock is valid for one validity from `sent` on, not from the response.
#[track_caller]
pub(crate) fn assert_counts_from(lock: &Lock, sent: Instant) {
    let (left, remaining) = (VALIDITY.saturating_sub(sent.elapsed()), lock.remaining());
    assert!(remaining <= left, "valid {:?} too long", remaining.saturating_sub(left));
    assert!(remaining + TICK >= left, "valid {:?} too short", left.saturating_sub(remaining));
}
