//! Edits of unnamed lines make new jobs without end. What `cron` keeps for the old jobs must not grow with them.

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, assert_lacks};
use dynamo_elector_rig::cli::{Server, wait_for};
use rustix::process::Signal;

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
