//! Locks that `serve --for-clients` holds on behalf of individual clients.

use std::time::{Duration, Instant};

use dynamo_elector_rig::checks::{assert_contains, assert_in_range, case};
use dynamo_elector_rig::cli::{Place, exit, wait_until};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

use crate::clients::{Lease, Renewal, metric, sidecar, wait_for_waiters};
use crate::support::{assert_promise_is_over, assert_status, put_lock_of_dead_holder};

const TRY_LOCK: &str = "/v1/locks?name=customer/1";
const WAIT_FOR_LOCK: &str = "/v1/locks?name=customer/1&wait=15s";

#[test]
fn lock_belongs_to_one_client_until_it_is_released() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let two = sidecar(&place, "two");
    let mut first = Lease::take(&one.server, "/v1/locks?name=customer%2F1&ttl=3");

    // The client renews for longer than its ttl and the lease in the table, which both last 3 s.
    for _ in 0..8 {
        for server in [&one.server, &two.server] {
            let refused = server.post(TRY_LOCK);
            assert_status(&refused, 409);
            assert_eq!(refused.json()["holder"], "one");
        }
        assert_eq!(first.renew(), Renewal::Renewed);
        std::thread::sleep(Duration::from_millis(450));
    }
    place.run("lock customer/1 --try -- true").ends_with(exit::BUSY);
    // Other names are free.
    Lease::take(&one.server, "/v1/locks?name=customer/2").release("");

    first.release("");
    let second = Lease::take(&two.server, TRY_LOCK);
    assert_eq!(second.fencing_token, 2);

    // A repeated release does not affect the next holder.
    first.release("");
    assert_eq!(first.renew(), Renewal::Lost);
    assert_eq!(place.state("customer/1"), "held");
}

#[test]
fn lock_of_a_silent_client_is_released_after_its_promise() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let mut silent = Lease::take(&one.server, "/v1/locks?name=customer/1&ttl=1500ms");
    assert_eq!(metric(&one.server, "sidecar_client_leases"), 1.0);

    let _next = Lease::take(&one.server, WAIT_FOR_LOCK);

    assert_promise_is_over(silent.promised_until);
    assert_eq!(silent.renew(), Renewal::Lost);
    assert_eq!(metric(&one.server, r#"sidecar_client_failures_total{kind="expired"}"#), 1.0);
    place.wait_for_line("one.log", "customer/1: the client has not renewed");
}

#[test]
fn first_request_gets_the_lock_of_a_long_dead_sidecar() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let first = Lease::take(&one.server, TRY_LOCK);
    one.signal(Signal::KILL);
    // `status --verify` returns only when the lease has expired.
    place.run("status customer/1 --verify").ends_with(1);

    let two = sidecar(&place, "two");
    let second = Lease::take(&two.server, TRY_LOCK);

    assert_eq!(second.fencing_token, first.fencing_token + 1);
}

#[test]
#[ignore = "long: the gate runs it"]
fn client_that_asks_again_gets_a_dead_holders_lock_with_a_long_lease() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    put_lock_of_dead_holder(&place, "customer/1", "20s");

    // The dead holder's lease is longer than the sidecar's time limit for a request, so the first request is refused.
    let refused = one.server.post(TRY_LOCK);
    assert_status(&refused, 409);
    assert_eq!(refused.json()["may_be_dead"], true, "{refused:?}");
    assert_status(&one.server.post(TRY_LOCK), 201);

    // The new holder is alive.
    let two = sidecar(&place, "two");
    assert_eq!(two.server.post(TRY_LOCK).json()["may_be_dead"], false);
}

/// The sidecar grants a free lock, and responds with 409 only if the lock is held. The library has a similar test in
/// `tests/behaviour/lock/ways_to_acquire.rs`, which also varies the network latency and injects faults.
#[test]
#[ignore = "long: the gate runs it"]
fn free_lock_is_granted_and_busy_is_said_only_of_a_held_one() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let two = sidecar(&place, "two");

    for seed in 0..24 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let slots = rng.usize(1..=3);
        let wait = ["0s", "300ms", "700ms"][rng.usize(..3)];
        let stays_held = rng.u8(..4) == 0;
        let has_older_waiter = rng.bool();
        let _case = case!(seed, slots, wait, stays_held, has_older_waiter);

        // The lock admits `slots` holders at once, and that many clients of the first sidecar acquire it.
        let slots_parameter = if slots > 1 { format!("&slots={slots}") } else { String::new() };
        let path = format!("/v1/locks?name=customer/{seed}&ttl=1m{slots_parameter}");
        let mut held: Vec<Lease> = (0..slots).map(|_| Lease::take(&one.server, &path)).collect();
        let mut older_waiter = None;
        if has_older_waiter {
            let server = two.server.clone();
            let waiting_path = format!("{path}&wait=1m");
            older_waiter = Some(std::thread::spawn(move || Lease::take(&server, &waiting_path)));
            wait_for_waiters(&two.server, 1);
        }
        if !stays_held {
            for lease in held.drain(..) {
                lease.release("");
            }
        }

        let response = two.server.post(&format!("{path}&wait={wait}"));

        // All clients release their leases.
        if response.status == 201 {
            two.server.send(&format!("DELETE /v1/leases/{}", response.json()["id"].as_str().unwrap()), "").unwrap();
        }
        for lease in held {
            lease.release("");
        }
        if let Some(waiter) = older_waiter {
            waiter.join().unwrap().release("");
        }

        if stays_held {
            assert_status(&response, 409);
        } else if has_older_waiter && slots == 1 {
            // The older waiter may have taken the only lock.
            assert!(matches!(response.status, 201 | 409), "{response:?}");
        } else {
            assert_status(&response, 201);
        }
    }
}

#[test]
fn promise_holds_however_the_sidecar_ends() {
    #[derive(Debug, PartialEq)]
    enum End {
        Graceful,
        SecondSignal,
        Killed,
    }

    for end in [End::Graceful, End::SecondSignal, End::Killed] {
        let _case = case!(end);
        let place = Place::new();
        let mut one = sidecar(&place, "one");
        let two = sidecar(&place, "two");
        let lease = Lease::take(&one.server, TRY_LOCK);

        match end {
            End::Graceful => one.signal(Signal::TERM),
            End::SecondSignal => {
                one.signal(Signal::TERM);
                one.signal_again(Signal::INT);
            }
            End::Killed => one.signal(Signal::KILL),
        }

        let was_asked_to_stop = lease.renew_until_taken_over(&two.server, WAIT_FOR_LOCK);
        if end == End::Graceful {
            assert!(was_asked_to_stop, "the sidecar has not asked its client to stop");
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
    let waiter = std::thread::spawn(move || server.post(WAIT_FOR_LOCK));
    wait_for_waiters(&one.server, 1);

    one.signal(Signal::TERM);
    assert_status(&waiter.join().unwrap(), 503);
    assert_eq!(lease.renew(), Renewal::AskedToStop);
    assert_status(&one.server.get("/readyz"), 503);
    assert_status(&one.server.post("/v1/locks?name=other"), 503);

    lease.release("");
    assert_eq!(one.code(), 0);
    assert_eq!(place.state("customer/1"), "released");
    assert!(
        Instant::now() < lease.promised_until,
        "the sidecar has waited for its promise to a client that had stopped"
    );
}

#[test]
fn promise_never_outlasts_the_lease_in_a_table_that_stalls() {
    /// How long after a heartbeat the holder may act, with the rig's lease of 3 s.
    const DEADLINE: Duration = Duration::from_millis(2_400);
    let place = Place::new();
    let one = sidecar(&place, "one");
    let mut lease = Lease::take(&one.server, "/v1/locks?name=customer/1&ttl=1h");

    let stall = place.block_table();
    let stalled_at = Instant::now();
    wait_until("the loss of the lease", || lease.renew() == Renewal::Lost);

    let promise = lease.promised_until.saturating_duration_since(stalled_at);
    assert_in_range("the promise since the table has stalled", promise, ..=DEADLINE);
    let refused = one.server.post("/v1/locks?name=customer/2");
    assert_status(&refused, 503);
    assert_eq!(refused.header("retry-after"), Some("1"), "{refused:?}");

    // The sidecar grants locks again once the table responds.
    drop(stall);
    Lease::take(&one.server, WAIT_FOR_LOCK);
}

#[test]
fn waiter_that_disconnects_gets_nothing() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let mut lease = Lease::take(&one.server, "/v1/locks?name=customer/1&ttl=1m");
    let waiter = one.server.open(&format!("POST {WAIT_FOR_LOCK}&ttl=1h"), "").unwrap();
    wait_for_waiters(&one.server, 1);

    drop(waiter);
    wait_for_waiters(&one.server, 0);
    assert_eq!(lease.renew(), Renewal::Renewed);
    lease.release("");

    let next = Lease::take(&one.server, TRY_LOCK);
    assert_eq!(next.fencing_token, 2, "the sidecar has acquired the lock for the waiter that had left");
}

#[test]
fn slots_are_shared_with_the_command_line() {
    let place = Place::new();
    let one = sidecar(&place, "one");
    let request_slot = || one.server.post("/v1/locks?name=billing&slots=2&ttl=1m");

    let mut slots = [request_slot(), request_slot()].map(|granted| granted.json()["slot"].as_u64().unwrap());
    slots.sort_unstable();

    assert_eq!(slots, [0, 1]);
    assert_status(&request_slot(), 409);
    place.run("lock billing --slots 2 --try -- true").ends_with(exit::BUSY);
    assert_eq!(place.run("lock billing --slots 3 -- printenv ELECTION_SLOT").stdout, "2\n");
}

#[test]
#[ignore = "needs more than 256 file descriptors: the gate runs it"]
fn crowd_for_one_name_is_limited_and_delays_no_other_client() {
    /// The first waiter for a name, and the 1,024 requests that can queue behind it.
    const MAX_WAITERS: u32 = 1_025;
    // The test needs a file descriptor for each connection, as the sidecar does.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "*"]);
    let mut lease = Lease::take(&one.server, "/v1/locks?name=hot&ttl=5m");

    let start_waiter = || one.server.open("POST /v1/locks?name=hot&wait=5m", "").unwrap();
    let _waiters: Vec<_> = (0..MAX_WAITERS).map(|_| start_waiter()).collect();
    wait_for_waiters(&one.server, MAX_WAITERS);

    let refused = one.server.post("/v1/locks?name=hot&wait=5m");
    assert_status(&refused, 429);
    assert_contains(&refused.body, "1024");
    assert_eq!(metric(&one.server, r#"sidecar_client_failures_total{kind="refused"}"#), 1.0);

    // The sidecar still grants a lock with another name, and still renews the holder's lease.
    Lease::take(&one.server, "/v1/locks?name=other&wait=5s");
    assert_eq!(lease.renew(), Renewal::Renewed);
}

#[test]
#[cfg(target_os = "linux")]
fn lease_beyond_the_limit_on_open_files_is_refused_until_another_has_ended() {
    let place = Place::new();
    let one = place.with_timing("economy").serve("one", &["--for-clients", "*"]);
    let limit = Rlimit { current: Some(48), maximum: Some(48) };
    rustix::process::prlimit(Some(one.pid()), Resource::Nofile, limit).unwrap();
    let take = |number| Lease::take(&one.server, &format!("/v1/locks?name=k{number}&ttl=5m&settle=0"));
    let mut leases: Vec<_> = (0..6).map(take).collect();

    for kind in ["locks", "terms"] {
        let refused = one.server.post(&format!("/v1/{kind}?name=next&settle=0"));
        assert_status(&refused, 429);
        assert_contains(&refused.body, "limit of 48 open files");
    }
    for lease in &mut leases {
        assert_eq!(lease.renew(), Renewal::Renewed);
    }

    leases[0].release("");
    take(6);
}

#[test]
fn wrong_request_gets_a_status_and_its_cause() {
    let place = Place::new();
    let one = place.serve("one", &["--for-clients", "customer/*", "own", "--name", "own"]);
    let with_long_name = format!("POST /v1/locks?name=customer/{}", "x".repeat(3_000));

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
        (&with_long_name, 400, "bytes"),
        ("DELETE /v1/leases/undefined", 400, "not a lease ID"),
        ("POST /v1/leases/67e55044-10b1-426f-9247-bb680e5fe0c8/renew", 410, "lost"),
        ("POST /v1/leases/67e55044-10b1-426f-9247-bb680e5fe0c8/renew?ttl=5", 400, "no parameter"),
        ("GET /v1/locks?name=customer/1", 405, "POST"),
    ] {
        let _case = case!(request);
        let response = one.server.send(request, "").unwrap();
        assert_status(&response, status);
        assert_contains(response.json()["error"].as_str().unwrap(), cause);
    }

    assert_eq!(metric(&one.server, "sidecar_client_waiters"), 0.0);
    assert_eq!(metric(&one.server, "sidecar_client_leases"), 0.0);
}

#[test]
fn clients_need_the_option_and_access() {
    let place = Place::new();
    let without_option = place.serve("plain", &["--name", "e"]);
    assert_status(&without_option.server.post("/v1/locks?name=e"), 404);

    // The sidecar does not start with options that can't work.
    for (line, cause) in [
        ("serve --for-clients k", "--api-token-file"),
        ("serve --for-clients k[ --listen unix:s", "k["),
        ("serve --for-clients k --listen unix:s --check true", "--name"),
    ] {
        let _case = case!(line);
        assert_contains(place.run(line).ends_with(125).stderr, cause);
    }

    // Over TCP, each request needs the API token and a local `Host` header.
    place.write("token", "secret\n");
    let options = ["serve", "--for-clients", "k", "--listen", "127.0.0.1:0", "--api-token-file", "token"];
    let on_port = place.serve_on_port("tcp", &options);
    let send = |request: &str, headers: &str| on_port.server.send(request, headers).unwrap();
    let granted = send("POST /v1/locks?name=k", "Authorization: Bearer secret\r\n");
    let lease = granted.header("location").unwrap();
    for request in
        ["POST /v1/locks?name=k", "POST /v1/terms?name=k", &format!("POST {lease}/renew"), &format!("DELETE {lease}")]
    {
        let _case = case!(request);
        assert_status(&send(request, ""), 401);
        assert_status(&send(request, "Host: evil.example\r\nAuthorization: Bearer secret\r\n"), 421);
    }
}
