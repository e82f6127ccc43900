//! Clocks that are set, and new versions of a job.

use std::time::Duration;

use super::leader::{HOUR, Job, MINUTE, policy};
use super::{cron, every, utc};
use crate::plan::{
    CatchUp, Control, Delivery, JobIdentity, MissReason, Overlap, Policy, RenameSource, Retries, RunOutcome,
    find_renames, plan_record_move, reset_restored_job,
};

#[test]
fn clock_step_back_repeats_nothing() {
    let mut job = Job::new(cron("0 * * * *", "UTC"), policy(), "2026-05-01T09:30:00Z");
    job.pass("2026-05-01T12:10:00Z");
    assert_eq!(job.started(), ["10:00", "11:00", "12:00"]);
    job.now = utc("2026-05-01T10:10:00Z");
    job.pass("2026-05-01T12:30:00Z");
    job.lead();
    job.pass("2026-05-01T13:10:00Z");
    assert_eq!(job.started(), ["13:00"]);
    assert_eq!(job.missed(MissReason::Late) + job.missed(MissReason::Overlap), 0);
}

#[test]
fn clock_step_forward_follows_catch_up() {
    for (catch_up, expected, late) in [
        (CatchUp::Skip, &[][..], 3),
        (CatchUp::default(), &["12:00 at 12:10"], 2),
        (CatchUp::All { within: Duration::MAX, at_most: 2 }, &["11:00 at 12:10", "12:00 at 12:10"], 1),
    ] {
        let mut job = Job::new(cron("0 * * * *", "UTC"), Policy { catch_up, ..policy() }, "2026-05-01T09:30:00Z");
        job.now = utc("2026-05-01T12:10:00Z");
        job.pass("2026-05-01T12:20:00Z");
        assert_eq!(job.started(), expected, "{catch_up:?}");
        assert_eq!(job.missed(MissReason::Late), late, "{catch_up:?}");
        // After the clock is corrected, no occurrence runs that has already run or was counted as missed.
        job.now = utc("2026-05-01T09:40:00Z");
        job.pass("2026-05-01T13:10:00Z");
        assert_eq!(job.started(), ["13:00"], "{catch_up:?}");
    }
}

#[test]
fn run_under_the_own_fencing_token_starts_unless_it_is_foreign() {
    for (is_foreign, delivery, expected_starts, interrupted) in [
        (false, Delivery::AtMostOnce, &["10:00", "11:00"][..], 0),
        (false, Delivery::AtLeastOnce, &["10:00", "11:00"], 0),
        (true, Delivery::AtMostOnce, &["11:00"], 1),
        (true, Delivery::AtLeastOnce, &["10:00 (2)", "11:00"], 0),
    ] {
        let mut job = Job::new(cron("0 * * * *", "UTC"), Policy { delivery, ..policy() }, "2026-05-01T09:30:00Z");
        job.pass("2026-05-01T10:00:00Z");
        assert_eq!(job.started(), ["10:00"]);

        job.replace_term(is_foreign);
        job.pass("2026-05-01T11:10:00Z");

        assert_eq!(job.started(), expected_starts, "{is_foreign}, {delivery:?}");
        assert_eq!(job.ended(RunOutcome::Interrupted), interrupted, "{is_foreign}, {delivery:?}");
    }
}

#[test]
fn new_timetable_applies_from_now_on() {
    let policy = Policy { delivery: Delivery::AtLeastOnce, ..policy() };
    let mut job = Job::new(cron("0 * * * *", "UTC"), policy, "2026-05-01T09:30:00Z");
    job.pass("2026-05-01T10:30:00Z");
    job.now = utc("2026-05-01T13:10:00Z");
    job.deploy(every(20 * MINUTE, Duration::ZERO), policy);
    job.pass("2026-05-01T13:45:00Z");
    assert_eq!(job.started(), ["10:00", "13:00 at 13:10", "13:20", "13:40"]);
    assert_eq!((job.missed(MissReason::Rescheduled), job.missed(MissReason::Late)), (0, 2));
    // A deploy brings another expression for the same times, while a run is in progress.
    job.takes = HOUR;
    job.pass("2026-05-01T14:05:00Z");
    job.deploy(cron("*/20 * * * *", "UTC"), policy);
    job.pass("2026-05-01T15:10:00Z");
    assert_eq!(job.started(), ["14:00", "14:00 at 14:05 (2)"]);
    assert_eq!(job.missed(MissReason::Rescheduled), 0);
    assert_eq!(job.missed(MissReason::Overlap), 3);
}

/// Two rollouts, and a crash in each.
#[test]
fn interrupted_run_is_repeated_only_if_all_versions_agree() {
    use Delivery::{AtLeastOnce, AtMostOnce};
    for (versions, attempts) in [
        ([AtLeastOnce, AtLeastOnce, AtLeastOnce], 3),
        ([AtLeastOnce, AtLeastOnce, AtMostOnce], 2),
        ([AtLeastOnce, AtMostOnce, AtLeastOnce], 1),
        ([AtMostOnce, AtLeastOnce, AtLeastOnce], 1),
    ] {
        let [first, second, third] = versions.map(|delivery| Policy { delivery, ..policy() });
        let hourly = cron("0 * * * *", "UTC");
        let mut job = Job::new(hourly.clone(), first, "2026-05-01T09:30:00Z");
        job.takes = 50 * MINUTE;
        job.pass("2026-05-01T10:01:00Z");
        job.deploy(hourly.clone(), second);
        job.pass("2026-05-01T10:02:00Z");
        job.deploy(hourly, third);
        job.pass("2026-05-01T10:55:00Z");
        assert_eq!(job.started().len(), attempts, "{versions:?}");
        assert_eq!(job.ended(RunOutcome::Interrupted), u64::from(attempts < 3), "{versions:?}");
    }
}

/// The next leader may no longer repeat a run that waits for its repetition.
#[test]
fn waiting_repetition_ends_under_at_most_once() {
    let retries = Retries { at_most: 3, pause: 10 * MINUTE };
    let careful = Policy { retries, ..policy() };
    let repeating = Policy { delivery: Delivery::AtLeastOnce, ..careful };
    let hourly = cron("0 * * * *", "UTC");
    let mut job = Job::new(hourly.clone(), repeating, "2026-05-01T09:30:00Z");
    job.takes = 50 * MINUTE;
    job.pass("2026-05-01T10:01:00Z");
    job.lead();
    job.lead();
    assert_eq!(job.started(), ["10:00", "10:00 at 10:01 (2)"], "the third attempt waits");
    job.deploy(hourly.clone(), careful);
    job.pass("2026-05-01T10:50:00Z");
    assert_eq!((job.started().len(), job.ended(RunOutcome::Interrupted)), (0, 1));
    // A run that has failed, and was not interrupted, is retried even under at-most-once delivery.
    job.fail = 1;
    job.takes = MINUTE;
    job.pass("2026-05-01T11:02:00Z");
    job.deploy(hourly, repeating);
    job.pass("2026-05-01T11:30:00Z");
    assert_eq!(job.started(), ["11:00", "11:00 at 11:11 (2)"]);
}

/// Three runs are in progress, and the new version allows one.
#[test]
fn stricter_version_finishes_open_runs_one_by_one() {
    let three = Policy { overlap: Overlap::Allow { at_most: 3 }, delivery: Delivery::AtLeastOnce, ..policy() };
    for (overlap, expected) in [
        (Overlap::Skip, &["10:00 at 10:25 (2)", "10:10 at 10:39 (2)", "10:20 at 10:53 (2)", "11:10"][..]),
        (Overlap::Queue, &["10:00 at 10:25 (2)", "10:10 at 10:39 (2)", "10:20 at 10:53 (2)", "11:00 at 11:07"]),
        (Overlap::Cancel, &["10:00 at 10:25 (2)", "10:30", "10:40", "10:50", "11:00", "11:10"]),
    ] {
        let mut job = Job::new(cron("*/10 * * * *", "UTC"), three, "2026-05-01T09:55:00Z");
        job.takes = HOUR;
        job.pass("2026-05-01T10:25:00Z");
        assert_eq!(job.started(), ["10:00", "10:10", "10:20"]);
        job.takes = 14 * MINUTE;
        job.deploy(cron("*/10 * * * *", "UTC"), Policy { overlap, delivery: Delivery::AtLeastOnce, ..policy() });
        job.pass("2026-05-01T11:12:00Z");
        assert_eq!(job.started(), expected, "{overlap:?}");
        assert_eq!(job.ended(RunOutcome::Interrupted), 0, "{overlap:?}");
    }
}

/// An operator deletes the record during a run, to begin anew.
#[test]
fn deleted_record_does_not_let_runs_overlap() {
    let mut job = Job::new(cron("*/10 * * * *", "UTC"), policy(), "2026-05-01T09:55:00Z");
    job.takes = 25 * MINUTE;
    job.pass("2026-05-01T10:05:00Z");
    job.is_deleted = true;
    job.pass("2026-05-01T10:31:00Z");
    assert_eq!(job.started(), ["10:00", "10:30"]);
    assert_eq!(job.state().totals.scheduled, 1);
}

#[test]
fn edited_job_is_paired_by_the_best_evidence_or_not_at_all() {
    // Each job is given as its name and its timetable.
    let pairs = |added: &[(&str, &str)], gone: &[(&str, &str)]| {
        let added: Vec<_> = added
            .iter()
            .map(|(name, timetable)| JobIdentity { name, timetable, replaces: None, is_derived: true })
            .collect();
        let gone: Vec<_> = gone.iter().map(|(name, times)| ((*name).to_owned(), (*times).to_owned())).collect();
        find_renames(&added, &gone)
            .into_iter()
            .map(|pair| format!("{} {}", pair.old, pair.new))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let (a1, a2, a3, a4, b1) = ("a-00000001", "a-00000002", "a-00000003", "a-00000004", "b-00000001");
    assert_eq!(pairs(&[(a2, "y")], &[(a1, "x")]), "", "the stem is no evidence");
    assert_eq!(pairs(&[(b1, "x")], &[(a1, "x")]), format!("{a1} {b1}"));
    assert_eq!(pairs(&[(a3, "y"), (a4, "x")], &[(a1, "x"), (a2, "y")]), format!("{a2} {a3}, {a1} {a4}"));
    assert_eq!(pairs(&[(b1, "x"), (a2, "x")], &[(a1, "x")]), format!("{a1} {a2}"));
    assert_eq!(pairs(&[(b1, "y")], &[(a1, "x")]), "");
    assert_eq!(pairs(&[(a3, "x"), (a4, "x")], &[(a1, "x"), (a2, "x")]), "");
    assert_eq!(pairs(&[(a1, "x")], &[("named", "x")]), "");
}

#[test]
fn name_that_returns_repeats_nothing_that_was_due_for_its_successor() {
    let all = CatchUp::All { within: Duration::MAX, at_most: 10 };
    for source in [RenameSource::Declared, RenameSource::Guessed] {
        for catch_up in [CatchUp::Skip, CatchUp::default(), all] {
            let mut job = Job::new(cron("0 * * * *", "UTC"), Policy { catch_up, ..policy() }, "2026-05-01T09:30:00Z");
            job.pass("2026-05-01T10:10:00Z");
            assert_eq!(job.started(), ["10:00"]);
            job.record =
                Some(plan_record_move("old", job.record.as_ref().unwrap(), None, 1, source).unwrap().tombstone);
            job.outage("2026-05-01T12:00:02Z");
            job.pass("2026-05-01T13:10:00Z");
            assert_eq!(job.started(), ["13:00"], "{source:?}, {catch_up:?}");
            assert_eq!(job.missed(MissReason::Late) + job.missed(MissReason::Overlap), 0);
        }
    }
}

#[test]
fn restored_line_makes_up_only_for_what_was_due_after_its_return() {
    let all = CatchUp::All { within: Duration::MAX, at_most: 10 };
    let policy = Policy { catch_up: all, retries: Retries { at_most: 1, pause: HOUR }, ..policy() };
    let mut job = Job::new(cron("0 * * * *", "UTC"), policy, "2026-05-01T09:30:00Z");
    job.fail = 1;
    job.pass("2026-05-01T10:10:00Z");
    assert_eq!(job.started(), ["10:00"]);
    job.record = reset_restored_job(job.state(), 1, utc("2026-05-01T11:30:00Z"));
    job.outage("2026-05-01T12:20:00Z");
    job.pass("2026-05-01T13:10:00Z");
    assert_eq!(job.started(), ["12:00 at 12:20", "13:00"]);
    assert_eq!((job.state().open.len(), job.state().ended_runs(), job.missed(MissReason::Late)), (0, 3, 0));
}

#[test]
fn notes_of_earlier_releases_are_applied_once_unless_they_are_from_the_future() {
    let (now, mut control) = (utc("2026-05-01T12:00:00Z"), Control::default());
    control.returned = [("past".to_owned(), now - HOUR), ("future".to_owned(), now + HOUR)].into();
    assert_eq!(control.take_restored_jobs(&[], now), [("past".to_owned(), now - HOUR)].into());
    assert_eq!(control, Control::default());
}
