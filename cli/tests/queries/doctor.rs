//! Tests of `doctor`. They expect no particular result from checks such as `clock` and `cpu`, which depend on the host.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, exit, finish, on_terminal, program};

use crate::findings::{assert_checked, assert_ok_without_fix, assert_result, checks, fix};
use crate::support::{shut_down, untrusted_url};

#[test]
fn doctor_finds_no_problem_with_a_leader() {
    let table = Place::with_table();
    let _leader = table.lead("billing", "web-1");

    let report = table.run("--timing aggressive doctor --name billing --json");

    assert_ok_without_fix(&report, "table");
    assert_ok_without_fix(&report, "record");
    assert_ok_without_fix(&report, "subreaper");
    assert_checked(&report, "latency");
    if cfg!(target_os = "linux") {
        assert_checked(&report, "clock");
        assert_checked(&report, "cpu");
    }
    let is_machine_healthy = checks(&report).iter().all(|check| check["result"] == "ok");
    report.ends_with(if is_machine_healthy { 0 } else { exit::NO });

    // With another timing, the leader's lease differs from the lease that `doctor` expects.
    let with_other_timing = table.run("--timing economy doctor --name billing --json").ends_with(exit::NO);
    assert_result(&with_other_timing, "record", "problem");
}

#[test]
fn doctor_names_the_command_that_helps() {
    let table = Place::with_table();

    let without_record = table.run("doctor --name billing --json").ends_with(exit::NO);
    assert_result(&without_record, "record", "problem");
    assert_eq!(fix(&without_record, "record").unwrap(), "dynamo-elector list --embedded locks.db");

    let without_table = table.run("--table other doctor").ends_with(exit::NO);
    assert_contains(&without_table.stdout, "The fix is only for a first table: restore a deleted one");
    assert_contains(without_table.stdout, "fix: dynamo-elector table create --table other");
}

#[test]
fn doctor_ends_with_2_if_the_table_is_unreachable() {
    let aws = Aws::start();

    let report = aws.run(&format!("--endpoint-url {} doctor --json", untrusted_url(&aws)));

    assert_result(&report, "table", "unknown");
    report.ends_with(exit::UNKNOWN);
}

#[test]
fn colour_is_for_terminals_alone() {
    let table = Place::with_table();
    let failing_check = "--table other table check";

    let on_a_terminal = on_terminal(&table, "", failing_check, "").stdout;
    assert_contains(on_a_terminal, "\u{1b}[31mproblem\u{1b}[0m");

    let with_no_color = on_terminal(&table, "1", failing_check, "").stdout;
    let in_a_pipe = table.run(failing_check).stdout;
    for output in [with_no_color, in_a_pipe] {
        assert_contains(&output, "problem table ");
        assert_lacks(&output, "\u{1b}");
    }
}

#[test]
fn doctor_asks_a_candidate_for_its_name() {
    let aws = Aws::start();
    aws.assume("candidate");

    let report = aws.run("doctor --json").ends_with(exit::NO);

    assert_result(&report, "permissions", "problem");
    assert_eq!(fix(&report, "permissions").unwrap(), "dynamo-elector doctor --name NAME");
}

#[test]
fn expiry_is_unknown_without_the_permission() {
    let aws = Aws::start();
    aws.rule(|call| call.action != "DescribeTimeToLive");

    assert_result(&aws.run("table check --json"), "expiry", "unknown");
}

#[test]
fn doctor_finds_a_dead_holder() {
    let table = Place::with_table();
    table.lead_and_crash("billing", "web-1");

    let report = table.run("--timing aggressive doctor --name billing").ends_with(exit::NO);

    assert_contains(report.stdout, "web-1 sends no heartbeats");
}

#[test]
fn lock_passes_while_it_is_free_or_held_with_any_lease() {
    let table = Place::with_table();
    table.run("lock free -- true").ok();
    table.run("lock slots --slots 8 -- true").ok();
    let hold = table.command(&["lock", "held", "--lease", "5m", "--", "sh", "-c", "echo holds; sleep 600"]);
    let _holder = table.logged(hold);
    table.wait_for_line("output", "holds");

    for name in ["free", "slots", "held"] {
        assert_ok_without_fix(&table.run(&["doctor", name, "--json"]), "record");
    }
}

/// `cron` and `serve` take no command, so the advice for their elections must not be `run … -- COMMAND`.
#[test]
fn advice_for_cron_and_serve_names_no_command() {
    let table = Place::with_table();
    table.write("crontab", "CRON_TZ=UTC\n@daily true\n");

    for (name, line) in [("cron", "cron --name cron crontab"), ("serve", "serve --name serve --listen unix:socket")] {
        let candidate = table.logged(table.command(line));
        table.wait_for_line("output", "leading");
        shut_down(candidate);

        let report = table.run(&["doctor", name, "--json"]);
        assert_result(&report, "record", "problem");
        assert_lacks(fix(&report, "record").unwrap_or_default(), "COMMAND");
    }
}

/// Runs each command that `doctor` suggests exactly as printed, without adding the options that `doctor` was given.
#[test]
fn printed_commands_reach_the_table_that_was_checked() {
    let table = Place::with_table();
    let fix_for = |check: &str| fix(&table.run("--table other doctor e --json"), check);
    let run_as_printed = |line: &str| {
        let mut command = program();
        command.args(line.split(' ').skip(1)).current_dir(table.path());
        finish(command)
    };

    let create_table = fix_for("table").unwrap();
    run_as_printed(&create_table);
    assert_ne!(fix_for("table"), Some(create_table), "the table is still missing");

    table.run("--table other lock e -- true").ok();
    table.run("--table other pause e --yes").ok();
    let resume = fix_for("record").unwrap();
    run_as_printed(&resume);
    assert_ne!(fix_for("record"), Some(resume), "the election is still paused");

    let _leader = table.logged(table.command("--table other --lease 7s run e -- sleep 600"));
    table.wait_for_line("output", "leading");
    let check_with_leaders_lease = fix_for("record").unwrap();
    assert_contains(run_as_printed(&check_with_leaders_lease).stdout, "ok      record");
}

#[test]
#[ignore = "long: the gate runs it"]
fn check_that_cannot_be_made_affects_no_other() {
    for (action, affected_check) in [("DescribeTimeToLive", "expiry"), ("DescribeTable", "table")] {
        for exception in ["ThrottlingException", "InternalServerError"] {
            let _case = case!(action, exception);
            let aws = Aws::start();
            aws.fail(move |call| (call.action == action).then_some(exception));
            let _leader = aws.table.lead("billing", "web-1");

            let report = aws.run("--timing aggressive doctor billing --json");

            assert_result(&report, affected_check, "unknown");
            assert_result(&report, "permissions", "ok");
            assert_result(&report, "record", "ok");
            assert_lacks(report.stdout, "capacity");
        }
    }
}

#[test]
fn lock_says_nothing_about_a_throttled_question_for_the_expiry() {
    let aws = Aws::start();
    aws.fail(|call| (call.action == "DescribeTimeToLive").then_some("ThrottlingException"));

    let log = aws.run("lock k --try -- sleep 6").ok().stderr;

    let calls = aws.calls();
    assert!(calls.iter().any(|call| call.action == "DescribeTimeToLive"), "`lock` has not asked: {calls:?}");
    assert_lacks(log, "DescribeTimeToLive");
}

#[test]
fn throttled_writes_are_a_problem_and_hide_no_role() {
    let aws = Aws::start();
    aws.fail(|call| (call.action == "UpdateItem").then_some("ProvisionedThroughputExceededException"));

    let report = aws.run("doctor billing").ends_with(exit::NO).stdout;

    assert_contains(&report, "UpdateItem on billing was throttled");
    assert_lacks(&report, "not granted");
    // `doctor` must fit all five attempts at the throttled write into its operation timeout. The SDK's default of four
    // attempts, with a backoff of up to 7 s, would fit only by chance.
    let calls = aws.calls();
    let attempts = calls.iter().filter(|call| call.action == "UpdateItem" && call.key() == Some("billing"));
    assert_eq!(attempts.count(), 5);
}
