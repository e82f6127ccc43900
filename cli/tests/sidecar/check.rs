//! `serve --check`: a sidecar leads only for a program that works.

use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Serving, wait_until};

fn serve(place: &Place, owner: &str) -> Serving {
    let check = format!("test -e {owner}.healthy");
    place.serve(owner, &["--name", "e", "--drain", "1s", "--check", &check, "--check-every", "100ms"])
}

fn set_health(place: &Place, owner: &str, is_healthy: bool) {
    let file = place.path().join(format!("{owner}.healthy"));
    if is_healthy { std::fs::write(file, "") } else { std::fs::remove_file(file) }.unwrap();
}

#[test]
fn lead_moves_from_a_dead_program_to_a_healthy_one() {
    let place = Place::new();
    let (one, two) = (serve(&place, "one"), serve(&place, "two"));
    place.wait_for_line("one.log", "--check has ended with exit code 1");
    assert_eq!(place.run("status e").code, 1, "nobody leads for programs that have not started");
    assert_eq!(one.server.get("/startupz").status, 200, "a program may wait for its sidecar");
    assert_eq!(one.server.get("/readyz").status, 503, "a rollout must not go on");
    set_health(&place, "one", true);
    one.wait_for_status("/leader", 200);
    assert_eq!(one.server.get("/readyz").status, 200);
    set_health(&place, "two", true);
    set_health(&place, "one", false);
    let mut promised = std::time::Instant::now();
    wait_until("the other sidecar", || {
        let (asked, answer) = (std::time::Instant::now(), one.server.get("/leader").json());
        promised = answer["valid_for_ms"].as_u64().map_or(promised, |valid| asked + Duration::from_millis(valid));
        two.server.get("/leader").status == 200
    });
    assert!(promised.elapsed() > Duration::ZERO, "the promise of the first sidecar was broken");
    assert_eq!(one.server.get("/v1/status").json()["last_end"], "work_failed");
    assert_eq!(["/readyz", "/follower"].map(|path| one.server.get(path).status), [503, 503]);
    let metrics = one.server.get("/metrics").body;
    assert!(metrics.lines().any(|it| it.starts_with("leader_election_paused") && it.ends_with(" 1")), "{metrics}");

    set_health(&place, "one", true);
    set_health(&place, "two", false);
    one.wait_for_status("/leader", 200);
}

#[test]
fn check_and_operator_each_end_only_their_own_pause() {
    let place = Place::new();
    let sidecar = serve(&place, "one");
    let is_paused = || sidecar.server.get("/v1/status").json()["is_paused"] == true;
    assert_eq!(sidecar.server.post("/v1/resume").status, 202);
    assert!(is_paused());
    sidecar.server.post("/v1/pause");
    place.wait_for_line("one.log", "campaigns once the check passes");
    set_health(&place, "one", true);
    place.wait_for_line("one.log", "--check passes");
    assert!(is_paused());
    sidecar.server.post("/v1/resume");
    sidecar.wait_for_status("/leader", 200);
}
