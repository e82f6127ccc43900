//! What hooks and health checks mean for clients.

use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, wait_for};

#[test]
fn files_and_hooks_show_the_end_before_another_process_leads() {
    let place = Place::new();
    let log = |what: &str| format!("echo {what} $ELECTION_FENCING_TOKEN >> {}/log", place.path().display());
    let [elected, lost, leads, token] = [log("elected"), log("lost"), path(&place, "leads"), path(&place, "token")];
    let options = ["--name", "jobs", "--drain", "3s", "--on-elected", &elected, "--on-lost", &lost];
    let leader = place.serve("a", &[&options[..], &["--leader-file", &leads, "--token-file", &token]].concat());
    wait_for("the file", || std::fs::metadata(&leads).ok());
    assert_eq!(std::fs::read_to_string(&token).unwrap(), "1\n");
    let look = format!("test -e {leads} || test -e {token} || {elected}");
    let _next = place.serve("b", &["--name", "jobs", "--on-elected", &look]);
    assert_eq!(leader.server.post("/v1/hand-off").status, 202);
    let read = || std::fs::read_to_string(path(&place, "log")).ok().filter(|log| log.lines().count() == 3);
    assert_eq!(wait_for("all hooks", read), "elected 1\nlost 1\nelected 2\n");
}

fn path(place: &Place, name: &str) -> String {
    place.path().join(name).to_str().unwrap().to_owned()
}

/// They may rely on their last answer.
#[test]
fn clients_have_time_to_stop_after_a_failed_hook() {
    let place = Place::new();
    let fails = path(&place, "fails");
    let hook = format!("until [ -e {fails} ]; do sleep 0.1; done; exit 3");
    let leader = place.serve("a", &["--name", "jobs", "--drain", "2s", "--on-elected", &hook]);
    leader.wait_for_status("/leader", 200);
    let next = place.serve("b", &["--name", "jobs"]);
    let sent = Instant::now();
    let promised = sent + Duration::from_millis(leader.server.get("/leader").json()["valid_for_ms"].as_u64().unwrap());
    std::fs::write(fails, "").unwrap();
    next.wait_for_status("/leader", 200);
    assert!(promised < Instant::now(), "the next term began before the promise had ended");
}

#[test]
fn unhealthy_command_does_not_serve() {
    let place = Place::new();
    let healthy = path(&place, "healthy");
    std::fs::write(&healthy, "").unwrap();
    let check = format!("test -e {healthy}");
    let check = ["--check", &check, "--check-every", "50ms", "--stop-timeout", "1h"];
    let ready = path(&place, "ready");
    let command = ["--", "sh", "-c", r#"trap '' TERM; : > "$0"; exec sleep 600"#, &ready];
    let options = [&["run", "--name", "jobs", "--http", "127.0.0.1:0"], &check[..], &command].concat();
    let leader = place.serve_on_port("a", &options);
    leader.wait_for_status("/leader", 200);
    wait_for("the trap", || std::fs::metadata(&ready).ok());
    std::fs::remove_file(healthy).unwrap();
    leader.wait_for_status("/leader", 503);
    let status = leader.server.get("/v1/status").json();
    assert_eq!((&status["is_leader"], &status["child"]["state"]), (&true.into(), &"stopping".into()));
}
