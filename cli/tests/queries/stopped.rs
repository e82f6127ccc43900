//! Work that was stopped or paused is called what it is, and the advice for work that has ended for good clears the warning.

use dynamo_elector_rig::cli::{Place, Running, Server, finish, wait_until};
use rustix::process::Signal;

use crate::aws::Aws;
use crate::viewer::Viewer;

fn stop(mut process: Running) {
    process.signal(Signal::TERM);
    process.ended();
}

/// Runs the last command that a message quotes, through a shell.
fn follow_advice(table: &Place, message: &str, options: &str) {
    let advice = message.rsplit('`').nth(1).expect(message);
    let mut shell = std::process::Command::new("sh");
    shell.arg("-c").arg(format!("\"$0\" --embedded \"$1\" {advice} {options}"));
    shell.arg(dynamo_elector_rig::cli::built_program()).arg(table.file());
    finish(shell).ok();
}

#[test]
fn stopped_service_has_no_leader_and_finished_work_needs_none() {
    let aws = Aws::start();
    stop(aws.table.lead("billing", "web-1"));
    aws.table.run("run migration --on-success exit -- true").ok();
    aws.table.run("lock deploy -- true").ok();
    let problem = "No leader since web-1 was shut down";
    assert!(aws.table.run("list").ok().stdout.contains(problem));

    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    let page = viewer.page_with("", problem, &["<code>"]);
    let (open, folded) = page.split_once("<details").unwrap();
    assert!(open.contains("1 of 2 elections needs attention"), "{open}");
    assert!(open.contains(">no leader<"), "{open}");
    assert!(folded.contains("none (finished)"), "{folded}");

    viewer.page_with("election?name=billing", "<code>retire billing</code>", &[]);
    aws.table.run("doctor billing").ends_with(1);
    aws.table.run("retire billing --yes").ok();
    assert!(aws.table.run("doctor billing").ok().stdout.contains("billing is retired"));
    assert!(!viewer.page_with("", "none (retired)", &[]).contains("attention"));

    let history = aws.table.run("history billing").ok().stdout;
    assert!(history.contains("released") && !history.contains("by another"), "{history}");
}

#[test]
fn free_lock_shows_the_age_of_its_reading() {
    let aws = Aws::start();
    aws.table.run("lock deploy -- true").ok();
    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    let page = viewer.page_with("", ">free<", &[]);
    let holder = page.split_once(">free<").unwrap().1.split_once("</td>").unwrap().0;
    assert!(holder.contains("checked <time"), "{holder}");
    assert!(page.contains("data-title=\"Last heartbeat\">–<"), "{page}");
}

#[test]
fn retired_crontab_needs_no_attention_until_it_runs_again() {
    let aws = Aws::start();
    let table = &aws.table;
    table.write("crontab", "#: name=bill\n@every 1s exit 3\n");
    let start = || table.logged(table.command("cron nightly crontab"));
    let is_failing = || table.run("jobs nightly list --json").json()["jobs"][0]["condition"] == "failing";
    let cron = start();
    wait_until("the failure", is_failing);
    stop(cron);

    follow_advice(table, &table.run("jobs nightly list").ends_with(1).stderr, "--yes");
    assert!(table.run("jobs nightly list").ok().stdout.contains("retired"));
    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    viewer.page_with("", ">1 job<", &["attention"]);

    let _cron = start();
    wait_until("the next failure", is_failing);
}

#[test]
fn jobs_of_a_paused_crontab_advise_to_resume_and_not_to_retire() {
    let table = Place::with_table();
    table.write("crontab", "#: name=bill\n@every 1s exit 3\n");
    let _cron = table.cron(&[]);
    wait_until("the failure", || table.run("jobs e list --json").json()["jobs"][0]["condition"] == "failing");
    table.run("pause e --yes --by alice").ok();

    let advice = table.run("jobs e list").ends_with(1).stderr;
    assert!(advice.contains("paused by alice, so no job starts until you run `resume e`"), "{advice}");
    assert!(!advice.contains("retire"), "{advice}");
}

#[test]
fn advice_for_an_unused_group_clears_the_warning() {
    for shards in [&["--shards", "3"][..], &["--shard-names", "eu", "us east"]] {
        let table = Place::new();
        let member =
            table.supervise(&[shards, &["--rebalance-delay", "0"]].concat(), "echo runs >> log; exec sleep 600");
        table.wait_for_line("log", "runs");
        stop(member);

        follow_advice(&table, &table.run("shards e status").ends_with(1).stdout, "");
        table.run("shards e status").ok();
    }
}

#[test]
fn pause_shows_in_the_history_and_in_the_readiness_probe() {
    let table = Place::with_table();
    let _leader = table.logged(table.command("--timing aggressive run e --http unix:e.sock -- sleep 600"));
    wait_until("the leader", || table.run("status e").code == 0);
    table.run("pause e --yes --by alice --reason migration").ok();
    wait_until("the release", || table.state("e") == "released");
    assert_eq!(table.run("history e --json").ok().json()["terms"][0]["end_reason"], "paused");

    let server = Server::Unix(table.path().join("e.sock"));
    wait_until("the pause", || server.get("/readyz").body.contains("paused by alice: migration"));
    assert_eq!(server.get("/readyz").status, 200);
    table.run("resume e").ok();
    wait_until("the end of the pause", || !server.get("/readyz").body.contains("paused"));
}
