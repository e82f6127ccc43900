//! The lines of the crontab, their work, and the time of a seed.

use jiff::Timestamp;

use crate::plan::{JobIdentity, Occurrence, Policy, RunEnd, Timetable};

/// When faults and edits end, and when the seed does. In between, all that waits must get done.
pub(super) const QUIET: i64 = 4 * 3_600;
pub(super) const END: i64 = QUIET + 3_600;
/// The periods of lines, in seconds.
pub(super) const PERIODS: [u64; 5] = [20, 60, 60, 300, 900];

#[derive(Debug, Clone)]
pub(super) struct Line {
    /// It stays the same in all edits. No leader sees it.
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) timetable: Timetable,
    pub(super) policy: Policy,
}

impl Line {
    pub(super) fn identity(&self) -> JobIdentity<'_> {
        JobIdentity { name: &self.name, timetable: self.timetable.as_str(), replaces: None, is_derived: true }
    }

    pub(super) fn has_time(&self, second: i64) -> bool {
        self.timetable.next_after(time(second - 1)) == Some(time(second))
    }
}

/// A command that runs, or its background work.
#[derive(Debug)]
pub(super) struct Work {
    /// The name under which it has started.
    pub(super) name: String,
    pub(super) line: u64,
    /// The driver that waits for its end.
    pub(super) driver: u64,
    pub(super) occurrence: Occurrence,
    pub(super) until: i64,
    /// How the command will end. `None`: this is its background work.
    pub(super) end: Option<RunEnd>,
}

pub(super) fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap_or_default()
}
