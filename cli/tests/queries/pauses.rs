//! What operators read about a pause, and about their earlier requests.

use std::time::Duration;

use dynamo_elector_rig::cli::{Place, on_terminal, wait_until};

use crate::aws::Aws;
use crate::viewer::Viewer;

#[test]
fn second_operator_learns_whose_pause_it_is() {
    let table = Place::new();
    let _replica = table.logged(table.command("run e -- sleep 600"));
    table.wait_for_line("output", "leading");
    let first = table.run("pause e -y --by ci --reason migration-1").ok().stdout;
    assert!(!first.contains("already"), "{first}");
    table.wait_for_line("output", "ci has paused the election: migration-1");

    // Pipelines often share a name, and may share a reason.
    for options in ["--by bob", "--by ci --reason migration-1", "--keep-leader"] {
        let second = table.run(&format!("pause e -y {options}")).ok().stdout;
        assert!(second.contains("already paused by ci") && second.contains("migration-1"), "{options}: {second}");
    }

    let resumed = table.run("resume e --by bob").ok().stdout;
    assert!(resumed.contains("paused by ci") && resumed.contains("migration-1"), "{resumed}");
    table.wait_for_line("output", "the pause by ci has ended: migration-1");
    assert_eq!(table.run("resume e").ok().stdout, "e: not paused\n");
}

#[test]
fn prompt_says_that_runs_are_stopped() {
    let table = Place::with_table();
    let stops_runs = |line| on_terminal(&table, "", line, "n").ends_with(1).stdout.contains("stopped after the drain");
    assert!(stops_runs("pause e"));
    assert!(!stops_runs("pause e --keep-leader"));
}

#[test]
fn paused_crontab_needs_no_attention() {
    let aws = Aws::start();
    let table = &aws.table;
    table.write("crontab", "#: name=tick\n@every 1s echo >> ticks\n");
    let _cron = table.with_timing("aggressive").cron(&[]);
    table.wait_for_line("ticks", "");
    table.run("pause e -y").ok();
    wait_until("a late job", || !table.run("jobs e list --json").json()["jobs"][0]["overdue_ms"].is_null());

    let viewer = Viewer::new(&aws);
    let _ui = viewer.ui();
    viewer.page_with("jobs?name=e", "after the resume", &["overdue"]);
    viewer.page_with("", "e is paused", &["attention"]);

    // The cached jobs are still those of the pause.
    table.run("resume e").ok();
    viewer.page_with("", "e has a leader", &["overdue", "No leader since"]);
}

#[test]
fn job_waits_for_no_drain_that_is_over() {
    let table = Place::with_table();
    table.write("crontab", "#: name=slow\n@every 1s echo >> began; exec sleep 600\n");
    let _cron = table.with_timing("aggressive").cron(&["--drain", "4s"]);
    table.wait_for_line("began", "");
    table.run("pause e -y").ok();
    let jobs = table.run("jobs e list").stdout;
    assert!(jobs.contains("needs a leader"), "{jobs}");
}

#[test]
fn job_waits_for_its_repeated_run_after_a_drain() {
    let table = Place::with_table();
    let work = "echo attempt-$JOB_ATTEMPT >> began; until [ -e fail ]; do sleep 0.1; done; false";
    let options = "name=slow delivery=at-least-once overlap=queue retry=3:10m";
    table.write("crontab", &format!("#: {options}\n@every 1s {work}\n"));
    let _cron = table.with_timing("aggressive").cron(&["--drain", "4s"]);
    table.wait_for_line("began", "attempt-1");
    let list_jobs = || table.run("jobs e list").stdout;

    table.run("pause e -y").ok();
    table.run("resume e").ok();
    table.wait_for_line("began", "attempt-2");
    let while_running = list_jobs();

    table.write("fail", "");
    wait_until("the run to wait for its retry", || list_jobs().contains("retrying"));
    let while_retrying = list_jobs();

    assert!(while_running.contains("after the run"), "{while_running}");
    assert!(while_retrying.contains("after the run"), "{while_retrying}");
    assert!(while_retrying.contains("retrying, in "), "{while_retrying}");
}

#[test]
fn outcome_of_a_request_is_shown_only_while_it_holds() {
    let table = Place::new();
    let replica = table.serve("web-1", &["--drain", "0s", "--name", "e"]);
    replica.wait_for_status("/leader", 200);
    let page = || replica.server.get("/ui/election?name=e").body;

    for (request, outcome, undo) in
        [("transfer?to=web-1&", "Done: web-1 leads", "resign e"), ("pause?", "Done: paused by alice", "resume e")]
    {
        replica.server.post(&format!("/v1/operator/{request}name=e&by=alice"));
        wait_until(outcome, || page().contains(outcome));
        std::thread::sleep(Duration::from_secs(1));
        assert!(page().contains(outcome), "{}", page());

        table.run(undo).ok();
        wait_until("a page without the outcome", || !page().contains(outcome));
    }
}
