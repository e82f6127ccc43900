//! Parses the first and last time of `jobs backfill`, and resolves them in the job's time zone.

use anyhow::Context;
use dynamo_elector::schedule::ScheduleAdmin;
use jiff::civil::{Date, DateTime};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp};

use crate::output::store_time;

/// The start or the end of a backfill. A value without a UTC offset is in the job's time zone.
#[derive(Debug, Clone, Copy)]
pub(super) enum BackfillBound {
    Exact(Timestamp),
    Local(DateTime),
    Day(Date),
}

pub(super) fn parse_bound(text: &str) -> Result<BackfillBound, &'static str> {
    let text = text.trim();
    if let Ok(time) = text.parse() {
        return Ok(BackfillBound::Exact(time));
    }

    let local: DateTime = text.parse().map_err(|_| "use a form such as 2026-12-01 or 2026-12-01T00:00:00Z")?;
    let has_time_of_day = text.contains(['T', 't', ' ']);
    if has_time_of_day { Ok(BackfillBound::Local(local)) } else { Ok(BackfillBound::Day(local.date())) }
}

impl BackfillBound {
    pub(super) fn earliest(self, zone: &TimeZone) -> Result<Timestamp, jiff::Error> {
        match self {
            Self::Exact(time) => Ok(time),
            Self::Local(time) => zone.to_timestamp(time),
            Self::Day(day) => zone.to_timestamp(day.into()),
        }
    }

    /// The last moment that this bound includes. A past day ends with its last second, and today ends a second ago.
    pub(super) fn latest(self, zone: &TimeZone) -> Result<Timestamp, jiff::Error> {
        let start = self.earliest(zone)?;
        let Self::Day(day) = self else { return Ok(start) };

        let next_day = Self::Day(day.tomorrow()?).earliest(zone)?;
        let now = store_time::now().min(Timestamp::now());
        let end = next_day.min(now).checked_sub(SignedDuration::from_secs(1))?;
        Ok(end.max(start))
    }
}

/// Returns the time zone in which to resolve `bounds`: that of the job's cron expression, or UTC if the job has none.
pub(super) async fn time_zone(
    admin: &ScheduleAdmin,
    job: &str,
    bounds: [BackfillBound; 2],
) -> anyhow::Result<TimeZone> {
    if matches!(bounds, [BackfillBound::Exact(_), BackfillBound::Exact(_)]) {
        return Ok(TimeZone::UTC);
    }

    // The timetable of a cron job has the form `cron EXPRESSION ZONE`.
    let status = admin.job(job).await?;
    let cron = status.as_ref().and_then(|status| status.timetable.strip_prefix("cron "));
    let Some((_, zone)) = cron.and_then(|text| text.rsplit_once(' ')) else { return Ok(TimeZone::UTC) };

    TimeZone::get(zone)
        .or_else(|_| TimeZoneDatabase::bundled().get(zone))
        .with_context(|| format!("this machine does not know the job's time zone {zone}"))
}
