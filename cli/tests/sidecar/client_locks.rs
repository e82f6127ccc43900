//! Locks that `serve --for-clients` holds for single clients.

use std::time::{Duration, Instant};

use dynamo_elector_rig::cli::{Place, wait_until};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

use crate::clients::{Lease, metric, sidecar};

const WAIT: &str = "/v1/locks?name=customer/1&wait=15s";

#[test]
fn lock_belongs_to_one_client_until_it_is_released() {
    let place = Place::new();
    let (one, two) = (sidecar(&place, "one"), sidecar(&place, "two"));
    let mut first = Lease::take(&one.server, "/v1/locks?name=customer%2F1&ttl=3");
    // Longer than the ttl and the lease.
    for _ in 0..8 {
        for server in [&one.server, &two.server] {
            let refused = server.post("/v1/locks?name=customer/1");
            assert_eq!((refused.status, &refused.json()["holder"]), (409, &"one".into()), "{refused:?}");
        }
        assert_eq!(first.renew(), Some(false));
        std::thread::sleep(Duration::from_millis(450));
    }
    assert_eq!(place.run("lock customer/1 --try -- true").code, 124);
    Lease::take(&one.server, "/v1/locks?name=customer/2").release("");
    first.release("");
    let second = Lease::take(&two.server, "/v1/locks?name=customer/1");
    first.release("");
    assert_eq!((first.renew(), second.token, place.state("customer/1").as_str()), (None, 2, "held"));
}

#[test]
fn lock_of_a_silent_client_is_released_after_its_promise() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let mut silent = Lease::take(&one.server, "/v1/locks?name=customer/1&ttl=1500ms");
    assert_eq!(metric(&one.server, "sidecar_client_leases"), 1.0);
    let _next = Lease::take(&one.server, WAIT);
    assert!(Instant::now() > silent.until, "{:?} of the promise remain", silent.until - Instant::now());
    assert_eq!(silent.renew(), None);
    assert_eq!(metric(&one.server, "sidecar_client_failures_total{kind=\"expired\"}"), 1.0);
    place.wait_for_line("one.log", "customer/1: the client has not renewed");
}

#[test]
fn first_request_gets_the_lock_of_a_long_dead_sidecar() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let lease = Lease::take(&one.server, "/v1/locks?name=customer/1");
    one.signal(Signal::KILL);
    place.run("status customer/1 --verify").ends_with(1);
    let two = sidecar(&place, "two");
    assert_eq!(Lease::take(&two.server, "/v1/locks?name=customer/1").token, lease.token + 1);
}

#[test]
#[ignore = "long: the gate runs it"]
fn client_that_asks_again_gets_a_dead_holders_lock_with_a_long_lease() {
    let place = Place::new();
    // The version has no time, so the holder looks dead from the start.
    let record = [("key", "customer/1"), ("ownerName", "dead"), ("leaseDuration", "20s"), ("recordVersionNumber", "v")];
    let one = sidecar(&place, "one");
    tokio::runtime::Runtime::new().unwrap().block_on(place.put_texts(&record));
    let refused = one.server.post("/v1/locks?name=customer/1");
    assert_eq!((refused.status, &refused.json()["may_be_dead"]), (409, &true.into()), "{refused:?}");
    assert_eq!(one.server.post("/v1/locks?name=customer/1").status, 201);
    assert_eq!(sidecar(&place, "two").server.post("/v1/locks?name=customer/1").json()["may_be_dead"], false);
}

/// As `tests/behaviour/lock/ways_to_acquire.rs` does for the library. The round trip and the faults are drawn there.
#[test]
#[ignore = "long: the gate runs it"]
fn free_lock_is_granted_and_busy_is_said_only_of_a_held_one() {
    let place = Place::new();
    let (one, two) = (sidecar(&place, "one"), sidecar(&place, "two"));
    for seed in 0..24 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (slots, wait) = (rng.usize(1..=3), ["0s", "300ms", "700ms"][rng.usize(..3)]);
        let (stays_held, has_older_waiter) = (rng.u8(..4) == 0, rng.bool());
        let path = format!("/v1/locks?name=customer/{seed}&ttl=1m{}", ["", "&slots=2", "&slots=3"][slots - 1]);
        let held: Vec<Lease> = (0..slots).map(|_| Lease::take(&one.server, &path)).collect();
        let older = has_older_waiter.then(|| {
            let (server, path) = (two.server.clone(), format!("{path}&wait=1m"));
            let older = std::thread::spawn(move || Lease::take(&server, &path));
            wait_until("the waiter", || metric(&two.server, "sidecar_client_waiters") == 1.0);
            older
        });
        let release = || held.iter().for_each(|lease| lease.release(""));
        if !stays_held {
            release();
        }
        let response = two.server.post(&format!("{path}&wait={wait}"));
        if response.status == 201 {
            let id = response.json()["id"].as_str().unwrap().to_owned();
            two.server.send(&format!("DELETE /v1/leases/{id}"), "").unwrap();
        }
        if stays_held {
            release();
        }
        older.into_iter().for_each(|older| older.join().unwrap().release(""));
        // The older waiter may have taken the only lock.
        let may_be_busy = stays_held || (has_older_waiter && slots == 1);
        let is_right = match response.status {
            201 => !stays_held,
            409 => may_be_busy,
            _ => false,
        };
        assert!(is_right, "seed {seed}: {path}, {wait}, {stays_held}, {has_older_waiter}: {response:?}");
    }
}

#[test]
fn promise_holds_however_the_sidecar_ends() {
    for signals in [&[Signal::TERM][..], &[Signal::TERM, Signal::INT], &[Signal::KILL]] {
        let place = Place::new();
        let (mut one, two) = (sidecar(&place, "one"), sidecar(&place, "two"));
        let lease = Lease::take(&one.server, "/v1/locks?name=customer/1");
        one.signal(signals[0]);
        if let Some(second) = signals.get(1) {
            one.signal_again(*second);
        }
        let was_told = lease.cling(&two.server, WAIT);
        if signals == [Signal::TERM] {
            assert!(was_told);
            assert_eq!(one.code(), 0);
        }
    }
}

#[test]
fn stop_refuses_waiters_and_ends_with_the_last_release() {
    let place = Place::new();
    let mut one = place.with_timing("economy").serve("one", &["--for-clients", "*"]);
    let mut lease = Lease::take(&one.server, "/v1/locks?name=customer/1&ttl=1m");
    let server = one.server.clone();
    let waiter = std::thread::spawn(move || server.post(WAIT).status);
    wait_until("the waiter", || metric(&one.server, "sidecar_client_waiters") == 1.0);
    one.signal(Signal::TERM);
    assert_eq!((waiter.join().unwrap(), lease.renew()), (503, Some(true)));
    assert_eq!([one.server.get("/readyz").status, one.server.post("/v1/locks?name=other").status], [503; 2]);
    lease.release("");
    assert_eq!((one.code(), place.state("customer/1").as_str()), (0, "released"));
    assert!(Instant::now() < lease.until, "it has waited for the promise of a client that had stopped");
}

#[test]
fn promise_never_outlasts_the_lease_in_a_table_that_stalls() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let mut lease = Lease::take(&one.server, "/v1/locks?name=customer/1&ttl=1h");
    let (stall, stalled) = (place.block_table(), Instant::now());
    wait_until("the loss", || lease.renew().is_none());
    assert!(lease.until <= stalled + Duration::from_millis(2_400));
    let refused = one.server.post("/v1/locks?name=customer/2");
    assert_eq!((refused.status, refused.header("retry-after")), (503, Some("1")), "{refused:?}");
    drop(stall);
    Lease::take(&one.server, WAIT);
}

#[test]
fn waiter_that_disconnects_gets_nothing() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let mut lease = Lease::take(&one.server, "/v1/locks?name=customer/1&ttl=1m");
    let waiter = one.server.open(&format!("POST {WAIT}&ttl=1h"), "").unwrap();
    wait_until("the waiter", || metric(&one.server, "sidecar_client_waiters") == 1.0);
    drop(waiter);
    wait_until("its end", || metric(&one.server, "sidecar_client_waiters") == 0.0);
    assert_eq!(lease.renew(), Some(false));
    lease.release("");
    assert_eq!(Lease::take(&one.server, "/v1/locks?name=customer/1").token, 2);
}

#[test]
fn slots_are_shared_with_the_command_line() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let take = || one.server.post("/v1/locks?name=billing&slots=2&ttl=1m");
    let mut slots = [take(), take()].map(|granted| granted.json()["slot"].as_u64().unwrap());
    slots.sort_unstable();
    assert_eq!((slots, take().status), ([0, 1], 409));
    assert_eq!(place.run("lock billing --slots 2 --try -- true").code, 124);
    assert_eq!(place.run("lock billing --slots 3 -- printenv ELECTION_SLOT").stdout, "2\n");
}

#[test]
#[ignore = "needs more than 256 file descriptors: the gate runs it"]
fn crowd_for_one_name_is_limited_and_delays_no_other_client() {
    // The test has as many connections as the sidecar.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "*"]);
    let mut lease = Lease::take(&one.server, "/v1/locks?name=hot&ttl=5m");
    let _crowd: Vec<_> = (0..1_025).map(|_| one.server.open("POST /v1/locks?name=hot&wait=5m", "").unwrap()).collect();
    wait_until("the crowd", || metric(&one.server, "sidecar_client_waiters") == 1_025.0);
    let refused = one.server.post("/v1/locks?name=hot&wait=5m");
    assert!(refused.status == 429 && refused.body.contains("1024"), "{refused:?}");
    assert_eq!(metric(&one.server, "sidecar_client_failures_total{kind=\"refused\"}"), 1.0);
    Lease::take(&one.server, "/v1/locks?name=other&wait=5s");
    assert_eq!(lease.renew(), Some(false));
}

#[test]
fn wrong_request_gets_a_status_and_its_cause() {
    let place = Place::new();
    let one = place.serve("one", &["--for-clients", "customer/*", "own", "--name", "own"]);
    let long = format!("POST /v1/locks?name=customer/{}", "x".repeat(3_000));
    for (request, status, cause) in [
        ("POST /v1/locks", 400, "name is missing"),
        ("POST /v1/terms?name=", 400, "name is missing"),
        ("POST /v1/locks?name=orders/1", 403, "--for-clients"),
        ("POST /v1/terms?name=orders", 403, "--for-clients"),
        ("POST /v1/terms?name=own", 403, "--name"),
        ("POST /v1/locks?name=customer/1&timeout=5", 400, "no parameter \"timeout\""),
        ("POST /v1/locks?name=customer/1&name=customer/2", 400, "twice"),
        ("POST /v1/terms?name=customer/1&slots=2", 400, "no parameter \"slots\""),
        ("POST /v1/locks?name=customer/%fe", 400, "not UTF-8"),
        ("POST /v1/locks?name=customer/1&ttl=0", 400, "ttl must be from"),
        ("POST /v1/locks?name=customer/1&ttl=10000", 400, "to 1 h"),
        ("POST /v1/locks?name=customer/1&wait=-1", 400, "wait: use a form"),
        ("POST /v1/locks?name=customer/1&wait=2h", 400, "wait must be"),
        ("POST /v1/locks?name=customer/1&slots=65", 400, "1 to 64"),
        ("POST /v1/locks?name=customer/1%23fence", 400, "#fence"),
        ("POST /v1/terms?name=customer/1%23fence", 400, "#fence"),
        (&long, 400, "bytes"),
        ("DELETE /v1/leases/undefined", 400, "not a lease ID"),
        ("POST /v1/leases/67e55044-10b1-426f-9247-bb680e5fe0c8/renew", 410, "lost"),
        ("POST /v1/leases/67e55044-10b1-426f-9247-bb680e5fe0c8/renew?ttl=5", 400, "no parameter"),
        ("GET /v1/locks?name=customer/1", 405, "POST"),
    ] {
        let response = one.server.send(request, "").unwrap();
        assert_eq!(response.status, status, "{request}: {response:?}");
        assert!(response.json()["error"].as_str().unwrap().contains(cause), "{request}: {response:?}");
    }
    assert_eq!(metric(&one.server, "sidecar_client_waiters") + metric(&one.server, "sidecar_client_leases"), 0.0);
}

#[test]
fn clients_need_the_option_and_access() {
    let place = Place::new();
    let plain = place.serve("plain", &["--name", "e"]);
    assert_eq!(plain.server.post("/v1/locks?name=e").status, 404);
    for (line, cause) in [
        ("serve --for-clients k", "--api-token-file"),
        ("serve --for-clients k[ --listen unix:s", "k["),
        ("serve --for-clients k --listen unix:s --check true", "--name"),
    ] {
        assert!(place.run(line).ends_with(125).stderr.contains(cause), "{line}");
    }
    place.write("token", "secret\n");
    let options = ["serve", "--for-clients", "k", "--listen", "127.0.0.1:0", "--api-token-file", "token"];
    let tcp = place.serve_on_port("tcp", &options);
    let server = &tcp.server;
    let granted = server.send("POST /v1/locks?name=k", "Authorization: Bearer secret\r\n");
    let path = granted.unwrap().header("location").unwrap().to_owned();
    for request in
        ["POST /v1/locks?name=k", "POST /v1/terms?name=k", &format!("POST {path}/renew"), &format!("DELETE {path}")]
    {
        assert_eq!(server.send(request, "").unwrap().status, 401, "{request}");
        assert_eq!(server.send(request, "Host: evil.example\r\nAuthorization: Bearer secret\r\n").unwrap().status, 421);
    }
}
