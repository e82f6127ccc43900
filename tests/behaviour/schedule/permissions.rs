//! A replica that can't use the records of its schedule leaves the election to one that can.

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, EndReason, ErrorKind};

use super::{Log, SECOND, quick, start};
use crate::fixture::{TestClient, scheduler};
use crate::support::{key_of, put, sleep, text};

/// Each grant of the policy `scheduler`, and all of them: how operations and keys begin, and the key of the message.
const DENIALS: [(&str, &str, &str); 5] = [
    ("GetItem", "e#schedule", "e#schedule"),
    ("UpdateItem", "e#schedule", "e#schedule"),
    ("GetItem", "e#job#", "e#job#tick"),
    ("UpdateItem", "e#job#", "e#job#tick"),
    ("", "e#", "e#schedule"),
];

fn tick() -> Job {
    Job::every("tick", SECOND * 5).at_most_once()
}

fn deny(locks: &TestClient, operation: &'static str, key: &'static str) {
    locks.faults.set(move |call| {
        let is_denied = call.operation.starts_with(operation) && key_of(call).starts_with(key);
        if is_denied { Fault::AccessDenied } else { Fault::Deliver }
    });
}

#[tokio::test(start_paused = true)]
async fn replica_without_a_grant_is_unready_until_it_is_granted() {
    for (operation, denied, key) in DENIALS {
        let (locks, log) = (scheduler().await, Log::default());
        deny(&locks, operation, denied);
        let (_schedule, service) = start(&locks, tick(), &log, quick);
        let elector = service.elector();
        for _ in 0..60 {
            sleep(500).await;
            let health = elector.health();
            let names_it = |problem: &String| problem.contains(key) && problem.contains("policy `scheduler`");
            assert!(health.is_live && !health.is_ready && health.problems.iter().any(names_it), "{health:?}");
        }
        assert!(locks.peer(2).await.get("e").await.unwrap().is_none(), "{operation} {denied}: it has claimed");
        // The end of a pause must not let it claim.
        elector.pause().await;
        elector.resume();
        sleep(15_000).await;
        assert!(elector.leadership().is_none(), "{:?}", elector.status().latest());
        assert!(!elector.status().latest().is_paused, "{:?}", elector.status().latest());
        locks.faults.set(|_| Fault::Deliver);
        sleep(20_000).await;
        assert!(elector.health().is_ready && !log.ids().is_empty(), "{operation} {denied}: {:?}", elector.health());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn leader_that_loses_a_grant_steps_down() {
    // A leader writes the control record only when something changes, and reads that of a job only after a failure.
    for (operation, denied) in [("GetItem", "e#schedule"), ("UpdateItem", "e#job#"), ("", "e#")] {
        let ([one, two], log) = (scheduler().pair().await, Log::default());
        let (_first, old) = start(&one, tick(), &Log::default(), quick);
        sleep(12_000).await;
        let (_second, new) = start(&two, tick(), &log, quick);
        deny(&one, operation, denied);
        sleep(35_000).await;
        assert!(new.elector().leadership().is_some() && !log.ids().is_empty(), "{operation} {denied}");
        assert_eq!(old.elector().status().latest().last_end, Some(EndReason::WorkFailed));
        new.shutdown().await.unwrap();
        sleep(60_000).await;
        assert!(old.elector().leadership().is_none(), "{:?}", old.elector().status().latest());
        assert!(!old.elector().health().is_ready, "{:?}", old.elector().health());
    }
}

#[tokio::test(start_paused = true)]
async fn leader_outlasts_a_short_denial_and_one_denied_job() {
    let (locks, log) = (scheduler().await, Log::default());
    let elector = Elector::builder(&locks, "e").build().unwrap();
    let denied = Job::every("denied", SECOND).at_most_once();
    deny(&locks, "", "e#job#denied");
    let schedule = Schedule::builder(&elector).job(denied, quick).job(tick(), log.work()).build().unwrap();
    let _service = schedule.start().unwrap();
    sleep(62_000).await;
    assert_eq!(log.ids().len(), 12);
    schedule.remove_job("denied");
    sleep(30_000).await;
    deny(&locks, "", "e#");
    sleep(7_000).await;
    locks.faults.set(|_| Fault::Deliver);
    sleep(60_000).await;
    assert!(elector.health().is_ready);
    assert_eq!(elector.leadership().unwrap().fencing_token(), 1);
}

#[tokio::test(start_paused = true)]
async fn old_replica_leaves_a_newer_schedule_to_new_replicas() {
    let locks = scheduler().await;
    let newer =
        [("key", text("e#schedule")), ("recordVersionNumber", text("v")), ("scheduleState", text(r#"{"format":2}"#))];
    put(&locks.engine, &newer).await;
    let (_schedule, service) = start(&locks, tick(), &Log::default(), quick);
    sleep(30_000).await;
    let elector = service.elector();
    assert!(elector.leadership().is_none(), "{:?}", elector.status().latest());
    assert!(!elector.health().is_ready, "{:?}", elector.health());
    assert_eq!(elector.status().latest().last_error.as_ref().unwrap().kind, ErrorKind::NewerFormat);
}
