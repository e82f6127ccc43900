//! The lines of the crontab, their work, and the time of a seed.

use jiff::Timestamp;

use crate::plan::{JobIdentity, Occurrence, Policy, RunEnd, Timetable};

/// The second at which faults and edits end. A quiet hour follows, in which all waiting runs must finish.
pub(super) const QUIET_FROM: i64 = 4 * 3_600;
/// The second at which the seed ends.
pub(super) const END: i64 = QUIET_FROM + 3_600;
/// The periods of lines, in seconds.
pub(super) const PERIODS: [u64; 5] = [20, 60, 60, 300, 900];

#[derive(Debug, Clone)]
pub(super) struct Line {
    /// Identifies the line across all edits. Only the oracle uses the id; leaders have to guess.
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
    /// The name that the line had when the command started.
    pub(super) name: String,
    /// The id of the line.
    pub(super) line: u64,
    /// The id of the driver that waits for the end of this work.
    pub(super) driver: u64,
    pub(super) occurrence: Occurrence,
    pub(super) until: i64,
    pub(super) kind: WorkKind,
}

#[derive(Debug)]
pub(super) enum WorkKind {
    /// A command, with the way in which it will end unless it is stopped.
    Command(RunEnd),
    /// Work that a command has left running after its exit.
    Background,
}

impl Work {
    pub(super) fn is_command(&self) -> bool {
        matches!(self.kind, WorkKind::Command(_))
    }
}

pub(super) fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap_or_default()
}
