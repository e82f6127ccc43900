//! The records of schedules: what they cost, and what happens when they are damaged.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use aws_sdk_dynamodb::types::AttributeValue;

use super::*;
use crate::checks::{Requests, assert_lacks};
use crate::support::{Lines, billed_size, delete, number, put, restore, text};

#[tokio::test(start_paused = true)]
async fn run_costs_two_writes_and_idle_schedule_one_read_for_each_poll() {
    let replica = Replica::start(every_five_seconds("tick"), quick).await;
    sleep(61_000).await;

    let requests = Requests::from_now(&replica.locks.faults);
    let earlier_runs = replica.log.ids().len();
    sleep(100_000).await;

    let count = |operation, key| requests.matching(|call| call.operation == operation && key_of(call) == key).len();
    assert_eq!(replica.log.ids().len() - earlier_runs, 20);
    assert_eq!(count("UpdateItem", "e#job#tick"), 40);
    assert_eq!(count("GetItem", "e#job#tick"), 0);
    assert_eq!(count("UpdateItem", "e#schedule"), 0);
    assert_eq!(count("GetItem", "e#schedule"), 10);
    shut_down(replica.service).await.unwrap();
}

/// DynamoDB charges a second write unit for an item of more than 1 KiB.
#[tokio::test(start_paused = true)]
async fn record_of_usual_job_stays_below_one_write_unit() {
    let host = "ip-10-123-45-67.eu-central-1.compute.internal";
    let locks = scheduler().with(|settings| settings.owner(format!("{host}/1234567/0123456789abcdef"))).await;
    let elector = Elector::builder(&locks, "customer-billing").candidate_name(host).build().unwrap();
    let clock = WallClock::stopped_at(at_second(1_800_000_123));
    let job = Job::cron("nightly-billing", "30 2 * * MON-FRI").time_zone("America/New_York").at_least_once();
    let runs = Arc::new(AtomicU32::new(0));
    let work = move |_| {
        let fails = runs.fetch_add(1, Relaxed).is_multiple_of(3);
        async move { if fails { Err("a failure".into()) } else { Ok(()) } }
    };

    let (_, service) = start_schedule(Schedule::builder(&elector).wall_clock(&clock).job(job, work));
    elector.wait_for_leadership().await.unwrap();
    clock.advance(DAY * 20).await;

    let record = raw(&locks.engine, "customer-billing#job#nightly-billing").await.unwrap();
    assert_in_range("the bytes of the job's record", billed_size(&AttributeValue::M(record)), 800..=1_000);
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn unusable_record_stops_its_job_and_stays_unchanged() {
    let locks = scheduler().await;
    let log = Log::default();
    let of_a_lock = ("ownerName", text("a lock"));
    let incomplete = ("scheduleState", text(r#"{"format":1}"#));
    let newer_format = ("scheduleState", text(r#"{"format":2}"#));

    for attribute in [of_a_lock, incomplete, newer_format] {
        let _case = case!(attribute);
        put(&locks.engine, &[("key", text("e#job#tick")), ("recordVersionNumber", text("v")), attribute]).await;
        let before = raw(&locks.engine, "e#job#tick").await;
        let (schedule, service) = start(&locks, every_five_seconds("tick"), &log, quick);
        sleep(30_000).await;

        assert!(status(&schedule).await.error.is_some(), "the status must report the record");
        assert_eq!(log.ids().len(), 0);
        assert_eq!(raw(&locks.engine, "e#job#tick").await, before);
        shut_down(service).await.unwrap();
    }

    // Once the unusable record is gone, the job starts like a new job.
    let (_, service) = start(&locks, every_five_seconds("tick"), &log, quick);
    delete(&locks.engine, "e#job#tick").await;
    sleep(60_000).await;
    assert_in_range("the number of runs", log.ids().len(), 1..);
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn new_timetable_applies_immediately_and_reports_old_occurrences_as_missed() {
    let old = Replica::start(every_five_seconds("tick"), quick).await;
    sleep(12_000).await;
    shut_down(old.service).await.unwrap();
    sleep(60_000).await;

    let log = Log::default();
    let (schedule, service) = start(&old.locks, Job::every("tick", SECOND * 7).at_most_once(), &log, quick);
    sleep(15_000).await;

    let status = status(&schedule).await;
    assert_eq!(status.missed, 11);
    assert_eq!(status.timetable, "every 7s");
    assert_eq!(log.ids()[0], "tick@1970-01-01T00:01:10Z", "both timetables have an occurrence at 70 s");
    assert_in_range("the number of runs", log.ids().len(), 1..=3);
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn record_with_larger_fencing_token_stops_job_without_ending_the_term() {
    let locks = scheduler().await;
    let log = Log::default();
    for _term in 1..=2 {
        let (_, service) = start(&locks, every_five_seconds("tick"), &log, quick);
        sleep(12_000).await;
        shut_down(service).await.unwrap();
    }
    let earlier_runs = log.ids().len();

    // After the election's record is deleted, a new process starts again with the fencing token 1.
    delete(&locks.engine, "e").await;
    let new_process = locks.peer(2).await;
    let (_, service) = start(&new_process, every_five_seconds("tick"), &log, quick);
    service.elector().wait_for_leadership().await.unwrap();
    assert_eq!(service.elector().leadership().unwrap().fencing_token(), 1);

    sleep(60_000).await;
    assert_eq!(service.elector().leadership().unwrap().fencing_token(), 1);
    assert_eq!(log.ids().len(), earlier_runs);

    delete(&locks.engine, "e#job#tick").await;
    sleep(30_000).await;
    assert_in_range("the number of runs", log.ids().len(), earlier_runs + 1..);
    shut_down(service).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn advice_for_a_record_with_larger_fencing_token_keeps_the_history() {
    let locks = scheduler().await;
    let log = Log::default();
    for _term in 1..=3 {
        let (_, service) = start(&locks, every_five_seconds("tick"), &log, quick);
        sleep(12_000).await;
        shut_down(service).await.unwrap();
    }
    let earlier_runs = log.ids().len();
    delete(&locks.engine, "e").await;

    let (lines, _guard) = Lines::record();
    let new_process = locks.peer(2).await;
    let (schedule, service) = start(&new_process, every_five_seconds("tick"), &log, quick);
    sleep(30_000).await;

    assert_contains(lines.text(), "Raise the election's fencing token");
    assert_lacks(lines.text(), "Rename");

    // As in the runbook, the operator raises the token, and then lets a new term begin.
    let mut election = raw(&locks.engine, "e").await.unwrap();
    election.insert("fencingToken".to_owned(), number(4));
    restore(&locks.engine, election).await;
    sleep(5_000).await;
    service.elector().hand_off().await;
    sleep(30_000).await;
    shut_down(service).await.unwrap();

    assert_in_range("the number of runs", log.ids().len(), earlier_runs + 1..);
    assert_eq!(status(&schedule).await.runs, log.ids().len() as u64);
}

#[tokio::test(start_paused = true)]
async fn each_of_the_last_five_runs_keeps_its_failure_reason() {
    /// The error that each run returns. A run with an empty text succeeds.
    const REASONS: [&str; 15] = ["a", "a", "", "b", "c", "", "c", "c", "", "a", "", "", "", "", ""];
    let runs = AtomicU32::new(0);
    let work = move |_| {
        let reason = REASONS[runs.fetch_add(1, Relaxed) as usize];
        async move { if reason.is_empty() { Ok(()) } else { Err(reason.into()) } }
    };
    let replica = Replica::start(every_five_seconds("tick"), work).await;
    sleep(1_000).await;

    for ended in 1..=REASONS.len() {
        sleep(5_000).await;
        let shown = status(&replica.schedule).await.past.into_iter().map(|run| run.reason.unwrap_or_default());
        assert_eq!(shown.collect::<Vec<_>>(), REASONS[ended.saturating_sub(5)..ended]);

        let stored = stored_state(&replica.locks, "e#job#tick").await;
        assert_eq!(stored.contains(r#""failure":"c","reasons":[[2,"a"],[4,"b"]]"#), ended == 5, "{stored}");
        assert_eq!(stored.contains("reasons"), (3..15).contains(&ended), "{stored}");
    }
}

#[tokio::test(start_paused = true)]
async fn error_about_a_damaged_record_is_one_short_line() {
    let locks = scheduler().await;
    let state = serde_json::json!({ "format": 1, "requests": [{ "kind": "two\nlines".repeat(100) }] }).to_string();
    let item = [("key", text("e#schedule")), ("recordVersionNumber", text("v")), ("scheduleState", text(&state))];
    put(&locks.engine, &item).await;

    let message = ScheduleAdmin::new(&locks, "e").unwrap().summary().await.unwrap_err().to_string();

    assert_contains(&message, "two");
    assert_lacks(&message, "\n");
    assert_in_range("the length of the message", message.len(), ..400);
}
