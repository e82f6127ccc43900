//! What the CLI and the web pages show about a paused election, and about the outcome of an operator's request.

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Fate, Place, Remote, Running, Server, exit, on_terminal, wait_until};

use crate::support::{shut_down, start_two_shards};
use crate::viewer::Viewer;

#[test]
fn second_operator_learns_whose_pause_it_is() {
    let table = Place::new();
    let _replica = table.logged(table.command("run e -- sleep 600"));
    table.wait_for_line("output", "leading");
    let first_pause = table.run("pause e -y --by ci --reason migration-1").ok().stdout;
    assert_lacks(first_pause, "already");
    table.wait_for_line("output", "ci has paused the election: migration-1");

    // A second `pause` must print "already paused" even with the same `--by` and `--reason` as the first, because
    // different CI pipelines may use the same values.
    for options in ["--by bob", "--by ci --reason migration-1", "--keep-leader"] {
        let _case = case!(options);
        let second_pause = table.run(&format!("pause e -y {options}")).ends_with(exit::ALREADY_PAUSED).stdout;
        assert_lacks(&second_pause, "resume");
        assert_contains(&second_pause, "already paused by ci");
        assert_contains(&second_pause, "migration-1");
    }

    let resumed = table.run("resume e --by bob").ok().stdout;
    assert_contains(&resumed, "paused by ci");
    assert_contains(&resumed, "migration-1");
    table.wait_for_line("output", "the pause by ci has ended: migration-1");
    assert_eq!(table.run("resume e").ok().stdout, "e: not paused\n");
}

const PAUSES: [&str; 2] = ["pause e --yes --by ci", "jobs e pause j --reason migration --by ci"];

/// A table with the election `e` and its job `j`, but without a leader.
fn table_with_job() -> Remote {
    let remote = Remote::start();
    let table = &remote.place;
    table.write("crontab", "#: name=j\n@manually true\n");
    let cron = table.with_timing("aggressive").cron(&[]);
    wait_until("the job", || table.run("jobs e list").code == 0);
    shut_down(cron);
    remote
}

/// Runs `line` in `count` processes at once, and loses the responses to their first two writes. Returns the sorted exit
/// statuses.
fn run_with_lost_responses(remote: &Remote, line: &str, count: usize) -> Vec<i32> {
    let mut lost = 0;
    remote.rule(move |request| {
        if request.operation() != Some("UpdateItem") || lost == 2 {
            return Fate::Delivered;
        }
        lost += 1;
        Fate::ResponseLost
    });

    // With this lease, a write is resent several times.
    let words: Vec<&str> = ["--lease", "20s"].into_iter().chain(line.split(' ')).collect();
    let mut processes: Vec<Running> = (0..count).map(|_| Running::start(remote.command(&words))).collect();

    let mut statuses: Vec<i32> = processes.iter_mut().map(Running::code).collect();
    statuses.sort_unstable();
    statuses
}

#[test]
fn pause_whose_response_is_lost_is_its_own() {
    let remote = table_with_job();

    for line in PAUSES {
        assert_eq!(run_with_lost_responses(&remote, line, 1), [0], "{line}");
    }
}

#[test]
fn one_of_two_racers_gets_the_pause_although_responses_are_lost() {
    let remote = table_with_job();

    for line in PAUSES {
        assert_eq!(run_with_lost_responses(&remote, line, 2), [0, exit::ALREADY_PAUSED], "{line}");
    }
}

#[test]
fn second_pause_of_a_shard_names_it_and_stops_the_others() {
    let table = Place::with_table();
    let _member = start_two_shards(&table);
    table.run("shards e pause 0").ok();

    let second_pause = table.run("shards e pause 0 1").ends_with(exit::ALREADY_PAUSED).stdout;

    assert_contains(second_pause, "shard 0 was already paused");
    table.run("shards e set-checkpoint 1 17").ok();
    table.run("shards e resume 1").ok();
    table.run("shards e pause 1").ok();
}

#[test]
fn one_of_two_racers_gets_the_pause_of_a_shard() {
    let remote = Remote::start();
    shut_down(start_two_shards(&remote.place));

    assert_eq!(run_with_lost_responses(&remote, "shards e pause 0", 1), [0]);
    assert_eq!(run_with_lost_responses(&remote, "shards e pause 1", 2), [0, exit::ALREADY_PAUSED]);
}

#[test]
fn pause_of_one_process_can_be_repeated() {
    let table = Place::with_table();
    let replica = table.serve("web-1", &["--name", "other"]);

    for _ in 0..2 {
        assert_eq!(replica.server.post("/v1/pause").status, 202);
    }
}

#[test]
fn page_leaves_the_pause_of_a_job_to_its_author() {
    let table = table_with_job().place;
    table.write("token", "secret");
    let _ui = Running::start(table.command("ui --listen unix:ui.sock --api-token-file token"));
    let server = Server::Unix(table.path().join("ui.sock"));
    let page = || server.send("GET /ui/job?name=e&job=j", "").map(|page| page.body).unwrap_or_default();
    wait_until("the page of the job", || page().contains("do=pause"));
    table.run("jobs e pause j --reason incident --by ada").ok();

    let form = "form=0123456789abcdef0123456789abcdef&do=pause&name=e&job=j&by=bob&reason=migration&token=secret";
    assert_eq!(server.post_form("/ui/operate-job", "Sec-Fetch-Site: same-origin\r\n", form).status, 303);

    assert_contains(table.run("jobs e list").stdout, "paused by ada");
    wait_until("the outcome", || page().contains("Not your pause: already paused by ada"));
}

#[test]
fn prompt_says_that_runs_are_stopped() {
    let table = Place::with_table();
    let prompt_of = |line| on_terminal(&table, "", line, "n").ends_with(exit::NO).stdout;

    assert_contains(prompt_of("pause e"), "stopped after the drain");
    assert_lacks(prompt_of("pause e --keep-leader"), "stopped after the drain");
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
    let ui = viewer.start_ui();
    ui.wait_for_without("/ui/jobs?name=e", "after the resume", &["overdue"]);
    ui.wait_for_without("/ui/", "e is paused", &["attention"]);

    // After the resume, `ui` must not report the job as overdue, although its cache still has the state from the pause.
    table.run("resume e").ok();
    ui.wait_for_without("/ui/", "e has a leader", &["overdue", "No leader since"]);
}

#[test]
fn job_waits_for_no_drain_that_is_over() {
    let table = Place::with_table();
    table.write("crontab", "#: name=slow\n@every 1s echo >> began; exec sleep 600\n");
    let _cron = table.with_timing("aggressive").cron(&["--drain", "4s"]);
    table.wait_for_line("began", "");

    table.run("pause e -y").ok();

    assert_contains(table.run("jobs e list").stdout, "needs a leader");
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
    assert_contains(list_jobs(), "after the run");

    table.write("fail", "");
    wait_until("the run to wait for its retry", || list_jobs().contains("retrying"));
    let while_retrying = list_jobs();
    assert_contains(&while_retrying, "after the run");
    assert_contains(&while_retrying, "retrying, in ");
}

#[test]
fn outcome_of_a_request_stays_with_its_age_after_it_is_undone() {
    struct Case {
        request: &'static str,
        outcome: &'static str,
        /// A command that ends the state which the outcome describes.
        undo: &'static str,
    }
    let cases = [
        Case { request: "transfer?to=web-1&name=e&by=alice", outcome: "Done: web-1 leads", undo: "resign e" },
        Case { request: "pause?name=e&by=alice", outcome: "Done: paused by alice", undo: "resume e" },
    ];
    let table = Place::new();
    let replica = table.serve("web-1", &["--drain", "0s", "--name", "e"]);
    replica.wait_for_status("/leader", 200);
    let page = || replica.server.get("/ui/election?name=e").body;

    for Case { request, outcome, undo } in cases {
        replica.server.post(&format!("/v1/operator/{request}"));
        wait_until(outcome, || page().contains(outcome));

        table.run(undo).ok();
        wait_until("a page with a leader", || page().contains("web-1</strong>"));

        let page = page();
        let (_, from_outcome) = page.split_once(outcome).expect(&page);
        assert_contains(from_outcome.split("</p>").next().unwrap(), "(as of ");
    }
}
