//! `doctor`. What it says about the machine depends on that machine, so these tests read the other checks.

use dynamo_elector_rig::cli::{Done, Place, finish, on_terminal, program};
use rustix::process::Signal;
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
    let of_linux: &[&str] = if cfg!(target_os = "linux") { &["clock", "cpu"] } else { &[] };
    for name in [&["latency", "pidfd"], of_linux].concat() {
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
    assert_eq!(check(&done, "record"), (json!("problem"), json!("dynamo-elector list --embedded locks.db")));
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

#[test]
fn lock_passes_while_it_is_free_or_held_with_any_lease() {
    let table = Place::with_table();
    table.run("lock free -- true").ok();
    table.run("lock slots --slots 8 -- true").ok();
    let _holder =
        table.logged(table.command(&["lock", "held", "--lease", "5m", "--", "sh", "-c", "echo holds; sleep 600"]));
    table.wait_for_line("output", "holds");
    for name in ["free", "slots", "held"] {
        let done = table.run(&format!("doctor {name} --json"));
        assert_eq!(check(&done, "record"), (json!("ok"), json!(null)), "{done:?}");
    }
}

#[test]
fn advice_fits_each_kind_of_candidate() {
    let table = Place::with_table();
    table.write("crontab", "@daily true\n");
    for line in ["cron --name cron crontab", "serve --name serve --listen unix:socket"] {
        let mut candidate = table.logged(table.command(line));
        table.wait_for_line("output", "leading");
        candidate.signal(Signal::TERM);
        candidate.ended();
        let (result, fix) = check(&table.run(&["doctor", line.split(' ').next().unwrap(), "--json"]), "record");
        assert!(result == "problem" && !fix.to_string().contains("COMMAND"), "{line}: {fix}");
    }
}

/// Each fix is run as it is printed, without the options of the command that has printed it.
#[test]
fn printed_commands_reach_the_table_that_was_checked() {
    let table = Place::with_table();
    let follow = |name: &str| {
        let line = "--table other doctor e --json";
        let fix = check(&table.run(line), name).1;
        let mut command = program();
        command.args(fix.as_str().unwrap().split(' ').skip(1)).current_dir(table.path());
        let followed = finish(command);
        (followed, check(&table.run(line), name).1 != fix)
    };
    assert!(follow("table").1, "the table is created");
    table.run("--table other lock e -- true").ok();
    table.run("--table other pause e --yes").ok();
    assert!(follow("record").1, "the election is resumed");
    let _leader = table.logged(table.command("--table other --lease 7s run e -- sleep 600"));
    table.wait_for_line("output", "leading");
    let checked = follow("record").0;
    assert!(checked.stdout.contains("ok      record"), "{checked:?}");
}

#[test]
#[ignore = "long: the gate runs it"]
fn check_that_cannot_be_made_affects_no_other() {
    for (action, code) in [
        ("DescribeTimeToLive", "ThrottlingException"),
        ("DescribeTimeToLive", "InternalServerError"),
        ("DescribeTable", "ThrottlingException"),
        ("DescribeTable", "InternalServerError"),
    ] {
        let aws = Aws::start();
        aws.fail(move |call| (call.action == action).then_some(code));
        let _leader = aws.table.lead("billing", "web-1");
        let done = aws.run("--timing aggressive doctor billing --json");
        let results = ["permissions", "record"].map(|name| check(&done, name).0);
        assert_eq!(results, ["ok", "ok"], "{action} {code}: {done:?}");
        assert_eq!(check(&done, if action == "DescribeTable" { "table" } else { "expiry" }).0, "unknown");
        assert!(!done.stdout.contains("capacity"), "{done:?}");
    }
}

#[test]
fn lock_says_nothing_about_a_throttled_question_for_the_expiry() {
    let aws = Aws::start();
    aws.fail(|call| (call.action == "DescribeTimeToLive").then_some("ThrottlingException"));
    let done = aws.run("lock k --try -- sleep 6").ok();
    assert!(aws.calls().iter().any(|call| call.action == "DescribeTimeToLive"));
    assert!(!done.stderr.contains("DescribeTimeToLive"), "{done:?}");
}

#[test]
fn throttled_writes_are_a_problem_and_hide_no_role() {
    let aws = Aws::start();
    aws.fail(|call| (call.action == "UpdateItem").then_some("ProvisionedThroughputExceededException"));
    let done = aws.run("doctor billing").ends_with(1);
    assert!(done.stdout.contains("UpdateItem on billing was throttled"), "{done:?}");
    assert!(!done.stdout.contains("not granted"), "{done:?}");
    // All attempts fit into the time limit. The SDK's own four, with pauses of up to 7 s, do so only by chance.
    let attempts =
        aws.calls().iter().filter(|call| call.action == "UpdateItem" && call.key() == Some("billing")).count();
    assert_eq!(attempts, 5);
}
