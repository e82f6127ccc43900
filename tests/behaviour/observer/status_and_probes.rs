//! How observers and electors report an election: its status, its stream of transitions, and health for probes.

use std::collections::BTreeMap;
use std::sync::Arc;

use dynamo_elector::testing::Fault;
use dynamo_elector::{
    ElectionTransition, Elector, ElectorSet, EndReason, ErrorKind, LeaderInfo, Observer, Role, Status, StopReason,
    Transition,
};
use futures::StreamExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::checks::{Requests, assert_in_range, assert_lacks, assert_leads, assert_matches, case};
use crate::fixture::{candidate, observer};
use crate::setup::new_elector;
use crate::support::{Idle, cut, kind, millis, seconds, sleep, within};

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn observer_follows_hundreds_of_elections() {
    let leader_client = candidate().await;
    let locks = observer().on(&leader_client.engine).seed(9).await;
    let names: Vec<String> = (0..300).map(|index| format!("e-{index}")).collect();
    let observer = Observer::builder(&locks).elections(names.clone()).poll_every(seconds(10)).start().unwrap();
    assert_eq!(observer.elections().count(), 300);

    let electors = ElectorSet::new(&leader_client);
    for name in names.iter().step_by(3) {
        electors.elector(name.clone()).start().unwrap();
    }
    sleep(11_000).await;
    for (index, name) in names.iter().enumerate() {
        let status = observer.status(name).unwrap().latest();
        assert_eq!(status.leader.is_some(), index % 3 == 0, "{name}");
    }

    let reads = Requests::from_now(&locks.faults);
    sleep(20_000).await;
    assert_in_range("the number of reads in two polls of 300 elections", reads.count(), 580..=620);

    electors.shutdown().await;
    sleep(10_100).await;
    for name in &names {
        assert_eq!(observer.status(name).unwrap().latest().leader, None, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn observer_rejects_invalid_settings_and_unknown_elections() {
    let locks = observer().await;

    assert_eq!(kind(Observer::builder(&locks).start()), ErrorKind::InvalidInput);
    assert_eq!(kind(Observer::builder(&locks).election("").start()), ErrorKind::InvalidInput);
    assert_eq!(kind(Observer::builder(&locks).elections(["a", "a"]).start()), ErrorKind::InvalidInput);
    for period in [millis(9), seconds(3_601)] {
        assert_eq!(kind(Observer::builder(&locks).election("a").poll_every(period).start()), ErrorKind::InvalidInput);
    }

    let observer = Observer::builder(&locks).election("a").start().unwrap();
    assert_eq!(kind(observer.wait_for_leader("b").await), ErrorKind::InvalidInput);
    assert_matches!(observer.status("b"), None);
}

#[tokio::test(start_paused = true)]
async fn observer_reports_store_errors_and_client_shutdown() {
    let locks = observer().await;
    let observer = Observer::builder(&locks).election("a").start().unwrap();
    let mut status = observer.status("a").unwrap();
    let error_kind = |status: &Status| status.last_error.as_ref().map(|error| error.kind);

    locks.faults.set(|_| Fault::AccessDenied);
    within(15_000, status.wait_for(|status| error_kind(status) == Some(ErrorKind::AccessDenied))).await.unwrap();

    locks.faults.set(|_| Fault::Deliver);
    within(15_000, status.wait_for(|status| status.last_error.is_none())).await.unwrap();

    locks.shutdown().await;
    within(100, status.wait_for(|status| status.role == Role::Stopped(StopReason::ShutDown))).await.unwrap();
}

#[track_caller]
fn epoch_of(transition: &Transition) -> u64 {
    match transition {
        Transition::Elected { epoch, .. }
        | Transition::Demoted { epoch, .. }
        | Transition::Released { epoch, .. }
        | Transition::LeaderChanged { epoch, .. }
        | Transition::Stopped { epoch, .. } => *epoch,
        other => panic!("unexpected transition {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn elector_set_merges_transitions_into_one_stream() {
    let locks = candidate().await;
    let set = ElectorSet::new(&locks);
    let mut stream = set.transitions();
    let early = set.elector("early").start().unwrap();
    for index in 0..50 {
        set.elector(format!("e-{index}")).start().unwrap();
    }
    assert_eq!(set.electors().len(), 51);

    for elector in set.electors() {
        elector.wait_for_leadership().await.unwrap();
    }
    early.elector().hand_off().await;
    within(60_000, set.shutdown()).await;

    // The stream ends when the set and its electors have been dropped.
    drop(set);
    drop(early);
    let mut by_election: BTreeMap<Arc<str>, Vec<Transition>> = BTreeMap::new();
    while let Some(ElectionTransition { election, transition, .. }) = within(1_000, stream.next()).await {
        let name = election.expect("the stream must not miss transitions");
        by_election.entry(name).or_default().push(transition);
    }
    assert_eq!(by_election.len(), 51);

    for (name, transitions) in &by_election {
        let _case = case!(name, transitions);
        let mut end_reasons = Vec::new();
        for (expected_epoch, transition) in (1..).zip(transitions) {
            assert_eq!(epoch_of(transition), expected_epoch);
            if let Transition::Demoted { reason, .. } = transition {
                end_reasons.push(*reason);
            }
        }

        let expected_reason = if &**name == "early" { EndReason::HandedOff } else { EndReason::ShutDown };
        assert_eq!(end_reasons, [expected_reason]);
        assert_matches!(transitions.last(), Some(Transition::Stopped { reason: StopReason::ShutDown, .. }));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn lagging_reader_learns_of_missed_transitions() {
    let locks = candidate().await;
    let elector = new_elector(&locks, "e");
    let mut transitions = elector.transitions();

    for _ in 0..150 {
        drop(elector.campaign().await.unwrap());
    }
    elector.shutdown().await;

    let first = transitions.next().await;
    let Some(Transition::Missed(missed)) = first else { panic!("expected `Missed` first, but found {first:?}") };
    let buffered: Vec<Transition> = transitions.collect().await;
    assert_eq!(buffered.len(), 256);
    let last = buffered.last().unwrap();
    assert_matches!(last, Transition::Stopped { .. });
    assert_eq!(missed + 256, epoch_of(last), "every missed transition must be counted");
}

#[track_caller]
fn new_leader(transition: Transition) -> Arc<LeaderInfo> {
    match transition {
        Transition::LeaderChanged { leader: Some(leader), .. } => leader,
        other => panic!("expected a new leader, but found {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn streams_of_transitions_share_advertised_data() {
    let [one, two] = candidate().pair().await;
    let set = ElectorSet::new(&two);
    let follower = set.elector("e").build().unwrap();
    let mut follower_stream = follower.transitions();
    let mut set_stream = set.transitions();

    let leader = Elector::builder(&one, "e").advertise(vec![b'x'; 4_096]).build().unwrap();
    let _leadership = leader.campaign().await.unwrap();
    let _service = follower.start(Idle).unwrap();

    let from_wait = follower.wait_for_leader().await.unwrap();
    let from_follower = new_leader(follower_stream.next().await.unwrap());
    let from_set = new_leader(set_stream.next().await.unwrap().transition);
    assert!(Arc::ptr_eq(&from_wait, &from_follower), "the follower's stream has a copy of {from_wait:?}");
    assert!(Arc::ptr_eq(&from_wait, &from_set), "the set's stream has a copy of {from_wait:?}");
    set.shutdown().await;
}

#[track_caller]
fn assert_live_and_ready(elector: &Elector) {
    let health = elector.health();
    assert!(health.is_live, "the elector should be live: {health:?}");
    assert!(health.is_ready, "the elector should be ready: {health:?}");
}

#[track_caller]
fn assert_live_but_not_ready(elector: &Elector) {
    let health = elector.health();
    assert!(health.is_live, "the elector should be live: {health:?}");
    assert!(!health.is_ready, "the elector should not be ready: {health:?}");
}

#[tokio::test(start_paused = true)]
async fn health_distinguishes_liveness_readiness_and_leadership() {
    let [one, two] = candidate().pair().await;
    let leader = new_elector(&one, "e");
    assert_live_but_not_ready(&leader);

    // In the steady state, both the leader and the follower are ready.
    let service = leader.start(Idle).unwrap();
    leader.wait_for_leadership().await.unwrap();
    let follower = Elector::builder(&two, "e").start().unwrap();
    follower.elector().wait_for_leader().await.unwrap();
    for _ in 0..200 {
        sleep(100).await;
        assert_live_and_ready(&leader);
        assert_live_and_ready(follower.elector());
        assert_in_range("the watchdog's age", leader.health().watchdog_age.unwrap(), ..=millis(500));
    }

    // In a network partition, the leader stops being ready before its lease ends. It stays live, because a restart
    // would not help.
    cut(&one.faults);
    cut(&two.faults);
    let cut_at = Instant::now();
    let mut ready_for = None;
    while leader.status().latest().is_leader() {
        sleep(20).await;
        if ready_for.is_none() && !leader.health().is_ready {
            ready_for = Some(cut_at.elapsed());
            assert_leads(&leader);
        }
        assert!(leader.health().is_live, "{:?}", leader.health());
    }
    assert_in_range("the time until the leader is not ready", ready_for.unwrap(), ..=millis(4_600));
    assert_live_but_not_ready(follower.elector());

    one.faults.set(|_| Fault::Deliver);
    two.faults.set(|_| Fault::Deliver);
    sleep(15_000).await;
    assert_live_and_ready(&leader);
    assert_live_and_ready(follower.elector());

    service.shutdown().await.unwrap();
    assert_live_but_not_ready(&leader);

    // A denied request ends the readiness immediately, because only a person can fix a permission.
    two.faults.set(|_| Fault::AccessDenied);
    sleep(2_000).await;
    assert_live_but_not_ready(follower.elector());
    assert!(!follower.elector().health().problems.is_empty());

    two.faults.set(|_| Fault::Deliver);
    follower.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn status_health_and_transitions_can_be_serialized() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").candidate_name("web-1").advertise("http://one").build().unwrap();
    let transitions = elector.transitions();
    let leadership = elector.campaign().await.unwrap();
    sleep(1_500).await;

    let status = json!(*elector.status().latest());
    let expected = json!({
        "role": "leader", "is_leader": true, "stop_reason": null, "epoch": status["epoch"], "in_role_ms": 1500,
        "fencing_token": 1,
        "leader": {
            "owner": "node-1", "candidate_name": "web-1", "advertised": "http://one", "fencing_token": 1,
            "acquired_at": "1970-01-01T00:00:00Z",
        },
        "leader_seen_ms": 1500, "leader_expires_in_ms": status["leader_expires_in_ms"],
        "last_end": null, "last_release": null, "last_error": null, "last_contact_ms": status["last_contact_ms"],
        "is_paused": false, "election_pause": null,
    });
    assert_eq!(status, expected);
    assert_in_range("leader_expires_in_ms", status["leader_expires_in_ms"].as_u64().unwrap(), 6_400..=8_000);

    let health = json!(elector.health());
    assert_eq!(health["is_live"], true);
    assert_eq!(health["is_ready"], true);
    assert_eq!(health["problems"], json!([]));
    assert_in_range("watchdog_age_ms", health["watchdog_age_ms"].as_u64().unwrap(), ..=500);

    leadership.resign().await;
    elector.shutdown().await;
    let transitions: Vec<Value> = transitions.map(|transition| json!(transition)).collect().await;
    let [demoted, released, stopped] = transitions.last_chunk().unwrap();
    assert_eq!(demoted["demoted"]["reason"], "resigned");
    assert_eq!(released["released"]["outcome"], "released");
    assert_eq!(stopped["stopped"]["reason"], "shut_down");

    let status = json!(*elector.status().latest());
    assert_eq!(status["role"], "stopped");
    assert_eq!(status["stop_reason"], "shut_down");
    assert_eq!(status["last_end"], "resigned");
    assert_eq!(status["leader"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn name_of_election_includes_its_sort_key() {
    let locks = candidate().with(|settings| settings.sort_key_name("team")).await;
    let set = ElectorSet::new(&locks);
    let electors = ["a", "b"].map(|team| set.elector(("job", team)).build().unwrap());

    for (elector, name) in electors.iter().zip(["job/a", "job/b"]) {
        assert_eq!(elector.name(), name);
        assert_eq!(set.get(name).unwrap().key(), elector.key());
    }
    assert_matches!(set.get("job"), None);
}

#[tokio::test(start_paused = true)]
async fn elector_set_returns_the_newest_member_of_a_name() {
    let locks = candidate().await;
    let set = ElectorSet::new(&locks);
    let stopped = set.elector("tenant").start().unwrap().into_elector();
    stopped.wait_for_leadership().await.unwrap();
    stopped.shutdown().await;
    assert_eq!(set.get("tenant").unwrap().status().latest().role, Role::Stopped(StopReason::ShutDown));

    let newest = set.elector("tenant").start().unwrap().into_elector();
    newest.wait_for_leadership().await.unwrap();

    assert_eq!(set.get("tenant").unwrap().status().latest().role, Role::Leader);
}

#[tokio::test(start_paused = true)]
async fn advertised_data_is_limited_and_hidden_from_debug() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").advertise("secret").build().unwrap();
    let leadership = elector.campaign().await.unwrap();

    assert_eq!(kind(leadership.advertise(vec![b'x'; 4_097])), ErrorKind::InvalidInput);
    let status = elector.status().latest();
    assert_eq!(status.leader.as_ref().unwrap().advertised_text(), Some("secret"));

    let debug_output = format!("{status:?} {:?}", Elector::builder(&locks, "f").advertise("secret"));
    let first_bytes_of_secret = "115, 101";
    assert_lacks(&debug_output, "secret");
    assert_lacks(&debug_output, first_bytes_of_secret);

    leadership.advertise(vec![b'x'; 4_096]).expect("data of exactly the maximum size is allowed");
}

#[tokio::test(start_paused = true)]
async fn late_subscriber_gets_the_present_state_first() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").start().unwrap().into_elector();
    sleep(50).await;
    let follower = Elector::builder(&two, "e").start().unwrap().into_elector();
    sleep(50).await;

    let first_of_follower = within(1, follower.transitions_from_latest().next()).await.unwrap();
    assert_eq!(new_leader(first_of_follower).owner, one.owner());

    let from_now = leader.transitions();
    let from_latest = leader.transitions_from_latest();
    leader.shutdown().await;
    let from_now: Vec<_> = from_now.collect().await;
    let from_latest: Vec<_> = from_latest.collect().await;
    assert_matches!(from_latest[0], Transition::Elected { fencing_token: 1, .. });
    assert_eq!(from_latest[1..], from_now);

    let after_shutdown: Vec<_> = within(1, leader.transitions_from_latest().collect()).await;
    assert_matches!(after_shutdown[..], [Transition::Stopped { reason: StopReason::ShutDown, .. }]);
}
