//! Splits the time fields off a job's line, and refuses schedules that cron implementations interpret differently.

use std::time::UNIX_EPOCH;

use dynamo_elector::schedule::Job;

use super::options::duration;

const WEEKDAYS: [&str; 7] = ["SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY"];
const MONTHS: [&str; 12] = ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];

/// Splits `text` into its first word and the rest. White space inside the rest is preserved.
pub(super) fn first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// Splits a job's line into a schedule in the library's syntax, and the rest of the line.
pub(super) fn split(line: &str, has_user: bool) -> Result<(String, &str), String> {
    if line.starts_with('@') {
        return split_nickname(line);
    }

    let words: Vec<&str> = line.split_whitespace().take(8).collect();
    let starts_schedule = |word: &str| is_field(word) || word.starts_with(|c: char| c.is_ascii_digit() || c == '*');
    if words.len() < 5 || !starts_schedule(words[0]) {
        return Err("this line is not a job: write five time fields and a command, NAME=value, or # before a comment"
            .to_owned());
    }

    // Later errors quote the fields, so this one must catch a command that stands in place of a field.
    if let Some(index) = words[..5].iter().position(|word| !resembles_field(word)) {
        return Err(format!(
            "word {} of this line is not a time field: write five time fields and a command",
            index + 1
        ));
    }

    let extra_fields = words[5..].iter().take_while(|word| is_field(word)).count();
    let field_count = match extra_fields {
        0 => 5,
        // The sixth word is a user name that looks like a weekday, such as `mon`.
        1 if has_user && words[5].bytes().all(|byte| byte.is_ascii_lowercase()) => 5,
        1 => return Err(advice_for_six(&words[..6].join(" "))),
        2 => 7,
        _ => return Err("there are too many time fields: write five, or seven with seconds and year".to_owned()),
    };

    let mut fields: Vec<String> = words[..field_count].iter().map(|word| (*word).to_owned()).collect();
    let day = if field_count == 7 { 3 } else { 2 };
    let weekday = day + 2;
    check_days(&fields[day], &fields[weekday])?;
    // With seven fields, the library requires weekday names. Numbers are not converted if the day is `?`, because such
    // a line comes from Quartz, where Sunday is 1. The library then refuses the numbers and asks for names.
    if field_count == 7 && fields[day] != "?" {
        fields[weekday] = fields[weekday].split(',').map(with_weekday_names).collect::<Vec<_>>().join(",");
    }

    let mut rest = line;
    for _ in 0..field_count {
        rest = first_word(rest).1;
    }
    Ok((fields.join(" "), rest))
}

/// If `line` begins with a schedule, returns the rest. That includes the schedules of other crons that [`split`] refuses.
pub(super) fn after_schedule(line: &str, has_user: bool) -> Option<&str> {
    if let Ok((expression, rest)) = split(line, has_user) {
        return (is_valid(&expression) || is_manual(&expression)).then_some(rest);
    }

    let (word, rest) = first_word(line);
    if word.eq_ignore_ascii_case("@reboot") {
        return Some(rest);
    }

    let fields: Vec<&str> = line.split_whitespace().take(7).take_while(|word| is_field(word)).collect();
    let is_ambiguous_schedule = matches!(fields.len(), 5 | 6) && fields.iter().any(|field| field.contains(['*', '?']));
    is_ambiguous_schedule.then(|| fields.iter().fold(line, |rest, _| first_word(rest).1))
}

/// Builds the error for a schedule with six fields. It suggests the seven-field forms that are valid, or both forms if
/// neither is valid.
fn advice_for_six(six: &str) -> String {
    // A form with Quartz's weekday numbers counts as valid here. It is refused later, with advice of its own.
    let is_usable = |seven: &str| {
        let fields = seven
            .split(' ')
            .enumerate()
            .map(|(at, field)| if at == 5 { with_weekday_names(field) } else { field.into() });
        is_valid(&fields.collect::<Vec<_>>().join(" ")) || split(seven, false).is_ok_and(|(times, _)| is_valid(&times))
    };
    let forms =
        [(format!("{six} *"), "seconds first, as in dkron"), (format!("0 {six}"), "the year last, as in supercronic")];

    let is_any_usable = forms.iter().any(|(seven, _)| is_usable(seven));
    let suggested = forms.iter().filter(|(seven, _)| !is_any_usable || is_usable(seven));
    let advice: Vec<String> = suggested.map(|(seven, what)| format!("`{seven:.80}` for {what}")).collect();
    format!("crons read six time fields differently: write {}", advice.join(", or "))
}

pub(super) fn is_valid(expression: &str) -> bool {
    Job::cron("", expression).times_after(UNIX_EPOCH).is_ok()
}

/// Whether a schedule restricts hours, days, months or weekdays, so that its meaning depends on the time zone.
pub(super) fn depends_on_zone(expression: &str) -> bool {
    /// The ranges that have all hours, all days, all months and all weekdays.
    const FULL_RANGES: [&[&str]; 4] =
        [&["0-23"], &["1-31"], &["1-12", "JAN-DEC"], &["0-6", "0-7", "1-7", "SUN-SAT", "MON-SUN"]];

    if expression.starts_with('@') {
        return expression != "@hourly" && !expression.starts_with("@every");
    }

    let expression = expression.to_ascii_uppercase();
    let fields: Vec<&str> = expression.split(' ').collect();
    let hour = if fields.len() == 7 { 2 } else { 1 };
    fields.into_iter().skip(hour).zip(FULL_RANGES).any(|(field, full_ranges)| {
        let range = field.strip_suffix("/1").unwrap_or(field);
        let is_unrestricted =
            matches!(range, "*" | "?") || matches!(field, "/1" | "0/1") || full_ranges.contains(&range);
        !is_unrestricted
    })
}

/// Whether a job runs only when it is triggered. Users of crons without `@manually` write a date that never occurs for
/// this purpose, such as 31 February.
pub(super) fn is_manual(expression: &str) -> bool {
    if expression == "@manually" {
        return true;
    }

    let fields: Vec<&str> = expression.split(' ').collect();
    let is_valid_with_1_at = |place: usize| {
        let fields = fields.iter().enumerate().map(|(at, field)| if at == place { "1" } else { *field });
        is_valid(&fields.collect::<Vec<_>>().join(" "))
    };
    let day = if fields.len() == 7 { 3 } else { 2 };
    let month = day + 1;
    // The date never occurs if the day and the month are each valid, but their combination is not.
    !is_valid(expression) && is_valid_with_1_at(day) && is_valid_with_1_at(month)
}

fn split_nickname(line: &str) -> Result<(String, &str), String> {
    let (word, rest) = first_word(line);
    match word.to_ascii_lowercase().as_str() {
        "@reboot" => Err("@reboot is not supported: start the command together with dynamo-elector, as in \
                 `COMMAND & exec dynamo-elector cron ...`. Don't use --on-elected for it: all \
                 jobs wait for that hook, which fails after --hook-timeout"
            .into()),
        "@midnight" => Ok(("@daily".to_owned(), rest)),
        "@every" => {
            let (period, rest) = first_word(rest);
            // Refuse `@every 1h 30m` and `@every 5 minutes`, whose second word would become the command.
            let is_one_word = period.ends_with(char::is_alphabetic) && duration(first_word(rest).0).is_err();
            match duration(period) {
                Ok(period) if is_one_word && period.subsec_nanos() == 0 => {
                    Ok((format!("@every {}s", period.as_secs()), rest))
                }
                _ => Err("write the interval as one word of whole seconds, as in @every 1h30m".into()),
            }
        }
        word => Ok((word.to_owned(), rest)),
    }
}

/// Whether a word looks like a time field, such as weekdays or years, and not like a program such as `7z` or `w`.
fn is_field(word: &str) -> bool {
    let mut word = word.to_ascii_uppercase();
    for day in WEEKDAYS {
        word = word.replace(day, "0").replace(&day[..3], "0");
    }

    word.starts_with(|c: char| c.is_ascii_digit() || "*?+".contains(c))
        && word.chars().all(|c| c.is_ascii_digit() || "*?+,-/#L".contains(c))
}

/// Whether a word could be a time field, perhaps with a mistake. Its letters must be names of months or weekdays, or a
/// mark such as the `L` for the last day.
fn resembles_field(word: &str) -> bool {
    let is_name = |letters: &str| {
        let begins_name = |name: &&str| letters.starts_with(&name[..3]);
        letters.len() <= 2 || WEEKDAYS.iter().any(begins_name) || MONTHS.iter().any(begins_name)
    };

    let word = word.to_ascii_uppercase();
    let has_only_field_characters = word.chars().all(|c| c.is_ascii_alphanumeric() || "*?+,-/#".contains(c));
    has_only_field_characters && word.split(|c: char| !c.is_ascii_alphabetic()).all(is_name)
}

/// Refuses a schedule that restricts both the day of the month and the weekday if one of the two starts with `*`. Some
/// crons then require both fields to match, and others only one.
fn check_days(day: &str, weekday: &str) -> Result<(), String> {
    let are_both_set = [day, weekday].iter().all(|field| !matches!(*field, "*" | "?" | "*/1"));
    let explicitly_requires_both = weekday.starts_with('+');
    let has_star = day.starts_with('*') || weekday.starts_with('*');

    if are_both_set && is_field(weekday) && !explicitly_requires_both && has_star {
        return Err(format!(
            "cronie demands both days here, and supercronic either: write +{weekday:.40} for both, or {:.40} and \
             {:.40} for either",
            day.replace('*', "1-31"),
            weekday.replace('*', "0-6"),
        ));
    }
    Ok(())
}

/// Replaces weekday numbers by names in one item of the weekday field's list. Sunday is 0 or 7.
fn with_weekday_names(item: &str) -> String {
    let (plus, item) = item.split_at(usize::from(item.starts_with('+')));
    let (days, suffix) = item.split_at(item.find(['/', '#', 'L', 'l']).unwrap_or(item.len()));
    let days = if days == "0-7" { "0-6" } else { days };

    let names = days.split('-').map(|day| match day.parse::<usize>() {
        Ok(number @ 0..=7) => &WEEKDAYS[number % 7][..3],
        _ => day,
    });
    format!("{plus}{}{suffix}", names.collect::<Vec<_>>().join("-"))
}
