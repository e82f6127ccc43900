//! Checks that `cron` parses a crontab as the baseline does, and continues the jobs in the stored tables.

use std::path::Path;

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::case;
use dynamo_elector_rig::cli::wait_until;
use dynamo_elector_rig::stored::{COMMITS, commits_since};
use serde_json::{Value, json};

use super::{Facts, command, interface_data, json_output, start_server, stored_table};

/// This test compares values as well as field names, because a job's name identifies its record, and because followers
/// compare the digest of their crontab with the leader's digest.
#[test]
fn crontab_has_released_names_options_and_times() {
    let folder = interface_data();
    let dry_run = "cron syntax.crontab --dry-run --from 2027-03-27";
    let mut facts = Facts::default();

    facts.add_command(&folder, dry_run);
    let report = json_output(&folder, dry_run);
    facts.add(format!("digest: {}", report["digest"]));
    for job in report["jobs"].as_array().unwrap() {
        let line = job["line"].as_u64().unwrap();
        let times: Vec<&Value> = job["next"].as_array().unwrap().iter().map(|time| &time["utc"]).collect();
        facts.add(format!("line {line:02}: name {}", job["name"]));
        facts.add(format!("line {line:02}: runs {} at {}", job["command"], json!(times)));
        for (option, value) in job["options"].as_object().unwrap() {
            facts.add(format!("line {line:02}: {option} {value}"));
        }
    }
    facts.add_command(&folder, "cron /dev/null --dry-run");

    facts.assert_has_baseline("crontab.txt");
}

/// A summary of each job in the election `crontab`.
fn job_summaries(folder: &Path) -> Value {
    let summarize = |job: &Value| {
        let states: Vec<&Value> = job["ended"].as_array().unwrap().iter().map(|run| &run["state"]).collect();
        json!({"name": job["name"], "runs": job["runs"], "ended": states, "paused": job["paused"].is_object()})
    };
    let list = json_output(folder, "jobs crontab list");
    list["jobs"].as_array().unwrap().iter().map(summarize).collect()
}

/// Adds to `facts` the fields of the schedule's records. Also adds the values that must be equal across releases,
/// because a process compares them with its own values.
fn add_records(facts: &mut Facts, folder: &Path) {
    let engine = Embedded::open(folder.join("locks.db")).unwrap();
    let scan = engine.dispatch("DynamoDB_20120810.Scan", br#"{"TableName":"locks"}"#.to_vec());
    let (_status, body) = tokio::runtime::Runtime::new().unwrap().block_on(scan);
    let table: Value = serde_json::from_slice(&body).unwrap();

    for item in table["Items"].as_array().unwrap() {
        let key = item["key"]["S"].as_str().unwrap();
        if !key.starts_with("crontab#") {
            continue;
        }
        let Some(state) = item["scheduleState"]["S"].as_str() else { continue };
        let state: Value = serde_json::from_str(state).unwrap();

        facts.add_json(&format!("{key}: "), item);
        facts.add_json(&format!("{key}: .scheduleState"), &state);
        for field in ["format", "timetable", "digest"] {
            if let Some(value) = state.get(field) {
                facts.add(format!("{key}: {field} is {value}"));
            }
        }
    }
}

#[test]
fn stored_crontab_goes_on_where_it_stood() {
    continue_stored_crontab(COMMITS.last().unwrap());
}

#[test]
#[ignore = "long: `just deep` runs it"]
fn stored_crontabs_of_older_commits_go_on_where_they_stood() {
    let (_last, older_commits) = commits_since("894a76c").split_last().unwrap();
    for commit in older_commits.iter().rev() {
        continue_stored_crontab(commit);
    }
}

/// Runs `cron` on a table that `commit` has written. That table's last leader was killed during a run of the job
/// `test-fba680b5`. Afterwards an operator triggered the job `bill`.
fn continue_stored_crontab(commit: &str) {
    let _case = case!(commit);
    let place = stored_table(commit);
    let folder = place.path();
    place.write("crontab", include_str!("../../data/stored/stored.crontab"));
    let mut facts = Facts::default();

    facts.add_command(folder, "jobs crontab list");
    let stored_jobs = json!([
        {"name": "bill", "runs": 1, "ended": ["succeeded"], "paused": false},
        {"name": "echo-d56052f4", "runs": 0, "ended": [], "paused": true},
        {"name": "exit-f83f8905", "runs": 1, "ended": ["failed"], "paused": false},
        {"name": "test-fba680b5", "runs": 0, "ended": [], "paused": false},
    ]);
    assert_eq!(job_summaries(folder), stored_jobs);

    // The next leader repeats the interrupted run, and runs the triggered job. The file `go` lets the repeated run
    // succeed.
    place.write("go", "");
    let cron = command(folder, "cron crontab --name crontab --http unix:socket --log-format json");
    let (_cron, server) = start_server(folder, cron);
    let repeated_run = facts.add_variables(folder, "job");
    assert_eq!(repeated_run["JOB_NAME"], "test-fba680b5");
    assert_eq!(repeated_run["JOB_ATTEMPT"], "2");
    assert_eq!(repeated_run["ELECTION_FENCING_TOKEN"], "2");
    let continued_jobs = json!([
        {"name": "bill", "runs": 2, "ended": ["succeeded", "succeeded"], "paused": false},
        {"name": "echo-d56052f4", "runs": 0, "ended": [], "paused": true},
        {"name": "exit-f83f8905", "runs": 1, "ended": ["failed"], "paused": false},
        {"name": "test-fba680b5", "runs": 1, "ended": ["succeeded"], "paused": false},
    ]);
    wait_until("the results", || job_summaries(folder) == continued_jobs);

    let job_output = place.wait_for_line("stdout", "billing for blue");
    facts.add_json("output of a job: ", &serde_json::from_str(&job_output).unwrap());
    add_records(&mut facts, folder);
    let paths = "/leader /v1/status /metrics /ui/jobs?name=crontab /ui/job?name=crontab&job=bill \
        /ui/operate?name=crontab&do=pause /ui/operate-job?name=crontab&job=bill&do=pause";
    facts.add_get_requests(&server, paths);
    facts.add_metrics(&server);
    facts.add_command(folder, "jobs crontab cancel-backfill bill");
    facts.assert_has_baseline("cron.txt");
}

/// Uses tables that were written while their crontab was edited. The records cover a removed job, a restored
/// job, a job that stayed paused after an edit of its line, and runs with background processes.
#[test]
#[ignore = "long: the gate runs it"]
fn stored_crontab_that_was_edited_goes_on() {
    std::thread::scope(|threads| {
        for commit in commits_since("98569609") {
            threads.spawn(move || continue_edited_crontab(commit));
        }
    });
}

fn continue_edited_crontab(commit: &str) {
    let _case = case!(commit);
    let place = stored_table(commit);
    let folder = place.path();
    place.write("crontab", include_str!("../../data/stored/edited.crontab"));
    place.write("go", "");
    let mut facts = Facts::default();
    facts.add_command(folder, "jobs crontab-edited list");

    let (_cron, _) = start_server(folder, command(folder, "cron crontab --name crontab-edited --http unix:socket"));
    let report = json_output(folder, "cron crontab --dry-run");
    let returned_job = report["jobs"][0]["name"].as_str().unwrap();
    let paused_job = report["jobs"][1]["name"].as_str().unwrap();
    let triggered_jobs = [returned_job, "lingers", "stopped"];
    for name in triggered_jobs {
        place.run(&["jobs", "crontab-edited", "trigger", name, "--wait"]).ok();
    }

    let list = json_output(folder, "jobs crontab-edited list");
    let job = |name: &str| list["jobs"].as_array().unwrap().iter().find(|job| job["name"] == name).unwrap();
    for name in triggered_jobs {
        assert_eq!(job(name)["runs"], 2, "the job {name} must count its stored run and its new run");
    }
    assert_eq!(job(paused_job)["runs"], 0);
    assert_eq!(job(paused_job)["paused"]["reason"], "maintenance");
    assert_eq!(place.lines("runs"), ["returns"]);
    facts.assert_has_baseline("edited.txt");
}

#[test]
#[ignore = "long: the gate runs it"]
fn failures_are_told_and_runs_are_stopped_as_released() {
    let place = stored_table("c69a586");
    let folder = place.path();
    let mut facts = Facts::default();
    facts.add_command(folder, "jobs cared list");

    place.write(
        "crontab",
        "#: name=fails background=kill\n@manually exit 3\n#: name=hangs\n@manually echo >> began; sleep 1000",
    );
    let mut cron = command(folder, "cron crontab --name e --timing aggressive --http unix:socket");
    cron.args(["--on-failure", "sh variables on-failure"]);
    let (_cron, server) = start_server(folder, cron);
    wait_until("the jobs", || place.run("jobs e list").stdout.contains("hangs"));

    facts.add_command(folder, "jobs e trigger fails --wait");
    let hook_variables = facts.add_variables(folder, "on-failure");
    for name in ["JOB_FAILURE", "JOB_EXIT_CODE", "JOB_COMMAND"] {
        facts.add(format!("{name} is {}", hook_variables[name]));
    }

    place.run("jobs e trigger hangs").ok();
    place.wait_for_line("began", "");
    for line in ["jobs e cancel hangs", "jobs e cancel fails", "jobs e pause hangs --reason test"] {
        facts.add_command(folder, line);
    }
    facts.add_request(&server, "GET /ui/operate-job?name=e&job=hangs&do=cancel");
    facts.add_metrics(&server);

    facts.assert_has_baseline("failures.txt");
}
