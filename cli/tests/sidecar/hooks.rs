//! What hooks and health checks mean for clients.

use std::time::Instant;

use dynamo_elector_rig::cli::{Place, wait_until};

use crate::support::{assert_promise_is_over, assert_status, end_of_promise};

#[test]
fn files_and_hooks_show_the_end_before_another_process_leads() {
    let place = Place::new();
    let log_election = "echo elected $ELECTION_FENCING_TOKEN >> log";
    let log_loss = "echo lost $ELECTION_FENCING_TOKEN >> log";
    let hooks = ["--on-elected", log_election, "--on-lost", log_loss];
    let leader_file = place.path().join("leads");
    let token_file = place.path().join("token");
    let files = ["--leader-file", leader_file.to_str().unwrap(), "--token-file", token_file.to_str().unwrap()];
    let leader = place.serve("a", &[&["--name", "jobs", "--drain", "3s"], &hooks[..], &files].concat());
    wait_until("the leader file", || leader_file.exists());
    assert_eq!(std::fs::read_to_string(&token_file).unwrap(), "1\n");

    // The next leader logs its election only if both files are gone.
    let log_without_files = format!("test -e leads || test -e token || {log_election}");
    let _next = place.serve("b", &["--name", "jobs", "--on-elected", &log_without_files]);
    assert_status(&leader.server.post("/v1/hand-off"), 202);

    wait_until("all hooks", || place.lines("log").len() == 3);
    assert_eq!(place.lines("log"), ["elected 1", "lost 1", "elected 2"]);
}

/// A response of `/leader` lets a client act for `valid_for_ms`. The next leader must not start within that time, even
/// if the `--on-elected` hook fails.
#[test]
fn clients_have_time_to_stop_after_a_failed_hook() {
    let place = Place::new();
    let hook = "until [ -e fails ]; do sleep 0.1; done; exit 3";
    let leader = place.serve("a", &["--name", "jobs", "--drain", "2s", "--on-elected", hook]);
    leader.wait_for_status("/leader", 200);
    let next = place.serve("b", &["--name", "jobs"]);
    let sent_at = Instant::now();
    let promised_until = end_of_promise(sent_at, &leader.server.get("/leader"));

    place.write("fails", "");
    next.wait_for_status("/leader", 200);

    assert_promise_is_over(promised_until);
}

#[test]
fn unhealthy_command_does_not_serve() {
    let place = Place::new();
    place.write("healthy", "");
    let check = ["--check", "test -e healthy", "--check-every", "50ms", "--stop-timeout", "1h"];
    // The command ignores the stop signal, so the term continues after the check has failed.
    let command = ["--", "sh", "-c", "trap '' TERM; : > ready; exec sleep 600"];
    let options = [&["run", "--name", "jobs", "--http", "127.0.0.1:0"], &check[..], &command].concat();
    let leader = place.serve_on_port("a", &options);
    leader.wait_for_status("/leader", 200);
    wait_until("the trap", || place.path().join("ready").exists());

    std::fs::remove_file(place.path().join("healthy")).unwrap();

    leader.wait_for_status("/leader", 503);
    let status = leader.server.get("/v1/status").json();
    assert_eq!(status["is_leader"], true, "{status}");
    assert_eq!(status["child"]["state"], "stopping", "{status}");
}
