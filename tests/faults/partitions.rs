//! Network partitions that affect one direction, or only some replicas.

use std::sync::{Arc, Mutex};

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind, Role};
use tokio::time::Instant;

use crate::checks::{Requests, assert_in_range, case, is_read};
use crate::lost_messages::is_renewal;
use crate::pair::{LEASE, POLL, Pair, VALIDITY};
use crate::support::{cut, millis, sleep};

/// The leader's heartbeats reach the store, but all responses are lost. The leader stops at its own deadline, although
/// its record was renewed. Its release reaches the store too, so the follower need not wait for the lease to expire.
#[tokio::test(start_paused = true)]
async fn leader_without_responses_stops_at_its_deadline() {
    let pair = Pair::new().await;
    let cut_at = Instant::now();
    let last_renewal_at = Arc::new(Mutex::new(cut_at));
    let shared_last_renewal_at = Arc::clone(&last_renewal_at);

    pair.one.faults.set(move |call| {
        if is_renewal(call) {
            *shared_last_renewal_at.lock().unwrap() = Instant::now();
        }
        Fault::LoseResponse
    });
    let failover = pair.watch_failover(25_000).await;

    failover.assert_stopped_at_deadline();
    assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
    assert_eq!(pair.one.last_error(), Some(ErrorKind::Unavailable));
    assert_in_range("the time of the last renewal", *last_renewal_at.lock().unwrap() - cut_at, millis(3_000)..);

    failover.assert_took_over_after_release();
    assert_eq!(pair.two.fencing_token(), Some(2));
    assert_in_range("the failed renewals", pair.renew_failures(ErrorKind::Unavailable).await, 2.0..);
}

#[tokio::test(start_paused = true)]
async fn unreachable_leader_stops_before_takeover() {
    let pair = Pair::new().await;

    cut(&pair.one.faults);
    let failover = pair.watch_failover(25_000).await;

    failover.assert_stopped_at_deadline();
    assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
    // The leader stops `VALIDITY` after its last heartbeat, and the follower takes over `LEASE` after that heartbeat.
    // The difference allows for clock drift, and gives the leader's work time to notice the deadline.
    let shortest_gap = millis(LEASE - VALIDITY);
    assert_in_range("the time without a leader", failover.gap(), shortest_gap..=shortest_gap + millis(POLL + 100));
    assert_eq!(pair.two.fencing_token(), Some(2));
}

/// A disconnected follower reports the failure, and does not disturb the leader when its network recovers.
#[tokio::test(start_paused = true)]
async fn disconnected_follower_does_not_disturb_leader() {
    for fault in [Fault::LoseRequest, Fault::LoseResponse] {
        let _case = case!(fault);
        let pair = Pair::new().await;
        let requests = Requests::from_now(&pair.two.faults);

        pair.two.inject(fault);
        pair.assert_first_term_continues(5 * LEASE).await;

        // The lease that the follower last observed has expired, so the follower may send claims, which are refused.
        assert_in_range("the follower's reads", requests.matching(is_read).len(), 1..);
        assert_in_range("the follower's requests", requests.count(), ..=60);
        pair.two.assert_unready_because(ErrorKind::Unavailable);

        pair.two.restore_network();
        pair.assert_first_term_continues(2 * LEASE).await;

        assert_eq!(pair.two.last_error(), None);
        assert_eq!(pair.two.elector.status().latest().role, Role::Follower);
        pair.close().await;
    }
}

/// The leader loses its responses and the follower loses its requests, for longer than the lease.
#[tokio::test(start_paused = true)]
async fn full_partition_leaves_no_leader_until_recovery() {
    let pair = Pair::new().await;

    pair.one.inject(Fault::LoseResponse);
    pair.two.inject(Fault::LoseRequest);
    pair.assert_term_ends_without_successor(3 * LEASE).await;

    pair.one.restore_network();
    pair.two.restore_network();
    pair.wait_for_leader(LEASE + 2 * POLL).await;
    let fencing_token = pair.fencing_token();
    sleep(30_000).await;

    assert_eq!(pair.leaders(), 1);
    assert_eq!(pair.fencing_token(), fencing_token, "the first term after the recovery must continue");
}
