//! Compares random cron expressions in all time zones with a brute-force search that reads the local time each minute.

use jiff::civil::{DateTime, Weekday, date};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan};
use proptest::prelude::*;

use super::cron;
use crate::plan::{Timetable, time_zone};

/// One field of an expression.
#[derive(Debug, Clone)]
enum Field {
    Any,
    Step(u8),
    Values(Vec<u8>),
    Range(u8, u8),
}

impl Field {
    fn text(&self) -> String {
        match self {
            Self::Any => "*".into(),
            Self::Step(step) => format!("*/{step}"),
            Self::Values(values) => values.iter().map(u8::to_string).collect::<Vec<_>>().join(","),
            Self::Range(first, last) => format!("{first}-{last}"),
        }
    }

    fn has(&self, value: i8) -> bool {
        let value = value.unsigned_abs();
        match self {
            Self::Any => true,
            Self::Step(step) => value.is_multiple_of(*step),
            Self::Values(values) => values.contains(&value),
            Self::Range(first, last) => (*first..=*last).contains(&value),
        }
    }

    fn is_fixed(&self) -> bool {
        matches!(self, Self::Values(_) | Self::Range(..))
    }
}

fn field(most: u8) -> impl Strategy<Value = Field> {
    let values = prop::collection::btree_set(0..=most, 1..4).prop_map(|values| values.into_iter().collect());
    prop_oneof![
        2 => Just(Field::Any),
        2 => (2..=most).prop_map(Field::Step),
        5 => values.prop_map(Field::Values),
        1 => (0..=most, 0..=most).prop_map(|(one, other)| Field::Range(one.min(other), one.max(other))),
    ]
}

#[derive(Debug, Clone)]
struct Expression {
    minute: Field,
    hour: Field,
    /// 0 is Sunday. `None` matches each day.
    weekday: Option<i8>,
}

impl Expression {
    fn text(&self) -> String {
        let weekday = self.weekday.map_or_else(|| "*".into(), |day| day.to_string());
        format!("{} {} * * {weekday}", self.minute.text(), self.hour.text())
    }

    fn has(&self, local: DateTime) -> bool {
        let is_day = self.weekday.is_none_or(|day| Weekday::from_sunday_zero_offset(day).ok() == Some(local.weekday()));
        is_day && self.hour.has(local.hour()) && self.minute.has(local.minute())
    }

    /// All occurrences, found minute by minute.
    fn search(&self, zone: &TimeZone, from: Timestamp, until: Timestamp) -> Vec<Timestamp> {
        let minute = 1.minute();
        let minutes = |from: Timestamp| from.series(minute).skip(1);
        let is_fixed = self.minute.is_fixed() && self.hour.is_fixed();

        // `latest` is the latest local time so far. A fixed time runs when `latest` reaches or passes it, so it runs
        // once even if the clocks skip or repeat it.
        let day = SignedDuration::from_hours(24);
        let mut latest = minutes(from - day).take_while(|at| *at <= from).map(|at| zone.to_datetime(at)).max().unwrap();

        let mut occurrences = Vec::new();
        for at in minutes(from).take_while(|at| *at <= until) {
            let local = zone.to_datetime(at);
            let previous = latest;
            latest = latest.max(local);

            let is_due = if is_fixed {
                let mut passed = previous.series(minute).skip(1).take_while(|shown| *shown <= latest);
                passed.any(|shown| self.has(shown))
            } else {
                self.has(local)
            };
            if is_due {
                occurrences.push(at);
            }
        }
        occurrences
    }
}

fn expression() -> impl Strategy<Value = Expression> {
    (field(59), field(23), prop::option::weighted(0.3, 0..7_i8)).prop_map(|(minute, hour, weekday)| Expression {
        minute,
        hour,
        weekday,
    })
}

fn names() -> Vec<String> {
    jiff::tz::db().available().map(|name| name.to_string()).collect()
}

/// A time zone, and days around one of its changes if it has any.
fn place() -> impl Strategy<Value = (String, Timestamp, Timestamp)> {
    // The years begin in 1975, because earlier offsets from UTC are not always whole minutes.
    (prop::sample::select(names()), 1975_i64..2038, 0_i64..48, 24_i64..100).prop_map(|(name, year, before, length)| {
        let start = Timestamp::from_second((year - 1970) * 31_556_952 / 3_600 * 3_600).unwrap();
        let zone = time_zone(&name).unwrap();
        let change = zone.following(start).next().map_or(start, |change| change.timestamp());
        let change = Timestamp::from_second(change.as_second() / 60 * 60).unwrap();
        let from = change.min(start + SignedDuration::from_hours(20_000)) - SignedDuration::from_hours(before);
        (name, from, from + SignedDuration::from_hours(length))
    })
}

fn all(timetable: &Timetable, from: Timestamp, until: Timestamp) -> Vec<Timestamp> {
    timetable.between(from, until).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn occurrences_follow_wall_clock_in_every_zone(
        expression in expression(), (zone, from, until) in place(), most in 1_usize..6, middle in 0_i64..100,
    ) {
        let timetable = cron(&expression.text(), &zone);
        let found = all(&timetable, from, until);
        let expected = expression.search(&time_zone(&zone).unwrap(), from, until);
        let other = found.iter().zip(&expected).find(|(found, expected)| found != expected);
        prop_assert!(other.is_none() && found.len() == expected.len(), "{} in {zone}: {other:?}", expression.text());
        // A search that begins at a later time finds the same occurrences.
        let middle = (from + SignedDuration::from_millis(middle * 2_345_678)).min(until);
        let later: Vec<_> = found.iter().copied().filter(|at| *at > middle).collect();
        prop_assert_eq!(all(&timetable, middle, until), later, "after {}", middle);
        prop_assert_eq!(timetable.latest(from, until, most), &found[found.len().saturating_sub(most)..]);
    }

    /// If a zone skips a whole day, as Apia did, that day's occurrence runs at the beginning of the next day.
    #[test]
    fn daily_time_runs_once_each_day(zone in prop::sample::select(names()), year in 1975_i16..2038, minute in 1_i16..1_440) {
        let timetable = cron(&format!("{} {} * * *", minute % 60, minute / 60), &zone);
        let zone = time_zone(&zone).unwrap();
        let [from, until] = [year, year + 1].map(|year| zone.to_timestamp(date(year, 1, 1).at(0, 0, 0, 0)).unwrap());
        prop_assert_eq!(timetable.between(from, until).count(), date(year, 1, 1).days_in_year() as usize);
    }
}
