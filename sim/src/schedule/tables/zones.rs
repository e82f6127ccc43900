//! Time zones. All instants are model-derived from the rule: a time that does not exist runs at the end of the
//! gap, and a time that exists twice runs at the first. Expressions with `*` or a step in their hours or minutes run
//! whenever the clock on the wall shows a matching time.

use std::time::Duration;

use super::{cron, every, utc};

/// A description, the expression, the time after which occurrences count, and the expected first occurrences.
type Row = (&'static str, &'static str, &'static str, &'static [&'static str]);

fn check(zone: &str, rows: &[Row]) {
    for (what, expression, after, expected) in rows {
        let timetable = cron(expression, zone);
        let expected: Vec<_> = expected.iter().map(|at| utc(at)).collect();
        let last = *expected.last().expect("an instant");
        let found: Vec<_> = timetable.between(utc(after), last).collect();
        assert_eq!(found, expected, "{zone}, {what}: {expression:?}");
    }
}

#[test]
fn berlin_leaves_out_an_hour_in_spring() {
    check(
        "Europe/Berlin",
        &[
            ("winter and summer", "0 9 * * *", "2026-01-05T12:00Z", &["2026-01-06T08:00Z", "2026-01-07T08:00Z"]),
            ("summer", "0 9 * * *", "2026-07-05T12:00Z", &["2026-07-06T07:00Z", "2026-07-07T07:00Z"]),
            // 2026-03-29: 02:00 to 03:00 does not exist, from 01:00 UTC on.
            ("gap", "30 2 * * *", "2026-03-28T12:00Z", &["2026-03-29T01:00Z", "2026-03-30T00:30Z"]),
            ("gap of 2027", "30 2 * * *", "2027-03-27T12:00Z", &["2027-03-28T01:00Z", "2027-03-29T00:30Z"]),
            ("two times in one gap", "0,30 2 * * *", "2026-03-28T12:00Z", &["2026-03-29T01:00Z", "2026-03-30T00:00Z"]),
            (
                "gap, and the time at its end",
                "0 2,3 * * *",
                "2026-03-28T12:00Z",
                &["2026-03-29T01:00Z", "2026-03-30T00:00Z"],
            ),
            (
                "a range over the gap",
                "0 1-4 * * *",
                "2026-03-28T12:00Z",
                &["2026-03-29T00:00Z", "2026-03-29T01:00Z", "2026-03-29T02:00Z", "2026-03-29T23:00Z"],
            ),
            (
                "gap on a certain weekday",
                "30 2 * * SUN",
                "2026-03-28T12:00Z",
                &["2026-03-29T01:00Z", "2026-04-05T00:30Z"],
            ),
            ("gap, seconds", "15 30 2 * * *", "2026-03-28T12:00Z", &["2026-03-29T01:00Z", "2026-03-30T00:30:15Z"]),
            (
                "each hour, gap",
                "0 * * * *",
                "2026-03-28T23:30Z",
                &["2026-03-29T00:00Z", "2026-03-29T01:00Z", "2026-03-29T02:00Z"],
            ),
            (
                "each half hour, gap",
                "*/30 * * * *",
                "2026-03-29T00:15Z",
                &["2026-03-29T00:30Z", "2026-03-29T01:00Z", "2026-03-29T01:30Z"],
            ),
            (
                "each second hour, gap",
                "0 */2 * * *",
                "2026-03-28T22:30Z",
                &["2026-03-28T23:00Z", "2026-03-29T02:00Z", "2026-03-29T04:00Z"],
            ),
        ],
    );
}

#[test]
fn berlin_repeats_an_hour_in_autumn() {
    check(
        "Europe/Berlin",
        &[
            // 2026-10-25: 02:00 to 03:00 exists twice, from 00:00 and from 01:00 UTC on.
            ("twice", "30 2 * * *", "2026-10-24T12:00Z", &["2026-10-25T00:30Z", "2026-10-26T01:30Z"]),
            ("twice in 2027", "30 2 * * *", "2027-10-30T12:00Z", &["2027-10-31T00:30Z", "2027-11-01T01:30Z"]),
            (
                "a list, twice",
                "0,30 2 * * *",
                "2026-10-24T12:00Z",
                &["2026-10-25T00:00Z", "2026-10-25T00:30Z", "2026-10-26T01:00Z"],
            ),
            (
                "a range over it",
                "0 1-4 * * *",
                "2026-10-24T12:00Z",
                &[
                    "2026-10-24T23:00Z",
                    "2026-10-25T00:00Z",
                    "2026-10-25T02:00Z",
                    "2026-10-25T03:00Z",
                    "2026-10-26T00:00Z",
                ],
            ),
            ("after the first", "30 2 * * *", "2026-10-25T00:30Z", &["2026-10-26T01:30Z"]),
            ("between the first and the second", "0,30 2 * * *", "2026-10-25T01:10Z", &["2026-10-26T01:00Z"]),
            (
                "each hour, twice",
                "0 * * * *",
                "2026-10-24T23:30Z",
                &["2026-10-25T00:00Z", "2026-10-25T01:00Z", "2026-10-25T02:00Z", "2026-10-25T03:00Z"],
            ),
            (
                "each half hour, twice",
                "*/30 * * * *",
                "2026-10-24T23:45Z",
                &[
                    "2026-10-25T00:00Z",
                    "2026-10-25T00:30Z",
                    "2026-10-25T01:00Z",
                    "2026-10-25T01:30Z",
                    "2026-10-25T02:00Z",
                ],
            ),
        ],
    );
}

#[test]
fn new_york_repeats_the_hour_from_one() {
    check(
        "America/New_York",
        &[
            ("gap", "30 2 * * *", "2026-03-07T12:00Z", &["2026-03-08T07:00Z", "2026-03-09T06:30Z"]),
            ("gap of 2027", "30 2 * * *", "2027-03-13T12:00Z", &["2027-03-14T07:00Z", "2027-03-15T06:30Z"]),
            (
                "working days do not see it",
                "0 9 * * MON-FRI",
                "2026-03-06T12:00Z",
                &["2026-03-06T14:00Z", "2026-03-09T13:00Z"],
            ),
            ("twice", "30 1 * * *", "2026-10-31T12:00Z", &["2026-11-01T05:30Z", "2026-11-02T06:30Z"]),
            ("twice in 2027", "30 1 * * *", "2027-11-06T12:00Z", &["2027-11-07T05:30Z", "2027-11-08T06:30Z"]),
            ("not twice", "30 2 * * *", "2026-10-31T12:00Z", &["2026-11-01T07:30Z", "2026-11-02T07:30Z"]),
            (
                "each ten minutes, twice",
                "*/10 * * * *",
                "2026-11-01T05:45Z",
                &["2026-11-01T05:50Z", "2026-11-01T06:00Z", "2026-11-01T06:10Z"],
            ),
            // Until 2006 clocks changed in April and October.
            ("gap of 2006", "30 2 * * *", "2006-04-01T12:00Z", &["2006-04-02T07:00Z", "2006-04-03T06:30Z"]),
        ],
    );
}

#[test]
fn sao_paulo_had_no_midnight_in_spring() {
    check(
        "America/Sao_Paulo",
        &[
            ("gap", "0 0 * * *", "2018-11-03T12:00Z", &["2018-11-04T03:00Z", "2018-11-05T02:00Z"]),
            ("gap, on a certain day", "0 0 4 * *", "2018-11-03T12:00Z", &["2018-11-04T03:00Z", "2018-12-04T02:00Z"]),
            ("twice", "30 23 * * *", "2019-02-16T12:00Z", &["2019-02-17T01:30Z", "2019-02-18T02:30Z"]),
            (
                "no summer time since 2019",
                "0 0 * * *",
                "2026-11-07T12:00Z",
                &["2026-11-08T03:00Z", "2026-11-09T03:00Z"],
            ),
        ],
    );
}

#[test]
fn lord_howe_changes_by_half_an_hour() {
    check(
        "Australia/Lord_Howe",
        &[
            // 2026-10-04: 02:00 to 02:30 does not exist, from 15:30 UTC on.
            ("gap", "15 2 * * *", "2026-10-03T00:00Z", &["2026-10-03T15:30Z", "2026-10-04T15:15Z"]),
            ("gap of 2027", "15 2 * * *", "2027-10-02T00:00Z", &["2027-10-02T15:30Z", "2027-10-03T15:15Z"]),
            ("the end of the gap", "30 2 * * *", "2026-10-03T00:00Z", &["2026-10-03T15:30Z", "2026-10-04T15:30Z"]),
            (
                "each hour, gap",
                "0 * * * *",
                "2026-10-03T14:00Z",
                &["2026-10-03T14:30Z", "2026-10-03T16:00Z", "2026-10-03T17:00Z"],
            ),
            // 2026-04-05: 01:30 to 02:00 exists twice, from 14:30 and from 15:00 UTC on.
            ("twice", "45 1 * * *", "2026-04-04T00:00Z", &["2026-04-04T14:45Z", "2026-04-05T15:15Z"]),
            ("twice in 2027", "45 1 * * *", "2027-04-03T00:00Z", &["2027-04-03T14:45Z", "2027-04-04T15:15Z"]),
            (
                "each quarter, twice",
                "*/15 * * * *",
                "2026-04-04T14:40Z",
                &["2026-04-04T14:45Z", "2026-04-04T15:00Z", "2026-04-04T15:15Z", "2026-04-04T15:30Z"],
            ),
            ("each hour, not twice", "0 * * * *", "2026-04-04T13:30Z", &["2026-04-04T14:00Z", "2026-04-04T15:30Z"]),
        ],
    );
}

/// Samoa moved across the date line: after the 29th of December 2011 came the 31st.
#[test]
fn apia_left_out_a_day() {
    check(
        "Pacific/Apia",
        &[
            (
                "noon",
                "0 12 * * *",
                "2011-12-29T00:00Z",
                &["2011-12-29T22:00Z", "2011-12-30T10:00Z", "2011-12-30T22:00Z"],
            ),
            (
                "midnight",
                "0 0 * * *",
                "2011-12-29T00:00Z",
                &["2011-12-29T10:00Z", "2011-12-30T10:00Z", "2011-12-31T10:00Z"],
            ),
            (
                "each hour",
                "0 * * * *",
                "2011-12-30T08:30Z",
                &["2011-12-30T09:00Z", "2011-12-30T10:00Z", "2011-12-30T11:00Z"],
            ),
            ("the day itself", "0 12 30 * *", "2011-12-29T00:00Z", &["2011-12-30T10:00Z", "2012-01-29T22:00Z"]),
            ("its weekday", "0 12 * * FRI", "2011-12-29T00:00Z", &["2011-12-30T10:00Z", "2012-01-05T22:00Z"]),
            (
                "no summer time since 2021",
                "0 12 * * *",
                "2026-12-29T00:00Z",
                &["2026-12-29T23:00Z", "2026-12-30T23:00Z"],
            ),
        ],
    );
}

#[test]
fn santiago_changes_at_midnight() {
    check(
        "America/Santiago",
        &[
            ("gap", "0 0 * * *", "2026-09-05T12:00Z", &["2026-09-06T04:00Z", "2026-09-07T03:00Z"]),
            ("gap of 2027", "0 0 * * *", "2027-09-04T12:00Z", &["2027-09-05T04:00Z", "2027-09-06T03:00Z"]),
            ("gap, once a week", "0 0 * * SUN", "2026-09-05T12:00Z", &["2026-09-06T04:00Z", "2026-09-13T03:00Z"]),
            (
                "each half hour, gap",
                "*/30 * * * *",
                "2026-09-06T03:15Z",
                &["2026-09-06T03:30Z", "2026-09-06T04:00Z", "2026-09-06T04:30Z"],
            ),
            ("twice", "30 23 * * *", "2026-04-04T12:00Z", &["2026-04-05T02:30Z", "2026-04-06T03:30Z"]),
            ("twice, once a week", "30 23 * * SAT", "2026-04-04T12:00Z", &["2026-04-05T02:30Z", "2026-04-12T03:30Z"]),
            ("midnight after it", "0 0 * * *", "2026-04-04T12:00Z", &["2026-04-05T04:00Z", "2026-04-06T04:00Z"]),
        ],
    );
}

/// Morocco has its summer time all year, except in Ramadan.
#[test]
fn casablanca_changes_for_ramadan() {
    check(
        "Africa/Casablanca",
        &[
            ("twice", "30 2 * * *", "2026-02-14T12:00Z", &["2026-02-15T01:30Z", "2026-02-16T02:30Z"]),
            ("gap", "30 2 * * *", "2026-03-21T12:00Z", &["2026-03-22T02:00Z", "2026-03-23T01:30Z"]),
            ("twice in 2025", "30 2 * * *", "2025-02-22T12:00Z", &["2025-02-23T01:30Z", "2025-02-24T02:30Z"]),
            ("gap of 2025", "30 2 * * *", "2025-04-05T12:00Z", &["2025-04-06T02:00Z", "2025-04-07T01:30Z"]),
            (
                "each hour, gap",
                "0 * * * *",
                "2026-03-22T00:30Z",
                &["2026-03-22T01:00Z", "2026-03-22T02:00Z", "2026-03-22T03:00Z"],
            ),
        ],
    );
}

/// The skipped hour is the last of Saturday, so its occurrences run at the beginning of Sunday.
#[test]
fn nuuk_loses_the_last_hour_of_a_day() {
    check(
        "America/Nuuk",
        &[
            ("each day", "30 23 * * *", "2026-03-28T12:00Z", &["2026-03-29T01:00Z", "2026-03-30T00:30Z"]),
            ("once a week", "30 23 * * SAT", "2026-03-28T12:00Z", &["2026-03-29T01:00Z", "2026-04-05T00:30Z"]),
            ("once a month", "30 23 28 * *", "2026-03-28T12:00Z", &["2026-03-29T01:00Z", "2026-04-29T00:30Z"]),
        ],
    );
}

#[test]
fn other_changes_follow_the_same_rule() {
    check(
        "Antarctica/Troll",
        &[
            ("a gap of two hours", "30 1,2 * * *", "2026-03-28T12:00Z", &["2026-03-29T01:00Z", "2026-03-29T23:30Z"]),
            (
                "two hours twice",
                "30 1,2 * * *",
                "2026-10-24T12:00Z",
                &["2026-10-24T23:30Z", "2026-10-25T00:30Z", "2026-10-26T01:30Z"],
            ),
        ],
    );
    check(
        "America/Havana",
        &[("midnight exists twice", "0 0 * * *", "2024-11-02T12:00Z", &["2024-11-03T04:00Z", "2024-11-04T05:00Z"])],
    );
    check(
        "America/Caracas",
        &[
            ("a new offset", "45 2 * * *", "2007-12-08T12:00Z", &["2007-12-09T06:45Z", "2007-12-10T07:15Z"]),
            ("and back again", "45 2 * * *", "2016-04-30T12:00Z", &["2016-05-01T07:00Z", "2016-05-02T06:45Z"]),
        ],
    );
}

#[test]
fn intervals_ignore_clock_changes() {
    // The day in Berlin has 23 hours.
    let table = [
        (Duration::from_secs(21_600), Duration::ZERO, ["2026-03-29T00:00Z", "2026-03-29T06:00Z", "2026-03-29T12:00Z"]),
        (
            Duration::from_secs(86_400),
            Duration::from_secs(90),
            ["2026-03-28T00:01:30Z", "2026-03-29T00:01:30Z", "2026-03-30T00:01:30Z"],
        ),
        // 420 s do not divide a day, so the occurrences have other times of day on each day.
        (Duration::from_secs(420), Duration::ZERO, ["2026-03-28T23:59Z", "2026-03-29T00:06Z", "2026-03-29T00:13Z"]),
    ];
    for (period, offset, expected) in table {
        let expected = expected.map(utc);
        let found: Vec<_> = every(period, offset).between(expected[0] - Duration::from_secs(1), expected[2]).collect();
        assert_eq!(found, expected, "{period:?}");
    }
}
