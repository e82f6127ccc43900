//! Pauses, triggers and backfills.

use super::leader::{Job, MINUTE, policy};
use super::{cron, utc};
use crate::plan::{Delivery, MissReason, Overlap, Policy, Retries, RunOutcome};

fn hourly(policy: Policy) -> Job {
    Job::new(cron("0 * * * *", "UTC"), policy, "2026-05-01T09:30:00Z")
}

#[test]
fn paused_job_runs_on_request_only() {
    let mut job = hourly(policy());
    job.pass("2026-05-01T10:30:00Z");
    job.pause();
    job.backfill("2026-05-01T08:00:00Z", "2026-05-01T09:00:00Z");
    job.pass("2026-05-01T12:15:00Z");
    assert_eq!(job.started(), ["10:00"]);
    job.trigger();
    job.lead();
    job.pass("2026-05-01T13:30:00Z");
    assert_eq!(job.started(), ["trigger"], "also under the next leader");
    job.resume();
    job.pass("2026-05-01T14:30:00Z");
    assert_eq!(job.started(), ["backfill 08:00 at 13:30", "backfill 09:00 at 13:30", "14:00"]);
    assert_eq!((job.missed(MissReason::Paused), job.missed(MissReason::Late)), (3, 0));
}

/// Operators pause a job that fails, repair it, and trigger it to test the repair.
#[test]
fn trigger_does_not_wait_for_retry() {
    for is_paused in [true, false] {
        let retries = Retries { at_most: 3, pause: 20 * MINUTE };
        let mut job = hourly(Policy { retries, ..policy() });
        job.fail = 1;
        job.pass("2026-05-01T10:10:00Z");
        if is_paused {
            job.pause();
        }
        job.trigger();
        job.pass("2026-05-01T10:40:00Z");
        let retry = ["10:00", "trigger", "10:00 at 10:20 (2)"];
        assert_eq!(job.started(), retry[..if is_paused { 2 } else { 3 }], "paused: {is_paused}");
        job.resume();
        job.pass("2026-05-01T10:50:00Z");
        assert_eq!(job.started(), if is_paused { &["10:00 at 10:40 (2)"][..] } else { &[] }, "paused: {is_paused}");
        assert_eq!(job.ended(RunOutcome::Succeeded), 2, "paused: {is_paused}");
    }
}

#[test]
fn trigger_waits_for_run_in_progress() {
    for (overlap, expected) in [
        (Overlap::Skip, ["10:00", "trigger at 10:30", "11:00"]),
        (Overlap::Cancel, ["10:00", "trigger at 10:30", "11:00"]),
        (Overlap::Allow { at_most: 2 }, ["10:00", "trigger", "11:00"]),
    ] {
        let mut job = hourly(Policy { overlap, ..policy() });
        job.takes = 30 * MINUTE;
        job.pass("2026-05-01T10:10:00Z");
        job.takes = MINUTE;
        job.trigger();
        job.pass("2026-05-01T11:10:00Z");
        assert_eq!(job.started(), expected, "{overlap:?}");
    }
}

/// The request and the occurrence are due at the same moment, and both run.
#[test]
fn occurrence_waits_for_trigger_of_same_moment() {
    let mut job = hourly(policy());
    job.takes = 90 * MINUTE;
    job.now = utc("2026-05-01T10:00:00Z");
    job.trigger();
    job.pass("2026-05-01T13:30:00Z");
    assert_eq!(job.started(), ["trigger", "10:00 at 11:30"]);
    assert_eq!((job.missed(MissReason::Overlap), job.missed(MissReason::Late)), (3, 0));
}

#[test]
fn each_request_is_served_once() {
    let mut job = hourly(policy());
    job.takes = MINUTE;
    (0..3).for_each(|_| job.trigger());
    job.lead();
    job.pass("2026-05-01T09:55:00Z");
    // The run of the first trigger was interrupted.
    assert_eq!(job.started(), ["trigger", "trigger", "trigger at 09:31"]);
    assert_eq!((job.ended(RunOutcome::Interrupted), job.ended(RunOutcome::Succeeded)), (1, 2));
    assert_eq!(job.state().totals.requested, 3);
}

#[test]
fn backfill_repeats_range_in_order() {
    let mut job = hourly(Policy { delivery: Delivery::AtLeastOnce, ..policy() });
    job.takes = 10 * MINUTE;
    job.pass("2026-05-01T12:20:00Z");
    job.started();
    job.backfill("2026-05-01T10:00:00Z", "2026-05-01T12:00:00Z");
    job.pass("2026-05-01T12:35:00Z");
    job.lead();
    job.pass("2026-05-01T13:20:00Z");
    assert_eq!(
        job.started(),
        [
            "backfill 10:00 at 12:20",
            "backfill 11:00 at 12:30",
            "backfill 11:00 at 12:35 (2)",
            "backfill 12:00 at 12:45",
            "13:00",
        ]
    );
    assert!(job.state().backfills.is_empty());
    // An occurrence that two backfills cover runs twice, but never concurrently.
    let mut job = hourly(Policy { overlap: Overlap::Allow { at_most: 3 }, ..policy() });
    job.takes = 10 * MINUTE;
    (0..2).for_each(|_| job.backfill("2026-05-01T08:00:00Z", "2026-05-01T08:00:00Z"));
    job.pass("2026-05-01T09:59:00Z");
    assert_eq!(job.started(), ["backfill 08:00 at 09:30", "backfill 08:00 at 09:40"]);
    assert_eq!(job.ended(RunOutcome::Succeeded), 2);
}

/// The backfilled runs would keep the job busy for hours if they had priority.
#[test]
fn backfill_leaves_time_for_due_occurrences() {
    for overlap in [Overlap::Skip, Overlap::Queue, Overlap::Allow { at_most: 2 }] {
        let mut job = hourly(Policy { overlap, ..policy() });
        job.takes = 25 * MINUTE;
        job.backfill("2026-05-01T01:00:00Z", "2026-05-01T08:00:00Z");
        job.pass("2026-05-01T12:10:00Z");
        let mut started = job.started();
        let backfilled = started.extract_if(.., |run| run.starts_with("backfill")).count();
        assert_eq!(started, ["10:00 at 10:20", "11:00 at 11:10", "12:00"], "{overlap:?}");
        assert_eq!(job.missed(MissReason::Overlap) + job.missed(MissReason::Late), 0, "{overlap:?}");
        assert!(backfilled >= 4, "{overlap:?}: {backfilled}");
    }
    // A failed backfilled run waits for its next attempt. Meanwhile the other runs continue.
    let retries = Retries { at_most: 1, pause: 45 * MINUTE };
    let mut job = hourly(Policy { retries, ..policy() });
    job.fail = 1;
    job.backfill("2026-05-01T01:00:00Z", "2026-05-01T02:00:00Z");
    job.pass("2026-05-01T10:30:00Z");
    assert_eq!(
        job.started(),
        ["backfill 01:00 at 09:30", "10:00", "backfill 01:00 at 10:15 (2)", "backfill 02:00 at 10:15"]
    );
}

/// Occurrences that were due during a pause are skipped, even if no process led during the pause.
#[test]
fn resumed_job_does_not_catch_up() {
    let mut job = hourly(policy());
    job.pause();
    job.outage("2026-05-01T12:30:00Z");
    job.resume();
    job.pass("2026-05-01T13:10:00Z");
    assert_eq!(job.started(), ["13:00"]);
    assert_eq!(job.missed(MissReason::Paused), 3);
    // Nobody has led during the pause.
    job.outage_with_pause("2026-05-01T13:20:00Z", "2026-05-01T15:40:00Z");
    job.pass("2026-05-01T16:10:00Z");
    assert_eq!(job.started(), ["16:00"]);
    assert_eq!(job.missed(MissReason::Paused), 5);
    // A pause of half a year has so many occurrences that counting them takes several writes.
    let mut job = Job::new(cron("* * * * *", "UTC"), policy(), "2026-05-01T09:30:30Z");
    job.pause();
    job.pass("2026-11-01T09:30:30Z");
    job.resume();
    job.pass("2026-11-01T09:31:30Z");
    assert_eq!(job.started(), ["09:31"]);
    assert_eq!(job.missed(MissReason::Paused), 184 * 24 * 60);
    assert_eq!(job.state().totals.scheduled, 1);
}
