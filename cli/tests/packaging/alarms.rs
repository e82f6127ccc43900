//! The metric filters of the stack and of the Terraform module, against what the ECS templates really log.

use std::collections::BTreeSet;

use dynamo_elector_rig::cli::{Place, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::filter_pattern::matches;
use crate::templates::{NAME, ecs};
use crate::{cloudformation, read};

/// It leaves its own line unfinished, as `curl` does.
const HOOK: &str = r#"printf ok; echo "$JOB_NAME $JOB_FAILURE" >> told"#;
const HEALTHY: &str = "#: overlap=allow catch-up=all\n@every 1s echo job_failure; echo >> runs\n";

/// The JSON lines that a task of this template logs until it is stopped, once `file` has each of the texts.
fn log_of(place: &Place, variant: &str, extra: &[&str], file: &str, texts: &[&str]) -> Vec<Value> {
    log_of_task(place, &ecs(Some(variant)).arguments, extra, file, texts)
}

fn log_of_task(place: &Place, arguments: &[String], extra: &[&str], file: &str, texts: &[&str]) -> Vec<Value> {
    let local = arguments.iter().map(|word| match word.as_str() {
        "127.0.0.1:4040" => "127.0.0.1:0",
        "/app/crontab" => "crontab",
        "/app/worker" => "sh",
        "--verbose" => "work",
        "16" => "2",
        "20s" => "3s",
        word => word,
    });
    let mut process = place.logged(place.command(&local.chain(extra.iter().copied()).collect::<Vec<_>>()));
    wait_until(file, || {
        place.lines(file).len() >= 2 && texts.iter().all(|text| place.lines(file).concat().contains(text))
    });
    process.signal(Signal::TERM);
    assert_eq!(process.code(), 0);
    place.lines("output").into_iter().filter_map(|line| serde_json::from_str(&line).ok()).collect()
}

fn log_of_healthy_crontab() -> Vec<Value> {
    let place = Place::new();
    place.write("crontab", HEALTHY);
    log_of(&place, "cron", &[], "runs", &[])
}

/// The stack's pattern, which the module must have too.
fn pattern(filter: &str) -> String {
    let pattern = cloudformation()[filter]["Properties"]["FilterPattern"].as_str().unwrap().to_owned();
    let in_terraform = json!(pattern.replace("${Election}", "${var.election}")).to_string();
    assert!(read("packaging/terraform/main.tf").contains(&in_terraform), "{in_terraform}");
    pattern.replace("${Election}", NAME).trim_matches(['{', '}', ' ']).to_owned()
}

#[test]
fn each_call_of_the_failure_hook_matches_the_alarm() {
    let place = Place::new();
    let crontab = "#: name=fails\n@every 1s false\n#: name=slow timeout=1s\n@every 2s sleep 600\n\
        #: name=hung delivery=at-most-once\n@every 1s sleep 600\n";
    place.write("crontab", &format!("{crontab}{HEALTHY}"));
    let before_the_stop = ["fails failed", "slow timed-out", "hung missed"];
    let logged = log_of(&place, "cron", &["--on-failure", HOOK], "told", &before_the_stop);
    let told: BTreeSet<String> = place.lines("told").into_iter().collect();
    assert!(told.contains("hung interrupted"), "{told:?}");

    let pattern = pattern("FailedRuns");
    let (metrics, lines): (Vec<&Value>, Vec<&Value>) =
        logged.iter().filter(|line| matches(&pattern, line)).partition(|line| line["_aws"].is_object());
    let failure = |line: &&Value| format!("{} {}", line["job"], line["job_failure"]).replace('"', "");
    assert_eq!(lines.iter().map(failure).collect::<BTreeSet<_>>(), told);
    assert!(!metrics.is_empty(), "a task with the text log must still report failed runs");
    assert!(!logged.iter().any(|line| matches(&pattern.replace(NAME, "another-service"), line)));
}

#[test]
fn healthy_crontab_matches_no_failure() {
    let (logged, pattern) = (log_of_healthy_crontab(), pattern("FailedRuns"));
    assert!(logged.iter().any(|line| line["message"] == "job_failure"), "{logged:?}");
    assert_eq!(logged.iter().find(|line| matches(&pattern, line)), None);
}

#[test]
fn leader_or_owner_of_shards_counts_as_working_and_other_lines_as_zero() {
    let place = Place::new();
    place.write("work", "echo >> runs; exec sleep 600");
    let pattern = pattern("Working");
    let is_working = |logged: &[Value]| logged.iter().any(|line| matches(&pattern, line));
    // These are the last metrics of a process, after its work. Those of a process that works come only after a minute.
    for (mut logged, gauge) in [
        (log_of_healthy_crontab(), "leader_election_master_status"),
        (log_of(&place, "shards", &[], "runs", &[]), "leader_election_shards_owned"),
    ] {
        assert!(!is_working(&logged), "{gauge}");
        *logged.iter_mut().find_map(|line| line.get_mut(gauge).filter(|it| it.is_number())).expect(gauge) = json!(1);
        assert!(is_working(&logged), "{gauge}");
    }
    assert_eq!(cloudformation()["Working"]["Properties"]["MetricTransformations"][0]["DefaultValue"], 0);
    assert!(read("packaging/terraform/main.tf").contains(r#"default_value = "0""#));
}

/// The drills replay whole incidents to these filters. This test shows that the log has the fields that they need.
#[test]
fn failed_work_and_pauses_match_their_alarms() {
    let place = Place::new();
    place.write(
        "work",
        "trap 'exit 0' TERM; echo >> runs; [ -e failed ] || { touch failed; exit 3; }; sleep 600 & wait",
    );
    let is_match = |filter: &str, logged: &[Value]| logged.iter().any(|line| matches(&pattern(filter), line));
    let failing = log_of_task(&place, &ecs(None).arguments, &[], "runs", &[]);
    assert!(is_match("FailedWork", &failing), "{failing:?}");

    let place = Place::new();
    place.write("work", "echo >> runs; exec sleep 600");
    let healthy = log_of(&place, "shards", &[], "runs", &[]);
    for (filter, gauge) in [
        ("FailedWork", "leader_election_shards_failing"),
        ("Pauses", "leader_election_operator_paused_ratio"),
        ("Working", "leader_election_operator_paused_ratio"),
    ] {
        let mut logged = healthy.clone();
        assert!(!is_match(filter, &logged), "{filter}");
        *logged.iter_mut().find_map(|line| line.get_mut(gauge).filter(|it| it.is_number())).expect(gauge) = json!(1);
        assert!(is_match(filter, &logged), "{filter}");
    }
}

#[test]
fn manual_states_the_metrics_of_each_job() {
    let logged = log_of_healthy_crontab();
    let of_jobs = logged.iter().filter(|line| line["job_name"].as_str().is_some_and(|job| job != "*"));
    let metrics = of_jobs.filter_map(|line| line["_aws"]["CloudWatchMetrics"][0]["Metrics"].as_array());
    let each: usize = metrics.map(Vec::len).sum();
    assert!(read("docs/deploy.md").contains(&format!("{each} per job")), "{each}");
}
