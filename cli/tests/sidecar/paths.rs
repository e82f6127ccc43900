//! Checks the response of each HTTP path, for each role of the server and each HTTP method.

use dynamo_elector_rig::checks::{assert_contains, case};
use dynamo_elector_rig::cli::{Place, Serving, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;

use crate::support::assert_status;

/// The columns of [`PATHS`].
#[derive(Debug, Clone, Copy)]
enum Role {
    Leader,
    Follower,
    FollowerWithoutLeader,
}

/// Each path, and its status for each [`Role`].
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

fn assert_paths_match_role(replica: &Serving, role: Role) {
    for (path, statuses) in PATHS {
        let _case = case!(role, path);
        let status = statuses[role as usize];

        for method in ["GET", "HEAD", "OPTIONS"] {
            let _case = case!(method);
            let response = replica.server.send(&format!("{method} {path}"), "").unwrap();
            assert_status(&response, status);
            assert_eq!(response.header("cache-control"), Some("no-store"));
            if method != "GET" {
                assert_eq!(response.body, "");
            }
        }

        let is_for_reading = !matches!(status, 404 | 405);
        if is_for_reading {
            assert_status(&replica.server.post(path), 405);
        }
    }
}

/// Returns the history as soon as its latest term belongs to `owner`. The history may be a moment behind the status.
#[track_caller]
fn history_with(replica: &Serving, election: &str, owner: &str) -> Value {
    wait_for("a term in the history", || {
        let history = replica.server.get(&format!("/v1/history/{election}")).json();
        (history["terms"][0]["owner"] == owner).then_some(history)
    })
}

#[test]
fn paths_depend_on_the_role_and_not_on_the_method() {
    let place = Place::new();
    let start = |owner: &str| {
        let address = format!("http://{owner}.example:8080");
        place.serve(owner, &["--name", "jobs/eu", "--drain", "0s", "--advertise", &address])
    };
    let leader = start("a");
    leader.wait_for_status("/leader", 200);
    let follower = start("b");
    follower.wait_for_status("/follower", 200);

    assert_paths_match_role(&leader, Role::Leader);
    assert_paths_match_role(&follower, Role::Follower);

    let status = leader.server.get("/v1/status").json();
    assert_eq!(status["schema"], 1);
    assert_eq!(status["name"], "jobs/eu");
    assert_eq!(status["owner"], "a");
    assert_eq!(status["role"], "leader");
    assert_eq!(status["is_leader"], true);
    let token = leader.server.get("/v1/token");
    assert_eq!(token.header("fencing-token"), Some(status["fencing_token"].to_string().as_str()));

    // Both processes describe the same leader.
    let acquired_at = status["leader"]["acquired_at"].as_str().unwrap();
    for replica in [&leader, &follower] {
        assert_eq!(replica.server.get("/v1/leader/address").header("location"), Some("http://a.example:8080"));
        assert_eq!(replica.server.get("/").json()["name"], "a");
        assert_eq!(history_with(replica, "jobs/eu", "a")["terms"][0]["acquired_at"], acquired_at);
    }
    assert_contains(leader.server.get("/metrics").body, "leader_election_master_status");

    // The follower pauses first, so that nobody takes over.
    for replica in [&follower, &leader] {
        assert_status(&replica.server.post("/v1/pause"), 202);
    }
    for replica in [&follower, &leader] {
        replica.wait_for_status("/v1/leader/address", 503);
        assert_paths_match_role(replica, Role::FollowerWithoutLeader);
    }
}

#[test]
fn guide_has_all_paths() {
    let guide = include_str!("../../HTTP.md");
    let existing_paths = PATHS.iter().filter(|(_, statuses)| statuses[Role::Leader as usize] != 404);

    for (path_and_query, _) in existing_paths {
        let path = path_and_query.split('?').next().unwrap().replace("jobs/eu", "{name}");
        let spellings = [format!("`{path}`"), format!("`{path}?"), format!("`POST {path}`")];
        assert!(spellings.iter().any(|spelling| guide.contains(spelling)), "HTTP.md does not list {path}");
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

/// A client of `GET /` acts as the leader if the response has its pod's name. A pod keeps its name when its sidecar
/// restarts, so the new sidecar must not report that name for the old sidecar's term.
#[test]
fn restarted_process_does_not_report_the_term_of_its_namesake() {
    let place = Place::new();
    let first = place.serve("pod", &["--name", "jobs"]);
    first.wait_for_status("/leader", 200);

    let second = place.serve_on_port("pod", &["serve", "--name", "jobs", "--listen", "127.0.0.1:0"]);
    second.wait_for_status("/follower", 200);

    assert_eq!(first.server.get("/").json()["name"], "pod");
    assert_eq!(second.server.get("/").json()["name"], "");
}

#[test]
fn leader_needs_a_running_command() {
    let place = Place::new();
    let options = ["run", "--name", "jobs", "--http", "127.0.0.1:0", "--", "sleep", "1000"];
    let replica = place.serve_on_port("a", &options);
    // A response with status 200 must name the command's process.
    let leading_command = || {
        let response = replica.server.get("/leader");
        let pid = response.json()["child"]["pid"].as_i64();
        (response.status == 200).then(|| Pid::from_raw(pid.unwrap().try_into().unwrap()).unwrap())
    };
    let first = wait_for("the command", leading_command);

    kill_process(first, Signal::KILL).unwrap();
    wait_until("the end of the command", || test_kill_process(first).is_err());

    // `run` learns of the command's end a moment later, from the guard process that is the command's parent.
    wait_until("the end of the term", || leading_command() != Some(first));
    let second = wait_for("the next term", leading_command);
    assert_ne!(first, second);
    assert_eq!(replica.server.get("/v1/status").json()["child"]["starts"], 2);
}

#[test]
fn sigterm_hands_off_and_removes_the_socket() {
    let place = Place::new();
    let start = |owner: &str| place.serve(owner, &["--name", "jobs", "--drain", "0s"]);
    let mut leader = start("a");
    leader.wait_for_status("/leader", 200);
    let follower = start("b");

    leader.signal(Signal::TERM);

    assert_eq!(leader.code(), 0);
    assert!(!place.path().join("a.sock").exists(), "the socket outlasts its server");
    follower.wait_for_status("/leader", 200);
    assert_eq!(history_with(&follower, "jobs", "b")["terms"][1]["owner"], "a");

    // A process that starts later reads the first term from the table.
    let latecomer = start("c");
    let first_term = wait_for("the history", || history_with(&latecomer, "jobs", "b")["terms"].get(1).cloned());
    assert_eq!(first_term["owner"], "a", "{first_term}");
    assert_eq!(first_term["end_reason"], "shut_down", "{first_term}");
    assert_eq!(first_term["release"], "released", "{first_term}");
    assert!(first_term["ended_ms_ago"].is_u64(), "{first_term}");
}
