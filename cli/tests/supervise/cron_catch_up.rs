//! What a crontab runs and shows after its scheduler was stopped.

use std::thread::sleep;
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Serving, wait_until};
use jiff::Timestamp;
use rustix::process::Signal;
use serde_json::Value;

/// A crontab whose job logs when each run was due, and then blocks for as long as the file `hold` exists.
const CATCHES_UP_ALL: &str = "#: name=j catch-up=all\n\
    @every 2s echo $JOB_SCHEDULED_AT >> log; if test -e hold; then echo >> held; fi; while test -e hold; do sleep 0.05; done";
const PERIOD: Duration = Duration::from_secs(2);

const HANGS: &str = "#: name=j delivery=at-least-once\n@manually echo >> began; exec sleep 600";

fn start_scheduler(place: &Place) -> Serving {
    let arguments = ["cron", "--name", "e", "crontab", "--drain", "100ms", "--listen", "127.0.0.1:0"];
    _ = std::fs::remove_file(place.path().join("web-1.log"));
    place.serve_on_port("web-1", &arguments)
}

fn stop(mut scheduler: Serving) {
    scheduler.signal(Signal::TERM);
    assert_eq!(scheduler.code(), 0);
}

/// The job `j` in the JSON of `jobs list`.
fn job(place: &Place) -> Value {
    let list: Value = serde_json::from_str(&place.run("jobs e list --json").stdout).unwrap();
    list["jobs"][0].clone()
}

/// For each run that has started, the second at which it was due.
fn due_seconds(place: &Place) -> Vec<i64> {
    place.lines("log").iter().map(|line| line.parse::<Timestamp>().unwrap().as_second()).collect()
}

#[track_caller]
fn next_run_gauge(scheduler: &Serving) -> i64 {
    let metrics = scheduler.server.get("/metrics").body;
    let mut series = metrics.lines().filter(|line| line.starts_with("scheduled_job_next_run_timestamp_seconds{"));
    let line = series.find(|line| line.contains(r#"job_name="j""#));
    let (_, value) = line.unwrap().rsplit_once(' ').unwrap();
    value.parse().unwrap()
}

#[test]
#[ignore = "long: the gate runs it"]
fn job_is_overdue_behind_a_slow_catch_up_and_then_loses_nothing() {
    // A short lease might be lost on a busy host, which would end the slow run.
    let folder = Place::new();
    let place = folder.with_timing("default");
    place.write("crontab", CATCHES_UP_ALL);
    let scheduler = start_scheduler(&place);
    place.wait_for_line("log", "");
    stop(scheduler);
    sleep(PERIOD * 3);

    place.write("hold", "");
    let scheduler = start_scheduler(&place);
    place.wait_for_line("held", "");
    sleep(PERIOD * 3);

    // The alert `ScheduledJobLate` fires once the timestamp in this gauge is five minutes in the past.
    let held_run = *due_seconds(&place).last().unwrap();
    assert_eq!(next_run_gauge(&scheduler), held_run + 2);
    assert_eq!(job(&place)["condition"], "overdue");
    place.run("jobs e list").ends_with(1);

    let released_at = Timestamp::now().as_second();
    std::fs::remove_file(place.path().join("hold")).unwrap();
    wait_until("the end of the catch-up", || due_seconds(&place).last() >= Some(&released_at));

    let mut started = due_seconds(&place);
    started.retain(|second| (held_run..released_at).contains(second));
    assert_eq!(started, Vec::from_iter((held_run..released_at).step_by(2)));
}

/// Starts a run of the job `j` that does not end, and pauses the job.
fn start_paused_job_with_a_run(place: &Place) -> Serving {
    place.write("crontab", HANGS);
    let scheduler = start_scheduler(place);
    wait_until("the job", || !job(place).is_null());

    place.run("jobs e trigger j").ok();
    place.wait_for_line("began", "");
    place.run("jobs e pause j --reason migration --timeout 0s").ends_with(2);
    assert_eq!(job(place)["running"][0]["state"], "running");
    scheduler
}

#[test]
fn run_is_listed_as_interrupted_once_its_lease_is_released() {
    let place = Place::new();
    let scheduler = start_paused_job_with_a_run(&place);

    stop(scheduler);

    assert_eq!(job(&place)["running"][0]["state"], "interrupted");
}

#[test]
#[ignore = "long: the gate runs it"]
fn run_of_a_frozen_leader_is_listed_as_running_until_another_term_begins() {
    let place = Place::new();
    let scheduler = start_paused_job_with_a_run(&place);

    place.suspend(&scheduler);
    wait_until("the lease's expiry", || place.run("jobs e list --json").json()["has_leader"] == false);
    assert_eq!(job(&place)["running"][0]["state"], "running");

    // This leader has no jobs, so it never updates the record of the run.
    let _successor = place.lead("e", "web-2");
    assert_eq!(job(&place)["running"][0]["state"], "interrupted");
}
