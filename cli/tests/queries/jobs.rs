//! Tests the subcommand `jobs` against a schedule whose leader runs in the test's process.

use std::time::Duration;

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::{Elector, Embedded, LockClient, ServiceHandle};
use dynamo_elector_rig::checks::{assert_contains, assert_lacks};
use dynamo_elector_rig::cli::{Place, exit, wait_until};
use serde_json::{Value, json};

use crate::support::assert_starts_with;

/// Leads `billing` with two jobs: `report`, which has run when this function returns, and `sweep`, which is due on each
/// first of January.
async fn start_schedule(table: &Place) -> ServiceHandle {
    let engine = Embedded::open(table.file()).unwrap();
    let locks = LockClient::embedded(&engine, "locks").build().await.unwrap();
    let elector = Elector::builder(&locks, "billing").build().unwrap();
    let schedule = Schedule::builder(&elector)
        .control_poll(Duration::from_millis(200))
        .job(Job::every("report", Duration::from_secs(1)).at_least_once(), async |_| Ok(()))
        .job(Job::cron("sweep", "0 0 1 1 *").at_least_once(), async |_| Ok(()));
    let service = schedule.build().unwrap().start().unwrap();

    wait_until("a run of `report`", || listed_job(table, "report")["runs"].as_u64().is_some_and(|runs| runs > 0));
    wait_until("the record of `sweep`", || !listed_job(table, "sweep").is_null());
    service
}

/// A job as `jobs list --json` shows it, or `null` if the list lacks the job.
fn listed_job(table: &Place, name: &str) -> Value {
    let list = table.run("jobs billing list --json").json();
    list["jobs"].as_array().unwrap().iter().find(|job| job["name"] == name).cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_shown_and_paused() {
    let table = Place::with_table();
    assert_eq!(table.run("jobs billing list --json").ends_with(exit::NO).json()["jobs"], json!([]));
    let service = start_schedule(&table).await;

    let paused = table.run("jobs billing pause report --reason prices --by ada").ok();
    assert_starts_with(&paused.stdout, "report: paused");
    let list = table.run("jobs billing list").ok().stdout;
    let row = list.lines().find(|line| line.starts_with("report")).unwrap();
    for part in ["every 1s", "paused by ada", ": prices"] {
        assert_contains(row, part);
    }
    assert_eq!(listed_job(&table, "report")["paused"], json!({ "by": "ada", "reason": "prices", "since_ms": 0 }));

    let resumed = json!({ "schema": 1, "name": "billing", "job": "report", "message": "resumed", "is_paused": false });
    assert_eq!(table.run("jobs billing resume report --json").ok().json(), resumed);
    assert_contains(table.run("jobs billing resume report").ok().stdout, "was not paused");
    assert_eq!(table.run("jobs billing resume other --json").ends_with(exit::UNKNOWN).error_kind(), "invalid_input");

    // `list` has a heading and the election. `--all` adds the records of the schedule and of its two jobs.
    assert_eq!(table.run("list").stdout.lines().count(), 2);
    assert_eq!(table.run("list --all").stdout.lines().count(), 5);
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_run_on_request() {
    let table = Place::with_table();
    let service = start_schedule(&table).await;

    let triggered = table.run("jobs billing trigger sweep --json").ok().json();
    assert_starts_with(triggered["run_id"].as_str().unwrap(), "sweep@");
    wait_until("the triggered run", || listed_job(&table, "sweep")["runs"] == 1);

    let backfill = table.run("jobs billing backfill sweep 2020-06-01T00:00:00Z 2022-06-01T00:00:00+01:00").ok();
    assert_eq!(backfill.stdout, "sweep: the leader will run 2 occurrences\n");
    wait_until("the runs of the backfill", || listed_job(&table, "sweep")["runs"] == 3);

    // The error for an invalid time has an example.
    let invalid = table.run("jobs billing backfill sweep yesterday today").ends_with(exit::UNKNOWN);
    assert_contains(invalid.stderr, "2026-12-01T00:00:00Z");
    service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_without_a_leader_show_what_waits() {
    let table = Place::with_table();
    start_schedule(&table).await.shutdown().await.unwrap();

    table.run("jobs billing backfill sweep 2020-06-01T00:00:00Z 2022-06-01T00:00:00Z").ok();
    // After this time, `report` counts as overdue.
    tokio::time::sleep(Duration::from_secs(7)).await;

    let list = table.run("jobs billing list").ends_with(exit::NO).stdout;
    assert_contains(&list, "overdue by");
    assert_contains(&list, "no leader; 2 left to backfill");

    table.run("jobs billing cancel-backfill sweep").ok();
    assert_eq!(listed_job(&table, "sweep")["backfill_left"], 0);
}

#[tokio::test]
async fn run_of_a_crashed_leader_is_shown_as_interrupted() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    let at = "2020-01-01T00:00:00Z";
    let schedule = json!({ "format": 1, "jobs": ["report"], "paused": {}, "requests": [], "lastRequest": at });
    let job_with_open_run = json!({
        "format": 1, "token": 1, "timetable": "every 60s", "decided": at, "backlog": at, "past": [], "failures": 0,
        "open": [{ "run": at, "attempt": 1, "token": 1, "at": at }], "totals": { "scheduled": 1 },
    });
    for (key, state) in [("billing#schedule", schedule), ("billing#job#report", job_with_open_run)] {
        table.put_texts(&[("key", key), ("recordVersionNumber", "v"), ("scheduleState", &state.to_string())]).await;
    }

    let without_leader = table.run("jobs billing list").ends_with(exit::NO).stdout;
    for part in ["overdue by", "interrupted", "no leader"] {
        assert_contains(&without_leader, part);
    }

    // The next leader does not define this job, so the interrupted run is never completed.
    let _next_leader = table.lead("billing", "web-2");
    let with_leader = table.run("jobs billing list").ends_with(exit::NO).stdout;
    assert_contains(&with_leader, "interrupted");
    assert_lacks(&with_leader, "no leader");
}

#[tokio::test]
async fn occurrences_that_never_ran_are_listed_as_missed() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    let at = "2020-01-01T00:00:00Z";
    let schedule = json!({ "format": 1, "jobs": ["report"], "paused": {}, "requests": [], "lastRequest": at });
    let job = json!({
        "format": 1, "token": 1, "timetable": "every 60s", "decided": at, "backlog": at, "past": [], "failures": 0,
        "open": [], "totals": { "late": 2 },
    });
    for (key, state) in [("billing#schedule", schedule), ("billing#job#report", job)] {
        table.put_texts(&[("key", key), ("recordVersionNumber", "v"), ("scheduleState", &state.to_string())]).await;
    }

    let list = table.run("jobs billing list").ends_with(exit::NO).stdout;

    assert_contains(&list, "2 missed: too late");
}

/// The waiting process is suspended while the runs end, so that they all end between two of its reads.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_a_trigger_finds_its_result_only_among_the_last_five() {
    for (later_runs, exit_code, message) in [(4, 0, "succeeded"), (5, exit::UNKNOWN, "nor among the last five")] {
        let table = Place::with_table();
        start_schedule(&table).await.shutdown().await.unwrap();
        let mut waiter = table.logged(table.command("jobs billing trigger sweep --wait"));
        table.wait_for_line("output", "waiting for");
        for _ in 0..later_runs {
            table.run("jobs billing trigger sweep").ok();
        }

        table.suspend(&waiter);
        let service = start_schedule(&table).await;
        wait_until("the end of all runs", || {
            let job = listed_job(&table, "sweep");
            job["runs"] == 1 + later_runs && job["running"] == json!([])
        });
        waiter.signal(rustix::process::Signal::CONT);

        assert_eq!(waiter.code(), exit_code, "after {later_runs} later runs: {:?}", table.lines("output"));
        assert_contains(table.lines("output").join("\n"), message);
        service.shutdown().await.unwrap();
    }
}
