//! Finds the cron expressions whose days depend on the scheduler, and spells out each of their meanings.

const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

/// The error message for a valid expression that is ambiguous. `fields` are as the user has written them, after the
/// optional `zone_prefix`, such as `CRON_TZ=Europe/Berlin`.
pub(super) fn ambiguity_error(zone_prefix: Option<&str>, fields: &[&str]) -> Option<String> {
    let spell = |fields: &[&str]| zone_prefix.iter().chain(fields).copied().collect::<Vec<_>>().join(" ");
    let both_or_either = |both: String, either: String| {
        format!("schedulers differ in which day fields must match: write `{both}` for both, or `{either}` for either")
    };

    match *fields {
        [second, minute, hour, day, month, weekday] if has_unknown_numbering(weekday) => {
            let from_zero = spell(&[second, minute, hour, day, month, &with_weekday_names(weekday, 0)]);
            let from_one = spell(&[second, minute, hour, day, month, &with_weekday_names(weekday, 1)]);
            Some(format!(
                "schedulers differ in the number of each day of the week: write `{from_zero}` if Monday is 1, as in \
                 Spring, or `{from_one}` if Sunday is 1, as in Quartz"
            ))
        }
        [second, minute, hour, day, month, weekday] if matches_either_day(day, weekday) => {
            let both = spell(&[second, minute, hour, day, month, &format!("+{weekday}")]);
            let either = if second == "0" {
                spell(&[minute, hour, &day.replace('*', "1-31"), month, &weekday.replace('*', "0-6")])
            } else {
                spell(&[second, minute, hour, day, month, &with_weekday_names(weekday, 0), "*"])
            };
            Some(both_or_either(both, either))
        }
        [minute, hour, day, month, weekday]
            if matches_either_day(day, weekday) && needs_both_in_cronie(day, weekday) =>
        {
            let both = spell(&[minute, hour, day, month, &format!("+{weekday}")]);
            let either = spell(&[minute, hour, &day.replace('*', "1-31"), month, &weekday.replace('*', "0-6")]);
            Some(both_or_either(both, either))
        }
        _ => None,
    }
}

/// Whether both day fields are restricted, and a day has to match only one of them.
pub(super) fn matches_either_day(day: &str, weekday: &str) -> bool {
    let is_restricted = |field: &str| !matches!(field, "*" | "?" | "*/1");
    is_restricted(day) && is_restricted(weekday) && !weekday.starts_with('+')
}

/// cronie demands both day fields if one begins with `*`. It does not accept the weekdays `L` and `/2` at all.
fn needs_both_in_cronie(day: &str, weekday: &str) -> bool {
    let has_star = day.starts_with('*') || weekday.starts_with('*');
    has_star && !weekday.starts_with(['L', 'l', '/'])
}

/// Whether the weekday field gives any day as a number instead of a name.
pub(super) fn has_numbered_weekdays(weekdays: &str) -> bool {
    weekday_numbers(weekdays).next().is_some()
}

/// Whether the weekday field has numbers, and no 0 that shows from where they count.
fn has_unknown_numbering(weekdays: &str) -> bool {
    has_numbered_weekdays(weekdays) && weekday_numbers(weekdays).all(|number| number.parse() != Ok(0_u32))
}

/// The numbers in a weekday field that stand for days. A number after `#` or `/` is a count.
fn weekday_numbers(weekdays: &str) -> impl Iterator<Item = &str> {
    let days = weekdays.split(',').filter_map(|item| item.split(['#', '/']).next());
    days.flat_map(|days| days.split(|c: char| !c.is_numeric())).filter(|number| !number.is_empty())
}

/// Replaces the days' numbers in a weekday field by names. `sunday` is the number with which the week begins.
fn with_weekday_names(weekdays: &str, sunday: usize) -> String {
    let name = |day: &str| match day.parse::<usize>() {
        Ok(number) => WEEKDAYS[(number % 7 + 7 - sunday) % 7].to_owned(),
        Err(_) => day.to_owned(),
    };
    let rename_item = |item: &str| {
        let (days, suffix) = item.split_at(item.find(['/', '#', 'L', 'l']).unwrap_or(item.len()));
        // Both ends of this range are Sunday, but the range is the whole week.
        let days = if days == "0-7" { "0-6" } else { days };
        days.split('-').map(name).collect::<Vec<_>>().join("-") + suffix
    };

    let (plus, list) = weekdays.split_at(usize::from(weekdays.starts_with('+')));
    let items: Vec<String> = list.split(',').map(rename_item).collect();
    format!("{plus}{}", items.join(","))
}
