//! Computes the times at which a job is due. These times depend only on the job's expression and time zone, so all
//! replicas compute the same times, no matter when they were started.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use croner::JobType;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::timetable_error::TimetableError;
use super::zones::time_zone;

/// The times at which a job is due: a cron expression, an interval, or a single time.
#[derive(Debug, Clone)]
pub(crate) struct Timetable {
    rule: Recurrence,
    /// The form in which records store this timetable.
    text: String,
    /// The periods whose occurrences this timetable omits, because a pause or a change of the timetable has dropped
    /// them. Each comes with its parsed [`Gap::except`], the timetable whose occurrences are kept nonetheless.
    gaps: Vec<(Gap, Option<Timetable>)>,
}

/// A period whose occurrences are dropped because of a pause or a change of the timetable. A job's record stores a gap
/// for as long as some occurrence before the gap's end may still run.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Gap {
    pub(crate) after: Timestamp,
    pub(crate) until: Timestamp,
    /// The timetable that the job had during this period. Occurrences that are also in that timetable are not dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) except: Option<String>,
}

/// Returns the nanosecond before `time`, which turns an inclusive lower bound into an exclusive bound.
pub(super) fn just_before(time: Timestamp) -> Timestamp {
    time.checked_sub(Duration::from_nanos(1)).unwrap_or(time)
}

#[derive(Debug, Clone)]
enum Recurrence {
    /// A cron expression and its time zone. The parsed expression takes several kilobytes, so clones share it.
    Cron(Arc<croner::Cron>, TimeZone),
    /// An occurrence every `period` seconds, aligned to `offset` seconds after the Unix epoch.
    Every {
        period: i64,
        offset: i64,
    },
    Once(Timestamp),
    /// The job has no scheduled occurrences, and only runs when an operator triggers it.
    OnTrigger,
}

const MAX_PERIOD: Duration = Duration::from_secs(366 * 24 * 60 * 60);
/// The start of the year 5000. The cron library finds no later occurrences, so searches must not start beyond it.
const END: Timestamp = Timestamp::constant(95_617_584_000, 0);
const CRON: &str = "cron ";
const EVERY: &str = "every ";
const ONCE: &str = "once ";
const ON_TRIGGER: &str = "on trigger";

impl Timetable {
    /// Parses a cron expression with five fields, six with seconds first, or seven with the year last. `zone` is the
    /// IANA name of a time zone.
    pub(crate) fn cron(text: &str, zone: &str) -> Result<Self, TimetableError> {
        // When daylight saving time skips a fixed time, the job runs at the end of the skipped period. When it repeats
        // a fixed time, the job runs only the first time. Expressions with `*` or steps follow elapsed time instead.
        let parser = CronParser::builder()
            .seconds(Seconds::Optional)
            .year(Year::Optional)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();

        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let expression = parser
            .parse(&text)
            .map_err(|error| TimetableError::Expression { expression: text.clone(), why: error.to_string() })?;
        let time_zone = time_zone(zone)?;

        let timetable = Self {
            rule: Recurrence::Cron(Arc::new(expression), time_zone),
            text: format!("{CRON}{text} {zone}"),
            gaps: Vec::new(),
        };
        match timetable.next_after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(timetable),
            None => Err(TimetableError::Never(text)),
        }
    }

    /// Creates a timetable with an occurrence every `period`, aligned to `offset` after the Unix epoch.
    pub(crate) fn every(period: Duration, offset: Duration) -> Result<Self, TimetableError> {
        if period.is_zero() || period > MAX_PERIOD {
            return Err(TimetableError::Interval(period));
        }
        let period_seconds = whole_seconds(period).ok_or(TimetableError::Interval(period))?;
        let offset = whole_seconds(offset).ok_or(TimetableError::Interval(period))?;

        let offset = offset.rem_euclid(period_seconds);
        let text = match offset {
            0 => format!("{EVERY}{period_seconds}s"),
            _ => format!("{EVERY}{period_seconds}s {offset}s"),
        };
        Ok(Self { rule: Recurrence::Every { period: period_seconds, offset }, text, gaps: Vec::new() })
    }

    /// Creates a timetable with a single occurrence.
    pub(crate) fn once(at: Timestamp) -> Result<Self, TimetableError> {
        if !(Timestamp::UNIX_EPOCH..END).contains(&at) {
            return Err(TimetableError::Time);
        }
        Ok(Self { rule: Recurrence::Once(at), text: format!("{ONCE}{at}"), gaps: Vec::new() })
    }

    pub(crate) fn on_trigger() -> Self {
        Self { rule: Recurrence::OnTrigger, text: ON_TRIGGER.to_owned(), gaps: Vec::new() }
    }

    /// The time of the single occurrence, if this is the timetable of a one-time job.
    pub(crate) fn one_time(&self) -> Option<Timestamp> {
        if let Recurrence::Once(at) = self.rule { Some(at) } else { None }
    }

    /// The text that records store, such as `cron 0 2 * * * Europe/Berlin` or `every 300s`.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns a copy of this timetable that omits the occurrences in `gaps`, the periods dropped by a pause or a
    /// change of the timetable. These periods replace any that `self` omits.
    pub(crate) fn without_gaps(&self, gaps: &[Gap]) -> Self {
        let gaps = gaps.iter().map(|gap| (gap.clone(), gap.except.as_ref().and_then(|text| text.parse().ok())));
        Self { gaps: gaps.collect(), ..self.clone() }
    }

    /// The first occurrence after `time`. `None` if there is no further occurrence in the supported range of dates.
    pub(crate) fn next_after(&self, mut time: Timestamp) -> Option<Timestamp> {
        loop {
            let at = self.next_by_rule(time)?;

            // If `at` lies in a dropped period (a gap), skip ahead to the next occurrence that the gap's `except`
            // timetable keeps, or else to the end of the gap.
            let containing = self.gaps.iter().filter(|(gap, _)| gap.after < at && at <= gap.until);
            let dropped_until = containing.map(|(gap, except)| {
                let kept = except.as_ref().and_then(|except| except.next_by_rule(just_before(at)));
                kept.map_or(gap.until, |kept| just_before(kept).min(gap.until))
            });
            match dropped_until.max() {
                Some(until) if until >= at => time = until,
                _ => return Some(at),
            }
        }
    }

    /// The first occurrence after `time`, even if it lies in a period whose occurrences are dropped (`gaps`).
    fn next_by_rule(&self, time: Timestamp) -> Option<Timestamp> {
        match &self.rule {
            Recurrence::Cron(expression, zone) if expression.determine_job_type() == JobType::FixedTime => {
                // Search in local time and convert afterwards. Given a time zone, the cron library would drop a time
                // that a clock change skips, if the skipped period ends on another day.
                let next = |local: &DateTime| expression.find_next_occurrence(local, false).ok();
                let local = std::iter::successors(next(&zone.to_datetime(time)), next);
                // When an hour repeats, its local times map to their first pass, which may be before `time`.
                local.map_while(|local| first_instant(zone, local)).find(|at| *at > time)
            }
            Recurrence::Cron(expression, zone) => {
                let from = time.to_zoned_datetime(zone.clone());
                expression.find_next_occurrence(&from, false).ok().map(|next| next.timestamp())
            }
            Recurrence::Every { period, offset } => {
                // `as_second` rounds towards zero, so a time before 1970 needs a correction to be rounded down.
                let second = if time.subsec_nanosecond() < 0 { time.as_second() - 1 } else { time.as_second() };
                let periods = (second - offset).div_euclid(*period) + 1;
                Timestamp::from_second(periods.checked_mul(*period)?.checked_add(*offset)?).ok()
            }
            Recurrence::Once(at) if *at > time => Some(*at),
            Recurrence::Once(_) | Recurrence::OnTrigger => None,
        }
    }

    /// Returns the occurrences after `from`, up to and including `until`, in order.
    pub(crate) fn between(&self, from: Timestamp, until: Timestamp) -> impl Iterator<Item = Timestamp> + '_ {
        std::iter::successors(self.next_after(from), |last| self.next_after(*last)).take_while(move |at| *at <= until)
    }

    /// Returns the last `limit` occurrences after `from`, up to and including `until`, in order.
    ///
    /// The search widens a window backwards from `until`, so that a long outage costs no more than a short outage.
    pub(crate) fn latest(&self, from: Timestamp, until: Timestamp, limit: usize) -> Vec<Timestamp> {
        let until = until.min(END);
        let mut window = SignedDuration::from_mins(1);
        loop {
            let start = until.checked_sub(window).map_or(from, |start| start.max(from));
            let found: Vec<Timestamp> = self.between(start, until).collect();
            if found.len() >= limit || start == from {
                return found[found.len().saturating_sub(limit)..].to_vec();
            }
            window = window.saturating_mul(4);
        }
    }
}

/// Converts `duration` to seconds. Returns `None` if it has a fraction of a second, or is too large.
fn whole_seconds(duration: Duration) -> Option<i64> {
    if duration.subsec_nanos() == 0 { i64::try_from(duration.as_secs()).ok() } else { None }
}

/// Returns the first instant at which the clocks in `zone` show `local`. If a clock change skips that local time,
/// returns the instant of the change.
fn first_instant(zone: &TimeZone, local: DateTime) -> Option<Timestamp> {
    let shown = zone.to_ambiguous_timestamp(local);
    match shown.offset() {
        AmbiguousOffset::Gap { after, .. } => {
            let before = after.to_timestamp(local).ok()?;
            zone.following(before).next().map(|change| change.timestamp())
        }
        _ => shown.earlier().ok(),
    }
}

impl fmt::Display for Timetable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Timetable {
    type Err = TimetableError;

    fn from_str(text: &str) -> Result<Self, TimetableError> {
        let unknown = || TimetableError::Text(text.to_owned());

        if let Some((expression, zone)) = text.strip_prefix(CRON).and_then(|cron| cron.rsplit_once(' ')) {
            return Self::cron(expression, zone);
        }
        if let Some(at) = text.strip_prefix(ONCE) {
            return Self::once(at.parse().map_err(|_| unknown())?);
        }
        if text == ON_TRIGGER {
            return Ok(Self::on_trigger());
        }

        let durations = text.strip_prefix(EVERY).ok_or_else(unknown)?;
        let mut seconds =
            durations.split(' ').map(|time| time.strip_suffix('s').and_then(|number| number.parse().ok()));
        let period = seconds.next().flatten().ok_or_else(unknown)?;
        let offset = seconds.next().unwrap_or(Some(0)).ok_or_else(unknown)?;
        Self::every(Duration::from_secs(period), Duration::from_secs(offset))
    }
}
