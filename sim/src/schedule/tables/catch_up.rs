//! Which occurrences a job catches up on after a time without a leader, or after the job was busy.

use std::time::Duration;

use super::leader::{HOUR, Job, MINUTE, policy};
use super::{cron, every};
use crate::plan::{CatchUp, Delivery, MissReason, Overlap, Policy, RunOutcome};

const ALWAYS: Duration = Duration::MAX;

/// A job that is due every minute runs until 06:00. Then no process leads until 12:00:30.
#[test]
fn outage_is_caught_up_with_by_policy() {
    let ten: Vec<String> =
        (51..=60).map(|minute| if minute < 60 { format!("11:{minute} at 12:00") } else { "12:00".into() }).collect();
    let latest = ["12:00".to_owned()];
    let table: [(&str, CatchUp, &[String], u64); 8] = [
        ("none", CatchUp::Skip, &[], 360),
        ("the default", CatchUp::default(), &latest, 359),
        ("the latest", CatchUp::Latest { within: HOUR }, &latest, 359),
        ("the latest is too old", CatchUp::Latest { within: Duration::from_secs(29) }, &[], 360),
        ("ten", CatchUp::All { within: ALWAYS, at_most: 10 }, &ten, 350),
        ("ten of six hours", CatchUp::All { within: 6 * HOUR, at_most: 10 }, &ten, 350),
        ("those of two minutes", CatchUp::All { within: 2 * MINUTE, at_most: 10 }, &ten[8..], 358),
        ("at least one", CatchUp::All { within: ALWAYS, at_most: 0 }, &latest, 359),
    ];
    for (what, catch_up, expected, late) in table {
        let mut job = Job::new(cron("* * * * *", "UTC"), Policy { catch_up, ..policy() }, "2026-05-01T05:00:30Z");
        job.pass("2026-05-01T06:00:30Z");
        assert_eq!(job.started().len(), 60, "{what}");
        job.outage("2026-05-01T12:00:30Z");
        job.pass("2026-05-01T12:00:50Z");
        assert_eq!(job.started(), expected, "{what}");
        assert_eq!(job.missed(MissReason::Late), late, "{what}");
        job.pass("2026-05-01T12:02:30Z");
        assert_eq!(job.started(), ["12:01", "12:02"], "{what}: the next ones are on time");
        assert_eq!(job.missed(MissReason::Late) + job.missed(MissReason::Overlap), late, "{what}");
    }
}

/// Nobody leads for a week, and for more than a year.
#[test]
fn long_outage_is_counted_completely() {
    for (until, number) in [("2026-05-08T00:00:30Z", 10_080), ("2027-06-21T16:00:30Z", 600_000)] {
        for catch_up in [CatchUp::Skip, CatchUp::default(), CatchUp::All { within: ALWAYS, at_most: 10 }] {
            let mut job = Job::new(cron("* * * * *", "UTC"), Policy { catch_up, ..policy() }, "2026-05-01T00:00:30Z");
            job.outage(until);
            job.pass(&until.replace(":00:30Z", ":01:30Z"));
            let started = job.started();
            assert!(started.last().is_some_and(|last| last.ends_with(":01")), "{catch_up:?}: {started:?}");
            assert_eq!(job.missed(MissReason::Late) + started.len() as u64, number + 1, "{catch_up:?}");
        }
    }
}

/// The backlog is limited even if the policy sets no limit, so that each step of the planner stays short.
#[test]
fn ten_thousand_late_runs_are_the_most() {
    let catch_up = CatchUp::All { within: ALWAYS, at_most: usize::MAX };
    let mut job = Job::new(cron("* * * * *", "UTC"), Policy { catch_up, ..policy() }, "2026-05-01T00:00:30Z");
    job.outage("2026-05-16T00:00:30Z");
    assert_eq!(job.started(), ["01:21 at 00:00"]);
    assert_eq!(job.missed(MissReason::Late), 15 * 24 * 60 - 10_000);
}

/// A run is in progress when its leader crashes. The next leader takes over five hours later.
#[test]
fn interrupted_run_does_not_prevent_catch_up() {
    for (delivery, expected) in [
        (Delivery::AtMostOnce, &["15:00 at 15:30"][..]),
        (Delivery::AtLeastOnce, &["10:00 at 15:30 (2)", "15:00 at 15:32"]),
    ] {
        for overlap in [Overlap::Skip, Overlap::Queue, Overlap::Allow { at_most: 1 }] {
            let mut job =
                Job::new(cron("0 * * * *", "UTC"), Policy { delivery, overlap, ..policy() }, "2026-05-01T09:30:00Z");
            job.takes = 2 * MINUTE;
            job.pass("2026-05-01T10:01:00Z");
            assert_eq!(job.started(), ["10:00"]);
            job.outage("2026-05-01T15:30:00Z");
            job.pass("2026-05-01T15:50:00Z");
            assert_eq!(job.started(), expected, "{delivery:?}, {overlap:?}");
            assert_eq!(job.missed(MissReason::Late), 4, "{delivery:?}, {overlap:?}");
            assert_eq!(job.missed(MissReason::Overlap), 0, "{delivery:?}, {overlap:?}");
        }
    }
}

/// Runs take three minutes, and one is due each minute.
#[test]
fn catch_up_runs_do_not_displace_each_other() {
    for overlap in [Overlap::Skip, Overlap::Allow { at_most: 1 }] {
        let catch_up = CatchUp::All { within: ALWAYS, at_most: 4 };
        let mut job =
            Job::new(cron("* * * * *", "UTC"), Policy { catch_up, overlap, ..policy() }, "2026-05-01T06:00:30Z");
        job.takes = 3 * MINUTE;
        job.outage("2026-05-01T12:00:30Z");
        job.pass("2026-05-01T12:12:20Z");
        assert_eq!(
            job.started(),
            ["11:57 at 12:00", "11:58 at 12:03", "11:59 at 12:06", "12:00 at 12:09"],
            "{overlap:?}"
        );
        assert_eq!(job.missed(MissReason::Late), 356, "{overlap:?}");
        // The backlog is done, so the overlap policy applies as usual again.
        job.pass("2026-05-01T12:20:20Z");
        assert_eq!(job.started(), ["12:13", "12:17"], "{overlap:?}");
    }
}

/// A second outage begins while the job still catches up on the first outage.
#[test]
fn backlogs_of_two_outages_are_one() {
    let catch_up = CatchUp::All { within: ALWAYS, at_most: 4 };
    let mut job = Job::new(cron("0 * * * *", "UTC"), Policy { catch_up, ..policy() }, "2026-05-01T06:30:00Z");
    job.takes = 20 * MINUTE;
    job.outage("2026-05-01T10:10:00Z");
    job.pass("2026-05-01T10:35:00Z");
    assert_eq!(job.started(), ["07:00 at 10:10", "08:00 at 10:30"]);
    job.outage("2026-05-01T12:10:00Z");
    job.pass("2026-05-01T13:35:00Z");
    assert_eq!(
        job.started(),
        ["09:00 at 12:10", "10:00 at 12:30", "11:00 at 12:50", "12:00 at 13:10", "13:00 at 13:30"]
    );
    assert_eq!((job.missed(MissReason::Late), job.missed(MissReason::Overlap)), (0, 0));
}

/// Runs take any part of the time that the overlap policy gives them, and outages last for any number of periods.
#[test]
fn catching_up_on_all_drops_nothing() {
    let catch_up = CatchUp::All { within: ALWAYS, at_most: 10_000 };
    let policies = [(Overlap::Skip, 1), (Overlap::Cancel, 1), (Overlap::Queue, 1), (Overlap::Allow { at_most: 3 }, 3)];
    for ((overlap, places), percent) in
        policies.into_iter().flat_map(|it| [2, 20, 40, 60, 80, 90].map(|part| (it, part)))
    {
        for outage_until in ["06:01:01", "06:01:59", "06:02:30", "06:07:00", "06:15:45"] {
            let policy = Policy { catch_up, overlap, delivery: Delivery::AtLeastOnce, ..policy() };
            let mut job = Job::new(every(MINUTE, Duration::ZERO), policy, "2026-05-01T05:59:30Z");
            job.takes = MINUTE * places * percent / 100;
            job.pass("2026-05-01T06:00:10Z");
            job.outage(&format!("2026-05-01T{outage_until}Z"));
            job.pass("2026-05-01T09:59:59Z");
            let lost =
                job.missed(MissReason::Late) + job.missed(MissReason::Overlap) + job.ended(RunOutcome::Cancelled);
            assert_eq!((job.state().totals.scheduled, lost), (240, 0), "{overlap:?}, {percent} %, {outage_until}");
        }
    }
}

#[test]
fn intervals_count_from_epoch_on_every_replica() {
    let mut job = Job::new(every(5 * MINUTE, MINUTE), policy(), "2026-05-01T09:02:17Z");
    job.pass("2026-05-01T09:12:00Z");
    assert_eq!(job.started(), ["09:06", "09:11"]);
    // Another replica, started at another time.
    job.outage("2026-05-01T09:14:59Z");
    job.pass("2026-05-01T09:17:00Z");
    assert_eq!(job.started(), ["09:16"]);
    assert_eq!(job.ended(RunOutcome::Succeeded), 3);
}
