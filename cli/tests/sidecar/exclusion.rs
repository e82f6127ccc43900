//! No two processes say that they lead at the same time, whatever happens to them.

use std::thread;
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Response, Server, Serving, wait_for};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::exclusion::{Hold, assert_exclusive, terms};
use rustix::process::Signal;
use tokio_util::sync::CancellationToken;

use crate::support::assert_status;

/// How long each leader leads before the next fault.
const TERM: Duration = Duration::from_millis(500);
const NANOS_PER_MILLI: u64 = 1_000_000;
const OWNERS: [&str; 2] = ["a", "b"];

/// What a client has seen of one process.
#[derive(Default)]
struct Observations {
    responses: usize,
    /// For each response of a leader, the time during which the client could rely on the response.
    holds: Vec<Hold<usize>>,
}

/// Requests `/leader` every 10 ms until `done` is cancelled.
///
/// A client can't know when exactly the server has checked its lease, but each response gives two bounds. The server
/// was elected before the client received the response. And the client may rely on the response until `valid_for_ms`
/// after it sent the request.
fn observe(holder: usize, server: &Server, done: &CancellationToken) -> Observations {
    let mut observations = Observations::default();
    while !done.is_cancelled() {
        let sent_at = now();
        // The request fails while the process is dead.
        if let Ok(response) = server.send("GET /leader", "") {
            observations.responses += 1;
            if response.status == 200 {
                let received_at = now();
                let status = response.json();
                let token = status["fencing_token"].as_u64().unwrap();
                let until = sent_at + status["valid_for_ms"].as_u64().unwrap() * NANOS_PER_MILLI;
                observations.holds.push(Hold { holder, token: Some(token), from: received_at, until });
            }
        }
        thread::sleep(Duration::from_millis(10));
    }
    observations
}

fn start_replica(place: &Place, owner: &str) -> Serving {
    place.serve(owner, &["--name", "jobs", "--drain", "300ms"])
}

/// Sleeps for [`TERM`], and then returns the indices of the leader and of the follower.
fn roles_after_a_term(replicas: &[Serving; 2]) -> (usize, usize) {
    thread::sleep(TERM);
    let leads = |replica: &Serving| replica.server.send("GET /leader", "").is_ok_and(|response| response.status == 200);
    let leader = wait_for("a leader", || replicas.iter().position(leads));
    (leader, 1 - leader)
}

/// Suspends the leader, then asks the next leader to hand off, and then kills and restarts the third leader.
fn end_three_terms(place: &Place, replicas: &mut [Serving; 2]) {
    let (leader, follower) = roles_after_a_term(replicas);
    place.suspend(&replicas[leader]);
    replicas[follower].wait_for_status("/leader", 200);
    replicas[leader].signal(Signal::CONT);

    let (leader, follower) = roles_after_a_term(replicas);
    assert_status(&replicas[leader].server.post("/v1/hand-off"), 202);
    replicas[follower].wait_for_status("/leader", 200);

    let (leader, follower) = roles_after_a_term(replicas);
    replicas[leader].signal(Signal::KILL);
    replicas[leader].ended();
    replicas[follower].wait_for_status("/leader", 200);
    replicas[leader] = start_replica(place, OWNERS[leader]);
    thread::sleep(TERM);
}

#[test]
fn at_most_one_process_says_that_it_leads() {
    let place = Place::new();
    let mut replicas = OWNERS.map(|owner| start_replica(&place, owner));
    let servers = replicas.each_ref().map(|replica| replica.server.clone());

    let done = CancellationToken::new();
    let [first, second] = thread::scope(|scope| {
        // The drop guard cancels `done`, so the client threads end even if the test panics.
        let observing = done.drop_guard_ref();
        let first = scope.spawn(|| observe(0, &servers[0], &done));
        let second = scope.spawn(|| observe(1, &servers[1], &done));
        end_three_terms(&place, &mut replicas);
        drop(observing);
        [first.join().unwrap(), second.join().unwrap()]
    });

    let responses = first.responses + second.responses;
    let holds = [first.holds, second.holds].concat();
    let leader_responses = holds.len();
    let terms = terms(holds);
    println!("{responses} responses, {leader_responses} of them from a leader, in {} terms", terms.len());
    assert_exclusive(&terms);
    assert!(terms.len() > 1, "the clients must have seen terms to compare: {terms:?}");
}

/// A leader is suspended until its lease has expired. A request is already waiting when the process continues.
#[test]
fn stopped_process_does_not_answer_for_its_old_term() {
    const LONGER_THAN_THE_LEASE: Duration = Duration::from_millis(3_200);
    let place = Place::new();
    // A server may respond before or after the thread that renews its lease has noticed the expiry, so the test tries
    // several processes.
    let replicas = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|name| {
        let replica = place.serve(name, &["--name", name]);
        replica.wait_for_status("/leader", 200);
        replica
    });
    let fencing_token = |response: &Response| response.json()["fencing_token"].as_u64();
    let old_tokens = replicas.each_ref().map(|replica| fencing_token(&replica.server.get("/v1/token")));

    for replica in &replicas {
        replica.signal(Signal::STOP);
    }
    thread::sleep(LONGER_THAN_THE_LEASE);
    let responses = thread::scope(|scope| {
        let requests = replicas.each_ref().map(|replica| scope.spawn(|| replica.server.get("/leader")));
        thread::sleep(Duration::from_millis(50));
        for replica in &replicas {
            replica.signal(Signal::CONT);
        }
        requests.map(|request| request.join().unwrap())
    });

    for (response, old_token) in responses.iter().zip(old_tokens) {
        // The process may have been elected again immediately.
        if response.status != 503 {
            assert!(fencing_token(response) > old_token, "the response is for the term {old_token:?}: {response:?}");
        }
    }
}
