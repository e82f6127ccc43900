//! No two processes say that they lead at the same time, whatever happens to them.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Response, Server, wait_for};
use rustix::process::Signal;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A response with status 200, on the clock of this machine.
#[derive(Debug, Clone, Copy)]
struct Answer {
    /// The server has read its lease before this time, and after the request was sent.
    received: Instant,
    /// What the client may rely on: `valid_for_ms` after it has sent the request.
    valid_until: Instant,
}

/// How long each leader leads before the next fault.
const TERM: Duration = Duration::from_millis(500);

/// The responses of `/leader` with status 200, by fencing token.
type Terms = BTreeMap<u64, Vec<Answer>>;

/// Two terms that overlap for certain.
///
/// No client knows when exactly a server has read its lease. So if two responses cross, either process may have led
/// first. But each response has two certain times. Its process has become the leader before the response was received,
/// and a client relies on it until `valid_until`. If the later term has a response that was received while a client
/// could still rely on the earlier term, then there were two leaders at that time.
fn overlap(terms: &Terms) -> Option<(u64, u64)> {
    let end = |answers: &[Answer]| answers.iter().map(|answer| answer.valid_until).max();
    let start = |answers: &[Answer]| answers.iter().map(|answer| answer.received).min();
    terms.iter().find_map(|(earlier, answers)| {
        let mut later = terms.range(earlier + 1..);
        later.find(|(_, later)| start(later) < end(answers)).map(|(later, _)| (*earlier, *later))
    })
}

/// Asks every 10 ms until `done`.
fn poll(server: &Server, done: &CancellationToken) -> (Terms, usize) {
    let (mut terms, mut count) = (Terms::new(), 0);
    while !done.is_cancelled() {
        let sent = Instant::now();
        // Nobody listens while the process is killed.
        if let Ok(response) = server.send("GET /leader", "") {
            count += 1;
            if response.status == 200 {
                let received = Instant::now();
                let status = response.json();
                let [token, valid_for] = ["fencing_token", "valid_for_ms"].map(|field| status[field].as_u64().unwrap());
                let valid_until = sent + Duration::from_millis(valid_for);
                terms.entry(token).or_default().push(Answer { received, valid_until });
            }
        }
        thread::sleep(Duration::from_millis(10));
    }
    (terms, count)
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
    let (terms, count) = thread::scope(|scope| {
        let polling = done.drop_guard_ref();
        let pollers = servers.each_ref().map(|server| scope.spawn(|| poll(server, &done)));
        thread::sleep(TERM);
        // A process that stands still must not go on as the leader.
        let stopped = leader();
        // Stopped in a write, it would keep the file locked for the other one.
        let turn = std::fs::File::open(place.path().join("locks.db-wal")).unwrap();
        turn.lock().unwrap();
        replicas[stopped].signal(Signal::STOP);
        thread::sleep(Duration::from_millis(100));
        turn.unlock().unwrap();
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
        pollers.into_iter().map(|poller| poller.join().unwrap()).fold(
            (Terms::new(), 0),
            |(mut all, sum), (terms, count)| {
                for (token, answers) in terms {
                    assert!(all.insert(token, answers).is_none(), "two processes have led with token {token}");
                }
                (all, sum + count)
            },
        )
    });
    let positive: usize = terms.values().map(Vec::len).sum();
    println!("{count} responses, {positive} of them from a leader, in {} terms", terms.len());
    assert_eq!(overlap(&terms), None);
    assert!(terms.len() > 1, "there are terms to compare: {:?}", terms.keys());
}

#[test]
fn overlap_is_found_only_if_it_is_certain() {
    let start = Instant::now();
    let answers = |times: &[(u64, u64)]| {
        let at = |time| start + Duration::from_millis(time);
        let answer = |(received, valid_until): &_| Answer { received: at(*received), valid_until: at(*valid_until) };
        times.iter().map(answer).collect::<Vec<_>>()
    };
    let check = |first, second| overlap(&Terms::from([(1, answers(first)), (2, answers(second))]));
    assert_eq!(check(&[(1, 50), (11, 60)], &[(62, 110)]), None);
    assert_eq!(check(&[(1, 50), (70, 60)], &[(62, 110)]), None, "a slow response promises nothing");
    assert_eq!(check(&[(1, 50), (11, 60)], &[(59, 110)]), Some((1, 2)));
    assert_eq!(check(&[(200, 250)], &[(59, 110)]), Some((1, 2)), "tokens in the wrong order");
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
