//! Clients that follow the elections.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};

use dynamo_elector_rig::cli::{Place, Serving, wait_for};

const ELECTIONS: usize = 12;

/// Each connection breaks after some events, while terms begin and end. `ROUNDS` sets how many terms each election has.
#[test]
fn resumed_stream_has_each_change_once() {
    let place = Place::new();
    let names: Vec<String> = (0..ELECTIONS).map(|number| format!("shard-{number}")).collect();
    let mut options = vec!["--drain", "0s", "--name"];
    options.extend(names.iter().map(String::as_str));
    let replica = place.serve("a", &options);
    let done = AtomicBool::new(false);
    let rounds = std::env::var("ROUNDS").map_or(1, |text| text.parse().unwrap());
    let end_all_terms = || {
        for round in 0..rounds {
            if round > 0 {
                let resume = |name: &String| replica.server.post(&format!("/v1/resume?name={name}")).status;
                assert!(names.iter().all(|name| resume(name) == 202));
            }
            end_terms(&replica, &names);
        }
        done.store(true, Ordering::Relaxed);
        // One more change ends the test.
        assert_eq!(replica.server.post("/v1/resume?name=shard-0").status, 202);
    };

    let (mut position, mut epochs, mut connections) = ("0".to_owned(), vec![0; ELECTIONS], 0);
    let mut number = 0;
    std::thread::scope(|scope| {
        scope.spawn(end_all_terms);
        let mut is_over = false;
        while !is_over {
            connections += 1;
            for event in replica.server.events("/v1/events", Some(&position)).take(7) {
                assert_eq!(event.number(), number + 1, "{event:?}");
                let election = names.iter().position(|name| *name == event.data["name"]).unwrap();
                assert_eq!(event.data["epoch"], epochs[election] + 1, "{event:?}");
                (number, position) = (event.number(), event.id);
                epochs[election] += 1;
                is_over = done.load(Ordering::Relaxed) && position == latest_position(&replica);
                if is_over {
                    break;
                }
            }
        }
    });
    println!("{number} changes over {connections} connections");
    assert!(epochs.iter().all(|epoch| *epoch >= 3), "each election has had a term: {epochs:?}");
}

/// Waits until this process leads all elections, and pauses them.
fn end_terms(replica: &Serving, names: &[String]) {
    for name in names {
        replica.wait_for_status(&format!("/leader?name={name}"), 200);
        assert_eq!(replica.server.post(&format!("/v1/pause?name={name}")).status, 202);
    }
    for name in names {
        wait_for("a release", || {
            let status = replica.server.get(&format!("/v1/elections/{name}")).json();
            (status["role"] == "follower").then_some(())
        });
    }
}

/// The position after the latest change.
fn latest_position(replica: &Serving) -> String {
    replica.server.get("/v1/changes").json()["next"].as_str().unwrap().to_owned()
}

#[test]
fn position_of_an_earlier_process_is_noticed() {
    let place = Place::new();
    let replica = place.serve("a", &["--name", "jobs"]);
    let mut events = replica.server.events("/v1/events", Some("1-00000000"));
    assert_eq!(events.next().unwrap().kind, "missed");
    assert_eq!(events.next().unwrap().kind, "snapshot");
    assert_eq!(replica.server.get("/v1/changes?after=1-00000000").json()["is_complete"], false);
}

#[test]
fn long_poll_ends_with_a_change_or_in_time() {
    let place = Place::new();
    let replica = place.serve("a", &["--name", "jobs", "--drain", "0s"]);
    replica.wait_for_status("/leader", 200);
    wait_for("the term in the history", || replica.server.get("/v1/history/jobs").json()["terms"].get(0).cloned());
    let position = latest_position(&replica);
    assert_eq!(replica.server.get(&format!("/v1/changes?after={position}&wait=300ms")).status, 204);

    std::thread::scope(|scope| {
        let change = scope.spawn(|| replica.server.get(&format!("/v1/changes?after={position}")).json());
        assert_eq!(replica.server.post("/v1/pause").status, 202);
        let change = change.join().unwrap();
        assert_eq!(change["changes"][0]["transition"]["demoted"]["reason"], "paused", "{change}");
        assert_eq!(change["is_complete"], true);
    });
}

#[test]
#[ignore = "needs more than 256 file descriptors: the gate runs it"]
fn clients_that_do_not_read_delay_no_one() {
    let place = Place::new();
    let replica = place.serve("a", &["--name", "jobs", "--drain", "0s"]);
    replica.wait_for_status("/leader", 200);
    let open = || {
        let mut stream = replica.server.open("GET /v1/events", "").unwrap();
        // It has its place when the server responds.
        stream.read_exact(&mut [0]).unwrap();
        stream
    };
    let streams: Vec<_> = (0..256).map(|_| open()).collect();
    replica.wait_for_status("/v1/events", 503);
    for _ in 0..100 {
        let response = replica.server.get("/leader");
        assert_eq!(response.status, 200);
        assert!(response.json()["valid_for_ms"].as_u64().is_some());
    }
    drop(streams);
    wait_for("a free place", || {
        replica.server.events("/v1/events", None).next().map(|event| assert_eq!(event.kind, "snapshot"))
    });
}
