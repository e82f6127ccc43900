//! `run`: exit statuses, restarts and signals.

use std::process::Command;
use std::time::{Duration, Instant};

use dynamo_elector_rig::checks::{assert_contains, assert_in_range};
use dynamo_elector_rig::cli::{Place, Running, TIMING, exit, finish, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::with_script;

#[test]
fn command_knows_its_term() {
    let place = Place::new();
    let script = r#"echo "$ELECTION_NAME $ELECTION_FENCING_TOKEN ${ELECTION_OWNER:+owner}""#;

    for fencing_token in 1..=2 {
        let done = finish(with_script(&place, "run --name billing --on-success exit", script));
        assert_eq!(done.stdout, format!("billing {fencing_token} owner\n"));
    }
}

#[test]
fn failed_command_is_restarted_up_to_its_limit() {
    let place = Place::new();

    let mut program = place.supervise(&["--restart-limit", "2/60s"], "echo $ELECTION_FENCING_TOKEN >> starts; exit 4");
    assert_eq!(program.code(), exit::GAVE_UP);
    assert_eq!(place.lines("starts"), ["1", "2"]);

    // Without restarts, the program exits with the command's status.
    finish(with_script(&place, "run --name e --restart never", "exit 4")).ends_with(4);
}

/// A second replica is waiting. Without `--restart in-place`, that replica would take over after the first failure.
#[test]
fn restart_in_place_runs_command_again_on_same_machine() {
    let place = Place::new();
    let options = ["--restart", "in-place", "--restart-limit", "100/60s"];
    let script = "echo first $ELECTION_FENCING_TOKEN >> starts; until test -e fail; do sleep 0.01; done; exit 4";
    let _first = place.supervise(&options, script);
    place.wait_for_line("starts", "first 1");
    let _other = place.follow(&[], "echo other $ELECTION_FENCING_TOKEN >> starts");

    place.write("fail", "");

    // A follower wins if it reads the record between the release and the next claim, so the other replica may lead at
    // times.
    let is_of_first = |start: &String| start.starts_with("first");
    wait_until("four runs in a row", || place.lines("starts").windows(4).any(|starts| starts.iter().all(is_of_first)));
}

#[test]
fn lease_is_kept_until_its_effects_have_settled() {
    let place = Place::with_table();
    let began = Instant::now();

    let mut holder = place.logged(place.command("lock k --settle 1s -- true"));
    wait_until("the lock's release", || place.state("k") == "released");
    assert_in_range("the time until the lock's release", began.elapsed(), Duration::from_secs(1)..);
    assert_eq!(holder.code(), 0);

    // `--settle` also delays the release after `--on-elected` has failed, because that hook, like the command, may have
    // left a request to another service in flight.
    let run = ["run", "--name", "e", "--settle", "1s", "--restart", "never", "--on-elected", "exit 3", "--", "true"];
    let began = Instant::now();
    let mut leader = place.logged(place.command(&run));
    wait_until("the term's release", || place.state("e") == "released");
    assert_in_range("the time until the term's release", began.elapsed(), Duration::from_secs(1)..);
    assert_eq!(leader.code(), exit::OWN_ERROR);
}

#[test]
fn metrics_and_log_are_json_for_machines() {
    const TERMS_ENDED: &str = "leader_election_terms_ended_total";
    let place = Place::new();
    let mut run = place.command("run --name e --metrics emf --log-format json --on-success exit");
    // The command and the hook print a dot and leave their line unfinished, as progress bars do.
    run.args(["--on-lost", "printf . >&2; exit 3", "--", "sh", "-c", "printf . >&2"]);

    let log = finish(run).ok().stderr;

    let own_lines = log.lines().filter(|line| !line.trim_matches('.').is_empty());
    let entries: Vec<Value> = own_lines.map(|line| serde_json::from_str(line).expect(line)).collect();
    assert!(entries.iter().any(|entry| entry["message"] == "elected" && entry["name"] == "e"), "{log}");
    assert!(entries.iter().any(|entry| entry["message"] == "--on-lost has ended with exit code 3"), "{log}");

    let end_of_term = entries.iter().find(|entry| !entry["_aws"].is_null() && entry[TERMS_ENDED] == 1).expect(&log);
    assert_eq!(end_of_term["name"], "e");
    assert_eq!(end_of_term["reason"], "work_ended");
    let directive = &end_of_term["_aws"]["CloudWatchMetrics"][0];
    assert_eq!(directive["Dimensions"][0], json!(["name", "reason", "table"]));
    let metrics = directive["Metrics"].as_array().unwrap();
    assert!(metrics.iter().any(|metric| metric["Name"] == TERMS_ENDED), "{directive}");
}

#[test]
fn unfinished_line_of_a_shard_does_not_corrupt_metrics() {
    let place = Place::new();
    let script = "trap 'printf 99%% >&2; exit' TERM; echo >> started; while :; do sleep 0.05; done";
    let mut member = place.logged(with_script(&place, "run e -q --metrics emf --shards 1", script));
    place.wait_for_line("started", "");

    member.signal(Signal::TERM);
    assert_eq!(member.code(), 0);

    let (metrics, others): (Vec<_>, Vec<_>) = place.lines("output").into_iter().partition(|line| line.contains("_aws"));
    for line in &metrics {
        serde_json::from_str::<Value>(line).expect(line);
    }
    assert_contains(metrics.concat(), "shards_owned");
    assert_contains(others.concat(), "99%");
}

#[test]
fn waiting_program_ends_with_its_signal() {
    let place = Place::new();
    let _leader = place.supervise(&[], "echo >> started; sleep 100");
    place.wait_for_line("started", "");

    for (signal, status) in
        [(Signal::TERM, exit::BY_SIGTERM), (Signal::INT, exit::BY_SIGINT), (Signal::QUIT, exit::BY_SIGQUIT)]
    {
        let mut follower = place.follow(&[], "echo >> started; sleep 100");
        // A leader forwards these signals to its command. A follower has no command, and must ignore them.
        for forwarded in [Signal::HUP, Signal::USR1, Signal::USR2] {
            follower.signal(forwarded);
        }
        follower.signal(signal);
        assert_eq!(follower.code(), status);
    }

    assert_eq!(place.lines("started").len(), 1);
}

/// The program does not report the exit status of the command of an earlier term.
#[test]
fn program_that_has_led_before_ends_with_its_signal() {
    let place = Place::new();
    let mut program = place.supervise(&[], "echo >> started; until test -e fail; do sleep 0.01; done; exit 4");
    place.wait_for_line("started", "");
    let _next = place.follow(&[], "echo >> next; sleep 100");
    place.write("fail", "");
    place.wait_for_line("next", "");

    program.signal(Signal::TERM);

    assert_eq!(program.code(), exit::BY_SIGTERM);
}

#[test]
fn signals_are_forwarded_and_second_one_kills() {
    let place = Place::new();
    let script = "trap 'echo usr1 >> log' USR1; trap 'echo hup >> log' HUP; trap 'echo term >> log' TERM; \
                  echo ready >> log; while true; do sleep 0.01; done";
    let mut program = place.supervise(&["--stop-timeout", "1h"], script);
    let wait_for_last_line = |text| wait_until(text, || place.lines("log").last().is_some_and(|line| line == text));
    wait_for_last_line("ready");

    for (signal, name) in [(Signal::USR1, "usr1"), (Signal::HUP, "hup"), (Signal::TERM, "term")] {
        program.signal(signal);
        wait_for_last_line(name);
    }

    program.signal(Signal::TERM);
    assert_eq!(program.code(), exit::BY_SIGKILL);
}

#[test]
fn too_long_grace_is_refused_with_both_numbers() {
    let place = Place::new();

    let error = place.run("run --name e --grace 2s -- true").ends_with(exit::OWN_ERROR).stderr;

    assert_contains(&error, "--grace 2s");
    assert_contains(&error, "2.69");
}

/// An update replaces the program's file while the program runs.
#[test]
fn deleted_program_still_starts_commands() {
    let place = Place::new();
    place.install();
    let mut run = Command::new(place.path().join("program"));
    run.args(["--embedded", "locks.db", "--timing", TIMING, "run", "--name", "e", "--restart-limit", "2/60s"]);
    run.args(["--", "sh", "-c", "rm -f program; echo >> starts; exit 4"]).current_dir(place.path());

    assert_eq!(Running::start(run).code(), exit::GAVE_UP);
    assert_eq!(place.lines("starts").len(), 2);
}

#[test]
fn follower_logs_for_whom_it_waits() {
    let place = Place::new();
    let _leader = place.supervise(&["--owner", "web-1"], "echo >> started; sleep 100");
    place.wait_for_line("started", "");

    for line in ["serve --name e --listen 127.0.0.1:0", "run --name e -- true"] {
        let _follower = place.logged(place.command(line));
        place.wait_for_line("output", "waiting: web-1 leads");
    }

    place.run("pause e --yes").ok();
    let _follower = place.follow(&[], "true");
    place.wait_for_line("output", "waiting: the election is paused");
}
