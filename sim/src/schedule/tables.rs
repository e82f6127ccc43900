//! Table tests of when jobs run. Each gives a timetable or the state of a job, and lists the runs that must follow.

mod all_zones;
mod catch_up;
mod changes;
mod leader;
mod operators;
mod overlap;
mod random_states;
mod run_ends;
mod zones;

use std::time::Duration;

use jiff::Timestamp;

use crate::plan::Timetable;

fn utc(text: &str) -> Timestamp {
    text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn cron(expression: &str, zone: &str) -> Timetable {
    Timetable::cron(expression, zone).unwrap_or_else(|error| panic!("{error}"))
}

fn every(period: Duration, offset: Duration) -> Timetable {
    Timetable::every(period, offset).unwrap_or_else(|error| panic!("{error}"))
}
