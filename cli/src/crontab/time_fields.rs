//! Finds where the times of a line end, and refuses those that crons read differently.

use std::time::UNIX_EPOCH;

use dynamo_elector::schedule::Job;

use super::options::duration;

const WEEKDAYS: [&str; 7] = ["SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY"];

/// The first word, and the rest as it is.
pub(super) fn first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// The expression for the library, and the rest of the line.
pub(super) fn split(line: &str, has_user: bool) -> Result<(String, &str), String> {
    if line.starts_with('@') {
        return nickname(line);
    }
    let words: Vec<&str> = line.split_whitespace().take(8).collect();
    if words.len() < 5 || !is_field(words[0]) && !words[0].starts_with(|c: char| c.is_ascii_digit() || c == '*') {
        return Err("this line is not a job: write five time fields and a command, NAME=value, or # before a comment"
            .to_owned());
    }
    let number = match words[5..].iter().take_while(|word| is_field(word)).count() {
        0 => 5,
        // Such as the user `mon`.
        1 if has_user && words[5].bytes().all(|byte| byte.is_ascii_lowercase()) => 5,
        1 => return Err(advice_for_six(&words[..6].join(" "))),
        2 => 7,
        _ => return Err("there are too many time fields: write five, or seven with seconds and year".to_owned()),
    };
    let mut fields: Vec<String> = words[..number].iter().map(|word| (*word).to_owned()).collect();
    let (day, weekday) = if number == 7 { (3, 5) } else { (2, 4) };
    check_days(&fields[day], &fields[weekday])?;
    // With `?`, the line comes from Quartz, whose Sunday is 1. The library then asks for names.
    if number == 7 && fields[day] != "?" {
        fields[weekday] = fields[weekday].split(',').map(with_names).collect::<Vec<_>>().join(",");
    }
    Ok((fields.join(" "), (0..number).fold(line, |rest, _| first_word(rest).1)))
}

/// Names the readings that work.
fn advice_for_six(six: &str) -> String {
    // Quartz's numbers of days are refused next, with their own advice.
    let fits = |seven: &str| {
        let with_names =
            seven.split(' ').enumerate().map(|(at, field)| if at == 5 { with_names(field) } else { field.into() });
        is_valid(&with_names.collect::<Vec<_>>().join(" "))
            || split(seven, false).is_ok_and(|(times, _)| is_valid(&times))
    };
    let readings =
        [(format!("{six} *"), "seconds first, as in dkron"), (format!("0 {six}"), "the year last, as in supercronic")];
    let is_any = readings.iter().any(|(seven, _)| fits(seven));
    let readings = readings.iter().filter(|(seven, _)| !is_any || fits(seven));
    let advice: Vec<String> = readings.map(|(seven, what)| format!("`{seven:.80}` for {what}")).collect();
    format!("crons read six time fields differently: write {}", advice.join(", or "))
}

fn is_valid(expression: &str) -> bool {
    Job::cron("", expression).times_after(UNIX_EPOCH).is_ok()
}

/// Whether a job runs only by hand. Crons without `@manually` need a day that never comes for that, such as 31 February.
pub(super) fn is_manual(expression: &str) -> bool {
    let fields: Vec<&str> = expression.split(' ').collect();
    let is_valid_with_first = |place: usize| {
        let fields = fields.iter().enumerate().map(|(at, field)| if at == place { "1" } else { *field });
        is_valid(&fields.collect::<Vec<_>>().join(" "))
    };
    let day = if fields.len() == 7 { 3 } else { 2 };
    expression == "@manually" || !is_valid(expression) && is_valid_with_first(day) && is_valid_with_first(day + 1)
}

fn nickname(line: &str) -> Result<(String, &str), String> {
    let (word, rest) = first_word(line);
    match word.to_ascii_lowercase().as_str() {
        "@reboot" => Err("@reboot is not supported: start the command together with dynamo-elector, as in \
                 `COMMAND & exec dynamo-elector cron ...`. Don't use --on-elected for it: all \
                 jobs wait for that hook, which fails after --hook-timeout"
            .into()),
        "@midnight" => Ok(("@daily".to_owned(), rest)),
        "@every" => {
            let (period, rest) = first_word(rest);
            // In `@every 1h 30m` and `@every 5 minutes`, the second word would become the command.
            let is_whole = period.ends_with(char::is_alphabetic) && duration(first_word(rest).0).is_err();
            let period = duration(period).ok().filter(|period| is_whole && period.subsec_nanos() == 0);
            let period = period.ok_or("write the interval as one word of whole seconds, as in @every 1h30m")?;
            Ok((format!("@every {}s", period.as_secs()), rest))
        }
        word => Ok((word.to_owned(), rest)),
    }
}

/// Whether a word looks like days of the week or years, and not like a program such as `7z` or `w`.
fn is_field(word: &str) -> bool {
    let to_number = |word: String, day: &&str| word.replace(day, "0").replace(&day[..3], "0");
    let word = WEEKDAYS.iter().fold(word.to_ascii_uppercase(), to_number);
    word.starts_with(|c: char| c.is_ascii_digit() || "*?+".contains(c))
        && word.chars().all(|c| c.is_ascii_digit() || "*?+,-/#L".contains(c))
}

fn check_days(day: &str, weekday: &str) -> Result<(), String> {
    let are_both_set = [day, weekday].iter().all(|field| !matches!(*field, "*" | "?" | "*/1"));
    if are_both_set
        && is_field(weekday)
        && !weekday.starts_with('+')
        && (day.starts_with('*') || weekday.starts_with('*'))
    {
        return Err(format!(
            "cronie demands both days here, and supercronic either: write +{weekday:.40} for both, or {:.40} and {:.40} for either",
            day.replace('*', "1-31"),
            weekday.replace('*', "0-6"),
        ));
    }
    Ok(())
}

/// Replaces the numbers of days in one item of a list. Sunday is 0 or 7.
fn with_names(item: &str) -> String {
    let (both, item) = item.split_at(usize::from(item.starts_with('+')));
    let (days, rest) = item.split_at(item.find(['/', '#', 'L', 'l']).unwrap_or(item.len()));
    let names = if days == "0-7" { "0-6" } else { days }.split('-').map(|day| match day.parse::<usize>() {
        Ok(number @ 0..=7) => &WEEKDAYS[number % 7][..3],
        _ => day,
    });
    format!("{both}{}{rest}", names.collect::<Vec<_>>().join("-"))
}
