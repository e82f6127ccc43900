//! Records that come back after their deletion, and when a client looks for them (R7).
//!
//! A claim that creates a record is applied whenever there is none. Where releases delete records, a late copy of it
//! therefore creates a record that nobody holds. And the released record that refuses a cancelled claim would stay for
//! ever. Both have a version of an acquisition that is over, so deleting them on that version harms no holder.

use std::collections::VecDeque;
use std::time::Duration;

use super::types::{Moment, SentAt, Version, Write, WriteKind};

/// When the record is read, counted from the end of the acquisition. Most late requests are late by a few seconds.
const READ_AFTER: [Duration; 5] =
    [Duration::from_secs(1), Duration::from_secs(3), REFUSES_FOR, Duration::from_secs(30), LATEST];
/// For how long a released record is left in place to refuse a cancelled claim.
const REFUSES_FOR: Duration = Duration::from_secs(10);
/// No request is expected to take longer.
const LATEST: Duration = Duration::from_secs(60);
/// For one key, the oldest are forgotten beyond this.
const MAX_VERSIONS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
struct CreatingWrite {
    version: Version,
    sent: SentAt,
    is_release: bool,
    /// It was answered before a second attempt was sent, so no copy of it is on its way.
    is_settled: bool,
}

/// The writes of one acquisition that may create its record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CreatingWrites {
    writes: VecDeque<CreatingWrite>,
    /// The user wants no record to be left.
    deletes: bool,
}

impl CreatingWrites {
    /// Any write of the acquisition leaves. `deletes`: its release is to delete the record.
    pub(crate) fn sent(&mut self, write: &Write, sent: SentAt, deletes: bool) {
        self.deletes |= deletes;
        if write.or_absent {
            let (version, is_release) = (write.version.clone(), write.kind == WriteKind::Release);
            push(&mut self.writes, CreatingWrite { version, sent, is_release, is_settled: false });
        }
    }

    /// The store has applied or refused the write. Further attempts are sent after `attempt_timeout`.
    pub(crate) fn on_response(&mut self, version: &Version, attempt_timeout: Duration, now: Moment) {
        if let Some(write) = self.writes.iter_mut().find(|write| write.version == *version) {
            write.is_settled = !write.is_release && now.since(write.sent.0) < attempt_timeout;
        }
    }

    /// The version that a copy of the first claim would bring back.
    pub(crate) fn deleted_version(&self) -> Option<&Version> {
        self.writes.front().filter(|_| self.deletes).map(|write| &write.version)
    }

    /// What may be left of the acquisition, which is over at `now`.
    pub(crate) fn leftovers(self, now: Moment) -> Vec<Leftover> {
        let is_open = |write: &CreatingWrite| self.deletes && !write.is_settled && now.since(write.sent.0) < LATEST;
        let leftover =
            |write: CreatingWrite| Leftover { version: write.version, is_release: write.is_release, since: now };
        self.writes.into_iter().filter(is_open).map(leftover).collect()
    }
}

/// A version that no holder uses, and that may be in the record now or later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leftover {
    version: Version,
    is_release: bool,
    since: Moment,
}

/// The search for the leftovers of one key. One read serves all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LeftoverSearch {
    leftovers: VecDeque<Leftover>,
    last_read: Moment,
}

impl LeftoverSearch {
    /// How often [`reads`](Self::reads) is asked. So a key costs no more reads than that, however many callers cancel.
    pub(crate) const PERIOD: Duration = READ_AFTER[0];

    pub(crate) fn add(&mut self, leftovers: Vec<Leftover>) {
        leftovers.into_iter().for_each(|leftover| push(&mut self.leftovers, leftover));
    }

    /// Whether to read the record now. `None` when the search is over.
    pub(crate) fn reads(&mut self, now: Moment) -> Option<bool> {
        let last_read = self.last_read;
        self.leftovers.retain(|leftover| last_read < leftover.since.after(LATEST));
        let mut times = self.leftovers.iter().flat_map(|leftover| READ_AFTER.map(|time| leftover.since.after(time)));
        let is_due = times.any(|at| last_read < at && at <= now);
        self.last_read = if is_due { now } else { last_read };
        (!self.leftovers.is_empty()).then_some(is_due)
    }

    /// Whether to delete a record with this version.
    pub(crate) fn deletes(&self, version: &Version, now: Moment) -> bool {
        let is_needed = |leftover: &Leftover| leftover.is_release && now < leftover.since.after(REFUSES_FOR);
        self.leftovers.iter().any(|leftover| leftover.version == *version && !is_needed(leftover))
    }
}

fn push<T>(latest: &mut VecDeque<T>, next: T) {
    if latest.len() == MAX_VERSIONS {
        latest.pop_front();
    }
    latest.push_back(next);
}
