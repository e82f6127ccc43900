//! Identifies a run within its job, by the scheduled time or the operator's request that caused the run.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The scheduled time or request that a run serves. Its text form names the run in records and in run ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) enum Occurrence {
    /// A regular run for this time of the job's timetable.
    Scheduled(Timestamp),
    /// A run for this time of the timetable, which an operator has requested in a backfill.
    Backfilled(Timestamp),
    /// A run that an operator has triggered. The timestamp is the id of the request.
    Triggered(Timestamp),
}

const BACKFILL_PREFIX: &str = "backfill-";
const TRIGGER_PREFIX: &str = "trigger-";

impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scheduled(at) => at.fmt(f),
            Self::Backfilled(at) => write!(f, "{BACKFILL_PREFIX}{at}"),
            Self::Triggered(id) => write!(f, "{TRIGGER_PREFIX}{id}"),
        }
    }
}

impl Occurrence {
    pub(crate) fn is_backfilled(self) -> bool {
        matches!(self, Self::Backfilled(_))
    }

    /// The scheduled time, or the time of the request for a triggered run.
    pub(crate) fn time(self) -> Timestamp {
        let (Self::Scheduled(at) | Self::Backfilled(at) | Self::Triggered(at)) = self;
        at
    }

    /// Parses the text that [`Display`](fmt::Display) produces.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Some(at) = text.strip_prefix(BACKFILL_PREFIX) {
            at.parse().ok().map(Self::Backfilled)
        } else if let Some(id) = text.strip_prefix(TRIGGER_PREFIX) {
            id.parse().ok().map(Self::Triggered)
        } else {
            text.parse().ok().map(Self::Scheduled)
        }
    }
}

impl From<Occurrence> for String {
    fn from(occurrence: Occurrence) -> Self {
        occurrence.to_string()
    }
}

impl TryFrom<String> for Occurrence {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text).ok_or_else(|| format!("{text:?} names no run"))
    }
}
