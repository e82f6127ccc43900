//! The range of a backfill, as people write it.

use anyhow::Context;
use dynamo_elector::schedule::ScheduleAdmin;
use jiff::civil::{Date, DateTime};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp};

use crate::output::store_time;

/// One end of the range. Without an offset, it is in the job's time zone, as the job's own times are.
#[derive(Debug, Clone, Copy)]
pub(super) enum BackfillBound {
    Exact(Timestamp),
    Local(DateTime),
    Day(Date),
}

pub(super) fn bound(text: &str) -> Result<BackfillBound, &'static str> {
    let text = text.trim();
    if let Ok(time) = text.parse() {
        return Ok(BackfillBound::Exact(time));
    }

    let local: DateTime = text.parse().map_err(|_| "use a form such as 2026-12-01 or 2026-12-01T00:00:00Z")?;
    if text.contains(['T', 't', ' ']) { Ok(BackfillBound::Local(local)) } else { Ok(BackfillBound::Day(local.date())) }
}

impl BackfillBound {
    pub(super) fn earliest(self, zone: &TimeZone) -> Result<Timestamp, jiff::Error> {
        match self {
            Self::Exact(time) => Ok(time),
            Self::Local(time) => zone.to_timestamp(time),
            Self::Day(day) => zone.to_timestamp(day.into()),
        }
    }

    /// A day lasts until its last second, except that today lasts until now.
    pub(super) fn latest(self, zone: &TimeZone) -> Result<Timestamp, jiff::Error> {
        let start = self.earliest(zone)?;
        let Self::Day(day) = self else { return Ok(start) };

        let next_day = Self::Day(day.tomorrow()?).earliest(zone)?;
        let now = store_time::now().min(Timestamp::now());
        let end = next_day.min(now).checked_sub(SignedDuration::from_secs(1))?;
        Ok(end.max(start))
    }
}

/// The time zone in which `bounds` are meant. A job without a cron expression has no zone, and uses UTC.
pub(super) async fn zone_of(admin: &ScheduleAdmin, job: &str, bounds: [BackfillBound; 2]) -> anyhow::Result<TimeZone> {
    if matches!(bounds, [BackfillBound::Exact(_), BackfillBound::Exact(_)]) {
        return Ok(TimeZone::UTC);
    }

    let jobs = admin.jobs().await?;
    let timetable = jobs.iter().find(|status| status.name == job).map(|status| status.timetable.as_str());
    let cron = timetable.and_then(|text| text.strip_prefix("cron "));
    let Some((_, zone)) = cron.and_then(|text| text.rsplit_once(' ')) else { return Ok(TimeZone::UTC) };

    let found = TimeZone::get(zone).or_else(|_| TimeZoneDatabase::bundled().get(zone));
    found.with_context(|| format!("this machine does not know the job's time zone {zone}"))
}
