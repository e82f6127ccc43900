//! Guesses from a single read whether a holder is alive, using the timestamp in the record's version.
//!
//! Versions are UUIDv7, which begin with the wall clock of their writer. Comparing that with the reader's wall clock is
//! only a guess, because either clock may be wrong. So the result never permits a takeover, and never shortens the wait
//! for one (R2). It only decides whether a caller keeps watching the record.
//!
//! - If a live holder looks dead, the caller waits needlessly for the next heartbeat.
//! - If a dead holder looks alive, the caller is told that the lock is held. That lasts for at most two leases.

use std::time::Duration;

use crate::protocol::types::{ObservedRecord, Writer};

/// The wall clock in the version of a record, as the time since 1970. `None` for a version without one, such as a
/// random UUID.
pub(crate) fn written_at(record: &ObservedRecord) -> Option<Duration> {
    let text = record.version.as_str();
    let is_uuid_v7 = text.len() == 36 && text.get(13..15) == Some("-7");
    // A third-party client may write UUIDv7 versions without giving each heartbeat a new timestamp.
    if record.writer != Writer::Ours || !is_uuid_v7 {
        return None;
    }

    let (high, low) = text.get(..13)?.split_once('-')?;
    let high = u32::from_str_radix(high, 16).ok()?;
    let low = u16::from_str_radix(low, 16).ok()?;
    Some(Duration::from_millis((u64::from(high) << 16) | u64::from(low)))
}

/// Whether the record's timestamp is within one lease of `wall`, the reader's wall clock.
///
/// A timestamp in the future counts too, because ordinary clock skew can exceed the age of a fresh heartbeat.
pub(crate) fn looks_alive(record: &ObservedRecord, wall: Duration) -> bool {
    written_at(record).is_some_and(|written| written.abs_diff(wall) < record.lease)
}

/// Whether the record has a timestamp, and that is a lease or more away from `wall`.
pub(crate) fn looks_dead(record: &ObservedRecord, wall: Duration) -> bool {
    written_at(record).is_some() && !looks_alive(record, wall)
}
