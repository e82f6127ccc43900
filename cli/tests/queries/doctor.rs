//! `doctor`. What it says about the machine depends on that machine, so these tests read the other checks.

use dynamo_elector_rig::cli::{Done, Place, on_terminal};
use serde_json::{Value, json};

use crate::aws::Aws;

/// The result of a check, and the command that helps.
pub(crate) fn check(done: &Done, name: &str) -> (Value, Value) {
    let report = done.json();
    let checks = report["checks"].as_array().unwrap();
    let found = checks.iter().find(|check| check["check"] == name).cloned().unwrap_or_default();
    (found["result"].clone(), found["fix"].clone())
}

#[test]
fn doctor_finds_no_problem_with_a_leader() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");
    let done = table.run("--timing aggressive doctor --name billing --json");
    assert_eq!(check(&done, "table"), (json!("ok"), json!(null)));
    assert_eq!(check(&done, "record"), (json!("ok"), json!(null)));
    assert_eq!(check(&done, "subreaper"), (json!("ok"), json!(null)));
    for name in ["latency", "clock", "cpu", "pidfd"] {
        assert!(!check(&done, name).0.is_null(), "{name} in {done:?}");
    }
    let has_problem = done.json()["checks"].as_array().unwrap().iter().any(|check| check["result"] != "ok");
    assert_eq!(done.code, i32::from(has_problem), "{done:?}");
    let other = table.run("--timing economy doctor --name billing --json").ends_with(1);
    assert_eq!(check(&other, "record").0, "problem", "the leader has another lease");
}

#[test]
fn doctor_names_the_command_that_helps() {
    let table = Place::with_table();
    let done = table.run("doctor --name billing --json").ends_with(1);
    assert_eq!(check(&done, "record"), (json!("problem"), json!("dynamo-elector run --name billing -- COMMAND")));
    let text = table.run("--table other doctor").ends_with(1);
    assert!(text.stdout.contains("fix: dynamo-elector table create --table other"), "{text:?}");
}

#[test]
fn doctor_ends_with_2_if_the_table_is_unreachable() {
    let aws = Aws::start();
    // Its certificate is not trusted.
    let done = aws.run(&format!("--endpoint-url https://127.0.0.1:{} doctor --json", aws.port));
    assert_eq!(check(&done, "table").0, "unknown");
    assert_eq!(done.code, 2);
}

#[test]
fn colour_is_for_terminals_alone() {
    let table = Place::with_table();
    let red = "\u{1b}[31mproblem\u{1b}[0m";
    let arguments = "--table other table check";
    assert!(on_terminal(&table, "", arguments, "").stdout.contains(red));
    for done in [on_terminal(&table, "1", arguments, ""), table.run(arguments)] {
        assert!(done.stdout.contains("problem table ") && !done.stdout.contains('\u{1b}'), "{done:?}");
    }
}

#[test]
fn doctor_asks_a_candidate_for_its_name() {
    let aws = Aws::start();
    aws.assume("candidate");
    let done = aws.run("doctor --json").ends_with(1);
    assert_eq!(check(&done, "permissions"), (json!("problem"), json!("dynamo-elector doctor --name NAME")));
}

#[test]
fn expiry_is_unknown_without_the_permission() {
    let aws = Aws::start();
    aws.rule(|call| call.action != "DescribeTimeToLive");
    assert_eq!(check(&aws.run("table check --json"), "expiry").0, "unknown");
}

#[test]
fn doctor_finds_a_dead_holder() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");
    let done = table.run("--timing aggressive doctor --name billing");
    assert!(done.code == 1 && done.stdout.contains("web-1 sends no heartbeats"), "{done:?}");
}
