//! `jobs`, on the schedule of a leader in this process.

use std::time::Duration;

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::{Elector, Embedded, LockClient, ServiceHandle};
use dynamo_elector_rig::cli::{Place, wait_until};
use dynamo_elector_rig::simulated::support::text;
use serde_json::{Value, json};

/// Leads `billing` with the jobs `report`, which has run, and `sweep`, which is due once a year.
async fn schedule(table: &Place) -> ServiceHandle {
    let engine = Embedded::open(table.file()).unwrap();
    let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();
    let elector = Elector::builder(&locks, "billing").build().unwrap();
    let schedule = Schedule::builder(&elector)
        .control_poll(Duration::from_millis(200))
        .job(Job::every("report", Duration::from_secs(1)).at_least_once(), async |_| Ok(()))
        .job(Job::cron("sweep", "0 0 1 1 *").at_least_once(), async |_| Ok(()));
    let service = schedule.build().unwrap().start().unwrap();
    wait_until("the runs", || {
        let jobs = table.run("jobs billing list --json").json();
        job(&jobs, "report")["runs"].as_u64().is_some_and(|runs| runs > 0) && !job(&jobs, "sweep").is_null()
    });
    service
}

fn job(jobs: &Value, name: &str) -> Value {
    let jobs = jobs["jobs"].as_array().unwrap();
    jobs.iter().find(|job| job["name"] == name).cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_shown_and_paused() {
    let table = Place::with_table();
    assert_eq!(table.run("jobs billing list --json").ends_with(1).json()["jobs"], json!([]));
    let service = schedule(&table).await;
    let pause = "jobs billing pause report --reason prices --by ada";
    assert!(table.run(pause).ok().stdout.starts_with("report: paused"));
    let list = table.run("jobs billing list").ok();
    let row = list.stdout.lines().find(|line| line.starts_with("report")).unwrap();
    assert!(row.contains("every 1s") && row.contains("paused by ada") && row.contains(": prices"), "{row}");
    let paused = job(&table.run("jobs billing list --json").json(), "report");
    assert_eq!(paused["paused"], json!({ "by": "ada", "reason": "prices", "since_ms": 0 }));
    let resumed = json!({ "schema": 1, "name": "billing", "job": "report", "message": "resumed", "is_paused": false });
    assert_eq!(table.run("jobs billing resume report --json").ok().json(), resumed);
    assert!(table.run("jobs billing resume report").ok().stdout.contains("was not paused"));
    assert_eq!(table.run("jobs billing resume other --json").ends_with(2).error_kind(), "invalid_input");
    assert!(table.run("list").stdout.lines().count() == 2, "records of jobs are hidden");
    assert_eq!(table.run("list --all").stdout.lines().count(), 5);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_run_on_request() {
    let table = Place::with_table();
    let service = schedule(&table).await;
    let run = table.run("jobs billing trigger sweep --json").ok().json()["run_id"].clone();
    assert!(run.as_str().is_some_and(|run| run.starts_with("sweep@")), "{run}");
    wait_until("the runs", || job(&table.run("jobs billing list --json").json(), "sweep")["runs"] == 1);
    let range = "2020-06-01T00:00:00Z 2022-06-01T00:00:00+01:00";
    let backfill = table.run(&format!("jobs billing backfill sweep {range}")).ok();
    assert_eq!(backfill.stdout, "sweep: the leader will run 2 occurrences\n");
    wait_until("the runs", || job(&table.run("jobs billing list --json").json(), "sweep")["runs"] == 3);
    let wrong = table.run("jobs billing backfill sweep yesterday today").ends_with(2);
    assert!(wrong.stderr.contains("2026-12-01T00:00:00Z"), "{wrong:?}");
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_without_a_leader_show_what_waits() {
    let table = Place::with_table();
    schedule(&table).await.shutdown().await.unwrap();
    table.run("jobs billing backfill sweep 2020-06-01T00:00:00Z 2022-06-01T00:00:00Z").ok();
    tokio::time::sleep(Duration::from_secs(7)).await;
    let list = table.run("jobs billing list").ends_with(1).stdout;
    assert!(list.contains("overdue by") && list.contains("no leader; 2 left to backfill"), "{list}");
    table.run("jobs billing cancel-backfill sweep").ok();
    assert_eq!(job(&table.run("jobs billing list --json").json(), "sweep")["backfill_left"], 0);
}

#[tokio::test]
async fn run_of_a_crashed_leader_is_shown_as_interrupted() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    let at = "2020-01-01T00:00:00Z";
    let control = json!({ "format": 1, "jobs": ["report"], "paused": {}, "requests": [], "lastRequest": at });
    let report = json!({
        "format": 1, "token": 1, "timetable": "every 60s", "decided": at, "backlog": at, "past": [], "failures": 0,
        "open": [{ "run": at, "attempt": 1, "token": 1, "at": at }], "totals": { "scheduled": 1 },
    });
    for (key, state) in [("billing#schedule", control), ("billing#job#report", report)] {
        let state = text(&state.to_string());
        table.put(&[("key", text(key)), ("recordVersionNumber", text("v")), ("scheduleState", state)]).await;
    }
    let list = table.run("jobs billing list").ends_with(1).stdout;
    assert!(["overdue by", "interrupted", "no leader"].iter().all(|text| list.contains(text)), "{list}");
    // The next leader does not have the job.
    let _next = table.lead("billing", "web-2");
    let list = table.run("jobs billing list").ends_with(1).stdout;
    assert!(list.contains("interrupted") && !list.contains("no leader"), "{list}");
}
