//! Terms that `serve --for-clients` wins on behalf of individual clients.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dynamo_elector_rig::checks::case;
use dynamo_elector_rig::cli::{Place, Running, wait_until};
use rustix::process::Signal;

use crate::clients::{Lease, Renewal, metric, sidecar, wait_for_waiters};
use crate::support::assert_status;

const TRY_TERM: &str = "/v1/terms?name=billing";
const WAIT_FOR_TERM: &str = "/v1/terms?name=billing&wait=15s";

/// Why each past term of the election `billing` has ended, the oldest first.
fn end_reasons(place: &Place) -> Vec<String> {
    let history = place.run("history billing --json").json();
    let mut terms = history["terms"].as_array().unwrap().clone();
    terms.sort_by_key(|term| term["fencing_token"].as_u64());
    terms.iter().filter_map(|term| term["end_reason"].as_str()).map(str::to_owned).collect()
}

#[test]
fn each_term_belongs_to_one_client_and_records_its_end() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let first = Lease::take(&one.server, "/v1/terms?name=billing&ttl=1m");

    let refused = one.server.post(TRY_TERM);
    assert_status(&refused, 409);
    assert_eq!(refused.json()["holder"], "one");
    let leader = one.server.get("/leader?name=billing");
    assert_status(&leader, 200);
    assert_eq!(leader.json()["valid_for_ms"], 0, "only the client of the term may get a promise");
    assert_eq!(metric(&one.server, r#"leader_election_master_status{name="billing",table="locks"}"#), 1.0);

    // The first client succeeds, the second reports a failure, and the third does not renew.
    first.release("");
    Lease::take(&one.server, WAIT_FOR_TERM).release("?failed=true");
    let silent = Lease::take(&one.server, &format!("{WAIT_FOR_TERM}&ttl=1s"));
    let last = Lease::take(&one.server, WAIT_FOR_TERM);

    assert_eq!(silent.fencing_token, 3);
    assert_eq!(last.fencing_token, 4);
    wait_until("the history", || end_reasons(&place) == ["work_ended", "work_failed", "work_failed"]);
}

#[test]
fn sidecar_campaigns_only_while_a_client_waits() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let two = sidecar(&place, "two");
    let first = Lease::take(&one.server, &format!("{WAIT_FOR_TERM}&ttl=1m"));

    // One client of the second sidecar is refused, and another client disconnects while it waits.
    assert_eq!(two.server.post(TRY_TERM).json()["holder"], "one");
    let waiter = two.server.open(&format!("POST {WAIT_FOR_TERM}"), "").unwrap();
    wait_for_waiters(&two.server, 1);
    drop(waiter);
    wait_for_waiters(&two.server, 0);

    first.release("");
    // A sidecar that still campaigned would claim the election during this time.
    std::thread::sleep(Duration::from_secs(3));

    let status = place.run("status billing --json").json();
    assert_eq!(status["state"], "released");
    assert_eq!(status["fencing_token"], 1);
    assert_eq!(two.server.get("/v1/elections").json()["elections"][0]["name"], "billing");
}

#[test]
#[ignore = "long: the gate runs it"]
fn promise_holds_through_a_handoff_a_pause_and_a_stop() {
    #[derive(Debug, PartialEq)]
    enum End {
        OperatorsHandoff,
        HandoffAtSidecar,
        PauseAtSidecar,
        Stop,
        SecondSignal,
    }

    for end in [End::OperatorsHandoff, End::HandoffAtSidecar, End::PauseAtSidecar, End::Stop, End::SecondSignal] {
        let _case = case!(end);
        let place = Place::new();
        let one = sidecar(&place, "one");
        let two = sidecar(&place, "two");
        // This client never releases, so its rival also waits for the ttl after its last renewal.
        let lease = Lease::take(&one.server, &format!("{WAIT_FOR_TERM}&ttl=5s"));

        let _operator;
        match end {
            End::OperatorsHandoff => _operator = Running::start(place.command("hand-off billing")),
            End::HandoffAtSidecar => assert_status(&one.server.post("/v1/hand-off?name=billing"), 202),
            End::PauseAtSidecar => assert_status(&one.server.post("/v1/pause?name=billing"), 202),
            End::Stop => one.signal(Signal::TERM),
            End::SecondSignal => {
                one.signal(Signal::TERM);
                one.signal_again(Signal::INT);
            }
        }

        let was_asked_to_stop = lease.renew_until_taken_over(&two.server, WAIT_FOR_TERM);
        if end != End::SecondSignal {
            assert!(was_asked_to_stop, "the sidecar has not asked its client to stop");
        }
    }
}

/// With a `ttl` of 2 s, only the drain can extend the promise beyond 2 s after the request to stop.
#[test]
fn only_a_handoff_without_the_option_drain_gives_a_long_step_its_time() {
    #[derive(Debug)]
    enum End {
        Handoff,
        Stop,
    }

    for (end, options, expected) in [
        (End::Handoff, &[][..], Renewal::AskedToStop),
        (End::Handoff, &["--drain", "2s"], Renewal::Lost),
        (End::Stop, &[], Renewal::Lost),
    ] {
        let _case = case!(end, options);
        let place = Place::new();
        let one = place.with_timing("default").serve("one", &[&["--for-clients", "billing"], options].concat());
        let mut lease = Lease::take(&one.server, &format!("{WAIT_FOR_TERM}&ttl=2s"));

        match end {
            End::Handoff => assert_status(&one.server.post("/v1/hand-off?name=billing"), 202),
            End::Stop => one.signal(Signal::TERM),
        }
        wait_until("the request to stop", || lease.renew() != Renewal::Renewed);
        let step_ends_at = Instant::now() + Duration::from_millis(2_100);
        wait_until("the end of the step", || lease.renew() == Renewal::Lost || Instant::now() > step_ends_at);

        assert_eq!(lease.renew(), expected);
    }
}

#[test]
fn client_that_stops_on_request_hands_off_at_once() {
    let place = Place::new();
    let mut one = place.with_timing("default").serve("one", &["--for-clients", "billing"]);
    let mut lease = Lease::take(&one.server, WAIT_FOR_TERM);

    one.signal(Signal::TERM);
    wait_until("the request to stop", || {
        let renewal = lease.renew();
        assert_ne!(renewal, Renewal::Lost);
        renewal == Renewal::AskedToStop
    });
    lease.release("");

    assert_eq!(one.code(), 0);
    assert_eq!(end_reasons(&place), ["shut_down"]);
    assert!(
        Instant::now() < lease.promised_until,
        "the sidecar has waited for its promise to a client that had stopped"
    );
}

#[test]
fn work_that_does_not_stop_keeps_its_term_and_shows() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let mut lease = Lease::take(&one.server, &format!("{WAIT_FOR_TERM}&ttl=3s"));
    let has_returned = AtomicBool::new(false);

    std::thread::scope(|scope| {
        // The client renews even after its promises have ended. It also gives up, so that a failed check ends the test.
        scope.spawn(|| {
            let began = Instant::now();
            while !has_returned.load(Ordering::Relaxed) && began.elapsed() < Duration::from_secs(60) {
                lease.renew();
                std::thread::sleep(Duration::from_millis(100));
            }
        });

        let handoff = place.run("hand-off billing --wait 6s").ends_with(2);
        assert!(handoff.stdout.contains("or end its process"), "{handoff:?}");
        assert!(handoff.stdout.contains("`unlock billing --fencing-token 1`"), "{handoff:?}");
        place.wait_for_line("one.log", "billing: the client's work was asked to stop");

        let status = place.run("status billing --json").ok().json();
        assert!(status["problem"].to_string().contains("one was asked to stop"), "{status}");
        let pause = place.run("pause billing --yes --wait 0").ends_with(2);
        assert!(pause.stdout.contains("or end its process"), "{pause:?}");
        has_returned.store(true, Ordering::Relaxed);
    });

    assert_eq!(lease.renew(), Renewal::Lost, "a renewal after the drain earns no time");
    lease.release("");
    assert_eq!(place.state("billing"), "released");
}

#[test]
fn first_request_gets_the_term_of_a_long_dead_sidecar() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    Lease::take(&one.server, TRY_TERM);
    one.signal(Signal::KILL);
    // `status --verify` returns only when the lease has expired.
    place.run("status billing --verify").ends_with(1);

    let two = sidecar(&place, "two");

    assert_eq!(Lease::take(&two.server, TRY_TERM).fencing_token, 2);
}

#[test]
fn live_leader_adds_no_wait() {
    // A request that waited for the next heartbeat would get `may_be_dead` long before it.
    let place = Place::new();
    let one = place.serve("one", &["--for-clients", "billing", "--lease", "5m"]);
    let two = sidecar(&place, "two");
    let _lease = Lease::take(&one.server, &format!("{WAIT_FOR_TERM}&ttl=5m"));

    let refused = two.server.post(TRY_TERM);

    assert_status(&refused, 409);
    assert_eq!(refused.json()["holder"], "one");
}

#[test]
fn paused_election_is_given_to_no_client() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    Lease::take(&one.server, WAIT_FOR_TERM).release("");

    place.run("pause billing --yes").ok();
    let refused = one.server.post("/v1/terms?name=billing&wait=2s");
    assert_status(&refused, 409);
    assert_eq!(refused.json()["is_paused"], true, "{refused:?}");

    place.run("resume billing").ok();
    assert_eq!(Lease::take(&one.server, WAIT_FOR_TERM).fencing_token, 2);
}

#[test]
#[ignore = "long: the gate runs it"]
fn unused_elections_make_room_for_new_ones() {
    const MAX_ELECTIONS: usize = 256;
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "*"]);
    let term_path = |number| format!("/v1/terms?name=e{number}&wait=15s&ttl=5m");
    let leases: Vec<Lease> = (0..MAX_ELECTIONS).map(|number| Lease::take(&one.server, &term_path(number))).collect();
    let further_election = term_path(MAX_ELECTIONS);
    assert_status(&one.server.post(&further_election), 429);

    leases[7].release("");
    wait_until("a term of the further election", || one.server.post(&further_election).status == 201);

    // The sidecar has dropped the unused election and its metrics, and has kept the metrics of the other elections.
    assert_status(&one.server.get("/v1/status?name=e7"), 404);
    wait_until("metrics without the election", || !one.server.get("/metrics").body.contains(r#"name="e7""#));
    assert_eq!(metric(&one.server, r#"leader_election_master_status{name="e8",table="locks"}"#), 1.0);
    let metrics = one.server.get("/metrics").body;
    for comment in ["# HELP leader_election_master_status ", "# TYPE leader_election_master_status "] {
        assert_eq!(metrics.matches(comment).count(), 1, "{comment}");
    }
}

/// After its term, a candidate usually delays its next campaign so that other machines can win. If the sidecar did that
/// between the terms of its own clients, five such delays would make a request time out, and `Lease::take` would fail.
#[test]
fn waiting_client_does_not_let_others_go_first_for_its_sibling() {
    const WAITERS: u32 = 5;
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "billing"]);
    let first = Lease::take(&one.server, &format!("{WAIT_FOR_TERM}&ttl=1m"));

    std::thread::scope(|scope| {
        for _ in 0..WAITERS {
            scope.spawn(|| Lease::take(&one.server, WAIT_FOR_TERM).release(""));
        }
        wait_for_waiters(&one.server, WAITERS);
        first.release("");
    });
}

#[test]
fn release_of_a_term_is_answered_when_the_table_has_it() {
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "billing"]);
    let lease = Lease::take(&one.server, WAIT_FOR_TERM);

    // Blocking the table delays the write that releases the lease. A sidecar that responded without waiting for that
    // write would be killed before the write is applied.
    let stall = place.block_table();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(stall);
        });
        lease.release("");
        one.signal(Signal::KILL);
    });

    assert_eq!(place.state("billing"), "released");
}
