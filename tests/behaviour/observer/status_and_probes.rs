//! What observers see: many elections at once, late readers, probes, status pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{
    ElectionTransition, Elector, ElectorSet, EndReason, ErrorKind, Observer, Role, StopReason, Transition,
};
use futures::StreamExt;
use tokio::time::Instant;

use crate::fixture::{candidate, observer};
use crate::support::{Idle, kind, sleep, within};

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn observer_follows_hundreds_of_elections() {
    let one = candidate().await;
    let locks = observer().on(&one.engine).seed(9).await;
    let names: Vec<String> = (0..300).map(|index| format!("e-{index}")).collect();
    let observer =
        Observer::builder(&locks).elections(names.clone()).poll_every(Duration::from_secs(10)).start().unwrap();
    assert_eq!(observer.elections().count(), 300);
    let group = ElectorSet::new(&one);
    for name in names.iter().step_by(3) {
        group.elector(name.clone()).start().unwrap();
    }
    sleep(11_000).await;
    for (index, name) in names.iter().enumerate() {
        let status = observer.status(name).unwrap().latest();
        assert_eq!(status.leader.is_some(), index % 3 == 0, "{name}");
    }
    let reads = locks.faults.calls().len();
    sleep(20_000).await;
    let reads = locks.faults.calls().len() - reads;
    assert!((580..=620).contains(&reads), "one read per election in 10 s: {reads}");
    group.shutdown().await;
    sleep(10_100).await;
    assert!(names.iter().all(|name| observer.status(name).unwrap().latest().leader.is_none()));
}

#[tokio::test(start_paused = true)]
async fn observer_reports_invalid_settings_and_store_errors() {
    let locks = observer().await;
    assert_eq!(kind(Observer::builder(&locks).start()), ErrorKind::InvalidInput);
    assert_eq!(kind(Observer::builder(&locks).election("").start()), ErrorKind::InvalidInput);
    assert_eq!(kind(Observer::builder(&locks).elections(["a", "a"]).start()), ErrorKind::InvalidInput);
    for period in [Duration::from_millis(9), Duration::from_secs(3_601)] {
        assert_eq!(kind(Observer::builder(&locks).election("a").poll_every(period).start()), ErrorKind::InvalidInput);
    }
    let observer = Observer::builder(&locks).election("a").start().unwrap();
    assert_eq!(kind(observer.wait_for_leader("b").await), ErrorKind::InvalidInput);
    assert!(observer.status("b").is_none());
    let mut status = observer.status("a").unwrap();
    locks.faults.set(|_| Fault::AccessDenied);
    let denied = |status: &dynamo_elector::Status| {
        status.last_error.as_ref().is_some_and(|last_error| last_error.kind == ErrorKind::AccessDenied)
    };
    within(15_000, status.wait_for(denied)).await.unwrap();
    locks.faults.set(|_| Fault::Deliver);
    within(15_000, status.wait_for(|status| status.last_error.is_none())).await.unwrap();
    // The client shuts down while the observer exists.
    locks.shutdown().await;
    within(100, status.wait_for(|status| status.role == Role::Stopped(StopReason::ShutDown))).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn elector_set_merges_transitions_into_one_stream() {
    let locks = candidate().await;
    let group = ElectorSet::new(&locks);
    let mut transitions = group.transitions();
    let early = group.elector("early").start().unwrap();
    for index in 0..50 {
        group.elector(format!("e-{index}")).start().unwrap();
    }
    assert_eq!(group.electors().len(), 51);
    for elector in group.electors() {
        elector.wait_for_leadership().await.unwrap();
    }
    early.elector().hand_off().await;
    within(60_000, group.shutdown()).await;
    drop((group, early));
    let mut by_election: BTreeMap<Arc<str>, Vec<Transition>> = BTreeMap::new();
    // The stream ends with the set and its electors.
    while let Some(ElectionTransition { election, transition, .. }) = within(1_000, transitions.next()).await {
        by_election.entry(election.expect("no transitions were missed")).or_default().push(transition);
    }
    assert_eq!(by_election.len(), 51);
    for (name, transitions) in &by_election {
        let epochs: Vec<u64> = transitions
            .iter()
            .map(|transition| match transition {
                Transition::Elected { epoch, .. }
                | Transition::Demoted { epoch, .. }
                | Transition::Released { epoch, .. }
                | Transition::LeaderChanged { epoch, .. }
                | Transition::Stopped { epoch, .. } => *epoch,
                other => panic!("{other:?}"),
            })
            .collect();
        assert!(epochs.windows(2).all(|pair| pair[0] + 1 == pair[1]) && epochs[0] == 1, "{name}: {epochs:?}");
        assert!(matches!(transitions.last(), Some(Transition::Stopped { reason: StopReason::ShutDown, .. })), "{name}");
        let ends = transitions.iter().filter_map(|transition| match transition {
            Transition::Demoted { reason, .. } => Some(*reason),
            _ => None,
        });
        let expected: &[EndReason] = if &**name == "early" { &[EndReason::HandedOff] } else { &[EndReason::ShutDown] };
        assert_eq!(ends.collect::<Vec<_>>(), expected, "{name}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn lagging_reader_learns_of_missed_transitions() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let mut transitions = elector.transitions();
    for _ in 0..150 {
        drop(elector.campaign().await.unwrap());
    }
    elector.shutdown().await;
    let Some(Transition::Missed(missed)) = transitions.next().await else {
        panic!("the first item is the number of missed transitions")
    };
    let mut received = 0;
    let mut last = None;
    while let Some(transition) = transitions.next().await {
        received += 1;
        last = Some(transition);
    }
    assert_eq!(received, 256, "the buffer keeps 256 transitions");
    let Some(Transition::Stopped { epoch, .. }) = last else { panic!("{last:?}") };
    assert_eq!(missed + received, epoch, "every missed transition is counted");
}

/// Buffered transitions share the advertised data, however many streams there are.
#[tokio::test(start_paused = true)]
async fn advertised_data_is_shared_not_copied() {
    let [one, two] = candidate().pair().await;
    let group = ElectorSet::new(&two);
    let follower = group.elector("e").build().unwrap();
    let (mut of_one, mut of_all) = (follower.transitions(), group.transitions());
    let leader = Elector::builder(&one, "e").advertise(vec![b'x'; 4_096]).build().unwrap();
    let _leadership = leader.campaign().await.unwrap();
    let _service = follower.start(Idle).unwrap();
    let seen = follower.wait_for_leader().await.unwrap();
    let Some(Transition::LeaderChanged { leader: Some(first), .. }) = of_one.next().await else {
        panic!("no transition")
    };
    let Some(Transition::LeaderChanged { leader: Some(second), .. }) = of_all.next().await.map(|next| next.transition)
    else {
        panic!()
    };
    assert!(Arc::ptr_eq(&seen, &first), "{seen:?} and {first:?} are not shared");
    assert!(Arc::ptr_eq(&first, &second), "{first:?} and {second:?} are not shared");
    group.shutdown().await;
}

/// Health changes before a lease expires, and readiness does not depend on leadership.
#[tokio::test(start_paused = true)]
async fn health_distinguishes_liveness_readiness_and_leadership() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").build().unwrap();
    assert!(leader.health().is_live && !leader.health().is_ready, "idle: {:?}", leader.health());
    let service = leader.start(Idle).unwrap();
    leader.wait_for_leadership().await.unwrap();
    let follower = Elector::builder(&two, "e").start().unwrap();
    follower.elector().wait_for_leader().await.unwrap();
    for _ in 0..200 {
        sleep(100).await;
        let (one, two) = (leader.health(), follower.elector().health());
        assert!(one.is_live && one.is_ready && two.is_live && two.is_ready, "{one:?} {two:?}");
        assert!(one.watchdog_age.unwrap() <= Duration::from_millis(500));
    }
    // The leader is cut off. It is not ready although it still leads, and a restart would not help.
    one.faults.set(|_| Fault::LoseRequest);
    two.faults.set(|_| Fault::LoseRequest);
    let cut_at = Instant::now();
    let mut ready_for = None;
    while leader.status().latest().is_leader() {
        sleep(20).await;
        if ready_for.is_none() && !leader.health().is_ready {
            ready_for = Some(cut_at.elapsed());
            assert!(leader.status().latest().is_leader(), "not ready before the lease ends");
        }
        assert!(leader.health().is_live);
    }
    assert!(ready_for.unwrap() <= Duration::from_millis(4_600), "{ready_for:?}");
    assert!(!follower.elector().health().is_ready);
    one.faults.set(|_| Fault::Deliver);
    two.faults.set(|_| Fault::Deliver);
    sleep(15_000).await;
    assert!(leader.health().is_ready, "{:?}", leader.health());
    assert!(follower.elector().health().is_ready, "{:?}", follower.elector().health());
    service.shutdown().await.unwrap();
    assert!(leader.health().is_live && !leader.health().is_ready, "a normal shutdown is no reason for a restart");
    // An error that only a person can fix shows at once.
    two.faults.set(|_| Fault::AccessDenied);
    sleep(2_000).await;
    let denied = follower.elector().health();
    assert!(!denied.is_ready && denied.is_live && !denied.problems.is_empty(), "{denied:?}");
    two.faults.set(|_| Fault::Deliver);
    follower.shutdown().await.unwrap();
}

/// The formats that a web service returns.
#[tokio::test(start_paused = true)]
async fn status_health_and_transitions_can_be_serialized() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").candidate_name("web-1").advertise("http://one").build().unwrap();
    let mut transitions = elector.transitions();
    let leadership = elector.campaign().await.unwrap();
    sleep(1_500).await;
    let status = serde_json::to_value(&*elector.status().latest()).unwrap();
    let expected = serde_json::json!({
        "role": "leader", "is_leader": true, "stop_reason": null, "epoch": status["epoch"], "in_role_ms": 1500, "fencing_token": 1,
        "leader": {
            "owner": "node-1", "candidate_name": "web-1", "advertised": "http://one", "fencing_token": 1,
            "acquired_at": "1970-01-01T00:00:00Z", "address": "http://one",
        },
        "leader_seen_ms": 1500, "leader_expires_in_ms": status["leader_expires_in_ms"], "last_end": null, "last_release": null,
        "last_error": null, "is_paused": false, "election_pause": null, "last_contact_ms": status["last_contact_ms"],
        "trouble": null,
    });
    assert_eq!(status, expected);
    assert!((6_400..=8_000).contains(&status["leader_expires_in_ms"].as_u64().unwrap()), "{status}");
    let health = serde_json::to_value(elector.health()).unwrap();
    assert_eq!(
        (&health["is_live"], &health["is_ready"], &health["problems"]),
        (&true.into(), &true.into(), &serde_json::json!([]))
    );
    assert!(health["watchdog_age_ms"].as_u64().unwrap() <= 500, "{health}");
    leadership.resign().await;
    elector.shutdown().await;
    let mut lines = Vec::new();
    while let Some(transition) = transitions.next().await {
        lines.push(serde_json::to_value(transition).unwrap());
    }
    let last = &lines[lines.len() - 3..];
    assert_eq!(last[0]["demoted"]["reason"], "resigned");
    assert_eq!(last[1]["released"]["outcome"], "released");
    assert_eq!(last[2]["stopped"]["reason"], "shut_down");
    let status = serde_json::to_value(&*elector.status().latest()).unwrap();
    assert_eq!((&status["role"], &status["stop_reason"]), (&"stopped".into(), &"shut_down".into()));
    assert_eq!((&status["last_end"], &status["leader"]), (&"resigned".into(), &serde_json::Value::Null));
}

/// Metrics, transitions, `name()` and `get` use one name for an election, and it is unique.
#[tokio::test(start_paused = true)]
async fn each_election_has_one_name() {
    let locks = candidate().with(|settings| settings.sort_key_name("team")).await;
    let group = ElectorSet::new(&locks);
    let electors = ["a", "b"].map(|team| group.elector(("job", team)).build().unwrap());
    for (elector, name) in electors.iter().zip(["job/a", "job/b"]) {
        assert_eq!(elector.name(), name);
        assert_eq!(group.get(name).unwrap().key(), elector.key());
    }
    assert!(group.get("job").is_none());
}

/// The size limit applies to every way to advertise, and rejected data is not shown.
#[tokio::test(start_paused = true)]
async fn advertised_data_is_limited_and_hidden_from_debug() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").advertise("secret").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    assert_eq!(leadership.advertise(vec![b'x'; 4_097]).unwrap_err().kind(), ErrorKind::InvalidInput);
    let status = elector.status().latest();
    assert_eq!(status.leader.as_ref().unwrap().advertised_text(), Some("secret"));
    let shown = format!("{status:?} {:?}", Elector::builder(&locks, "f").advertise("secret"));
    assert!(!shown.contains("secret") && !shown.contains("115, 101"), "{shown}");
    leadership.advertise(vec![b'x'; 4_096]).unwrap();
}

#[tokio::test(start_paused = true)]
async fn late_subscriber_gets_the_present_state_first() {
    let [one, two] = candidate().pair().await;
    let leader = Elector::builder(&one, "e").start().unwrap().into_elector();
    sleep(50).await;
    let follower = Elector::builder(&two, "e").start().unwrap().into_elector();
    sleep(50).await;
    let (from_now, from_latest) = (leader.transitions(), leader.transitions_from_latest());
    let first = within(1, follower.transitions_from_latest().next()).await.unwrap();
    assert!(matches!(&first, Transition::LeaderChanged { leader: Some(leader), .. } if leader.owner == one.owner()));

    leader.shutdown().await;
    let (from_now, from_latest): (Vec<_>, Vec<_>) = (from_now.collect().await, from_latest.collect().await);
    assert!(matches!(from_latest[0], Transition::Elected { fencing_token: 1, .. }), "{from_latest:?}");
    assert_eq!(from_latest[1..], from_now);
    let after_the_end: Vec<_> = within(1, leader.transitions_from_latest().collect()).await;
    assert!(matches!(after_the_end[..], [Transition::Stopped { reason: StopReason::ShutDown, .. }]));
}
