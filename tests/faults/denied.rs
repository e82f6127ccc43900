//! A store that responds with errors: throttling, server errors, denied access and transaction conflicts.

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind};
use tokio::time::Instant;

use crate::checks::{Requests, assert_in_range, case};
use crate::pair::{HEARTBEAT, LEASE, POLL, Pair, SLOW_RETRY};
use crate::support::{millis, on_updates, refusal, sleep};

fn transaction_conflict() -> Fault {
    refusal("TransactionConflictException", "Transaction is ongoing")
}

/// Every way in which a request can fail immediately, with the kind of error that users get.
fn failures() -> [(Fault, ErrorKind); 9] {
    let clock_skew = "Signature expired: 20250101T000000Z is now earlier than 20250101T010000Z";
    [
        (Fault::Throttle, ErrorKind::Throttled),
        (Fault::ServerError, ErrorKind::Unavailable),
        (Fault::ConnectError, ErrorKind::Unavailable),
        (Fault::AccessDenied, ErrorKind::AccessDenied),
        (refusal("ExpiredTokenException", "The security token is expired"), ErrorKind::AccessDenied),
        // DynamoDB responds like this to credentials that were deleted.
        (refusal("UnrecognizedClientException", "It is invalid."), ErrorKind::AccessDenied),
        (refusal("InvalidSignatureException", clock_skew), ErrorKind::AccessDenied),
        (refusal("RequestExpired", clock_skew), ErrorKind::AccessDenied),
        (transaction_conflict(), ErrorKind::Throttled),
    ]
}

/// If renewals fail, only the deadline ends a leadership, whatever the error is (R5).
#[tokio::test(start_paused = true)]
async fn leader_with_failing_renewals_stops_at_deadline() {
    for (fault, kind) in failures() {
        let _case = case!(fault);
        let pair = Pair::new().await;
        let requests = Requests::from_now(&pair.one.faults);

        pair.one.inject(fault);
        let failover = pair.watch_failover(LEASE + POLL + 2_000).await;

        failover.assert_stopped_at_deadline();
        assert_in_range("the time without a leader", failover.gap(), millis(1_900)..);
        assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
        pair.one.assert_unready_because(kind);
        assert_eq!(pair.two.fencing_token(), Some(2));
        assert_eq!(pair.two.last_error(), None);
        assert_in_range("the failed renewals", pair.renew_failures(kind).await, 2.0..);
        assert_in_range("the requests during the failure", requests.count(), ..=90);

        pair.one.restore_network();
        let requests = Requests::from_now(&pair.one.faults);
        sleep(10_000).await;

        assert!(pair.two.leads());
        assert_eq!(pair.two.fencing_token(), Some(2));
        assert_eq!(pair.one.last_error(), None);

        // The old leader may try once to acquire the lease, because the lease that it last observed has expired.
        let count_with = |placeholder| requests.matching(|call| call.body.contains(placeholder)).len();
        let claims = count_with(":heartbeat");
        assert_in_range("the claims after the recovery", claims, ..=1);
        // After `AccessDenied`, the old leader probes its write permission with a write whose condition can't hold.
        // Unlike a real acquisition, that request has no `:heartbeat` placeholder.
        let permission_checks = count_with(":owner") - claims;
        let allowed_checks = if kind == ErrorKind::AccessDenied { 1 } else { 0 };
        assert_in_range("the checks of the permission", permission_checks, ..=allowed_checks);
        pair.close().await;
    }
}

/// While its requests fail for five seconds, the leader keeps its term, but reports `is_at_risk` and the last error.
#[tokio::test(start_paused = true)]
async fn temporary_store_failures_do_not_end_leadership() {
    for (fault, kind) in failures() {
        let _case = case!(fault);
        let pair = Pair::new().await;
        let is_at_risk = || pair.one.locks.held().iter().any(|held| held.is_at_risk);

        let recovers_at = Instant::now() + millis(5_000);
        pair.one.faults.set(move |_| if Instant::now() < recovers_at { fault.clone() } else { Fault::Deliver });
        sleep(4_900).await;

        assert!(is_at_risk());
        assert!(pair.one.leads());
        assert_eq!(pair.one.last_error(), Some(kind));

        pair.assert_first_term_continues(5_000).await;
        assert_eq!(pair.one.last_error(), None);
        assert!(!is_at_risk());
        pair.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn general_store_failure_leaves_no_leader_until_recovery() {
    for (fault, kind) in failures() {
        let _case = case!(fault);
        let pair = Pair::new().await;

        for replica in pair.replicas() {
            replica.inject(fault.clone());
        }
        pair.assert_term_ends_without_successor(20_000).await;

        for replica in pair.replicas() {
            assert_eq!(replica.last_error(), Some(kind));
            replica.restore_network();
        }
        let retry_period = if kind.is_transient() { POLL } else { SLOW_RETRY };
        pair.wait_for_leader(retry_period + 100).await;
        sleep(10_000).await;

        assert_eq!(pair.leaders(), 1);
        let terms = pair.metric("leader_election_transitions_total{name=e,to=leader}").await;
        assert_eq!(terms, 2.0, "only one term may begin after the recovery");
        pair.close().await;
    }
}

/// Another client's transaction holds the item, so the store refuses the renewal.
#[tokio::test(start_paused = true)]
async fn renewal_outlasts_six_transaction_conflicts_with_few_requests() {
    const CONFLICTS: u32 = 6;
    let pair = Pair::new().await;
    let requests = Requests::from_now(&pair.one.faults);

    on_updates(&pair.one.faults, |number| if number <= CONFLICTS { transaction_conflict() } else { Fault::Deliver });
    pair.assert_first_term_continues(2 * HEARTBEAT).await;

    // The leader sends the six refused writes, one read, and then its usual heartbeats.
    assert_in_range("the leader's requests", requests.count(), 7..=11);
    let failed_renewals = pair.renew_failures(ErrorKind::Throttled).await;
    assert_in_range("the failed renewals", failed_renewals, 1.0..=f64::from(CONFLICTS));
}
