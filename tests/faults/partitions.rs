//! Networks that fail in one direction, or for some replicas.

use std::sync::{Arc, Mutex};

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind, Role};
use tokio::time::Instant;

use super::pair::{HEARTBEAT, LEASE, POLL, Pair, VALIDITY};
use crate::support::{millis, sleep};

/// Injects `fault` into the first replica's requests, and returns when its last write reached the store.
fn record_arrivals(pair: &Pair, fault: Fault) -> Arc<Mutex<Instant>> {
    let last = Arc::new(Mutex::new(Instant::now()));
    let last_arrival = Arc::clone(&last);
    pair.one.faults.set(move |call| {
        if call.operation == "UpdateItem" && fault == Fault::LoseResponse {
            *last_arrival.lock().unwrap() = Instant::now();
        }
        fault.clone()
    });
    last
}

/// The leader's heartbeats arrive, but no response does. It stops at its own deadline, however new its record is. Its
/// release arrives as well, so the other replica need not wait for the lease.
#[tokio::test(start_paused = true)]
async fn leader_without_responses_stops_at_its_deadline() {
    let pair = Pair::new().await;
    let last = record_arrivals(&pair, Fault::LoseResponse);
    let start = Instant::now();
    let (stopped, took_over) = pair.watch(25_000).await;
    let (stopped, took_over) = (stopped.unwrap(), took_over.unwrap());
    assert!(stopped <= millis(VALIDITY) && stopped >= millis(VALIDITY - HEARTBEAT - 10), "{stopped:?}");
    assert_eq!((pair.one.last_end(), pair.one.last_error()), (Some(EndReason::Deadline), Some(ErrorKind::Unavailable)));
    assert_eq!(pair.two.token(), Some(2));
    assert!(*last.lock().unwrap() - start >= millis(3_000), "some heartbeats arrived meanwhile");
    assert!(took_over > stopped && took_over <= stopped + millis(2_000 + POLL + 100), "{stopped:?} {took_over:?}");
    assert!(pair.metric("leader_election_renew_failures_total{kind=unavailable,name=e}").await >= 2.0);
}

/// The opposite case: no request of the leader arrives.
#[tokio::test(start_paused = true)]
async fn unreachable_leader_stops_before_takeover() {
    let pair = Pair::new().await;
    record_arrivals(&pair, Fault::LoseRequest);
    let (stopped, took_over) = pair.watch(25_000).await;
    let (stopped, took_over) = (stopped.unwrap(), took_over.unwrap());
    assert!(stopped <= millis(VALIDITY) && stopped >= millis(VALIDITY - HEARTBEAT - 10), "{stopped:?}");
    // Stop and takeover are at least `L - V` apart, because both count from the same send. This interval contains the
    // guard time and the tolerance for clocks.
    let gap = took_over - stopped;
    assert!(gap >= millis(LEASE - VALIDITY) && gap <= millis(LEASE - VALIDITY + POLL + 100), "{gap:?}");
    assert_eq!((pair.one.last_end(), pair.two.token()), (Some(EndReason::Deadline), Some(2)));
}

/// A disconnected follower reports the failure, and does not disturb the leader when it returns.
#[tokio::test(start_paused = true)]
async fn disconnected_follower_does_not_disturb_leader() {
    for fault in [Fault::LoseRequest, Fault::LoseResponse] {
        let pair = Pair::new().await;
        let from = pair.two.faults.calls().len();
        let script = fault.clone();
        pair.two.faults.set(move |_| script.clone());
        let (stopped, _) = pair.watch(5 * LEASE).await;
        assert_eq!(stopped, None, "{fault:?}: the leader is not affected");
        let claims = pair.two.faults.calls()[from..].iter().filter(|(call, _)| call.operation != "GetItem").count();
        // Its reads have no responses, and the lease that it last observed has expired. So it may claim, and is refused.
        let requests = pair.two.faults.calls().len() - from;
        assert!(claims < requests && requests <= 60, "{fault:?}: {claims} claims among {requests} requests");
        assert_eq!(pair.two.last_error(), Some(ErrorKind::Unavailable), "{fault:?}");
        assert!(!pair.two.elector.health().is_ready && pair.two.elector.health().is_live, "{fault:?}");
        pair.two.faults.set(|_| Fault::Deliver);
        let (stopped, _) = pair.watch(2 * LEASE).await;
        assert_eq!((stopped, pair.one.token(), pair.two.last_error()), (None, Some(1), None), "{fault:?}");
        assert_eq!(pair.two.elector.status().latest().role, Role::Follower, "{fault:?}");
        pair.close().await;
    }
}

/// Both replicas are cut off in different ways for longer than the lease. There is no leader, and after the recovery
/// there is one.
#[tokio::test(start_paused = true)]
async fn full_partition_leaves_no_leader_until_recovery() {
    let pair = Pair::new().await;
    pair.one.faults.set(|_| Fault::LoseResponse);
    pair.two.faults.set(|_| Fault::LoseRequest);
    let (stopped, took_over) = pair.watch(3 * LEASE).await;
    assert!(stopped.is_some());
    assert_eq!(took_over, None);
    pair.one.faults.set(|_| Fault::Deliver);
    pair.two.faults.set(|_| Fault::Deliver);
    let back = Instant::now();
    while !pair.one.leads() && !pair.two.leads() {
        sleep(5).await;
        assert!(back.elapsed() <= millis(LEASE + 2 * POLL), "{:?}", back.elapsed());
    }
    let terms = pair.one.token().max(pair.two.token());
    sleep(30_000).await;
    assert_ne!(pair.one.leads(), pair.two.leads(), "exactly one replica must lead");
    assert_eq!(pair.one.token().max(pair.two.token()), terms);
}
