//! Each path, for each role and each method.

use dynamo_elector_rig::cli::{Place, Serving, wait_for};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;

/// The status of a path for the leader, for a follower, and for a follower without a leader.
const PATHS: &[(&str, [u16; 3])] = &[
    ("/", [200, 200, 200]),
    ("/leader", [200, 503, 503]),
    ("/leader?name=jobs/eu", [200, 503, 503]),
    ("/leader?name=other", [404, 404, 404]),
    ("/leader?standby=200", [200, 200, 200]),
    ("/primary", [200, 503, 503]),
    ("/follower", [503, 200, 503]),
    ("/replica", [503, 200, 503]),
    ("/livez", [200, 200, 200]),
    ("/healthz", [200, 200, 200]),
    ("/readyz", [200, 200, 200]),
    ("/startupz", [200, 200, 200]),
    ("/metrics", [200, 200, 200]),
    ("/v1/status", [200, 200, 200]),
    ("/v1/elections", [200, 200, 200]),
    ("/v1/elections/jobs/eu", [200, 200, 200]),
    ("/v1/elections/other", [404, 404, 404]),
    ("/v1/history/jobs/eu", [200, 200, 200]),
    ("/v1/token", [200, 409, 409]),
    ("/v1/leader/address", [307, 307, 503]),
    ("/v1/changes", [200, 200, 200]),
    ("/v1/changes?after=0&wait=1parsec", [400, 400, 400]),
    ("/ui/", [200, 200, 200]),
    ("/v1/hand-off", [405, 405, 405]),
    ("/v1/resign", [405, 405, 405]),
    ("/v1/pause", [405, 405, 405]),
    ("/v1/resume", [405, 405, 405]),
    ("/v2", [404, 404, 404]),
];

fn check_all(replica: &Serving, column: usize) {
    for (path, expected) in PATHS {
        for method in ["GET", "HEAD", "OPTIONS"] {
            let response = replica.server.send(&format!("{method} {path}"), "").unwrap();
            assert_eq!(response.status, expected[column], "{method} {path}: {response:?}");
            assert_eq!(response.header("cache-control"), Some("no-store"), "{method} {path}");
            assert!(method == "GET" || response.body.is_empty(), "{method} {path}: {response:?}");
        }
        if expected[column] != 404 && expected[column] != 405 {
            assert_eq!(replica.server.post(path).status, 405, "POST {path}");
        }
    }
}

/// The history, as soon as its latest term is that of `owner`. It may be a moment behind the status.
fn history_with(replica: &Serving, election: &str, owner: &str) -> Value {
    wait_for("a term in the history", || {
        let history = replica.server.get(&format!("/v1/history/{election}")).json();
        (history["terms"][0]["owner"] == owner).then_some(history)
    })
}

#[test]
fn paths_depend_on_the_role_and_not_on_the_method() {
    let place = Place::new();
    let start = |name: &str| {
        let address = format!("http://{name}.example:8080");
        let arguments = ["--name", "jobs/eu", "--drain", "0s", "--advertise", &address];
        place.serve(name, &arguments)
    };
    let leader = start("a");
    leader.wait_for_status("/leader", 200);
    let follower = start("b");
    follower.wait_for_status("/follower", 200);
    check_all(&leader, 0);
    check_all(&follower, 1);

    let status = leader.server.get("/v1/status").json();
    assert_eq!((&status["schema"], &status["name"], &status["owner"]), (&1.into(), &"jobs/eu".into(), &"a".into()));
    assert_eq!((&status["role"], &status["is_leader"]), (&"leader".into(), &true.into()));
    let token = leader.server.get("/v1/token");
    assert_eq!(token.header("fencing-token"), Some(status["fencing_token"].to_string().as_str()));
    let acquired_at = status["leader"]["acquired_at"].as_str().unwrap();
    for replica in [&leader, &follower] {
        assert_eq!(replica.server.get("/v1/leader/address").header("location"), Some("http://a.example:8080"));
        assert_eq!(replica.server.get("/").json()["name"], "a");
        assert_eq!(history_with(replica, "jobs/eu", "a")["terms"][0]["acquired_at"], acquired_at);
    }
    assert!(leader.server.get("/metrics").body.contains("leader_election_master_status"));

    for replica in [&follower, &leader] {
        assert_eq!(replica.server.post("/v1/pause").status, 202);
    }
    for replica in [&follower, &leader] {
        replica.wait_for_status("/v1/leader/address", 503);
        check_all(replica, 2);
    }
}

#[test]
fn guide_has_all_paths() {
    let guide = include_str!("../../HTTP.md");
    for (path, [leader, ..]) in PATHS.iter().filter(|(_, [leader, ..])| *leader != 404) {
        let path = path.split('?').next().unwrap().replace("jobs/eu", "{name}");
        let is_listed = [format!("`{path}`"), format!("`{path}?"), format!("`POST {path}`")]
            .iter()
            .any(|text| guide.contains(text));
        assert!(is_listed, "{path} with status {leader}");
    }
}

#[test]
fn several_elections_need_a_name() {
    let place = Place::new();
    let replica = place.serve("a", &["--name", "x", "--name", "y"]);
    for path in ["/", "/leader", "/follower", "/v1/status", "/v1/token", "/v1/leader/address"] {
        assert_eq!(replica.server.get(path).status, 400, "{path}");
    }
    for name in ["x", "y"] {
        replica.wait_for_status(&format!("/leader?name={name}"), 200);
    }
    assert_eq!(replica.server.get("/v1/elections").json()["elections"].as_array().unwrap().len(), 2);
}

/// Clients of `/` lead if they read their own name, and a pod keeps its name when its sidecar restarts.
#[test]
fn restarted_process_does_not_report_the_term_of_its_namesake() {
    let place = Place::new();
    let first = place.serve("pod", &["--name", "jobs"]);
    first.wait_for_status("/leader", 200);
    let second = place.serve_on_port("pod", &["serve", "--name", "jobs", "--listen", "127.0.0.1:0"]);
    second.wait_for_status("/follower", 200);
    assert_eq!([first, second].each_ref().map(|it| it.server.get("/").json()["name"].clone()), ["pod", ""]);
}

#[test]
fn leader_needs_a_running_command() {
    let place = Place::new();
    let options = ["run", "--name", "jobs", "--http", "127.0.0.1:0", "--", "sleep", "1000"];
    let replica = place.serve_on_port("a", &options);
    let child = || {
        let response = replica.server.get("/leader");
        let pid = response.json()["child"]["pid"].as_i64();
        (response.status == 200).then(|| Pid::from_raw(pid.unwrap().try_into().unwrap()).unwrap())
    };
    let first = wait_for("the command", child);
    kill_process(first, Signal::KILL).unwrap();
    wait_for("the end of the command", || test_kill_process(first).is_err().then_some(()));
    // The supervisor learns it from the guard.
    wait_for("the end of the term", || (child() != Some(first)).then_some(()));
    let second = wait_for("the next term", child);
    assert_ne!(first, second);
    assert_eq!(replica.server.get("/v1/status").json()["child"]["starts"], 2);
}

#[test]
fn sigterm_hands_off_and_removes_the_socket() {
    let place = Place::new();
    let start = |name: &str| place.serve(name, &["--name", "jobs", "--drain", "0s"]);
    let mut leader = start("a");
    leader.wait_for_status("/leader", 200);
    let follower = start("b");
    leader.signal(Signal::TERM);
    assert_eq!(leader.ended().code(), Some(0));
    assert!(!place.path().join("a.sock").exists());
    follower.wait_for_status("/leader", 200);
    assert_eq!(history_with(&follower, "jobs", "b")["terms"][1]["owner"], "a");
    // A process that starts later learns it from the table.
    let late = start("c");
    let past = wait_for("the history", || {
        let history = history_with(&late, "jobs", "b");
        (!history["terms"][1].is_null()).then(|| history["terms"][1].clone())
    });
    assert_eq!((&past["owner"], &past["end_reason"]), (&"a".into(), &"shut_down".into()), "{past}");
    assert!(past["ended_ms_ago"].is_u64() && past["release"] == "released", "{past}");
}
