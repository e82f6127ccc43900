//! Triggers and backfills are refused before they fill the control record, and a full record stops no job.

use serde_json::{Value, json};

use super::*;
use crate::checks::assert_error;
use crate::support::{restore, text};

const MAX_REQUESTS_OF_JOB: usize = 500;
const MAX_REQUESTS: usize = 1_000;
/// With this much text, the control record is within 200 bytes of the size of an item.
const FULL: usize = 400 * 1_024 - 300;

/// Lists the jobs in the table, and leaves the election without a leader.
async fn schedule_without_leader(names: &[&str]) -> (TestClient, ScheduleAdmin) {
    let locks = scheduler().await;
    let builder = Schedule::builder(&new_elector(&locks));
    let (schedule, service) =
        start_schedule(names.iter().fold(builder, |all, name| all.job(every_minute(name), quick)));
    sleep(1_000).await;
    shut_down(service).await.unwrap();
    (locks, schedule.admin())
}

async fn edit_control(locks: &TestClient, edit: impl FnOnce(&mut Value)) {
    let mut control: Value = serde_json::from_str(&stored_state(locks, "e#schedule").await).unwrap();
    edit(&mut control);

    let mut item = raw(&locks.engine, "e#schedule").await.unwrap();
    item.insert("scheduleState".to_owned(), text(&control.to_string()));
    restore(&locks.engine, item).await;
}

fn add_triggers(control: &mut Value, job: &str, count: usize) {
    for _ in 0..count {
        let requests = control["requests"].as_array_mut().unwrap();
        let id = jiff::Timestamp::from_millisecond(10 * i64::try_from(requests.len()).unwrap() + 1).unwrap();
        requests.push(json!({ "id": id.to_string(), "job": job, "kind": "trigger" }));
        control["lastRequest"] = json!(id.to_string());
    }
}

/// Fills the record with triggers of `job`.
fn fill(control: &mut Value, job: &str) {
    let empty = control.to_string().len();
    add_triggers(control, job, 1);
    let size_of_trigger = control["requests"][0].to_string().len() + 1;
    add_triggers(control, job, (FULL - empty) / size_of_trigger - 1);
}

#[tokio::test(start_paused = true)]
async fn job_has_a_limit_of_pending_requests_that_spares_other_jobs() {
    let (locks, admin) = schedule_without_leader(&["a", "b"]).await;
    edit_control(&locks, |control| add_triggers(control, "a", MAX_REQUESTS_OF_JOB - 1)).await;
    admin.trigger("a").await.unwrap();

    assert_error(admin.trigger("a").await, ErrorKind::InvalidInput, "limit of 500");
    assert_error(admin.backfill("a", at_second(0), at_second(0)).await, ErrorKind::InvalidInput, "limit of 500");
    admin.trigger("b").await.unwrap();

    admin.cancel("a").await.unwrap();
    admin.trigger("a").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn schedule_has_a_limit_of_pending_requests() {
    let (locks, admin) = schedule_without_leader(&["a", "b", "c"]).await;
    edit_control(&locks, |control| add_triggers(control, "a", MAX_REQUESTS_OF_JOB)).await;
    edit_control(&locks, |control| add_triggers(control, "b", MAX_REQUESTS - MAX_REQUESTS_OF_JOB - 1)).await;
    admin.trigger("c").await.unwrap();

    assert_error(admin.trigger("c").await, ErrorKind::InvalidInput, "limit of 1000");
}

#[tokio::test(start_paused = true)]
async fn backfills_that_the_leader_has_accepted_count_towards_the_limit() {
    let (locks, admin) = schedule_without_leader(&["a"]).await;
    let mut state: Value = serde_json::from_str(&stored_state(&locks, "e#job#a").await).unwrap();
    let backfill = json!({ "after": "1970-01-01T00:00:00Z", "until": "1970-01-01T00:01:00Z" });
    state["backfills"] = json!(vec![backfill; MAX_REQUESTS_OF_JOB]);
    let mut item = raw(&locks.engine, "e#job#a").await.unwrap();
    item.insert("scheduleState".to_owned(), text(&state.to_string()));
    restore(&locks.engine, item).await;

    assert_error(admin.backfill("a", at_second(0), at_second(0)).await, ErrorKind::InvalidInput, "limit of 500");

    admin.cancel_backfill("a").await.unwrap();
    admin.backfill("a", at_second(0), at_second(0)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn pause_resume_and_cancel_have_room_in_a_full_record() {
    let hung = "h".repeat(100);
    let (locks, admin) = schedule_without_leader(&[&hung, "other"]).await;
    edit_control(&locks, |control| fill(control, &hung)).await;

    admin.pause("other", "ada", &"a long reason ".repeat(70)).await.unwrap();
    assert!(admin.resume("other").await.unwrap());
    admin.cancel("other").await.unwrap();
    admin.cancel_backfill("other").await.unwrap();

    assert_in_range("the triggers that are kept", admin.cancel(&hung).await.unwrap().withdrawn.len(), 2_500..);
}

#[tokio::test(start_paused = true)]
async fn deploy_that_adds_jobs_to_a_full_record_runs_all_jobs() {
    let hung = "h".repeat(100);
    let (locks, admin) = schedule_without_leader(&[&hung, "old"]).await;
    edit_control(&locks, |control| fill(control, &hung)).await;

    let log = Log::default();
    let mut builder = Schedule::builder(&new_elector(&locks)).job(every_minute(&hung), |_| std::future::pending());
    let names: Vec<String> = (0..5).map(|index| format!("{index:0100}")).chain(["old".to_owned()]).collect();
    for name in &names {
        builder = builder.job(every_minute(name), log.work());
    }
    let _deployed = start_schedule(builder);
    sleep(65_000).await;

    assert_eq!(log.ids().len(), names.len(), "{log:?}");
    let jobs = admin.jobs().await.unwrap();
    assert_in_range("the triggers that are kept", jobs.iter().map(|job| job.triggers_left).sum::<usize>(), 2_500..);
}

#[tokio::test(start_paused = true)]
async fn listed_jobs_run_if_the_record_has_no_room_for_new_jobs() {
    let (locks, _) = schedule_without_leader(&["old"]).await;
    let pause = json!({ "by": "", "reason": "", "since": "1970-01-01T00:00:00Z" });
    let size_of_entry = pause.to_string().len() + r#""":,"#.len() + 100;
    edit_control(&locks, |control| {
        for index in 0..(FULL - control.to_string().len()) / size_of_entry {
            control["paused"][format!("gone-{index:095}")] = pause.clone();
        }
    })
    .await;

    let log = Log::default();
    let mut builder = Schedule::builder(&new_elector(&locks)).job(every_minute("old"), log.work());
    for index in 0..5 {
        builder = builder.job(every_minute(&format!("{index:0100}")), quick);
    }
    let _deployed = start_schedule(builder);
    sleep(65_000).await;

    assert_eq!(log.ids(), ["old@1970-01-01T00:01:00Z"]);
}
