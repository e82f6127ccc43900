//! What candidates send while a table accepts few writes, or none.

use std::sync::{Arc, Mutex};

use dynamo_elector::testing::{Call, Fault, Faults};
use dynamo_elector::{Elector, Embedded, ErrorKind};
use tokio::time::Instant;

use crate::fixture::{TestClient, candidate, fence_record, lock_user};
use crate::support::{Idle, attribute, key_of, kind, millis, number, raw, refusal, since, sleep, text, value, within};

fn is_write(call: &Call) -> bool {
    call.operation == "UpdateItem"
}

async fn candidates(engine: &Embedded, faults: &Faults, count: u64) -> Vec<(TestClient, Elector)> {
    let mut candidates = Vec::new();
    for seed in 1..=count {
        let locks = candidate().on(engine).seed(seed).faults(faults).await;
        let elector = Elector::builder(&locks, "job").build().unwrap();
        drop(elector.start(Idle).unwrap());
        candidates.push((locks, elector));
    }
    candidates
}

fn leaders(candidates: &[(TestClient, Elector)]) -> usize {
    candidates.iter().filter(|(_, elector)| elector.status().latest().is_leader()).count()
}

/// R13: reads continue, and claims become rare. A claim that was refused by an error is not released.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn claims_back_off_when_writes_are_refused() {
    for fault in [Fault::Throttle, Fault::AccessDenied] {
        let engine = Embedded::in_memory().unwrap();
        let faults = Faults::none();
        let candidates = candidates(&engine, &faults, 8).await;
        let refused = fault.clone();
        faults.set(move |call| if is_write(call) { refused.clone() } else { Fault::Deliver });
        sleep(30_000).await;
        let from = faults.calls().len();
        sleep(120_000).await;
        let calls = since(&faults, from);
        let (writes, reads) = (calls.iter().filter(|call| is_write(call)).count(), calls.len());
        println!("{fault:?}: {writes} writes of {reads} requests of 8 candidates in two minutes");
        // Each candidate claims every five to ten seconds.
        assert!((8 * 8..=8 * 24).contains(&writes), "{fault:?}: {writes} writes in two minutes");
        assert!(reads >= 8 * 100, "{fault:?}: {reads}");
        let released = calls.iter().filter(|call| is_write(call) && value(call, ":acquired").is_none()).count();
        assert_eq!(released, 0, "{fault:?}: nothing was applied");
        faults.set(|_| Fault::Deliver);
        sleep(11_000).await;
        assert_eq!(leaders(&candidates), 1, "{fault:?}");
    }
}

/// The table accepts one write a second. That is enough for a leader, and must be enough among many candidates.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn eighty_candidates_do_not_starve_the_leader() {
    let engine = Embedded::in_memory().unwrap();
    let faults = Faults::none();
    let next = Arc::new(Mutex::new(Instant::now()));
    faults.set(move |call| {
        let mut next = next.lock().unwrap();
        if !is_write(call) {
            return Fault::Deliver;
        }
        if Instant::now() < *next {
            return Fault::Throttle;
        }
        *next = Instant::now() + millis(1_000);
        Fault::Deliver
    });
    let candidates = candidates(&engine, &faults, 80).await;
    sleep(20_000).await;
    assert_eq!(leaders(&candidates), 1);
    assert_eq!(attribute(&engine, "fencingToken").await, Some(number(1)), "the first term continues");
}

/// Reads of the lock's record succeed meanwhile, which says nothing about the fence record.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn denied_fence_record_is_retried_rarely() {
    let locks = candidate().with(fence_record).await;
    locks.faults.set(|call| if key_of(call) == "job#fence" { Fault::AccessDenied } else { Fault::Deliver });
    let elector = Elector::builder(&locks, "job").build().unwrap();
    let pending = tokio::spawn(async move { elector.campaign().await });
    sleep(600_000).await;
    let calls = since(&locks.faults, 0);
    let fence = calls.iter().filter(|call| key_of(call) == "job#fence").count();
    assert!((50..=130).contains(&fence), "{fence} requests for the fence record in ten minutes");
    assert!(calls.len() <= 800, "{} requests in ten minutes", calls.len());
    locks.faults.set(|_| Fault::Deliver);
    drop(within(11_000, pending).await.unwrap().unwrap());
}

/// The last attempt was refused, but the first one was applied. So the claim is released.
#[tokio::test(start_paused = true)]
async fn claim_with_unanswered_attempt_is_released() {
    // An unanswered attempt may still get its response, so the refusal of later attempts is not the result.
    for (lost, expected) in [(Fault::LoseResponse, ErrorKind::Unavailable), (Fault::ServerError, ErrorKind::Throttled)]
    {
        let locks = candidate().await;
        let (first, start) = (lost.clone(), Instant::now());
        let mut writes = 0;
        locks.faults.set(move |call| {
            writes += u32::from(is_write(call));
            match writes {
                1 if is_write(call) => first.clone(),
                _ if is_write(call) && start.elapsed() < millis(3_000) => Fault::Throttle,
                _ => Fault::Deliver,
            }
        });
        assert_eq!(kind(locks.try_acquire("job").await), expected, "{lost:?}");
        sleep(8_000).await;
        let releases = since(&locks.faults, 0);
        assert!(releases.iter().any(|call| is_write(call) && value(call, ":acquired").is_none()), "{lost:?}");
        let record = raw(&locks.engine, "job").await;
        let free = record.is_none_or(|record| record.get("isReleased") == Some(&text("1")));
        assert!(free, "{lost:?}: no other client has to wait");
    }
}

fn transient_refusals() -> [Fault; 3] {
    let conflict = |exception| refusal(exception, "another write is in progress");
    [Fault::Throttle, conflict("TransactionConflictException"), conflict("ReplicatedWriteConflictException")]
}

#[tokio::test(start_paused = true)]
async fn try_outlasts_a_burst_of_throttling_or_conflicts() {
    let (engine, faults) = (Embedded::in_memory().unwrap(), Faults::none());
    let (locks, other) = (lock_user().on(&engine).faults(&faults).await, lock_user().on(&engine).seed(2).await);
    let _held = other.acquire("held").await.unwrap();
    for fault in transient_refusals() {
        for (key, operation) in [("free", "GetItem"), ("free", "UpdateItem"), ("held", "GetItem")] {
            let (fault, until) = (fault.clone(), Instant::now() + millis(350));
            let key = if key == "free" { format!("free-{}", faults.calls().len()) } else { key.to_owned() };
            let is_refused = move |call: &Call| call.operation == operation && Instant::now() < until;
            faults.set(move |call| if is_refused(call) { fault.clone() } else { Fault::Deliver });
            let lock = within(2_000, locks.try_acquire(&key)).await.unwrap();
            assert_eq!(lock.is_some(), key != "held", "{operation}");
            sleep(1_000).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn try_reports_lasting_throttling_soon_and_after_few_requests() {
    for fault in transient_refusals() {
        let (engine, faults) = (Embedded::in_memory().unwrap(), Faults::none());
        let locks = lock_user().on(&engine).faults(&faults).await;
        faults.set(move |call| if is_write(call) { fault.clone() } else { Fault::Deliver });
        let from = faults.calls().len();
        assert_eq!(kind(within(2_000, locks.try_acquire("job")).await), ErrorKind::Throttled);
        sleep(60_000).await;
        // Six tries fit into half an operation timeout, and the SDK makes up to four attempts at each.
        let claims = since(&faults, from).iter().filter(|call| is_write(call)).count();
        assert!((2..=6 * 4).contains(&claims), "{claims} claims");
    }
}

#[tokio::test(start_paused = true)]
async fn restoring_a_fence_outlasts_a_burst_of_throttling_or_conflicts() {
    for fault in transient_refusals() {
        let locks = candidate().with(fence_record).await;
        let lock = locks.acquire("job").await.unwrap();
        crate::support::delete(&locks.engine, "job#fence").await;
        let until = Instant::now() + millis(1_500);
        let is_refused = move |call: &Call| is_write(call) && key_of(call) == "job#fence" && Instant::now() < until;
        locks.faults.set(move |call| if is_refused(call) { fault.clone() } else { Fault::Deliver });
        assert!(within(4_000, lock.restore_fence()).await.unwrap());
    }
}
