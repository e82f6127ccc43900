//! Requests that concern a whole election, sent to a process that does not lead it.

use dynamo_elector_rig::cli::{Place, Response, Serving, wait_for};
use serde_json::{Value, json};

/// The end of an accepted request.
fn end(replica: &Serving, accepted: &Response) -> Value {
    assert_eq!(accepted.status, 202, "{accepted:?}");
    assert_eq!(accepted.json()["outcome"], "in_progress");
    let path = accepted.header("location").unwrap();
    wait_for("the end of the request", || {
        Some(replica.server.get(path).json()).filter(|report| !report["ended_ms_ago"].is_null())
    })
}

#[test]
fn any_process_hands_off_pauses_and_resumes_an_election() {
    let place = Place::new();
    let leader = place.serve("a", &["--drain", "0s", "--name", "jobs"]);
    leader.wait_for_status("/leader", 200);
    let follower = place.serve("b", &["--drain", "0s", "--name", "jobs"]);
    // It takes no part in the election.
    let other = place.serve("c", &["--name", "other"]);

    let done = end(&other, &other.server.post("/v1/operator/hand-off?name=jobs&by=alice"));
    assert_eq!((&done["outcome"], &done["leader"], &done["by"]), (&json!("done"), &json!("b"), &json!("alice")));
    follower.wait_for_status("/leader", 200);

    let refused = end(&other, &other.server.post("/v1/operator/transfer?name=jobs&by=alice&to=web-77"));
    assert_eq!((&refused["outcome"], &refused["error"]["kind"]), (&json!("refused"), &json!("refused")), "{refused}");
    assert_eq!(follower.server.get("/leader").status, 200, "the leader stays");
    let done = end(&other, &other.server.post("/v1/operator/transfer?name=jobs&by=alice&to=a"));
    assert_eq!((&done["outcome"], &done["leader"]), (&json!("done"), &json!("a")), "{done}");

    let paused = end(&other, &other.server.post("/v1/operator/pause?name=jobs&by=alice&reason=new+kernel"));
    assert_eq!(paused["outcome"], "done");
    for replica in [&leader, &follower] {
        let is_paused =
            |status: &Value| status["election_pause"]["reason"] == "new kernel" && status["leader"].is_null();
        let status = wait_for("a pause", || Some(replica.server.get("/v1/status").json()).filter(is_paused));
        assert_eq!((&status["election_pause"]["by"], &status["is_paused"]), (&json!("alice"), &json!(false)));
    }
    assert_eq!(other.server.post("/v1/operator/hand-off?name=jobs&by=alice").status, 409, "nobody leads");
    assert_eq!(end(&other, &other.server.post("/v1/operator/resume?name=jobs&by=bob"))["outcome"], "done");
    wait_for("a leader", || [&leader, &follower].into_iter().find(|it| it.server.get("/leader").status == 200));
}

#[test]
fn handoff_without_a_standby_is_not_done() {
    let place = Place::new();
    let only = place.serve("a", &["--drain", "0s", "--name", "jobs"]);
    only.wait_for_status("/leader", 200);
    let ended = end(&only, &only.server.post("/v1/operator/hand-off?name=jobs&by=alice"));
    assert_eq!((&ended["outcome"], &ended["leader"]), (&json!("overtaken"), &json!("a")), "{ended}");
}

#[test]
fn requests_that_cannot_work_are_refused_at_once() {
    let place = Place::new();
    let options = ["serve", "--listen", "127.0.0.1:0", "--name", "jobs"];
    let remote = place.serve_on_port("a", &options);
    remote.wait_for_status("/leader", 200);
    let local = place.serve("b", &["--name", "jobs"]);
    assert_eq!(remote.server.post("/v1/operator/pause?name=jobs&by=alice").status, 401);
    let long = format!("/v1/operator/pause?name=jobs&by={}", "x".repeat(257));
    for (path, status) in [
        ("/v1/operator/explode?name=jobs&by=alice", 404),
        ("/v1/operator/pause?name=unknown&by=alice", 404),
        ("/v1/operator/pause?by=alice", 400),
        ("/v1/operator/pause?name=jobs", 400),
        ("/v1/operator/pause?name=jobs&by=", 400),
        ("/v1/operator/transfer?name=jobs&by=alice", 400),
        ("/v1/operator/pause?name=jobs&by=a%0Ab", 400),
        (&long, 400),
    ] {
        assert_eq!(local.server.post(path).status, status, "{path}");
    }
    assert_eq!(local.server.get("/v1/operator/requests/7").status, 404);
    assert_eq!(remote.server.get("/leader").status, 200, "none of them had an effect");
}
