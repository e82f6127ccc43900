//! `run --trial`: a process becomes ready only after its command has run for the given time. The suite `platforms`
//! tests the option in rollouts.

use dynamo_elector_rig::checks::case;
use dynamo_elector_rig::cli::{Place, Serving, WORKER, exit, finish, wait_until};
use rustix::process::Signal;

use crate::support::{assert_fails, with_script};

const KEEPS_RUNNING: &str = "exec sleep 600";

/// Starts `run --trial 1s`, and returns as soon as its HTTP server listens, without waiting for readiness.
fn start(place: &Place, owner: &str, options: &[&str], script: &str) -> Serving {
    let run = ["run", "e", "--trial", "1s", "--stop-timeout", "100ms", "--http", "127.0.0.1:0"];
    place.with_timing("fast").serve_on_port_unready(owner, &[&run, options, &["--", "sh", "-c", script]].concat())
}

fn leads(process: &Serving) -> bool {
    process.server.get("/leader").status == 200
}

/// Waits until `/readyz` says that the command has not yet run for the time of `--trial`, and checks all probes.
#[track_caller]
fn assert_trial_is_pending(process: &Serving) {
    wait_until("the reason", || process.server.get("/readyz").body.contains("has not yet run for 1s"));

    for (probe, status) in [("/readyz", 503), ("/startupz", 503), ("/livez", 200)] {
        assert_eq!(process.server.get(probe).status, status, "{probe}");
    }
}

#[test]
fn new_processes_take_turns_and_stay_ready() {
    let place = Place::new();
    let old = start(&place, "old", &[], WORKER);
    old.wait_for_status("/readyz", 200);

    let check = ["--check", "true", "--check-every", "500ms"];
    let mut new = ["one", "two"].map(|owner| start(&place, owner, &check, WORKER));
    for process in &new {
        process.wait_for_status("/readyz", 200);
    }

    for process in new.iter().chain([&old]) {
        assert_eq!(process.server.get("/startupz").status, 200);
        assert_ne!(process.server.get("/v1/status").json()["child"]["starts"], 0);
    }
    place.assert_no_overlap();

    // A follower whose command has already run for the time of `--trial` exits with status 0 on SIGTERM.
    let standby = new.iter_mut().find(|process| !leads(process)).unwrap();
    standby.signal(Signal::TERM);
    assert_eq!(standby.code(), 0);
}

#[test]
fn failed_trial_releases_and_exits() {
    let failing_check = "--check false --check-every 100ms";
    for (options, script, status, reason) in [
        ("", "exit 1", exit::GAVE_UP, "the trial has failed: the command has ended with exit code 1"),
        ("", "exit 0", exit::GAVE_UP, "the trial has failed: the command has ended with exit code 0"),
        (
            failing_check,
            KEEPS_RUNNING,
            exit::GAVE_UP,
            "the trial has failed: the command was stopped, because --check has failed",
        ),
        ("--on-elected false", KEEPS_RUNNING, exit::GAVE_UP, "the trial has failed: --on-elected has ended"),
        ("--restart never", "exit 7", 7, "exit code 7"),
    ] {
        let _case = case!(options, script);
        let place = Place::new();
        let run = format!("run e --trial 10s --stop-timeout 100ms {options}");

        let done = finish(with_script(&place.with_timing("fast"), &run, script));

        assert_fails(done, status, reason);
        assert_eq!(place.state("e"), "released");
    }
}

#[test]
fn old_leader_takes_over_from_a_failed_trial_and_a_restart_passes() {
    let place = Place::new();
    let old = start(&place, "old", &[], KEEPS_RUNNING);
    old.wait_for_status("/readyz", 200);
    let needs_database = "test -e database && exec sleep 600";

    let failed = finish(with_script(&place.with_timing("fast"), "run e --trial 2s", needs_database));
    assert_fails(failed, exit::GAVE_UP, "asking the leader to hand off");
    old.wait_for_status("/leader", 200);
    assert_eq!(old.server.get("/readyz").status, 200);

    place.write("database", "");
    let restarted = start(&place, "new", &[], needs_database);
    restarted.wait_for_status("/readyz", 200);
    assert!(leads(&restarted), "the process must lead after its trial");
}

#[test]
fn failure_after_a_passed_trial_is_an_ordinary_restart() {
    let place = Place::new();
    let script = "echo >> starts; until rm fail 2> /dev/null; do sleep 0.05; done; exit 1";
    let process = start(&place, "only", &[], script);
    process.wait_for_status("/readyz", 200);

    place.write("fail", "");

    wait_until("the second start", || place.lines("starts").len() == 2);
    assert_eq!(process.server.get("/startupz").status, 200);
}

#[test]
fn trial_waits_while_the_election_is_paused() {
    let place = Place::new();
    let old = start(&place, "old", &[], KEEPS_RUNNING);
    old.wait_for_status("/readyz", 200);
    place.run("pause e --keep-leader --yes").ok();

    let new = start(&place, "new", &[], KEEPS_RUNNING);
    let waited_ms = || new.server.get("/v1/status").json()["in_role_for_ms"].as_u64();
    wait_until("more time than a trial would take", || waited_ms().is_some_and(|waited| waited > 4_000));
    assert_trial_is_pending(&new);
    assert!(leads(&old), "the old leader has handed off during the pause");

    place.run("resume e").ok();
    new.wait_for_status("/readyz", 200);
}

#[test]
fn member_is_ready_once_the_command_of_a_shard_has_worked() {
    let place = Place::new();
    let member = start(&place, "one", &["--shards", "2"], "echo >> starts; test -e database && exec sleep 600");
    wait_until("failed commands", || place.lines("starts").len() > 2);
    assert_trial_is_pending(&member);

    place.write("database", "");

    member.wait_for_status("/readyz", 200);
}

#[test]
fn options_that_defeat_a_trial_are_refused() {
    for option in ["--on-success exit", "--restart in-place"] {
        let done = Place::new().run(&format!("run e --trial 1s {option} -- true"));
        assert_fails(done, exit::OWN_ERROR, &format!("remove {option}"));
    }
}
