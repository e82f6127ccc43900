//! What a run is for, and its name.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// What a run is for. The text is its name in records and in ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) enum Occurrence {
    /// The timetable has this time.
    Scheduled(Timestamp),
    /// An operator has asked for the occurrence of this time.
    Backfilled(Timestamp),
    /// An operator has asked for a run, by the request with this id.
    Triggered(Timestamp),
}

const BACKFILL: &str = "backfill-";
const TRIGGER: &str = "trigger-";

impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scheduled(at) => at.fmt(f),
            Self::Backfilled(at) => write!(f, "{BACKFILL}{at}"),
            Self::Triggered(id) => write!(f, "{TRIGGER}{id}"),
        }
    }
}

impl Occurrence {
    pub(crate) fn is_backfilled(self) -> bool {
        matches!(self, Self::Backfilled(_))
    }

    /// When it is due, or when an operator has asked for it.
    pub(crate) fn time(self) -> Timestamp {
        let (Self::Scheduled(at) | Self::Backfilled(at) | Self::Triggered(at)) = self;
        at
    }

    /// Reads what [`Display`](fmt::Display) has written.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let prefixed = |prefix: &str| text.strip_prefix(prefix).map(str::parse);
        match (prefixed(BACKFILL), prefixed(TRIGGER)) {
            (Some(at), _) => at.ok().map(Self::Backfilled),
            (_, Some(id)) => id.ok().map(Self::Triggered),
            (None, None) => text.parse().ok().map(Self::Scheduled),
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
