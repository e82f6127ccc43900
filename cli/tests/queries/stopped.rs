//! The command line and the web pages distinguish stopped, paused and finished work. If they warn about work that has
//! ended permanently, running the command that they suggest clears the warning.

use std::process::Command;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Place, Server, built_program, exit, finish, wait_until};

use crate::support::{shut_down, text_between, wait_until_held};
use crate::viewer::Viewer;

const FAILING_CRONTAB: &str = "#: name=bill\n@every 1s exit 3\n";

/// Runs the last command that a message quotes. A shell splits the command into words, as it would for an operator.
#[track_caller]
fn follow_advice(table: &Place, message: &str, more_options: &str) {
    let advice = message.rsplit('`').nth(1).unwrap_or_else(|| panic!("the message quotes no command: {message}"));
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("\"$0\" --embedded \"$1\" {advice} {more_options}"));
    shell.arg(built_program()).arg(table.file());
    finish(shell).ok();
}

#[track_caller]
fn wait_for_failing_job(table: &Place, name: &str) {
    wait_until("a failing job", || {
        table.run(&["jobs", name, "list", "--json"]).json()["jobs"][0]["condition"] == "failing"
    });
}

#[test]
fn stopped_service_has_no_leader_and_finished_work_needs_none() {
    let aws = Aws::start();
    let table = &aws.table;
    shut_down(table.lead("billing", "web-1"));
    table.run("run migration --on-success exit -- true").ok();
    table.run("lock deploy -- true").ok();
    let problem = "No leader since web-1 was shut down";
    assert_contains(table.run("list").ok().stdout, problem);

    // The overview page shows the stopped service, and lists the finished work in a collapsed section.
    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    let overview = ui.wait_for_without("/ui/", problem, &["<code>"]);
    let (visible, folded) = overview.split_once("<details").unwrap();
    assert_contains(visible, "1 of 2 elections needs attention");
    assert_contains(visible, ">no leader<");
    assert_contains(folded, "none (finished)");

    // Only the election's own page advises `retire`, which clears the warning.
    ui.wait_for("/ui/election?name=billing", "<code>retire billing</code>");
    table.run("doctor billing").ends_with(exit::NO);
    table.run("retire billing --yes").ok();
    assert_contains(table.run("doctor billing").ok().stdout, "billing is retired");
    assert_lacks(ui.wait_for("/ui/", "none (retired)"), "attention");

    let history = table.run("history billing").ok().stdout;
    assert_contains(&history, "released");
    assert_lacks(&history, "by another");
}

#[test]
fn free_lock_shows_the_age_of_its_reading() {
    let aws = Aws::start();
    aws.table.run("lock deploy -- true").ok();

    let viewer = Viewer::new(&aws);
    let page = viewer.start_ui().wait_for("/ui/", ">free<");

    assert_contains(text_between(&page, ">free<", "</td>"), "checked <time");
    assert_contains(&page, "data-title=\"Last heartbeat\">–<");
}

#[test]
fn retired_crontab_needs_no_attention_until_it_runs_again() {
    let aws = Aws::start();
    let table = &aws.table;
    table.write("crontab", FAILING_CRONTAB);
    let start_cron = || table.logged(table.command("cron nightly crontab"));
    let cron = start_cron();
    wait_for_failing_job(table, "nightly");
    shut_down(cron);

    follow_advice(table, &table.run("jobs nightly list").ends_with(exit::NO).stderr, "--yes");
    assert_contains(table.run("jobs nightly list").ok().stdout, "retired");
    let viewer = Viewer::new(&aws);
    let ui = viewer.start_ui();
    ui.wait_for_without("/ui/", ">1 job<", &["attention"]);

    let _cron = start_cron();
    wait_for_failing_job(table, "nightly");
}

#[test]
fn jobs_of_a_paused_crontab_advise_to_resume_and_not_to_retire() {
    let table = Place::with_table();
    table.write("crontab", FAILING_CRONTAB);
    let _cron = table.cron(&[]);
    wait_for_failing_job(&table, "e");

    table.run("pause e --yes --by alice").ok();

    let advice = table.run("jobs e list").ends_with(exit::NO).stderr;
    assert_contains(&advice, "paused by alice, so no job starts until you run `resume e`");
    assert_lacks(&advice, "retire");
}

#[test]
fn advice_for_an_unused_group_clears_the_warning() {
    for shards in [&["--shards", "3"][..], &["--shard-names", "eu", "us east"]] {
        let _case = case!(shards);
        let table = Place::new();
        let options = [shards, &["--rebalance-delay", "0"]].concat();
        let member = table.supervise(&options, "echo runs >> log; exec sleep 600");
        table.wait_for_line("log", "runs");
        shut_down(member);

        follow_advice(&table, &table.run("shards e status").ends_with(exit::NO).stdout, "");

        table.run("shards e status").ok();
    }
}

#[test]
fn pause_shows_in_the_history_and_in_the_readiness_probe() {
    let table = Place::with_table();
    let _leader = table.logged(table.command("--timing aggressive run e --http unix:e.sock -- sleep 600"));
    wait_until_held(&table, "e");
    let server = Server::Unix(table.path().join("e.sock"));

    table.run("pause e --yes --by alice --reason migration").ok();
    wait_until("the release", || table.state("e") == "released");

    assert_eq!(table.run("history e --json").ok().json()["terms"][0]["end_reason"], "paused");
    wait_until("the pause", || server.get("/readyz").body.contains("paused by alice: migration"));
    assert_eq!(server.get("/readyz").status, 200);

    table.run("resume e").ok();
    wait_until("the end of the pause", || !server.get("/readyz").body.contains("paused"));
}
