//! The requests below `/v1/operator`, which concern a whole election. A server accepts them even if it is no candidate
//! in that election.

use dynamo_elector_rig::checks::case;
use dynamo_elector_rig::cli::{Place, Serving, wait_for, wait_until};
use serde_json::Value;

use crate::support::assert_status;

/// Posts an operator's request, which `replica` must accept. Polls the URL in the `Location` header until the operation
/// has ended, and returns the last response's JSON.
#[track_caller]
fn operate(replica: &Serving, request: &str) -> Value {
    let accepted = replica.server.post(&format!("/v1/operator/{request}"));
    assert_status(&accepted, 202);
    assert_eq!(accepted.json()["outcome"], "in_progress");

    let report_path = accepted.header("location").unwrap();
    wait_for("the end of the request", || {
        let report = replica.server.get(report_path).json();
        (!report["ended_ms_ago"].is_null()).then_some(report)
    })
}

#[test]
fn any_process_hands_off_pauses_and_resumes_an_election() {
    let place = Place::new();
    let a = place.serve("a", &["--drain", "0s", "--name", "jobs"]);
    a.wait_for_status("/leader", 200);
    let b = place.serve("b", &["--drain", "0s", "--name", "jobs"]);
    let outsider = place.serve("c", &["--name", "other"]);

    let handoff = operate(&outsider, "hand-off?name=jobs&by=alice");
    assert_eq!(handoff["outcome"], "done", "{handoff}");
    assert_eq!(handoff["leader"], "b");
    assert_eq!(handoff["by"], "alice");
    b.wait_for_status("/leader", 200);

    let refused = operate(&outsider, "transfer?name=jobs&by=alice&to=web-77");
    assert_eq!(refused["outcome"], "refused", "{refused}");
    assert_eq!(refused["error"]["kind"], "refused", "{refused}");
    assert_eq!(b.server.get("/leader").status, 200, "the leader must stay after a transfer to an unknown candidate");

    let transfer = operate(&outsider, "transfer?name=jobs&by=alice&to=a");
    assert_eq!(transfer["outcome"], "done", "{transfer}");
    assert_eq!(transfer["leader"], "a", "{transfer}");

    let pause = operate(&outsider, "pause?name=jobs&by=alice&reason=new+kernel");
    assert_eq!(pause["outcome"], "done", "{pause}");
    for candidate in [&a, &b] {
        let status = wait_for("the pause", || {
            let status = candidate.server.get("/v1/status").json();
            let shows_pause = status["election_pause"]["reason"] == "new kernel" && status["leader"].is_null();
            shows_pause.then_some(status)
        });
        assert_eq!(status["election_pause"]["by"], "alice");
        assert_eq!(status["is_paused"], false, "`is_paused` is only for a pause of this process");
    }
    let without_leader = outsider.server.post("/v1/operator/hand-off?name=jobs&by=alice");
    assert_status(&without_leader, 409);

    let resume = operate(&outsider, "resume?name=jobs&by=bob");
    assert_eq!(resume["outcome"], "done", "{resume}");
    wait_until("a leader", || [&a, &b].iter().any(|candidate| candidate.server.get("/leader").status == 200));
}

#[test]
fn handoff_without_a_standby_is_not_done() {
    let place = Place::new();
    let leader = place.serve("a", &["--drain", "0s", "--name", "jobs"]);
    leader.wait_for_status("/leader", 200);

    let handoff = operate(&leader, "hand-off?name=jobs&by=alice");

    assert_eq!(handoff["outcome"], "overtaken", "{handoff}");
    assert_eq!(handoff["leader"], "a", "{handoff}");
}

#[test]
fn requests_that_cannot_work_are_refused_at_once() {
    let place = Place::new();
    let on_port = place.serve_on_port("a", &["serve", "--listen", "127.0.0.1:0", "--name", "jobs"]);
    on_port.wait_for_status("/leader", 200);
    let on_socket = place.serve("b", &["--name", "jobs"]);

    assert_status(&on_port.server.post("/v1/operator/pause?name=jobs&by=alice"), 401);
    let with_long_operator = format!("/v1/operator/pause?name=jobs&by={}", "x".repeat(257));
    for (path, status) in [
        ("/v1/operator/explode?name=jobs&by=alice", 404),
        ("/v1/operator/pause?name=unknown&by=alice", 404),
        ("/v1/operator/pause?by=alice", 400),
        ("/v1/operator/pause?name=jobs", 400),
        ("/v1/operator/pause?name=jobs&by=", 400),
        ("/v1/operator/transfer?name=jobs&by=alice", 400),
        ("/v1/operator/pause?name=jobs&by=a%0Ab", 400),
        (&with_long_operator, 400),
    ] {
        let _case = case!(path);
        assert_status(&on_socket.server.post(path), status);
    }
    assert_status(&on_socket.server.get("/v1/operator/requests/7"), 404);

    assert_eq!(on_port.server.get("/leader").status, 200, "a refused request has ended the term");
}
