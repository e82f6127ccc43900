//! Checks the metric filters of the CloudFormation template and the Terraform module against the real logs of the ECS
//! templates.

use std::collections::BTreeSet;

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Running, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::filter_pattern::matches;
use crate::templates::{NAME, Template, ecs};
use crate::{TERRAFORM_MODULE, cloudformation, read};

/// A hook that appends each failure to the file `failures`. Like `curl`, it prints a line without a line end.
const FAILURE_HOOK: &str = r#"printf ok; echo "$JOB_NAME $JOB_FAILURE" >> failures"#;

/// A job that succeeds, but prints the name of the field by which a filter recognises failures.
const HEALTHY_JOB: &str = "#: overlap=allow catch-up=all\n@every 1s echo job_failure; echo >> runs\n";

const HEALTHY_WORKER: &str = "echo >> runs; exec sleep 600";

/// Starts the program with the arguments of an ECS template. The script `work` in `place` replaces the worker.
fn start_task(place: &Place, template: Template, more_arguments: &[&str]) -> Running {
    let invocation = ecs(template);
    let local_arguments = invocation.arguments.iter().map(|word| match word.as_str() {
        "127.0.0.1:4040" => "127.0.0.1:0",
        "/app/crontab" => "crontab",
        // `/app/worker --verbose` becomes `sh work`.
        "/app/worker" => "sh",
        "--verbose" => "work",
        // Fewer shards and a shorter drain save time.
        "16" => "2",
        "20s" => "3s",
        word => word,
    });
    let arguments: Vec<&str> = local_arguments.chain(more_arguments.iter().copied()).collect();
    place.logged(place.command(&arguments))
}

/// Stops a task, and returns the JSON lines of its log.
#[track_caller]
fn stop_and_read_log(place: &Place, mut task: Running) -> Vec<Value> {
    task.signal(Signal::TERM);
    assert_eq!(task.code(), 0);
    place.lines("output").iter().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// The log of a task that is stopped after its work has started twice. `work` is a crontab or a worker's script.
fn log_of(template: Template, work: &str) -> Vec<Value> {
    let place = Place::new();
    place.write(if template == Template::Cron { "crontab" } else { "work" }, work);

    let task = start_task(&place, template, &[]);
    wait_until("two runs", || place.lines("runs").len() >= 2);
    stop_and_read_log(&place, task)
}

/// The pattern of a metric filter in the CloudFormation template. Checks that the Terraform module has it too.
#[track_caller]
fn pattern_of(filter: &str) -> String {
    let resources = cloudformation();
    let pattern = resources[filter]["Properties"]["FilterPattern"].as_str().unwrap();
    let terraform_literal = json!(pattern.replace("${Election}", "${var.election}")).to_string();
    assert_contains(read(TERRAFORM_MODULE), &terraform_literal);

    pattern.replace("${Election}", NAME).trim_matches(['{', '}', ' ']).to_owned()
}

fn first_match<'a>(pattern: &str, log: &'a [Value]) -> Option<&'a Value> {
    log.iter().find(|line| matches(pattern, line))
}

/// Checks that a filter ignores this log, but matches as soon as the gauge in the log is 1.
#[track_caller]
fn assert_filter_follows_gauge(filter: &str, gauge: &str, log: &[Value]) {
    let _case = case!(filter, gauge);
    let pattern = pattern_of(filter);
    assert_eq!(first_match(&pattern, log), None);

    let mut log = log.to_vec();
    let metrics = log.iter_mut().find(|line| line[gauge].is_number()).expect("no line of the log has the gauge");
    metrics[gauge] = json!(1);
    assert!(first_match(&pattern, &log).is_some(), "the filter ignores the gauge: {pattern}");
}

#[test]
fn each_call_of_the_failure_hook_matches_the_alarm() {
    let place = Place::new();
    let failing_jobs = "#: name=fails\n@every 1s false\n\
                        #: name=slow timeout=1s\n@every 2s sleep 600\n\
                        #: name=hung delivery=at-most-once\n@every 1s sleep 600\n";
    place.write("crontab", &format!("{failing_jobs}{HEALTHY_JOB}"));

    // Three kinds of failure occur while the task runs, and its stop causes the fourth.
    let task = start_task(&place, Template::Cron, &["--on-failure", FAILURE_HOOK]);
    wait_until("the failures", || {
        let failures = place.lines("failures").concat();
        ["fails failed", "slow timed-out", "hung missed"].iter().all(|failure| failures.contains(failure))
    });
    let log = stop_and_read_log(&place, task);
    let hook_calls: BTreeSet<String> = place.lines("failures").into_iter().collect();
    assert!(hook_calls.contains("hung interrupted"), "{hook_calls:?}");

    let pattern = pattern_of("FailedRuns");
    let matching_lines = log.iter().filter(|line| matches(&pattern, line));
    let (metrics, messages): (Vec<&Value>, Vec<&Value>) = matching_lines.partition(|line| line["_aws"].is_object());
    let failure_in = |line: &Value| format!("{} {}", line["job"], line["job_failure"]).replace('"', "");
    let logged_failures: BTreeSet<String> = messages.into_iter().map(failure_in).collect();
    assert_eq!(logged_failures, hook_calls);
    assert!(!metrics.is_empty(), "the metrics must match too, because a task with the text log has no other JSON");

    let pattern_of_another_service = pattern.replace(NAME, "another-service");
    assert_eq!(first_match(&pattern_of_another_service, &log), None);
}

#[test]
fn healthy_crontab_matches_no_failure() {
    let log = log_of(Template::Cron, HEALTHY_JOB);

    assert!(log.iter().any(|line| line["message"] == "job_failure"), "the job's output is missing: {log:?}");
    assert_eq!(first_match(&pattern_of("FailedRuns"), &log), None);
}

/// A running process prints its first metrics only after a minute. To avoid that wait, the test takes the metrics that
/// a process prints when it exits, and sets the gauge in them to 1.
#[test]
fn leader_or_owner_of_shards_counts_as_working_and_other_lines_as_zero() {
    let cron_log = log_of(Template::Cron, HEALTHY_JOB);
    let shards_log = log_of(Template::Shards, HEALTHY_WORKER);

    assert_filter_follows_gauge("Working", "leader_election_master_status", &cron_log);
    assert_filter_follows_gauge("Working", "leader_election_shards_owned", &shards_log);

    assert_eq!(cloudformation()["Working"]["Properties"]["MetricTransformations"][0]["DefaultValue"], 0);
    assert_contains(read(TERRAFORM_MODULE), r#"default_value = "0""#);
}

/// Checks only that a task of an ECS template logs the fields that the CloudWatch metric filters need. The test suite
/// `drills` checks the filters against whole incidents.
#[test]
fn failed_work_and_pauses_match_their_alarms() {
    let fails_once = "trap 'exit 0' TERM; echo >> runs; [ -e failed ] || { touch failed; exit 3; }; sleep 600 & wait";
    let failing_log = log_of(Template::Worker, fails_once);
    assert!(first_match(&pattern_of("FailedWork"), &failing_log).is_some(), "{failing_log:?}");

    let healthy_log = log_of(Template::Shards, HEALTHY_WORKER);
    assert_filter_follows_gauge("FailedWork", "leader_election_shards_failing", &healthy_log);
    assert_filter_follows_gauge("Pauses", "leader_election_operator_paused_ratio", &healthy_log);
    assert_filter_follows_gauge("Working", "leader_election_operator_paused_ratio", &healthy_log);
}

#[test]
fn manual_states_the_metrics_of_each_job() {
    let log = log_of(Template::Cron, HEALTHY_JOB);

    // The job name `*` stands for the schedule itself.
    let lines_of_the_job = log.iter().filter(|line| line["job_name"].as_str().is_some_and(|job| job != "*"));
    let metric_lists = lines_of_the_job.filter_map(|line| line["_aws"]["CloudWatchMetrics"][0]["Metrics"].as_array());
    let metrics_per_job: usize = metric_lists.map(Vec::len).sum();
    let statement = format!("{metrics_per_job} per job");
    assert!(read("docs/deploy.md").contains(&statement), "docs/deploy.md must say {statement:?}");
}
