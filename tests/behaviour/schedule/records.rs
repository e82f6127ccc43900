//! The records of schedules: what they cost, and what happens when they are damaged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::Elector;
use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::testing::WallClock;

use super::{Log, SECOND, quick, start};
use crate::fixture::scheduler;
use crate::support::{delete, key_of, put, raw, since, sleep, text, within};

fn tick() -> Job {
    Job::every("tick", SECOND * 5).at_most_once()
}

#[tokio::test(start_paused = true)]
async fn run_costs_two_writes_and_idle_schedule_one_read_for_each_poll() {
    let locks = scheduler().await;
    let log = Log::default();
    let (_, service) = start(&locks, tick(), &log, quick);
    sleep(61_000).await;
    let (from, runs) = (locks.faults.calls().len(), log.ids().len());
    sleep(100_000).await;
    let calls = since(&locks.faults, from);
    let of = |key: &str, operation: &str| {
        calls.iter().filter(|call| call.operation == operation && key_of(call) == key).count()
    };
    assert_eq!(log.ids().len() - runs, 20);
    assert_eq!((of("e#job#tick", "UpdateItem"), of("e#job#tick", "GetItem")), (40, 0));
    assert_eq!((of("e#schedule", "UpdateItem"), of("e#schedule", "GetItem")), (0, 10));
    within(60_000, service.shutdown()).await.unwrap();
}

/// A write of more than 1 KiB costs two units.
#[tokio::test(start_paused = true)]
async fn record_of_usual_job_stays_below_one_write_unit() {
    let owner = "ip-10-123-45-67.eu-central-1.compute.internal/1234567/0123456789abcdef";
    let locks = scheduler().with(|settings| settings.owner(owner)).await;
    let elector =
        Elector::builder(&locks, "customer-billing").candidate_name(owner.split('/').next().unwrap()).build().unwrap();
    let clock = WallClock::stopped_at(SystemTime::UNIX_EPOCH + SECOND * 1_800_000_123);
    let job = Job::cron("nightly-billing", "30 2 * * MON-FRI").time_zone("America/New_York").at_least_once();
    let failures = Arc::new(AtomicU32::new(0));
    let work = move |_| {
        let fails = failures.fetch_add(1, Relaxed).is_multiple_of(3);
        async move { if fails { Err("a failure".into()) } else { Ok(()) } }
    };
    let schedule = Schedule::builder(&elector).wall_clock(&clock).job(job, work).build().unwrap();
    let service = schedule.start().unwrap();
    elector.wait_for_leadership().await.unwrap();
    clock.advance(SECOND * 86_400 * 20).await;
    let record = raw(&locks.engine, "customer-billing#job#nightly-billing").await.unwrap();
    let size = size_of(&AttributeValue::M(record));
    assert!((800..=1_000).contains(&size), "the record of a job has {size} bytes");
    within(60_000, service.shutdown()).await.unwrap();
}

/// The size of a value, by the rules for DynamoDB's capacity units.
fn size_of(value: &AttributeValue) -> usize {
    match value {
        AttributeValue::S(text) => text.len(),
        AttributeValue::N(number) => number.len() / 2 + 2,
        AttributeValue::M(map) => 3 + map.iter().map(|(name, value)| name.len() + size_of(value) + 1).sum::<usize>(),
        AttributeValue::L(list) => 3 + list.iter().map(|value| size_of(value) + 1).sum::<usize>(),
        _ => 1,
    }
}

#[tokio::test(start_paused = true)]
async fn unusable_records_are_left_alone_and_others_run_on() {
    let locks = scheduler().await;
    let state = |format: u64| text(&format!(r#"{{"format":{format}}}"#));
    let damaged = [
        vec![("key", text("e#job#tick")), ("recordVersionNumber", text("v")), ("ownerName", text("a lock"))],
        vec![("key", text("e#job#tick")), ("recordVersionNumber", text("v")), ("scheduleState", state(1))],
        vec![("key", text("e#job#tick")), ("recordVersionNumber", text("v")), ("scheduleState", state(2))],
    ];
    let log = Log::default();
    for item in damaged {
        put(&locks.engine, &item).await;
        let before = raw(&locks.engine, "e#job#tick").await;
        let (schedule, service) = start(&locks, tick(), &log, quick);
        sleep(30_000).await;
        assert!(schedule.admin().jobs().await.unwrap()[0].error.is_some());
        assert_eq!((log.ids().len(), raw(&locks.engine, "e#job#tick").await), (0, before));
        within(60_000, service.shutdown()).await.unwrap();
    }
    // An operator deletes it, and the job begins anew.
    let (_, service) = start(&locks, tick(), &log, quick);
    delete(&locks.engine, "e#job#tick").await;
    sleep(60_000).await;
    assert!(!log.ids().is_empty());
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn new_timetable_begins_at_once_and_reports_what_was_due() {
    let locks = scheduler().await;
    let (first, second) = (Log::default(), Log::default());
    let (_, service) = start(&locks, tick(), &first, quick);
    sleep(12_000).await;
    within(60_000, service.shutdown()).await.unwrap();
    sleep(60_000).await;
    let (schedule, service) = start(&locks, Job::every("tick", Duration::from_secs(7)).at_most_once(), &second, quick);
    sleep(15_000).await;
    let status = super::status(&schedule).await;
    assert_eq!((status.missed, &*second.ids()[0]), (11, "tick@1970-01-01T00:01:10Z"), "both timetables have 70 s");
    assert!((1..=3).contains(&second.ids().len()), "{second:?}");
    assert_eq!(status.timetable, "every 7s");
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn record_of_larger_token_stops_job_without_ending_terms() {
    let locks = scheduler().await;
    let log = Log::default();
    let (_, service) = start(&locks, tick(), &log, quick);
    sleep(12_000).await;
    within(60_000, service.shutdown()).await.unwrap();
    let (_, service) = start(&locks, tick(), &log, quick);
    sleep(12_000).await;
    within(60_000, service.shutdown()).await.unwrap();
    let runs = log.ids().len();
    // An operator deletes the election's record. A process that has not seen it begins with the token 1 again.
    delete(&locks.engine, "e").await;
    let locks = locks.peer(2).await;
    let (_, service) = start(&locks, tick(), &log, quick);
    service.elector().wait_for_leadership().await.unwrap();
    let token = service.elector().leadership().unwrap().fencing_token();
    sleep(60_000).await;
    assert_eq!((token, service.elector().leadership().unwrap().fencing_token()), (1, 1));
    assert_eq!(log.ids().len(), runs);
    delete(&locks.engine, "e#job#tick").await;
    sleep(30_000).await;
    assert!(log.ids().len() > runs);
    within(60_000, service.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_of_the_last_runs_keeps_its_reason() {
    const REASONS: [&str; 15] = ["a", "a", "", "b", "c", "", "c", "c", "", "a", "", "", "", "", ""];
    let (locks, runs) = (scheduler().await, AtomicU32::new(0));
    let (schedule, _service) = super::run_job(&locks, tick(), move |_| {
        let why = REASONS[runs.fetch_add(1, Relaxed) as usize];
        async move { if why.is_empty() { Ok(()) } else { Err(why.into()) } }
    });
    sleep(1_000).await;
    for ended in 1..=REASONS.len() {
        sleep(5_000).await;
        let shown = super::status(&schedule).await.past.into_iter().map(|run| run.reason.unwrap_or_default());
        assert_eq!(shown.collect::<Vec<_>>(), REASONS[ended.saturating_sub(5)..ended]);
        let stored = raw(&locks.engine, "e#job#tick").await.unwrap()["scheduleState"].as_s().unwrap().clone();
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
    let error = dynamo_elector::schedule::ScheduleAdmin::new(&locks, "e").unwrap().summary().await.unwrap_err();
    let message = error.to_string();
    assert!(message.contains("two") && !message.contains('\n') && message.len() < 400, "{message}");
}
