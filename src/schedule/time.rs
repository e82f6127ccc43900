//! Converts times for the public API, which uses `SystemTime` and not the types of `jiff`.

use std::time::SystemTime;

use jiff::Timestamp;

use super::plan::time_zone;
use crate::error::{Error, ErrorKind};

pub(super) fn system_time(at: Timestamp) -> SystemTime {
    SystemTime::try_from(at).unwrap_or(SystemTime::UNIX_EPOCH)
}

/// Returns by how many seconds an IANA time zone is ahead of UTC at `time`, according to the zone data that jobs use.
/// That data may be newer than the host's, so use this function to show the [times of a job](super::Job::times_after)
/// as local times.
///
/// # Errors
///
/// [`ErrorKind::InvalidInput`] for an unknown zone, and for a time that is not a valid date.
#[doc(hidden)]
pub fn utc_offset(zone: &str, time: SystemTime) -> Result<i32, Error> {
    let invalid = |why: String| Error::new(ErrorKind::InvalidInput, why);
    let time = Timestamp::try_from(time).map_err(|_| invalid("a time that is no date has no offset".to_owned()))?;
    let zone = time_zone(zone).map_err(|error| invalid(error.to_string()))?;
    Ok(zone.to_offset(time).seconds())
}
