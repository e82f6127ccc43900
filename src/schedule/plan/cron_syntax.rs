//! Parses schedule expressions as users write them, including the syntax of EventBridge, Quartz and supercronic.
//!
//! Each expression is translated into the one cron syntax that records store, so that all releases of this crate
//! compute the same occurrences from a record.

use std::time::Duration;

use jiff::SignedDuration;

use super::cron_ambiguity::{ambiguity_error, has_numbered_weekdays, matches_either_day};
use super::timetable::Timetable;
use super::timetable_error::TimetableError;

/// A timetable, with a warning if the author of the expression may have meant other times.
type ParsedExpression = (Timetable, Option<&'static str>);

/// The valid values of one field of a cron expression.
struct CronField {
    name: &'static str,
    first: usize,
    last: usize,
    /// The names of the field's values, separated by spaces and starting at `first`. Empty if there are only numbers.
    value_names: &'static str,
}

const MONTHS: &str = "JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
const WEEKDAYS: &str = "SUNDAY MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY";
const FIELDS: [CronField; 7] = [
    CronField { name: "second", first: 0, last: 59, value_names: "" },
    CronField { name: "minute", first: 0, last: 59, value_names: "" },
    CronField { name: "hour", first: 0, last: 23, value_names: "" },
    CronField { name: "day of the month", first: 1, last: 31, value_names: "" },
    CronField { name: "month", first: 1, last: 12, value_names: MONTHS },
    CronField { name: "day of the week", first: 0, last: 6, value_names: WEEKDAYS },
    CronField { name: "year", first: 1970, last: 2199, value_names: "" },
];

// These constants are indexes into `FIELDS`.
const DAY: usize = 3;
const WEEKDAY: usize = 5;
const YEAR: usize = 6;

/// Parses an expression that a user has written. `zone` is the time zone that is configured for the job, if any.
pub(crate) fn parse_expression(expression: &str, zone: Option<&str>) -> Result<ParsedExpression, TimetableError> {
    let invalid = |why: &str| TimetableError::Expression { expression: expression.to_owned(), why: why.to_owned() };

    let mut words = expression.split_whitespace().peekable();
    let zone_prefix = words.next_if(|word| word.starts_with("CRON_TZ=") || word.starts_with("TZ="));
    let inline_zone = zone_prefix.and_then(|word| word.split_once('=')).map(|(_, zone)| zone);
    if let Some(inline_zone) = inline_zone
        && let Some(zone) = zone
        && !inline_zone.eq_ignore_ascii_case(zone)
    {
        return Err(invalid("the job has two time zones: remove one"));
    }
    let zone = inline_zone.or(zone).unwrap_or("UTC");

    let text = words.collect::<Vec<_>>().join(" ");
    let lowercase = text.to_ascii_lowercase();
    let argument_of = |opening: &str| lowercase.strip_prefix(opening).and_then(|rest| rest.strip_suffix(')'));

    if let Some(period) = lowercase.strip_prefix("@every") {
        let period = period.trim().parse::<SignedDuration>().ok().and_then(|period| period.try_into().ok());
        let period = period.ok_or_else(|| invalid("write hours, minutes or seconds, as in @every 1h30m"))?;
        return Ok((Timetable::every(period, Duration::ZERO)?, None));
    }
    if let Some(rate) = argument_of("rate(") {
        let period = parse_rate(rate).ok_or_else(|| invalid("write minutes, hours or days, as in rate(5 minutes)"))?;
        return Ok((Timetable::every(period, Duration::ZERO)?, None));
    }
    if text.starts_with('@') {
        // Check the shorthand with UTC first, so that an unknown time zone is not reported as an unknown shorthand.
        if Timetable::cron(&text, "UTC").is_err() {
            return Err(invalid("write @hourly, @daily, @weekly, @monthly, @yearly or @every 5m"));
        }
        return Ok((Timetable::cron(&text, zone)?, None));
    }

    let event_bridge_text = argument_of("cron(");
    let written = match event_bridge_text {
        Some(text) => split_event_bridge_fields(text).map_err(invalid)?,
        None => split_cron_fields(&text).map_err(invalid)?,
    };

    // An expression with five fields has no seconds, so it starts at the second entry of `FIELDS`.
    let indexes = YEAR.saturating_sub(written.len())..;
    let fields = written.iter().zip(indexes).map(|(text, index)| translate_field(index, text));
    let fields = fields.collect::<Result<Vec<_>, _>>().map_err(|why| match suggest_year_last(&text) {
        Some(other) => {
            invalid(&format!("six fields begin with seconds here: if the last one is the year, write {other}"))
        }
        None => invalid(&why),
    })?;

    let timetable = Timetable::cron(&fields.join(" "), zone)?;

    // The syntax `cron(..)` has one meaning: that of EventBridge.
    if event_bridge_text.is_none()
        && let Some(why) = ambiguity_error(zone_prefix, &text.split(' ').collect::<Vec<_>>())
    {
        return Err(invalid(&why));
    }
    Ok((timetable, ambiguity_warning(&fields[..fields.len().min(YEAR)])))
}

/// Suggests a correction for six fields that are only valid if the last field is the year, as it is in EventBridge and
/// supercronic.
fn suggest_year_last(text: &str) -> Option<String> {
    let has_six_fields = text.split_whitespace().count() == 6 && !text.contains('(');
    if !has_six_fields {
        return None;
    }

    // A `?` points to EventBridge or Quartz, where Sunday is 1. Only the `cron(..)` syntax keeps that numbering.
    let suggestion = if text.contains('?') { format!("cron({text})") } else { format!("0 {text}") };
    parse_expression(&suggestion, None).ok()?;
    Some(suggestion)
}

/// Parses the argument of EventBridge's `rate(5 minutes)`.
fn parse_rate(text: &str) -> Option<Duration> {
    let (number, unit) = text.trim().split_once(' ')?;
    let seconds = match unit.strip_suffix('s').unwrap_or(unit) {
        "minute" => 60,
        "hour" => 3_600,
        "day" => 86_400,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(seconds).map(Duration::from_secs)
}

/// Splits a cron expression that has five fields, six with seconds first, or seven with the year last.
fn split_cron_fields(text: &str) -> Result<Vec<String>, &'static str> {
    let fields: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    match fields.len() {
        5 | 6 => Ok(fields),
        7 if has_numbered_weekdays(&fields[WEEKDAY]) => {
            Err("schedulers with seven fields differ in the number of each day of the week: write names such as MON")
        }
        7 => Ok(normalize_year(fields)),
        _ => {
            Err("write five fields (minute, hour, day of the month, month, day of the week), or six with seconds first")
        }
    }
}

/// Converts fields that end with a year into the stored form. A year of `*` is dropped. Any other year needs a seconds
/// field too, because the stored form only has a year as its seventh field.
fn normalize_year(mut fields: Vec<String>) -> Vec<String> {
    if fields.last().is_some_and(|year| year == "*") {
        fields.pop();
    } else if fields.len() < FIELDS.len() {
        fields.insert(0, "0".to_owned());
    }
    fields
}

/// Splits the argument of EventBridge's `cron(..)`, in which the year comes last and Sunday is 1 instead of 0.
fn split_event_bridge_fields(text: &str) -> Result<Vec<String>, &'static str> {
    let mut fields: Vec<String> = text.split_whitespace().map(str::to_ascii_uppercase).collect();
    let [_, _, _, _, weekdays, _] = &mut fields[..] else {
        return Err("write six fields with the year last, as in cron(0 2 * * ? *)");
    };

    // Subtract 1 from each weekday. A number after `#` or `/` is a count and not a weekday, so it stays as it is.
    let mut renumbered = String::new();
    let mut is_weekday = true;
    for c in weekdays.chars() {
        match c {
            ',' => is_weekday = true,
            '#' | '/' => is_weekday = false,
            _ => {}
        }
        renumbered.push(match c {
            '1'..='7' if is_weekday && !renumbered.ends_with(char::is_numeric) => char::from(c as u8 - 1),
            '0'..='9' if is_weekday => return Err("for the day of the week, write 1 to 7 or SUN to SAT"),
            _ => c,
        });
    }
    *weekdays = renumbered;

    Ok(normalize_year(fields))
}

/// Translates the text of the field `FIELDS[index]` into the stored syntax. The error is a message for the user.
fn translate_field(index: usize, written: &str) -> Result<String, String> {
    let field = &FIELDS[index];

    // Shorten full names, such as MONDAY, to three letters.
    let mut text = written.to_owned();
    for name in field.value_names.split_whitespace().filter(|name| name.len() > 3) {
        if text.to_ascii_uppercase().contains(name) {
            text = text.to_ascii_uppercase().replace(name, &name[..3]);
        }
    }

    if matches!(index, DAY | WEEKDAY) && text == "*/1" {
        // If both day fields are restricted, a day only has to match one of them. `*/1` would count as a restriction
        // that matches every day, so the other day field would have no effect.
        return Ok("*".to_owned());
    }
    if index == WEEKDAY && text.eq_ignore_ascii_case("L") {
        // In Quartz and EventBridge, `L` alone means the last day of the week, which is Saturday.
        return Ok("6".to_owned());
    }
    if index == YEAR {
        // Quartz and EventBridge count steps of years from 1970.
        text = text.replace("*/", "1970/");
    }
    if text == "*" || is_valid_field(index, &text) {
        return Ok(text);
    }

    // Rewrite each item of the list. A leading `+`, which requires both day fields to match, is not part of an item.
    let (prefix, list) = text.strip_prefix('+').map_or(("", text.as_str()), |list| ("+", list));
    let items = list.split(',').map(|item| field.expand_item(item).unwrap_or_else(|| item.to_owned()));
    let expanded = format!("{prefix}{}", items.collect::<Vec<_>>().join(","));
    if is_valid_field(index, &expanded) {
        return Ok(expanded);
    }

    let CronField { name, first, last, value_names } = field;
    let names = value_names.get(..3).map(|example| format!(" or names such as {example}")).unwrap_or_default();
    Err(format!("check the {name} {written:?}: write {first} to {last}{names}, or forms like *, 1,3, 1-5 and */2"))
}

/// Whether the cron parser accepts `text` as the field `FIELDS[index]`, when all other fields are `*`.
fn is_valid_field(index: usize, text: &str) -> bool {
    let mut fields = ["*"; FIELDS.len()];
    fields[index] = text;
    !text.is_empty() && !matches!(Timetable::cron(&fields.join(" "), "UTC"), Err(TimetableError::Expression { .. }))
}

impl CronField {
    /// Parses a number or a three-letter name. Returns `None` if the value is outside the field's range.
    fn parse_value(&self, text: &str) -> Option<usize> {
        let position = self.value_names.split_whitespace().position(|name| name[..3].eq_ignore_ascii_case(text));
        let value = match position {
            Some(position) => self.first + position,
            None => text.parse().ok()?,
        };

        // Both 0 and 7 mean Sunday.
        let value = if self.value_names == WEEKDAYS && value == 7 { 0 } else { value };
        if (self.first..=self.last).contains(&value) { Some(value) } else { None }
    }

    /// Rewrites the list items that the cron parser rejects: a step without a full range, such as `5/10` or `/10`, and
    /// a range that wraps around, such as `FRI-MON`. Returns `None` for any other item.
    fn expand_item(&self, item: &str) -> Option<String> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse::<usize>().ok().filter(|step| *step > 0)?;

        let Some((from, to)) = range.split_once('-') else {
            if !item.contains('/') {
                return None;
            }
            let from = if range.is_empty() { self.first } else { self.parse_value(range)? };
            let is_whole_time_field = from == 0 && self.value_names.is_empty();
            return Some(if is_whole_time_field {
                format!("*/{step}")
            } else {
                format!("{from}-{}/{step}", self.last)
            });
        };

        let from = self.parse_value(from)?;
        let to = self.parse_value(to)?;
        if from <= to {
            return None;
        }
        let values = (from..=self.last).chain(self.first..=to).step_by(step);
        Some(values.map(|value| value.to_string()).collect::<Vec<_>>().join(","))
    }
}

/// Returns a warning if the expression is valid, but may not mean what its author expects. `fields` excludes the year.
fn ambiguity_warning(fields: &[String]) -> Option<&'static str> {
    let [.., day, _, weekday] = fields else { return None };
    let has_seconds = fields.len() == YEAR;

    let has_long_step = fields.iter().rev().zip(FIELDS[..YEAR].iter().rev()).any(|(text, field)| {
        let step = text.rsplit_once('/').and_then(|(_, step)| step.parse::<usize>().ok());
        step.is_some_and(|step| step > field.last + 1)
    });

    if matches_either_day(day, weekday) && (has_seconds || day.starts_with('*') || weekday.starts_with('*')) {
        Some("either day field may match here, but other schedulers demand both: for that, write +MON instead of MON")
    } else if has_long_step {
        Some("a step is longer than its field, so only the first value matches: write an interval, as in @every 90m")
    } else {
        None
    }
}
