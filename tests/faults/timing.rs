//! How suspends, equal owner names and different leases affect an election.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, LockClientBuilder, Timing};
use tokio::time::Instant;

use crate::checks::{Requests, assert_in_range, case, is_update, poll_for};
use crate::pair::{HEARTBEAT, LEASE, POLL, Pair, Replica, VALIDITY};
use crate::support::{claims, cut, millis, sleep};

/// Suspends the replica's machine for `length` milliseconds, between the send of its next heartbeat and the processing
/// of the response. All later requests of the replica are lost.
async fn suspend_during_next_heartbeat(replica: &Replica, length: u64) {
    let locks = replica.locks.clone();
    let has_resumed = Arc::new(AtomicBool::new(false));
    let shared_has_resumed = Arc::clone(&has_resumed);
    replica.faults.set(move |call| {
        if shared_has_resumed.load(Ordering::Relaxed) {
            return Fault::LoseRequest;
        }
        if is_update(call) {
            locks.suspend(millis(length));
            shared_has_resumed.store(true, Ordering::Relaxed);
        }
        Fault::Deliver
    });

    poll_for("the next heartbeat", 1, || has_resumed.load(Ordering::Relaxed)).await;
}

#[tokio::test(start_paused = true)]
async fn suspend_during_heartbeat_reduces_remaining_validity() {
    for suspended_ms in [3_000, 5_000] {
        let _case = case!(suspended_ms);
        let pair = Pair::new().await;

        suspend_during_next_heartbeat(&pair.one, suspended_ms).await;

        // The validity counts from the send of the heartbeat, which was before the suspend.
        assert!(pair.one.leads());
        let remaining = pair.one.elector.leadership().unwrap().remaining();
        let expected = millis(VALIDITY - suspended_ms);
        assert_in_range("the remaining validity", remaining, expected - millis(5)..=expected);

        let failover = pair.watch_failover(20_000).await;
        let at_deadline = remaining - millis(12)..=remaining + millis(12);
        assert_in_range("the time until the leader stopped", failover.stopped_after, at_deadline);
        assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
        pair.close().await;
    }
}

/// The deadline from the previous heartbeat passes during the suspend, so the response can't extend the lease (R8).
#[tokio::test(start_paused = true)]
async fn response_after_suspend_past_deadline_does_not_revive_leadership() {
    for suspended_ms in [VALIDITY - 100, VALIDITY + 100, 3_600_000] {
        let _case = case!(suspended_ms);
        let pair = Pair::new().await;

        suspend_during_next_heartbeat(&pair.one, suspended_ms).await;

        assert!(!pair.one.leads());
        sleep(1_000).await;
        assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));

        pair.two.wait_until_leading(LEASE + POLL).await;
        assert_eq!(pair.two.fencing_token(), Some(2));
        assert!(!pair.one.leads());
        pair.close().await;
    }
}

/// An equal owner name gives no right to the lease, neither while the leader lives nor after its death (R4).
#[tokio::test(start_paused = true)]
async fn same_owner_name_does_not_allow_takeover() {
    let same_owner = |settings: LockClientBuilder| settings.owner("twin");
    let pair = Pair::with(same_owner, same_owner).await;

    pair.assert_first_term_continues(6 * LEASE).await;
    Requests::from_start(&pair.two.faults).assert_none_matching("a follower must not claim", claims);

    // The leader dies and is restarted with the same owner name. The new process waits for the lease like any follower.
    cut(&pair.one.faults);
    let died_at = Instant::now();
    let restarted = Replica::with(&pair.engine, 3, same_owner).await;
    while !pair.two.leads() && !restarted.leads() {
        if pair.one.leads() {
            assert_in_range("the time for which the dead leader leads", died_at.elapsed(), ..=millis(VALIDITY));
        }
        sleep(5).await;
    }

    assert!(!pair.one.leads());
    let after_lease = millis(LEASE - HEARTBEAT - 100)..=millis(LEASE + POLL + 100);
    assert_in_range("the time until the takeover", died_at.elapsed(), after_lease);
    assert_eq!(pair.two.fencing_token().or(restarted.fencing_token()), Some(2));

    sleep(30_000).await;
    assert_ne!(pair.two.leads(), restarted.leads(), "exactly one replica must lead");
}

/// During a rollout the replicas have different leases. A follower waits for the lease in the record, and not for the
/// lease in its own settings (R2).
#[tokio::test(start_paused = true)]
async fn takeover_waits_for_lease_written_in_record() {
    for (leader, follower) in [(Timing::economy(), Timing::default()), (Timing::default(), Timing::economy())] {
        let _case = case!(leader, follower);
        let pair = Pair::with(|settings| settings.timing(leader), |settings| settings.timing(follower)).await;
        let lease = u64::try_from(leader.lease().as_millis()).unwrap();
        tokio::time::sleep(2 * leader.heartbeat()).await;

        cut(&pair.one.faults);
        let failover = pair.watch_failover(lease + 5_000).await;

        assert_in_range("the time until the leader stopped", failover.stopped_after, ..=leader.validity());
        let after_lease = millis(lease - 10) - leader.heartbeat()..=millis(lease + POLL + 100);
        assert_in_range("the time until the takeover", failover.took_over_after, after_lease);
        assert_in_range("the time without a leader", failover.gap(), leader.guard()..);

        // The new leader writes its own lease duration to the record.
        sleep(1).await;
        let record = pair.two.locks.get("e").await.unwrap().unwrap();
        assert_eq!(record.lease(), follower.lease());
        pair.close().await;
    }
}
