//! Edits of unnamed lines make new jobs without end. What `cron` keeps for the old jobs must not grow with them.

use dynamo_elector::schedule::ScheduleAdmin;
use dynamo_elector::{Embedded, LockClient, Timing};
use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks};
use dynamo_elector_rig::cli::{Server, wait_for};
use dynamo_elector_rig::simulated::support::raw;
use rustix::process::Signal;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::cron_support::{reload, start_cron};
use crate::support::output;

const LINES: usize = 10;
/// So many removed jobs keep their series.
const KEPT_JOBS: usize = 100;

/// A version of the crontab. The names of its unnamed jobs begin with `v`, the version and a hyphen.
fn crontab(version: usize) -> String {
    let lines: String = (0..LINES).map(|line| format!("@manually v{version} {line}\n")).collect();
    format!("#: name=constant\n@manually true\n{lines}")
}

/// Waits until all jobs of a version have their series, and returns the metrics.
fn metrics_with_version(server: &Server, version: usize) -> String {
    let label = format!(r#"job_name="v{version}-"#);
    wait_for("the series of the new jobs", || {
        let metrics = server.get("/metrics").body;
        let gauges = metrics.lines().filter(|line| line.starts_with("scheduled_job_paused") && line.contains(&label));
        (gauges.count() == LINES).then_some(metrics)
    })
}

#[test]
fn series_stop_growing_with_reloads() {
    let (place, cron) = start_cron(&crontab(0), &["--timing", "economy", "--http", "unix:socket"]);
    place.wait_for_line("output", "crontab loaded");
    let server = Server::Unix(place.path().join("socket"));

    for version in 1..=100 {
        reload(&place, &cron, &crontab(version));
    }

    let metrics = metrics_with_version(&server, 100);
    let jobs = metrics.lines().filter(|line| line.starts_with("scheduled_job_paused")).count();
    println!("{jobs} jobs have series, in {} lines", metrics.lines().count());
    // The schedule as a whole has series too, under the name `*`.
    assert_in_range("the jobs with series", jobs, ..=KEPT_JOBS + LINES + 2);
    for kept in ["constant", "v99-", "*"] {
        assert_contains(&metrics, &format!(r#"job_name="{kept}"#));
    }
    assert_eq!(metrics.matches("# HELP scheduled_job_paused ").count(), 1);
}

async fn control_record(engine: &Embedded) -> Option<Value> {
    let record = raw(engine, "e#schedule").await?;
    Some(serde_json::from_str(record["scheduleState"].as_s().unwrap()).unwrap())
}

/// The names of a version's jobs, once the control record lists them.
async fn names_of_version(engine: &Embedded, version: usize) -> Option<Vec<String>> {
    let mut names: Vec<String> = serde_json::from_value(control_record(engine).await?["jobs"].take()).ok()?;
    names.retain(|name| name.starts_with(&format!("v{version}-")));
    (names.len() == LINES).then_some(names)
}

#[test]
#[ignore = "long: the gate runs it"]
fn control_record_stops_growing_with_reloads() {
    /// An operator pauses and resumes so many jobs of each version, and cancels their backfills.
    const OPERATED_JOBS: usize = 3;
    let (place, cron) = start_cron(&crontab(0), &["--timing", "economy"]);
    place.wait_for_line("output", "leading");
    let runtime = Runtime::new().unwrap();
    let _in_runtime = runtime.enter();
    let engine = Embedded::open(place.file()).unwrap();
    let locks = runtime.block_on(LockClient::embedded(&engine, "locks").timing(Timing::economy()).build()).unwrap();
    let admin = ScheduleAdmin::new(&locks, "e").unwrap();

    for version in 1..=100 {
        reload(&place, &cron, &crontab(version));
        let names = wait_for("the new jobs", || runtime.block_on(names_of_version(&engine, version)));
        for name in &names[..OPERATED_JOBS] {
            runtime.block_on(admin.pause(name, "ada", "test")).unwrap();
            runtime.block_on(admin.resume(name)).unwrap();
            runtime.block_on(admin.cancel_backfill(name)).unwrap();
        }
    }

    // Beside the current and the remembered jobs, 100 forgotten jobs may keep a pause that the leader has not applied.
    let limit = OPERATED_JOBS * (1 + KEPT_JOBS / LINES) + 100;
    let control = runtime.block_on(control_record(&engine)).unwrap();
    println!("the control record has {} bytes", control.to_string().len());
    for map in ["resumed", "pauses", "cancelled"] {
        assert_in_range(map, control[map].as_object().map_or(0, |entries| entries.len()), ..=limit);
    }
}

#[test]
fn forgotten_job_is_not_reported_to_cloudwatch() {
    let (place, mut cron) = start_cron(&crontab(0), &["--timing", "economy", "--metrics", "emf"]);
    place.wait_for_line("output", "leading");
    let last_version = KEPT_JOBS / LINES + 2;
    for version in 1..=last_version {
        reload(&place, &cron, &crontab(version));
    }

    cron.signal(Signal::TERM);

    assert_eq!(cron.code(), 0);
    assert_contains(output(&place), r#""job_name":"constant""#);
    assert_lacks(output(&place), r#""job_name":"v0-"#);
}
