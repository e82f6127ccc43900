//! Tracks the progress of a backfill: a range of occurrences that an operator has asked to run.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::timetable::{Timetable, just_before};

/// The part of a backfill's range that has not started yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Backfill {
    /// All occurrences of the range up to and including this time have been started.
    pub(crate) after: Timestamp,
    pub(crate) until: Timestamp,
    /// The timetable for which the backfill was requested. If `None`, the timetable in the job's record applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timetable: Option<String>,
    /// How many occurrences of the range have been started.
    #[serde(default)]
    pub(crate) started: usize,
}

impl Backfill {
    /// The maximum number of occurrences in one backfill. A larger range is probably an operator's mistake.
    pub(crate) const MAX: usize = 10_000;

    /// Creates a backfill of the range from `from` to `until`, both inclusive.
    pub(crate) fn new(from: Timestamp, until: Timestamp, timetable: Option<String>) -> Self {
        Self { after: just_before(from), until, timetable, started: 0 }
    }

    /// Counts the occurrences that have not started, stopping at [`MAX`](Self::MAX) + 1. Returns `None` if the
    /// timetable can't be parsed, which happens if a newer release has written it.
    pub(crate) fn remaining(&self, job_timetable: &str) -> Option<usize> {
        let timetable: Timetable = self.timetable.as_deref().unwrap_or(job_timetable).parse().ok()?;
        Some(timetable.between(self.after, self.until).take(Self::MAX + 1).count())
    }
}
