//! With `serve --check`, a sidecar leads only while its application passes the health check.

use std::time::Instant;

use dynamo_elector_rig::cli::{Place, Serving, wait_until};

use crate::support::{assert_promise_is_over, assert_status, end_of_promise};

/// Starts a sidecar whose check fails until the test calls [`pass_check`].
fn serve(place: &Place, owner: &str) -> Serving {
    let check = format!("test -e {owner}.healthy");
    place.serve(owner, &["--name", "e", "--drain", "1s", "--check", &check, "--check-every", "100ms"])
}

fn pass_check(place: &Place, owner: &str) {
    place.write(&format!("{owner}.healthy"), "");
}

fn fail_check(place: &Place, owner: &str) {
    std::fs::remove_file(place.path().join(format!("{owner}.healthy"))).unwrap();
}

#[test]
fn lead_moves_from_a_dead_program_to_a_healthy_one() {
    let place = Place::new();
    let one = serve(&place, "one");
    let two = serve(&place, "two");

    place.wait_for_line("one.log", "--check has ended with exit code 1");
    assert_eq!(place.run("status e").code, 1, "nobody may lead for a program that has not started");
    assert_eq!(one.server.get("/startupz").status, 200, "the program may be waiting for its sidecar to start");
    assert_eq!(one.server.get("/readyz").status, 503, "a rollout must not continue");

    pass_check(&place, "one");
    one.wait_for_status("/leader", 200);
    assert_status(&one.server.get("/readyz"), 200);

    // The second sidecar must not lead until the `valid_for_ms` of the first sidecar's last response has passed.
    pass_check(&place, "two");
    fail_check(&place, "one");
    let mut promised_until = Instant::now();
    wait_until("the second sidecar to lead", || {
        let sent_at = Instant::now();
        let response = one.server.get("/leader");
        if response.json()["valid_for_ms"].is_u64() {
            promised_until = end_of_promise(sent_at, &response);
        }
        two.server.get("/leader").status == 200
    });
    assert_promise_is_over(promised_until);

    assert_eq!(one.server.get("/v1/status").json()["last_end"], "work_failed");
    assert_status(&one.server.get("/readyz"), 503);
    assert_status(&one.server.get("/follower"), 503);
    let metrics = one.server.get("/metrics").body;
    let shows_pause = metrics.lines().any(|line| line.starts_with("leader_election_paused") && line.ends_with(" 1"));
    assert!(shows_pause, "{metrics}");

    // The first sidecar campaigns again once its program has recovered.
    pass_check(&place, "one");
    fail_check(&place, "two");
    one.wait_for_status("/leader", 200);
}

#[test]
fn check_and_operator_each_end_only_their_own_pause() {
    let place = Place::new();
    let sidecar = serve(&place, "one");
    let is_paused = || sidecar.server.get("/v1/status").json()["is_paused"] == true;

    assert_status(&sidecar.server.post("/v1/resume"), 202);
    assert!(is_paused(), "the operator has ended the pause of the failing check");

    sidecar.server.post("/v1/pause");
    place.wait_for_line("one.log", "campaigns once the check passes");
    pass_check(&place, "one");
    place.wait_for_line("one.log", "--check passes");
    assert!(is_paused(), "the passing check has ended the operator's pause");

    sidecar.server.post("/v1/resume");
    sidecar.wait_for_status("/leader", 200);
}
