//! Translates the expressions of other schedulers into those that records keep, which every release reads alike.

use std::time::Duration;

use jiff::SignedDuration;

use super::timetable::Timetable;
use super::timetable_error::TimetableError;

/// A timetable, and why its author may have meant other times.
type Translation = (Timetable, Option<&'static str>);

struct Field {
    name: &'static str,
    first: usize,
    last: usize,
    /// The names of its values, from the first one on.
    words: &'static str,
}

const MONTHS: &str = "JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
const WEEKDAYS: &str = "SUNDAY MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY";
const FIELDS: [Field; 7] = [
    Field { name: "second", first: 0, last: 59, words: "" },
    Field { name: "minute", first: 0, last: 59, words: "" },
    Field { name: "hour", first: 0, last: 23, words: "" },
    Field { name: "day of the month", first: 1, last: 31, words: "" },
    Field { name: "month", first: 1, last: 12, words: MONTHS },
    Field { name: "day of the week", first: 0, last: 6, words: WEEKDAYS },
    Field { name: "year", first: 1970, last: 2199, words: "" },
];
const DAY: usize = 3;
const WEEKDAY: usize = 5;
const YEAR: usize = 6;

/// Reads an expression as a user has written it. `zone` is the job's setting.
pub(crate) fn parse_expression(expression: &str, zone: Option<&str>) -> Result<Translation, TimetableError> {
    let invalid = |why: &str| TimetableError::Expression { expression: expression.to_owned(), why: why.to_owned() };
    let mut words = expression.split_whitespace().peekable();
    let prefix = words.next_if(|word| word.starts_with("CRON_TZ=") || word.starts_with("TZ="));
    let own_zone = prefix.and_then(|word| word.split_once('=')).map(|(_, zone)| zone);
    if own_zone.zip(zone).is_some_and(|(one, other)| !one.eq_ignore_ascii_case(other)) {
        return Err(invalid("the job has two time zones: remove one"));
    }
    let zone = own_zone.or(zone).unwrap_or("UTC");
    let text = words.collect::<Vec<_>>().join(" ");
    let lower = text.to_ascii_lowercase();
    let inside = |start: &str| lower.strip_prefix(start).and_then(|rest| rest.strip_suffix(')'));
    let every = |period: Option<Duration>, advice| {
        Ok((Timetable::every(period.ok_or_else(|| invalid(advice))?, Duration::ZERO)?, None))
    };
    if let Some(period) = lower.strip_prefix("@every") {
        let period = period.trim().parse::<SignedDuration>().ok().and_then(|period| period.try_into().ok());
        return every(period, "write hours, minutes or seconds, as in @every 1h30m");
    }
    if let Some(period) = inside("rate(") {
        return every(rate(period), "write minutes, hours or days, as in rate(5 minutes)");
    }
    if text.starts_with('@') {
        Timetable::cron(&text, "UTC")
            .map_err(|_| invalid("write @hourly, @daily, @weekly, @monthly, @yearly or @every 5m"))?;
        return Ok((Timetable::cron(&text, zone)?, None));
    }
    let written = inside("cron(").map_or_else(|| cron_fields(&text), event_bridge_fields).map_err(invalid)?;
    let places = YEAR.saturating_sub(written.len())..;
    let fields = written.iter().zip(places).map(|(text, place)| translate_field(place, text));
    let fields = fields.collect::<Result<Vec<_>, _>>().map_err(|why| match with_year_last(&text) {
        Some(other) => {
            invalid(&format!("six fields begin with seconds here: if the last one is the year, write {other}"))
        }
        None => invalid(&why),
    })?;
    let before_year = ..fields.len().min(YEAR);
    // Its own form says what the numbers mean.
    let is_ambiguous = inside("cron(").is_none() && has_numbers(&written[before_year.end - 1]);
    let doubt = doubt(&fields[before_year], is_ambiguous);
    Ok((Timetable::cron(&fields.join(" "), zone)?, doubt))
}

/// How to write six fields that are valid only if the last one is the year, as in EventBridge and supercronic.
fn with_year_last(text: &str) -> Option<String> {
    let is_six = text.split_whitespace().count() == YEAR && !text.contains('(');
    // Only EventBridge and Quartz have `?`, and their Sunday is 1.
    let other = if text.contains('?') { format!("cron({text})") } else { format!("0 {text}") };
    (is_six && parse_expression(&other, None).is_ok()).then_some(other)
}

fn rate(text: &str) -> Option<Duration> {
    let (number, unit) = text.trim().split_once(' ')?;
    let seconds = match unit.strip_suffix('s').unwrap_or(unit) {
        "minute" => 60,
        "hour" => 3_600,
        "day" => 86_400,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(seconds).map(Duration::from_secs)
}

/// Five fields, six with seconds first, or seven with the year last.
fn cron_fields(text: &str) -> Result<Vec<String>, &'static str> {
    let fields: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    match fields.len() {
        5 | 6 => Ok(fields),
        7 if has_numbers(&fields[WEEKDAY]) => {
            Err("schedulers with seven fields differ in the number of each day of the week: write names such as MON")
        }
        7 => Ok(with_year_if_needed(fields)),
        _ => {
            Err("write five fields (minute, hour, day of the month, month, day of the week), or six with seconds first")
        }
    }
}

/// The last field is the year. Records have it only if it is restricted, and then they have seconds too.
fn with_year_if_needed(mut fields: Vec<String>) -> Vec<String> {
    if fields.pop_if(|year| year == "*").is_none() && fields.len() < FIELDS.len() {
        fields.insert(0, "0".to_owned());
    }
    fields
}

/// There the year comes last, and Sunday is 1.
fn event_bridge_fields(text: &str) -> Result<Vec<String>, &'static str> {
    let mut fields: Vec<String> = text.split_whitespace().map(str::to_ascii_uppercase).collect();
    let [_, _, _, _, weekdays, _] = &mut fields[..] else {
        return Err("write six fields with the year last, as in cron(0 2 * * ? *)");
    };
    let mut shifted = String::new();
    let mut is_day = true;
    for c in weekdays.chars() {
        is_day = c == ',' || (is_day && !matches!(c, '#' | '/'));
        shifted.push(match c {
            '1'..='7' if is_day && !shifted.ends_with(char::is_numeric) => char::from(c as u8 - 1),
            '0'..='9' if is_day => return Err("for the day of the week, write 1 to 7 or SUN to SAT"),
            _ => c,
        });
    }
    *weekdays = shifted;
    Ok(with_year_if_needed(fields))
}

fn translate_field(place: usize, written: &str) -> Result<String, String> {
    let field = &FIELDS[place];
    let mut text = written.to_owned();
    for word in field.words.split_whitespace().filter(|word| word.len() > 3) {
        if text.to_ascii_uppercase().contains(word) {
            text = text.to_ascii_uppercase().replace(word, &word[..3]);
        }
    }
    let is_valid = |text: &str| {
        let mut alone = ["*"; FIELDS.len()];
        alone[place] = text;
        !text.is_empty() && !matches!(Timetable::cron(&alone.join(" "), "UTC"), Err(TimetableError::Expression { .. }))
    };
    if matches!(place, DAY | WEEKDAY) && text == "*/1" {
        // As a restriction it would match every day, whatever the other day field has.
        return Ok("*".to_owned());
    }
    if place == WEEKDAY && text.eq_ignore_ascii_case("L") {
        // The last day of the week, in Quartz and EventBridge.
        return Ok("6".to_owned());
    }
    if place == YEAR {
        // Their steps count from 1970.
        text = text.replace("*/", "1970/");
    }
    if text == "*" || is_valid(&text) {
        return Ok(text);
    }
    let (both, items) = text.split_at(usize::from(text.starts_with('+')));
    let items = items.split(',').map(|item| field.spell_out(item).unwrap_or_else(|| item.to_owned()));
    let text = format!("{both}{}", items.collect::<Vec<_>>().join(","));
    let Field { name, first, last, words } = field;
    let names = words.get(..3).map(|word| format!(" or names such as {word}")).unwrap_or_default();
    is_valid(&text).then_some(text).ok_or_else(|| {
        format!("check the {name} {written:?}: write {first} to {last}{names}, or forms like *, 1,3, 1-5 and */2")
    })
}

impl Field {
    fn value(&self, text: &str) -> Option<usize> {
        let named = self.words.split_whitespace().position(|word| word[..3].eq_ignore_ascii_case(text));
        let value = named.map(|place| self.first + place).or_else(|| text.parse().ok())?;
        let value = if self.words == WEEKDAYS && value == 7 { 0 } else { value };
        (self.first..=self.last).contains(&value).then_some(value)
    }

    /// Rewrites a step without an end or a start, and a range that wraps around. `None` for anything else.
    fn spell_out(&self, item: &str) -> Option<String> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse::<usize>().ok().filter(|step| *step > 0)?;
        let Some((from, to)) = range.split_once('-') else {
            let from = if range.is_empty() { Some(self.first) } else { self.value(range) };
            let from = from.filter(|_| range != item)?;
            let is_whole_time = from == 0 && self.words.is_empty();
            return Some(if is_whole_time { format!("*/{step}") } else { format!("{from}-{}/{step}", self.last) });
        };
        let (from, to) = (self.value(from)?, self.value(to)?);
        let values = (from..=self.last).chain(self.first..=to).step_by(step);
        (from > to).then(|| values.map(|value| value.to_string()).collect::<Vec<_>>().join(","))
    }
}

/// Whether days of the week are given by number.
fn has_numbers(weekdays: &str) -> bool {
    weekdays.split(',').filter_map(|item| item.split(['#', '/']).next()).any(|days| days.contains(char::is_numeric))
}

fn doubt(fields: &[String], has_numbered_weekdays: bool) -> Option<&'static str> {
    let [.., day, _, weekday] = fields else { return None };
    let has_seconds = fields.len() == YEAR;
    let is_either =
        [day, weekday].iter().all(|field| !matches!(field.as_str(), "*" | "?")) && !weekday.starts_with('+');
    let has_long_step = fields.iter().rev().zip(FIELDS[..YEAR].iter().rev()).any(|(text, field)| {
        text.rsplit_once('/').and_then(|(_, step)| step.parse::<usize>().ok()).is_some_and(|step| step > field.last + 1)
    });
    if is_either && (has_seconds || day.starts_with('*') || weekday.starts_with('*')) {
        Some("either day field may match here, but other schedulers demand both: for that, write +MON instead of MON")
    } else if has_seconds && has_numbered_weekdays {
        Some("Sunday is 0 here, but 1 in Quartz and the cron crate: write names such as MON")
    } else {
        has_long_step.then_some(
            "a step is longer than its field, so only the first value matches: write an interval, as in @every 90m",
        )
    }
}
