//! Terms that `serve --for-clients` wins for single clients.

use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, Running, wait_for, wait_until};
use rustix::process::Signal;

use crate::clients::{Lease, metric, sidecar};

const WAIT: &str = "/v1/terms?name=billing&wait=15s";

fn end_reasons(place: &Place) -> Vec<String> {
    let history = place.run("history billing --json").json();
    let mut terms = history["terms"].as_array().unwrap().clone();
    terms.sort_by_key(|term| term["fencing_token"].as_u64());
    terms.iter().filter_map(|term| Some(term["end_reason"].as_str()?.to_owned())).collect()
}

#[test]
fn each_term_belongs_to_one_client_and_records_its_end() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let first = Lease::take(&one.server, "/v1/terms?name=billing&ttl=1m");
    let refused = one.server.post("/v1/terms?name=billing");
    assert_eq!((refused.status, &refused.json()["holder"]), (409, &"one".into()));
    let leader = one.server.get("/leader?name=billing");
    assert_eq!((leader.status, &leader.json()["valid_for_ms"]), (200, &0.into()), "only the client has a promise");
    assert_eq!(metric(&one.server, "leader_election_master_status{name=\"billing\",table=\"locks\"}"), 1.0);
    first.release("");
    Lease::take(&one.server, WAIT).release("?failed=true");
    let silent = Lease::take(&one.server, &format!("{WAIT}&ttl=1s"));
    let last = Lease::take(&one.server, WAIT);
    assert_eq!((silent.token, last.token), (3, 4));
    wait_until("the history", || end_reasons(&place) == ["work_ended", "work_failed", "work_failed"]);
}

#[test]
fn sidecar_campaigns_only_while_a_client_waits() {
    let place = Place::new();
    let (one, two) = (sidecar(&place, "one"), sidecar(&place, "two"));
    let first = Lease::take(&one.server, &format!("{WAIT}&ttl=1m"));
    assert_eq!(two.server.post("/v1/terms?name=billing").json()["holder"], "one");
    let gone = two.server.open(&format!("POST {WAIT}"), "").unwrap();
    wait_until("the waiter", || metric(&two.server, "sidecar_client_waiters") == 1.0);
    drop(gone);
    wait_until("its end", || metric(&two.server, "sidecar_client_waiters") == 0.0);
    first.release("");
    // Each of them would have claimed by now.
    std::thread::sleep(Duration::from_secs(3));
    let status = place.run("status billing --json").json();
    assert_eq!((&status["state"], &status["fencing_token"]), (&"released".into(), &1.into()));
    assert_eq!(two.server.get("/v1/elections").json()["elections"][0]["name"], "billing");
}

#[test]
#[ignore = "long: the gate runs it"]
fn promise_holds_through_a_handoff_a_pause_and_a_stop() {
    for way in ["operator", "/v1/hand-off?name=billing", "/v1/pause?name=billing", "stop", "second signal"] {
        let place = Place::new();
        let (one, two) = (sidecar(&place, "one"), sidecar(&place, "two"));
        let lease = Lease::take(&one.server, WAIT);
        let _operator = (way == "operator").then(|| Running::start(place.command("hand-off billing")));
        match way {
            "operator" => {}
            "stop" => one.signal(Signal::TERM),
            "second signal" => {
                one.signal(Signal::TERM);
                one.signal_again(Signal::INT);
            }
            path => assert_eq!(one.server.post(path).status, 202),
        }
        assert!(lease.cling(&two.server, WAIT) || way == "second signal", "{way}");
    }
}

#[test]
fn client_that_stops_on_request_hands_off_at_once() {
    let place = Place::new();
    let mut one = place.with_timing("default").serve("one", &["--for-clients", "billing"]);
    let mut lease = Lease::take(&one.server, WAIT);
    one.signal(Signal::TERM);
    wait_for("the request to stop", || lease.renew().unwrap().then_some(()));
    lease.release("");
    assert_eq!((one.code(), end_reasons(&place)), (0, vec!["shut_down".to_owned()]));
    assert!(Instant::now() < lease.until);
}

#[test]
fn paused_election_is_given_to_no_client() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    Lease::take(&one.server, WAIT).release("");
    place.run("pause billing --yes").ok();
    let refused = one.server.post("/v1/terms?name=billing&wait=2s");
    assert_eq!((refused.status, &refused.json()["is_paused"]), (409, &true.into()), "{refused:?}");
    place.run("resume billing").ok();
    assert_eq!(Lease::take(&one.server, WAIT).token, 2);
}

#[test]
#[ignore = "long: the gate runs it"]
fn unused_elections_make_room_for_new_ones() {
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "*"]);
    let path = |number| format!("/v1/terms?name=e{number}&wait=15s&ttl=5m");
    let leases: Vec<_> = (0..256).map(|number| Lease::take(&one.server, &path(number))).collect();
    assert_eq!(one.server.post(&path(256)).status, 429);
    leases[7].release("");
    wait_until("the room", || one.server.post(&path(256)).status == 201);
    assert_eq!(one.server.get("/v1/status?name=e7").status, 404);
    wait_until("the end of its series", || !one.server.get("/metrics").body.contains("name=\"e7\""));
    assert_eq!(metric(&one.server, "leader_election_master_status{name=\"e8\",table=\"locks\"}"), 1.0);
    let scrape = one.server.get("/metrics").body;
    for comment in ["# HELP leader_election_master_status ", "# TYPE leader_election_master_status "] {
        assert_eq!(scrape.matches(comment).count(), 1, "{comment}");
    }
}

#[test]
fn waiting_client_does_not_let_others_go_first_for_its_sibling() {
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "billing"]);
    let first = Lease::take(&one.server, &format!("{WAIT}&ttl=1m"));
    std::thread::scope(|scope| {
        // Five pauses for other machines would be longer than their waits.
        for _ in 0..5 {
            scope.spawn(|| Lease::take(&one.server, WAIT).release(""));
        }
        wait_until("the siblings", || metric(&one.server, "sidecar_client_waiters") == 5.0);
        first.release("");
    });
}

#[test]
fn release_of_a_term_is_answered_when_the_table_has_it() {
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "billing"]);
    let lease = Lease::take(&one.server, WAIT);
    let blocked = place.block_table();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(blocked);
        });
        lease.release("");
        one.signal(Signal::KILL);
    });
    assert_eq!(place.state("billing"), "released");
}
