//! The error for an invalid timetable or an unknown time zone.

use std::time::Duration;

/// Why a cron expression, a time zone or an interval can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TimetableError {
    #[error("the cron expression {expression:?} is invalid: {why}")]
    Expression { expression: String, why: String },
    #[error("the cron expression {0:?} names a day that never comes")]
    Never(String),
    #[error(
        "the zone data of this system has no {0:?}: use an IANA name such as Europe/Berlin, or install all of tzdata"
    )]
    Zone(String),
    #[error("this system has no data for the time zone {0:?} or any other: install tzdata")]
    NoZones(String),
    #[error("the interval {0:?} can't be used: it needs whole seconds, at least one and at most a year")]
    Interval(Duration),
    #[error("its time must be between the years 1970 and 4999")]
    Time,
    #[error("{0:?} is no timetable")]
    Text(String),
}
