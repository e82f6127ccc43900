//! How pauses, equal owner names and different leases affect an election.

use std::sync::{Arc, Mutex};

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, Timing};
use tokio::time::Instant;

use super::pair::{LEASE, POLL, Pair, Replica, VALIDITY};
use crate::support::{millis, sleep};

/// The machine is suspended between the send of a heartbeat and the processing of its response.
#[tokio::test(start_paused = true)]
async fn suspend_during_heartbeat_reduces_remaining_validity() {
    for pause in [3_000, 5_000, VALIDITY - 100, VALIDITY + 100, 3_600_000] {
        let pair = Pair::new().await;
        let (suspended, resumed_at) = (pair.one.locks.clone(), Arc::new(Mutex::new(None)));
        let resumed_at_in_script = Arc::clone(&resumed_at);
        pair.one.faults.set(move |call| {
            if resumed_at_in_script.lock().unwrap().is_some() {
                return Fault::LoseRequest;
            }
            if call.operation == "UpdateItem" {
                // The clock was read before this send, and the response is processed after the pause.
                suspended.suspend(millis(pause));
                *resumed_at_in_script.lock().unwrap() = Some(Instant::now());
            }
            Fault::Deliver
        });
        while resumed_at.lock().unwrap().is_none() {
            sleep(1).await;
        }
        let leads = pair.one.leads();
        if pause <= 5_000 {
            // All later requests are lost, so the remaining validity comes from this response.
            let left = pair.one.elector.leadership().unwrap().remaining();
            assert!(leads && left <= millis(VALIDITY - pause), "{left:?} left after {pause} ms");
            assert!(left + millis(5) >= millis(VALIDITY - pause), "{left:?} left after {pause} ms");
            let (stopped, took_over) = pair.watch(20_000).await;
            let stopped = stopped.unwrap();
            assert!(stopped <= left + millis(12) && stopped + millis(12) >= left, "{stopped:?}, {left:?} were left");
            assert!(took_over.is_some());
            assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
        } else {
            // R8: the deadline of the previous heartbeat had passed by then, so this response cannot extend it.
            assert!(!leads, "{pause} ms: a late response must not revive a leadership");
            sleep(1_000).await;
            assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
            pair.two.wait_until_leading(LEASE + POLL).await;
            assert_eq!(pair.two.token(), Some(2));
            assert!(!pair.one.leads());
        }
        pair.close().await;
    }
}

/// R4: an equal owner name gives no right to the lock, neither beside a leader nor after its death.
#[tokio::test(start_paused = true)]
async fn same_owner_name_does_not_allow_takeover() {
    let same_owner = |builder: dynamo_elector::LockClientBuilder| builder.owner("twin");
    let pair = Pair::with(same_owner, same_owner).await;
    let (stopped, _) = pair.watch(6 * LEASE).await;
    assert_eq!((stopped, pair.one.token()), (None, Some(1)));
    let claims = pair.two.faults.calls().iter().filter(|(call, _)| crate::support::claims(call)).count();
    assert_eq!(claims, 0, "the second replica must not claim");
    // The leader dies and is restarted with the same owner name. The new process waits like all others.
    pair.one.faults.set(|_| Fault::LoseRequest);
    let died = Instant::now();
    let restarted = Replica::with(&pair.engine, 3, same_owner).await;
    while !pair.two.leads() && !restarted.leads() {
        if pair.one.leads() {
            assert!(died.elapsed() <= millis(VALIDITY), "the first replica still leads after {:?}", died.elapsed());
        }
        sleep(5).await;
    }
    let failover = died.elapsed();
    assert!(
        !pair.one.leads() && failover >= millis(LEASE - 2_600) && failover <= millis(LEASE + POLL + 100),
        "{failover:?}"
    );
    assert_eq!(pair.two.token().or(restarted.token()), Some(2));
    sleep(30_000).await;
    assert!(pair.two.leads() != restarted.leads());
}

/// R2: during a rollout the replicas have different leases. Each one waits for the lease in the record, not for its
/// own.
#[tokio::test(start_paused = true)]
async fn takeover_waits_for_lease_written_in_record() {
    let economy = |builder: dynamo_elector::LockClientBuilder| builder.timing(Timing::economy());
    let default = |builder: dynamo_elector::LockClientBuilder| builder;
    let heartbeats = [(Timing::economy(), 10_000), (Timing::default(), 2_500)];
    for (timing, heartbeat) in heartbeats {
        let lease = u64::try_from(timing.lease().as_millis()).unwrap();
        let pair =
            if heartbeat == 10_000 { Pair::with(economy, default).await } else { Pair::with(default, economy).await };
        sleep(2 * heartbeat).await;
        pair.one.faults.set(|_| Fault::LoseRequest);
        let (stopped, took_over) = pair.watch(lease + 5_000).await;
        let (stopped, took_over) = (stopped.unwrap(), took_over.unwrap());
        assert!(stopped <= timing.validity(), "{stopped:?}");
        assert!(took_over >= millis(lease - heartbeat - 10), "{took_over:?} of a lease of {lease} ms: too early");
        assert!(
            took_over <= millis(lease + POLL + 100),
            "{took_over:?} of a lease of {lease} ms: the replica waited for its own lease"
        );
        assert!(took_over >= stopped + timing.guard());
        // The new leader writes its own lease.
        sleep(1).await;
        let own = pair.two.locks.get("e").await.unwrap().unwrap().lease();
        assert_eq!(own, pair.two.locks.timing().lease());
        pair.close().await;
    }
}
