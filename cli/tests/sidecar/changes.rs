//! Clients that follow the elections through `/v1/events` and `/v1/changes`.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};

use dynamo_elector_rig::cli::{Place, Serving, wait_for, wait_until};

use crate::support::assert_status;

/// The client reconnects after a few events, while terms begin and end. The variable `ROUNDS` sets how many terms each
/// election has.
#[test]
fn resumed_stream_has_each_change_once() {
    const ELECTIONS: usize = 12;
    const EVENTS_PER_CONNECTION: usize = 7;
    /// Each term has the events `elected`, `demoted` and `released`.
    const EVENTS_PER_TERM: u64 = 3;
    let place = Place::new();
    let names: Vec<String> = (0..ELECTIONS).map(|number| format!("shard-{number}")).collect();
    let mut options = vec!["--drain", "0s", "--name"];
    options.extend(names.iter().map(String::as_str));
    let replica = place.serve("a", &options);
    let rounds = std::env::var("ROUNDS").map_or(1, |text| text.parse().unwrap());

    let have_all_terms_ended = AtomicBool::new(false);
    let mut position = "0".to_owned();
    let mut changes = 0;
    let mut connections = 0;
    // An election's epoch counts the changes of that election.
    let mut epochs = [0; ELECTIONS];
    std::thread::scope(|scope| {
        scope.spawn(|| {
            run_terms(&replica, &names, rounds);
            have_all_terms_ended.store(true, Ordering::Relaxed);
            // One more change wakes the client, so that it sees the flag.
            assert_status(&replica.server.post("/v1/resume?name=shard-0"), 202);
        });

        'reconnect: loop {
            connections += 1;
            for event in replica.server.events("/v1/events", Some(&position)).take(EVENTS_PER_CONNECTION) {
                let election = names.iter().position(|name| *name == event.data["name"]).unwrap();
                changes += 1;
                epochs[election] += 1;
                assert_eq!(event.number(), changes, "{event:?}");
                assert_eq!(event.data["epoch"], epochs[election], "{event:?}");

                position = event.id;
                if have_all_terms_ended.load(Ordering::Relaxed) && position == latest_position(&replica) {
                    break 'reconnect;
                }
            }
        }
    });

    println!("{changes} changes over {connections} connections");
    assert!(epochs.iter().all(|epoch| *epoch >= EVENTS_PER_TERM), "each election must have had a term: {epochs:?}");
}

/// Lets `replica` lead each election once per round. Afterwards `replica` is paused in all elections.
fn run_terms(replica: &Serving, names: &[String], rounds: u32) {
    for round in 0..rounds {
        if round > 0 {
            for name in names {
                assert_status(&replica.server.post(&format!("/v1/resume?name={name}")), 202);
            }
        }
        for name in names {
            replica.wait_for_status(&format!("/leader?name={name}"), 200);
            assert_status(&replica.server.post(&format!("/v1/pause?name={name}")), 202);
        }
        for name in names {
            let path = format!("/v1/elections/{name}");
            wait_until("a release", || replica.server.get(&path).json()["role"] == "follower");
        }
    }
}

/// The position in the stream of changes that follows the latest change.
fn latest_position(replica: &Serving) -> String {
    replica.server.get("/v1/changes").json()["next"].as_str().unwrap().to_owned()
}

#[test]
fn position_of_an_earlier_process_is_noticed() {
    let place = Place::new();
    let replica = place.serve("a", &["--name", "jobs"]);
    // The part of a position after the hyphen identifies the server process that issued the position.
    let foreign_position = "1-00000000";

    let mut events = replica.server.events("/v1/events", Some(foreign_position));
    assert_eq!(events.next().unwrap().kind, "missed");
    assert_eq!(events.next().unwrap().kind, "snapshot");

    let poll = replica.server.get(&format!("/v1/changes?after={foreign_position}")).json();
    assert_eq!(poll["is_complete"], false, "{poll}");
}

#[test]
fn long_poll_ends_with_a_change_or_in_time() {
    let place = Place::new();
    let replica = place.serve("a", &["--name", "jobs", "--drain", "0s"]);
    replica.wait_for_status("/leader", 200);
    wait_until("the term in the history", || replica.server.get("/v1/history/jobs").json()["terms"].get(0).is_some());
    let position = latest_position(&replica);

    assert_status(&replica.server.get(&format!("/v1/changes?after={position}&wait=300ms")), 204);

    let poll = std::thread::scope(|scope| {
        let poller = scope.spawn(|| replica.server.get(&format!("/v1/changes?after={position}")).json());
        assert_status(&replica.server.post("/v1/pause"), 202);
        poller.join().unwrap()
    });
    assert_eq!(poll["changes"][0]["transition"]["demoted"]["reason"], "paused", "{poll}");
    assert_eq!(poll["is_complete"], true, "{poll}");
}

#[test]
#[ignore = "needs more than 256 file descriptors: the gate runs it"]
fn other_requests_are_served_at_the_limit_of_event_streams() {
    const MAX_STREAMS: usize = 256;
    let place = Place::new();
    let replica = place.serve("a", &["--name", "jobs", "--drain", "0s"]);
    replica.wait_for_status("/leader", 200);

    let mut streams = Vec::new();
    for _ in 0..MAX_STREAMS {
        let mut stream = replica.server.open("GET /v1/events", "").unwrap();
        // The first byte of the response shows that the server has counted this stream toward its limit.
        stream.read_exact(&mut [0]).unwrap();
        streams.push(stream);
    }

    // The server refuses a further stream, but still responds to other requests.
    replica.wait_for_status("/v1/events", 503);
    for _ in 0..100 {
        let response = replica.server.get("/leader");
        assert_status(&response, 200);
        assert!(response.json()["valid_for_ms"].is_u64(), "{response:?}");
    }

    drop(streams);
    let first_event = wait_for("a new stream", || replica.server.events("/v1/events", None).next());
    assert_eq!(first_event.kind, "snapshot");
}
