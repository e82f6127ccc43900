//! When the occurrences of a job are. They follow from the job's expression and time zone alone, so every replica
//! computes the same ones, whenever it was started.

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

#[derive(Debug, Clone)]
pub(crate) struct Timetable {
    rule: Rule,
    /// See [`as_str`](Timetable::as_str).
    text: String,
    /// Each with the timetable of its exceptions.
    gaps: Vec<(Gap, Option<Timetable>)>,
}

/// A time whose occurrences are dropped, while others before its end may still run.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Gap {
    pub(crate) after: Timestamp,
    pub(crate) until: Timestamp,
    /// The timetable that the job had in this time. Occurrences that it has too are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) except: Option<String>,
}

/// The last instant before this one.
pub(super) fn just_before(time: Timestamp) -> Timestamp {
    time.checked_sub(Duration::from_nanos(1)).unwrap_or(time)
}

#[derive(Debug, Clone)]
enum Rule {
    /// A cron expression, read in a time zone. It has some kilobytes, so copies share it.
    Cron(Arc<croner::Cron>, TimeZone),
    /// So many seconds after the Unix epoch, and then again after each period of so many seconds.
    Every {
        period: i64,
        offset: i64,
    },
    Once(Timestamp),
    /// No occurrences.
    OnTrigger,
}

const MAX_PERIOD: Duration = Duration::from_secs(366 * 24 * 60 * 60);
/// The year 5000. Cron expressions have no later occurrences, so nothing near such a time shows how many there are.
const END: Timestamp = Timestamp::constant(95_617_584_000, 0);
const CRON: &str = "cron ";
const EVERY: &str = "every ";
const ONCE: &str = "once ";
const ON_TRIGGER: &str = "on trigger";

impl Timetable {
    /// A cron expression with five fields, six with seconds first, or seven with the year last, and an IANA time zone.
    pub(crate) fn cron(text: &str, zone: &str) -> Result<Self, TimetableError> {
        // Times that do not exist run at the end of the gap, and times that exist twice run at the first. `*` and steps
        // run by elapsed time.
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
            rule: Rule::Cron(Arc::new(expression), time_zone),
            text: format!("{CRON}{text} {zone}"),
            gaps: Vec::new(),
        };
        match timetable.next_after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(timetable),
            None => Err(TimetableError::Never(text)),
        }
    }

    /// An interval, counted from the Unix epoch.
    pub(crate) fn every(period: Duration, offset: Duration) -> Result<Self, TimetableError> {
        let seconds = |time: Duration| i64::try_from(time.as_secs()).ok().filter(|_| time.subsec_nanos() == 0);
        let Some((period_seconds, offset)) =
            seconds(period).filter(|_| !period.is_zero() && period <= MAX_PERIOD).zip(seconds(offset))
        else {
            return Err(TimetableError::Interval(period));
        };
        let offset = offset.rem_euclid(period_seconds);
        let text = match offset {
            0 => format!("{EVERY}{period_seconds}s"),
            _ => format!("{EVERY}{period_seconds}s {offset}s"),
        };
        Ok(Self { rule: Rule::Every { period: period_seconds, offset }, text, gaps: Vec::new() })
    }

    /// A single occurrence.
    pub(crate) fn once(at: Timestamp) -> Result<Self, TimetableError> {
        if !(Timestamp::UNIX_EPOCH..END).contains(&at) {
            return Err(TimetableError::Time);
        }
        Ok(Self { rule: Rule::Once(at), text: format!("{ONCE}{at}"), gaps: Vec::new() })
    }

    pub(crate) fn on_trigger() -> Self {
        Self { rule: Rule::OnTrigger, text: ON_TRIGGER.to_owned(), gaps: Vec::new() }
    }

    /// The time of a one-time job.
    pub(crate) fn one_time(&self) -> Option<Timestamp> {
        if let Rule::Once(at) = self.rule { Some(at) } else { None }
    }

    /// The text in records, such as `cron 0 2 * * * Europe/Berlin` or `every 300s`.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// The same timetable without the occurrences of these gaps.
    pub(crate) fn without_gaps(&self, gaps: &[Gap]) -> Self {
        let gaps = gaps.iter().map(|gap| (gap.clone(), gap.except.as_ref().and_then(|text| text.parse().ok())));
        Self { gaps: gaps.collect(), ..self.clone() }
    }

    /// The first occurrence after `time`. `None` if there is none in the time that dates cover.
    pub(crate) fn next_after(&self, mut time: Timestamp) -> Option<Timestamp> {
        loop {
            let at = self.next_by_rule(time)?;
            let around = self.gaps.iter().filter(|(gap, _)| gap.after < at && at <= gap.until);
            let dropped_until = around.map(|(gap, except)| {
                let kept = except.as_ref().and_then(|except| except.next_by_rule(just_before(at)));
                kept.map_or(gap.until, |kept| just_before(kept).min(gap.until))
            });
            match dropped_until.max() {
                Some(until) if until >= at => time = until,
                _ => return Some(at),
            }
        }
    }

    fn next_by_rule(&self, time: Timestamp) -> Option<Timestamp> {
        match &self.rule {
            Rule::Cron(expression, zone) if expression.determine_job_type() == JobType::FixedTime => {
                // In the zone itself, croner leaves out a time that does not exist if the gap ends on another day.
                let next = |local: &DateTime| expression.find_next_occurrence(local, false).ok();
                let local = std::iter::successors(next(&zone.to_datetime(time)), next);
                // A second pass of the same hour has nothing new.
                local.map_while(|local| first_instant(zone, local)).find(|at| *at > time)
            }
            Rule::Cron(expression, zone) => {
                let from = time.to_zoned_datetime(zone.clone());
                expression.find_next_occurrence(&from, false).ok().map(|next| next.timestamp())
            }
            Rule::Every { period, offset } => {
                // Rounded down, also before 1970.
                let second = time.as_second() - i64::from(time.subsec_nanosecond() < 0);
                let periods = (second - offset).div_euclid(*period) + 1;
                Timestamp::from_second(periods.checked_mul(*period)?.checked_add(*offset)?).ok()
            }
            Rule::Once(at) => (*at > time).then_some(*at),
            Rule::OnTrigger => None,
        }
    }

    /// The occurrences after `from` until `until`, in order.
    pub(crate) fn between(&self, from: Timestamp, until: Timestamp) -> impl Iterator<Item = Timestamp> + '_ {
        std::iter::successors(self.next_after(from), |last| self.next_after(*last)).take_while(move |at| *at <= until)
    }

    /// The last `most` occurrences after `from` until `until`, in order.
    ///
    /// It looks back further and further, so that an outage of a year costs no more than one of a day.
    pub(crate) fn latest(&self, from: Timestamp, until: Timestamp, most: usize) -> Vec<Timestamp> {
        let until = until.min(END);
        let mut back = SignedDuration::from_mins(1);
        loop {
            let start = until.checked_sub(back).map_or(from, |start| start.max(from));
            let found: Vec<Timestamp> = self.between(start, until).collect();
            if found.len() >= most || start == from {
                return found[found.len().saturating_sub(most)..].to_vec();
            }
            back = back.saturating_mul(4);
        }
    }
}

/// When the clocks of a time zone first show this time. If they never do, the end of the gap.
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
        let times = text.strip_prefix(EVERY).ok_or_else(unknown)?;
        let mut seconds = times.split(' ').map(|time| time.strip_suffix('s').and_then(|number| number.parse().ok()));
        let period = seconds.next().flatten().ok_or_else(unknown)?;
        let offset = seconds.next().map_or(Some(0), |offset| offset).ok_or_else(unknown)?;
        Self::every(Duration::from_secs(period), Duration::from_secs(offset))
    }
}
