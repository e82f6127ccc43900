//! A store that responds with errors: throttling, server errors, denials, conflicts.

use dynamo_elector::testing::Fault;
use dynamo_elector::{EndReason, ErrorKind};
use tokio::time::Instant;

use super::pair::{HEARTBEAT, LEASE, POLL, Pair, VALIDITY};
use crate::support::{millis, refusal, sleep};

/// Every way in which a request can fail at once, with the error that users get.
fn failures() -> Vec<(&'static str, Fault, ErrorKind)> {
    let skewed = "Signature expired: 20250101T000000Z is now earlier than 20250101T010000Z";
    vec![
        ("throttled", Fault::Throttle, ErrorKind::Throttled),
        ("server error", Fault::ServerError, ErrorKind::Unavailable),
        ("no name, no connection", Fault::ConnectError, ErrorKind::Unavailable),
        ("denied", Fault::AccessDenied, ErrorKind::AccessDenied),
        (
            "expired credentials",
            refusal("ExpiredTokenException", "The security token is expired"),
            ErrorKind::AccessDenied,
        ),
        ("deleted credentials", refusal("UnrecognizedClientException", "It is invalid."), ErrorKind::AccessDenied),
        ("clock-skewed signature", refusal("InvalidSignatureException", skewed), ErrorKind::AccessDenied),
        ("clock-skewed request", refusal("RequestExpired", skewed), ErrorKind::AccessDenied),
        ("conflicts", refusal("TransactionConflictException", "Transaction is ongoing"), ErrorKind::Throttled),
    ]
}

/// R5: if renewals fail, only the deadline ends a leadership, whatever the error is.
#[tokio::test(start_paused = true)]
async fn leader_with_failing_renewals_stops_at_deadline() {
    for (what, fault, kind) in failures() {
        let pair = Pair::new().await;
        let from = pair.one.faults.calls().len();
        pair.one.faults.set(move |_| fault.clone());
        let (stopped, took_over) = pair.watch(LEASE + POLL + 2_000).await;
        let (stopped, took_over) = (stopped.expect(what), took_over.expect(what));
        // The last successful heartbeat was sent up to one heartbeat interval before.
        assert!(stopped <= millis(VALIDITY) && stopped >= millis(VALIDITY - HEARTBEAT - 10), "{what}: {stopped:?}");
        assert!(took_over >= stopped + millis(1_900), "{what}: {took_over:?} after an end at {stopped:?}");
        assert_eq!(pair.one.last_end(), Some(EndReason::Deadline), "{what}");
        assert_eq!(pair.one.last_error(), Some(kind), "{what}: the status reports the error");
        assert!(!pair.one.elector.health().is_ready && pair.one.elector.health().is_live, "{what}");
        assert_eq!((pair.two.token(), pair.two.last_error()), (Some(2), None), "{what}");
        let failed =
            pair.metric(&format!("leader_election_renew_failures_total{{kind={},name=e}}", kind.as_str())).await;
        assert!(failed >= 2.0, "{what}: {failed}");
        let requests = pair.one.faults.calls().len() - from;
        assert!(requests <= 90, "{what}: {requests} requests in {LEASE} ms");

        // The failure is over. The old leader may claim once, because the lease that it last observed has expired. The
        // claim is refused, and the error disappears from the status.
        pair.one.faults.set(|_| Fault::Deliver);
        let from = pair.one.faults.calls().len();
        sleep(10_000).await;
        assert!(pair.two.leads() && pair.two.token() == Some(2), "{what}");
        assert_eq!(pair.one.last_error(), None, "{what}");
        let count = |text| pair.one.faults.calls()[from..].iter().filter(|(call, _)| call.body.contains(text)).count();
        // A probe is a claim that cannot succeed, and names no heartbeat. It shows that a permission is back.
        let (claims, probes) = (count(":heartbeat"), count(":owner") - count(":heartbeat"));
        assert!(claims <= 1 && probes <= usize::from(kind == ErrorKind::AccessDenied), "{what}: {claims}, {probes}");
        pair.close().await;
    }
}

/// A failure of five seconds only causes a warning.
#[tokio::test(start_paused = true)]
async fn temporary_store_failures_do_not_end_leadership() {
    for (what, fault, kind) in failures() {
        let pair = Pair::new().await;
        let until = Instant::now() + millis(5_000);
        let script = fault.clone();
        pair.one.faults.set(move |_| if Instant::now() < until { script.clone() } else { Fault::Deliver });
        sleep(4_900).await;
        let at_risk = pair.one.locks.held().iter().any(|held| held.is_at_risk);
        assert!(
            at_risk && pair.one.leads() && pair.one.last_error() == Some(kind),
            "{what}: reported at the first failed heartbeat"
        );
        let (stopped, _) = pair.watch(5_000).await;
        assert_eq!((stopped, pair.one.token(), pair.one.last_error()), (None, Some(1), None), "{what}");
        assert!(pair.one.locks.held().iter().all(|held| !held.is_at_risk), "{what}");
        pair.close().await;
    }
}

/// The store fails for all replicas. There is no leader and no claim, until one replica leads again.
#[tokio::test(start_paused = true)]
async fn general_store_failure_leaves_no_leader_until_recovery() {
    for (what, fault, kind) in failures() {
        let pair = Pair::new().await;
        for replica in [&pair.one, &pair.two] {
            let fault = fault.clone();
            replica.faults.set(move |_| fault.clone());
        }
        let (stopped, took_over) = pair.watch(20_000).await;
        assert!(stopped.is_some_and(|stopped| stopped <= millis(VALIDITY)) && took_over.is_none(), "{what}");
        for replica in [&pair.one, &pair.two] {
            assert_eq!(replica.last_error(), Some(kind), "{what}");
            replica.faults.set(|_| Fault::Deliver);
        }
        // An error that only a person can fix is retried every ten polls.
        let slow = if kind.is_transient() { POLL } else { 10 * POLL };
        let back = Instant::now();
        while !pair.one.leads() && !pair.two.leads() {
            sleep(5).await;
            assert!(back.elapsed() <= millis(slow + 100), "{what}: no leader {:?} after the recovery", back.elapsed());
        }
        sleep(10_000).await;
        assert!(pair.one.leads() != pair.two.leads(), "{what}");
        let won = pair.metric("leader_election_transitions_total{name=e,to=leader}").await;
        assert!((won - 2.0).abs() < 1e-9, "{what}: there must be one election only: {won}");
        pair.close().await;
    }
}

/// Another transaction holds the item, so the renewal is refused and retried.
#[tokio::test(start_paused = true)]
async fn renewal_in_transaction_conflict_is_retried_immediately() {
    let pair = Pair::new().await;
    let mut conflicts = 0;
    pair.one.faults.set(move |call| {
        conflicts += u32::from(call.operation == "UpdateItem");
        if call.operation == "UpdateItem" && conflicts <= 6 {
            refusal("TransactionConflictException", "Transaction is ongoing")
        } else {
            Fault::Deliver
        }
    });
    let from = pair.one.faults.calls().len();
    let (stopped, _) = pair.watch(2 * HEARTBEAT).await;
    assert_eq!((stopped, pair.one.token()), (None, Some(1)));
    let sent = pair.one.faults.calls().len() - from;
    assert!((7..=11).contains(&sent), "{sent} requests: six conflicts, one read, and then the usual ones");
    let failures = pair.metric("leader_election_renew_failures_total{kind=throttled,name=e}").await;
    assert!((1.0..=6.0).contains(&failures), "{failures}");
}
