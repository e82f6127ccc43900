//! The time by DynamoDB's clock, from which all ages are counted. The clock of this machine may be wrong.

use std::sync::OnceLock;
use std::time::Duration;

use dynamo_elector::LockClient;
use jiff::{SignedDuration, Timestamp};

/// Wall clocks that differ by more than this disagree.
pub(crate) const TOLERANCE: Duration = Duration::from_secs(5);

static OFFSET_MILLIS: OnceLock<Box<dyn Fn() -> Option<i64> + Send + Sync>> = OnceLock::new();

/// Takes the time from this client's responses. The first call counts, because all clients of a process use one table.
pub(crate) fn sync_with(locks: &LockClient) {
    OFFSET_MILLIS.get_or_init(|| Box::new(locks.clock_offset_millis()));
}

/// By how much the clock of this machine is ahead. `None` if the store reports no time, like the embedded engine.
pub(crate) fn ahead() -> Option<SignedDuration> {
    let offset_millis = OFFSET_MILLIS.get()?;
    offset_millis().map(SignedDuration::from_millis)
}

pub(crate) fn now() -> Timestamp {
    let local = Timestamp::now();
    local.checked_sub(ahead().unwrap_or_default()).unwrap_or(local)
}

/// `None` for a time in the future, which a wrong clock has written.
pub(crate) fn age(time: Timestamp) -> Option<Duration> {
    let age = now().duration_since(time);
    Duration::try_from(age).ok().or_else(|| (age.unsigned_abs() <= TOLERANCE).then_some(Duration::ZERO))
}
