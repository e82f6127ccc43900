//! Estimates the current time on DynamoDB's clock. Ages are computed from it, because the local clock may be wrong.

use std::sync::OnceLock;
use std::time::Duration;

use dynamo_elector::LockClient;
use jiff::{SignedDuration, Timestamp};

/// The largest difference between two wall clocks that is still treated as normal clock skew.
pub(crate) const TOLERANCE: Duration = Duration::from_secs(5);

static OFFSET_MILLIS: OnceLock<Box<dyn Fn() -> Option<i64> + Send + Sync>> = OnceLock::new();

/// Uses the clock offset that `locks` measures from DynamoDB's responses. Only the first call has an effect, which is
/// enough because all clients of a process use the same table.
pub(crate) fn sync_with(locks: &LockClient) {
    OFFSET_MILLIS.get_or_init(|| Box::new(locks.clock_offset_millis()));
}

/// How far the local clock is ahead of DynamoDB's. `None` if the store reports no time, like the embedded engine.
pub(crate) fn ahead() -> Option<SignedDuration> {
    let offset_millis = OFFSET_MILLIS.get()?;
    offset_millis().map(SignedDuration::from_millis)
}

pub(crate) fn now() -> Timestamp {
    let local = Timestamp::now();
    local.checked_sub(ahead().unwrap_or_default()).unwrap_or(local)
}

/// The time since `time`. Returns `None` if `time` is more than [`TOLERANCE`] in the future, because the writer's clock
/// must then be wrong.
pub(crate) fn age(time: Timestamp) -> Option<Duration> {
    let age = now().duration_since(time);
    match Duration::try_from(age) {
        Ok(age) => Some(age),
        Err(_) if age.unsigned_abs() <= TOLERANCE => Some(Duration::ZERO),
        Err(_) => None,
    }
}
