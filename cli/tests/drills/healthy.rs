//! A healthy deployment of each kind fires no alert and passes `doctor`. Each deployment has its own Prometheus.

use dynamo_elector_rig::cli::finish;
use serde_json::Value;

use crate::operator::run;
use crate::site::{RUN_WORKER, Site, eventually};

/// These checks of `doctor` judge the machine on which the test runs, so the test ignores their results.
const MACHINE_CHECKS: [&str; 3] = ["clock", "chrony", "cpu"];

/// Runs `doctor`, and returns the checks whose result is not `ok`.
fn doctor_findings(site: &Site) -> Vec<Value> {
    let report: Value = serde_json::from_str(&run(site, "dynamo-elector doctor billing --json").stdout).unwrap();
    let checks = report["checks"].as_array().unwrap();
    let has_seen_record = checks.iter().any(|check| check["check"] == "record" || check["check"] == "shards");
    assert!(has_seen_record, "`doctor` has checked no record: {report}");

    let is_about_machine = |check: &Value| MACHINE_CHECKS.iter().any(|name| check["check"] == *name);
    checks.iter().filter(|check| check["result"] != "ok" && !is_about_machine(check)).cloned().collect()
}

#[track_caller]
fn assert_passes_doctor(site: &Site) {
    // A loaded host may delay a read beyond the limit of the check `latency`. Any other finding fails immediately.
    eventually("a report without findings", || {
        let findings = doctor_findings(site);
        assert!(findings.iter().all(|check| check["check"] == "latency"), "{findings:#?}");
        if findings.is_empty() { Ok(()) } else { Err(findings) }
    });
}

#[test]
fn leader() {
    let site = Site::monitored().with_replicas(RUN_WORKER);
    site.wait_for_work();

    site.assert_stays_calm();
    assert_passes_doctor(&site);
}

/// The verb `lock` serves no metrics, so Prometheus scrapes a sidecar that holds locks for its clients.
#[test]
fn lock() {
    const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
    let mut site = Site::monitored();
    site.aws.write("token", API_TOKEN);
    site.start("web-1", "dynamo-elector serve --api-token-file token --for-clients billing");

    finish(site.shell("dynamo-elector lock billing -- true")).ok();
    assert_passes_doctor(&site);

    let authorization = format!("Authorization: Bearer {API_TOKEN}\r\n");
    let granted = site.server("web-1").send("POST /v1/locks?name=billing&wait=5s&ttl=10m", &authorization).unwrap();
    assert_eq!(granted.status, 201, "{granted:?}");
    site.assert_stays_calm();
    assert_passes_doctor(&site);
}

#[test]
fn crontab() {
    let site = Site::monitored();
    site.aws.write(
        "crontab",
        "@every 5s echo $(date +%s%N) $ELECTION_FENCING_TOKEN job >> journal\nCRON_TZ=UTC\n@yearly true\n",
    );
    let site = site.with_replicas("dynamo-elector cron --name billing crontab");
    site.wait_for_work();

    site.assert_stays_calm();
    assert_passes_doctor(&site);
}

#[test]
fn shards() {
    let site = Site::monitored().with_replicas("dynamo-elector run billing --shards 4 -- sleep 1000");

    site.assert_stays_calm();
    assert_passes_doctor(&site);
}

#[test]
fn sidecar() {
    let site = Site::monitored().with_replicas("dynamo-elector serve --name billing --check true");
    site.wait_for_leader();

    site.assert_stays_calm();
    assert_passes_doctor(&site);
}
