//! No two processes say that they lead at the same time, whatever happens to them.

use std::thread;
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Response, Server, wait_for};
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::exclusion::{Hold, assert_exclusive, terms};
use rustix::process::Signal;
use tokio_util::sync::CancellationToken;

/// How long each leader leads before the next fault.
const TERM: Duration = Duration::from_millis(500);

/// Asks every 10 ms until `done`. Returns the responses of a leader, and the number of all responses.
///
/// No client knows when exactly a server has read its lease, but each response has two certain times. Its process has
/// become the leader before the response was received, and a client may rely on it until `valid_for_ms` after it has sent
/// the request.
fn poll(holder: usize, server: &Server, done: &CancellationToken) -> (Vec<Hold<usize>>, usize) {
    let (mut seen, mut count) = (Vec::new(), 0);
    while !done.is_cancelled() {
        let sent = now();
        // Nobody listens while the process is killed.
        if let Ok(response) = server.send("GET /leader", "") {
            count += 1;
            if response.status == 200 {
                let (received, status) = (now(), response.json());
                let [token, valid_for] = ["fencing_token", "valid_for_ms"].map(|field| status[field].as_u64().unwrap());
                seen.push(Hold { holder, token: Some(token), from: received, until: sent + valid_for * 1_000_000 });
            }
        }
        thread::sleep(Duration::from_millis(10));
    }
    (seen, count)
}

#[test]
fn at_most_one_process_says_that_it_leads() {
    let place = Place::new();
    let start = |name: &str| place.serve(name, &["--name", "jobs", "--drain", "300ms"]);
    let mut replicas = [start("a"), start("b")];
    let servers = replicas.each_ref().map(|replica| replica.server.clone());
    let leader = || {
        wait_for("a leader", || {
            servers
                .iter()
                .position(|server| server.send("GET /leader", "").is_ok_and(|response| response.status == 200))
        })
    };
    let done = CancellationToken::new();
    let [(first, first_count), (second, second_count)] = thread::scope(|scope| {
        let polling = done.drop_guard_ref();
        let (servers, done) = (&servers, &done);
        let pollers = [0, 1].map(|index| scope.spawn(move || poll(index, &servers[index], done)));
        thread::sleep(TERM);
        // A process that stands still must not go on as the leader.
        let stopped = leader();
        place.suspend(&replicas[stopped]);
        replicas[1 - stopped].wait_for_status("/leader", 200);
        replicas[stopped].signal(Signal::CONT);

        thread::sleep(TERM);
        let old = leader();
        assert_eq!(servers[old].post("/v1/hand-off").status, 202);
        replicas[1 - old].wait_for_status("/leader", 200);

        thread::sleep(TERM);
        let killed = leader();
        replicas[killed].signal(Signal::KILL);
        replicas[killed].ended();
        replicas[1 - killed].wait_for_status("/leader", 200);
        replicas[killed] = start(["a", "b"][killed]);
        thread::sleep(TERM);
        drop(polling);
        pollers.map(|poller| poller.join().unwrap())
    });
    let (count, positive) = (first_count + second_count, first.len() + second.len());
    let terms = terms([first, second].concat());
    println!("{count} responses, {positive} of them from a leader, in {} terms", terms.len());
    assert_exclusive(&terms);
    assert!(terms.len() > 1, "there are terms to compare: {terms:?}");
}

/// It was stopped before it could notice anything. The requests wait for it.
#[test]
fn stopped_process_does_not_answer_for_its_old_term() {
    let place = Place::new();
    // The server may respond before or after the keeper has noticed the end, so this needs several processes.
    let replicas = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|name| {
        let replica = place.serve(name, &["--name", name]);
        replica.wait_for_status("/leader", 200);
        replica
    });
    let token = |response: &Response| response.json()["fencing_token"].as_u64();
    let old = replicas.each_ref().map(|replica| token(&replica.server.get("/v1/token")));
    replicas.iter().for_each(|replica| replica.signal(Signal::STOP));
    // Longer than the lease.
    thread::sleep(Duration::from_millis(3_200));
    thread::scope(|scope| {
        let requests = replicas.each_ref().map(|replica| scope.spawn(|| replica.server.get("/leader")));
        thread::sleep(Duration::from_millis(50));
        replicas.iter().for_each(|replica| replica.signal(Signal::CONT));
        for (request, old) in requests.into_iter().zip(old) {
            let response = request.join().unwrap();
            // It may have been elected again at once.
            assert!(response.status == 503 || token(&response) > old, "{response:?}");
        }
    });
}
