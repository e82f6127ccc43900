//! The occurrences that an operator has asked to run again.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::timetable::{Timetable, just_before};

/// A range of occurrences that an operator has asked for.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Backfill {
    /// All occurrences until here were started.
    pub(crate) after: Timestamp,
    pub(crate) until: Timestamp,
    /// The timetable of the request. `None`: that of the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timetable: Option<String>,
    /// How many have started.
    #[serde(default)]
    pub(crate) started: usize,
}

impl Backfill {
    /// It has at most this many occurrences: more are probably a mistake.
    pub(crate) const MAX: usize = 10_000;

    /// From the first time until the second one. Both belong to the range.
    pub(crate) fn new(from: Timestamp, until: Timestamp, timetable: Option<String>) -> Self {
        Self { after: just_before(from), until, timetable, started: 0 }
    }

    /// How many occurrences have not started, up to one more than [`MAX`](Self::MAX). `None` if a newer release has
    /// written the timetable.
    pub(crate) fn remaining(&self, of_record: &str) -> Option<usize> {
        let timetable: Timetable = self.timetable.as_deref().unwrap_or(of_record).parse().ok()?;
        Some(timetable.between(self.after, self.until).take(Self::MAX + 1).count())
    }
}
