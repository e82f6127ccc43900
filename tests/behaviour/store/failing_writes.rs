//! DynamoDB answers reads and refuses writes. No log line and no probe may take a read for a recovery.

use dynamo_elector::schedule::{Job, Schedule};
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, ErrorKind};

use crate::fixture::{plain, table};
use crate::support::{Idle, Lines, drop_after, on_updates, seconds, sleep};

const RECOVERY: &str = "the store answers again";
const FAILURES: [(Fault, ErrorKind); 4] = [
    (Fault::Throttle, ErrorKind::Throttled),
    (Fault::AccessDenied, ErrorKind::AccessDenied),
    (Fault::ServerError, ErrorKind::Unavailable),
    (Fault::LoseRequest, ErrorKind::Unavailable),
];

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn candidate_reports_failing_writes_until_one_succeeds() {
    for (fault, kind) in FAILURES {
        let (lines, _recording) = Lines::record();
        let (engine, faults) = (table().await, Faults::none());
        let elector = Elector::builder(&plain(&engine, &faults).build().await.unwrap(), "e").build().unwrap();
        let running = elector.start(Idle).unwrap();
        sleep(5_000).await;
        on_updates(&faults, move |_| fault.clone());
        sleep(20_000).await;
        for second in 0..180 {
            let (health, error) = (elector.health(), elector.status().latest().last_error.clone());
            assert_eq!(error.map(|error| error.kind), Some(kind), "after {second} s");
            let names_it = health.problems.iter().any(|problem| problem.contains("UpdateItem"));
            assert!(health.is_live && !health.is_ready && names_it, "{kind:?} after {second} s: {health:?}");
            sleep(1_000).await;
        }
        assert!(!lines.text().contains(RECOVERY), "{}", lines.text());
        faults.set(|_| Fault::Deliver);
        sleep(60_000).await;
        assert!(elector.health().is_ready, "{kind:?}: {:?}", elector.health());
        assert_eq!(lines.text().matches(RECOVERY).count(), 1, "{}", lines.text());
        running.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn leader_stays_ready_while_some_heartbeats_succeed() {
    let (engine, faults) = (table().await, Faults::none());
    let elector = Elector::builder(&plain(&engine, &faults).build().await.unwrap(), "e").build().unwrap();
    let _running = elector.start(Idle).unwrap();
    sleep(5_000).await;
    on_updates(&faults, |number| if number % 2 == 0 { Fault::Throttle } else { Fault::Deliver });
    for _ in 0..600 {
        assert!(elector.health().is_ready, "{:?}", elector.health());
        sleep(100).await;
    }
}

/// The heartbeats of another process show that the table takes writes, and nothing about the policy of this one.
#[tokio::test(start_paused = true)]
async fn successor_ends_throttling_for_a_follower_but_no_denial() {
    for (fault, is_ready) in [(Fault::Throttle, true), (Fault::AccessDenied, false)] {
        let (engine, faults) = (table().await, Faults::none());
        let first = Elector::builder(&plain(&engine, &faults).build().await.unwrap(), "e").build().unwrap();
        let _first = first.start(Idle).unwrap();
        sleep(5_000).await;
        // With the same seed it would have the same name.
        let other = plain(&engine, &Faults::none()).simulated(2).build().await.unwrap();
        let second = Elector::builder(&other, "e").build().unwrap();
        let _second = second.start(Idle).unwrap();
        on_updates(&faults, move |_| fault.clone());
        sleep(60_000).await;
        assert_eq!(first.health().is_ready, is_ready, "{:?}", first.health());
        faults.set(|_| Fault::Deliver);
        sleep(60_000).await;
        assert!(first.health().is_ready, "{:?}", first.health());
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_for_a_lock_takes_no_read_for_a_recovery() {
    let (lines, _recording) = Lines::record();
    let (engine, faults) = (table().await, Faults::none());
    let locks = plain(&engine, &faults).build().await.unwrap();
    on_updates(&faults, |_| Fault::Throttle);
    assert!(drop_after(60_000, locks.acquire("job")).await.is_none());
    assert!(lines.text().contains("throttled") && !lines.text().contains(RECOVERY), "{}", lines.text());
}

/// What the table does with the requests of a standby.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Access {
    Granted,
    Silent,
    AllDenied,
    WritesDenied,
}

impl Access {
    fn apply(self, faults: &Faults) {
        match self {
            Self::Granted => faults.set(|_| Fault::Deliver),
            Self::Silent => faults.set(|_| Fault::LoseRequest),
            Self::AllDenied => faults.set(|_| Fault::AccessDenied),
            Self::WritesDenied => on_updates(faults, |_| Fault::AccessDenied),
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn standby_announces_no_recovery_while_its_writes_are_denied() {
    use Access::{AllDenied, Granted, Silent, WritesDenied};
    let histories = [
        [WritesDenied, Silent, WritesDenied],
        [AllDenied, AllDenied, WritesDenied],
        [Granted, AllDenied, WritesDenied],
        [Granted, WritesDenied, WritesDenied],
    ];

    let mut wrong = Vec::new();
    for (history, has_jobs) in histories.into_iter().flat_map(|history| [(history, false), (history, true)]) {
        let (engine, faults) = (table().await, Faults::none());
        let other = plain(&engine, &Faults::none()).simulated(2).build().await.unwrap();
        let leader = Elector::builder(&other, "e").build().unwrap();
        let _leader = leader.start(Idle).unwrap();
        sleep(1_000).await;

        let (lines, _recording) = Lines::record();
        let standby = Elector::builder(&plain(&engine, &faults).build().await.unwrap(), "e").build().unwrap();
        let _standby = if has_jobs {
            let job = Job::every("tick", seconds(3_600)).at_most_once();
            Schedule::builder(&standby).job(job, async |_| Ok(())).build().unwrap().start().unwrap()
        } else {
            standby.start(Idle).unwrap()
        };
        for access in history {
            access.apply(&faults);
            sleep(12_000).await;
        }
        leader.hand_off().await;
        sleep(15_000).await;
        let while_denied = lines.text().matches(RECOVERY).count();

        Granted.apply(&faults);
        sleep(40_000).await;
        let in_all = lines.text().matches(RECOVERY).count();
        if (while_denied, in_all) != (0, 1) {
            wrong.push(format!("{history:?}, with jobs: {has_jobs}: {while_denied} while denied, {in_all} in all"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
