//! Writes and responses that are lost, delayed, or duplicated.

use std::sync::{Arc, Mutex, OnceLock};

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Embedded, EndReason, ReleaseOutcome};
use tokio::time::Instant;

use crate::checks::{Requests, assert_in_range, case, is_update, poll_for};
use crate::pair::{HEARTBEAT, LEASE, POLL, Pair, Replica, VALIDITY};
use crate::support::{is_release, millis, on_updates, raw, sleep, slow, text, value, within};

/// The attribute `name` of the election's record.
async fn stored(pair: &Pair, name: &str) -> Option<AttributeValue> {
    raw(&pair.engine, "e").await.unwrap().remove(name)
}

/// The version that a request writes into the record.
fn written_version(call: &Call) -> AttributeValue {
    text(value(call, ":version").unwrap()["S"].as_str().unwrap())
}

pub(crate) fn is_renewal(call: &Call) -> bool {
    is_update(call) && !is_release(call) && !call.body.contains(":owner")
}

/// Injects `fault` into the replica's next renewal, and delivers all other requests. The returned cell is set to the
/// send time of that renewal.
fn inject_into_next_renewal(replica: &Replica, fault: Fault) -> Arc<OnceLock<Instant>> {
    let sent_at = Arc::new(OnceLock::new());
    let shared_sent_at = Arc::clone(&sent_at);
    replica.faults.set(move |call| {
        if !is_renewal(call) || shared_sent_at.get().is_some() {
            return Fault::Deliver;
        }
        shared_sent_at.set(Instant::now()).unwrap();
        fault.clone()
    });
    sent_at
}

/// The SDK repeats a renewal that was already applied. The client recognises its own write (R3).
#[tokio::test(start_paused = true)]
async fn write_repeated_by_sdk_is_recognised_as_applied() {
    let pair = Pair::new().await;
    let requests = Requests::from_now(&pair.one.faults);

    let first_sent_at = inject_into_next_renewal(&pair.one, Fault::LoseResponse);
    poll_for("the retry", 1, || requests.count() >= 2).await;
    sleep(1).await;

    let calls = requests.all();
    assert_eq!(written_version(&calls[0]), written_version(&calls[1]), "the retry must be the same write");
    assert_eq!(stored(&pair, "recordVersionNumber").await, Some(written_version(&calls[0])));
    // The retry is sent only after the first attempt has timed out.
    let since_first_send = first_sent_at.get().unwrap().elapsed();
    assert_in_range("the time until the retry", since_first_send, millis(1_000)..);

    // The leader counts its remaining time from the first attempt, because followers may have started to time the lease
    // when that attempt was applied.
    let remaining = pair.one.elector.leadership().unwrap().remaining();
    let expected = millis(VALIDITY) - since_first_send;
    assert_in_range("the remaining validity", remaining, expected - millis(2)..=expected);

    pair.assert_first_term_continues(20_000).await;
    assert_eq!(pair.two.fencing_token(), None);
}

/// A candidate's write to acquire the lease is applied, but the responses to the first attempts are lost. The candidate
/// recognises its own write, and starts the first term.
#[tokio::test(start_paused = true)]
async fn election_claim_with_lost_responses_is_adopted() {
    /// Each lost response delays the election by the attempt timeout of one second, plus the backoff before the retry.
    const COST_OF_LOSS: u64 = 1_500;

    for lost_responses in 1..=5 {
        let _case = case!(lost_responses);
        let engine = Embedded::in_memory().unwrap();
        let one = Replica::start(&engine, 1).await;

        on_updates(
            &one.faults,
            move |number| if number <= lost_responses { Fault::LoseResponse } else { Fault::Deliver },
        );
        let elected_after = one.wait_until_leading(20_000).await;

        assert_eq!(one.fencing_token(), Some(1), "the replica must recognise its own claim");
        let limit = millis(u64::from(lost_responses) * COST_OF_LOSS + 100);
        assert_in_range("the time until the election", elected_after, ..=limit);

        let two = Replica::start(&engine, 2).await;
        sleep(30_000).await;
        assert!(one.leads());
        assert_eq!(one.fencing_token(), Some(1));
        assert!(!two.leads());
    }
}

/// The network delivers a copy of a heartbeat while the leader continues to renew its lease.
#[tokio::test(start_paused = true)]
async fn duplicated_old_renewal_changes_nothing() {
    for copy_after_ms in [100, HEARTBEAT + 700, 2 * HEARTBEAT, LEASE + POLL, 3 * LEASE] {
        let _case = case!(copy_after_ms);
        let pair = Pair::new().await;
        let requests = Requests::from_start(&pair.one.faults);
        let follower_epoch = pair.two.elector.status().latest().epoch;

        inject_into_next_renewal(&pair.one, Fault::Duplicate { after: millis(copy_after_ms) });
        let start = Instant::now();
        while start.elapsed() < millis(copy_after_ms + 2 * HEARTBEAT) {
            let newest_version = written_version(requests.matching(is_renewal).last().unwrap());
            assert_eq!(stored(&pair, "recordVersionNumber").await, Some(newest_version));
            assert!(pair.one.leads());
            sleep(20).await;
        }

        assert_eq!(pair.two.elector.status().latest().epoch, follower_epoch, "the follower must not notice the copy");
        assert_eq!(pair.one.last_error(), None, "the leader must not notice the copy");
        pair.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_duplicated_after_handoff_changes_nothing() {
    let pair = Pair::new().await;
    let late_copy = Fault::Duplicate { after: millis(20_000) };
    pair.one.faults.set(move |call| if is_renewal(call) { late_copy.clone() } else { Fault::Deliver });
    sleep(2 * HEARTBEAT).await;

    assert_eq!(within(5_000, pair.one.elector.hand_off()).await, Some(ReleaseOutcome::Released));
    pair.two.wait_until_leading(2_000).await;

    let epoch = pair.two.elector.status().latest().epoch;
    let elected_at = Instant::now();
    while elected_at.elapsed() < millis(30_000) {
        assert!(pair.two.leads());
        assert_eq!(pair.two.fencing_token(), Some(2));
        assert_eq!(stored(&pair, "ownerName").await, Some(text("node-2")));
        sleep(20).await;
    }
    assert_eq!(pair.two.elector.status().latest().epoch, epoch);
    assert_eq!(pair.two.last_error(), None);
}

/// All of the leader's writes are applied, including its release. But each response arrives too late to extend the
/// lease, because the leader counts its time from when it sent the write (R1).
#[tokio::test(start_paused = true)]
async fn responses_slower_than_validity_do_not_extend_lease() {
    let pair = Pair::new().await;
    let requests = Requests::from_now(&pair.one.faults);
    let start = Instant::now();
    let last_renewal_at = Arc::new(Mutex::new(start));
    let shared_last_renewal_at = Arc::clone(&last_renewal_at);

    pair.one.faults.set(move |call| {
        if is_renewal(call) {
            *shared_last_renewal_at.lock().unwrap() = Instant::now();
        }
        slow(0, VALIDITY + 1_000)
    });
    let failover = pair.watch_failover(2 * LEASE + 5_000).await;

    failover.assert_stopped_at_deadline();
    assert_eq!(pair.one.last_end(), Some(EndReason::Deadline));
    assert_in_range("the renewals with late responses", requests.matching(is_renewal).len(), 3..);
    let last_renewal = *last_renewal_at.lock().unwrap() - start;
    assert_in_range("the time of the last renewal", last_renewal, millis(3_001)..failover.stopped_after);

    failover.assert_took_over_after_release();
    assert_eq!(pair.two.fencing_token(), Some(2));
}

/// A release need not wait for a renewal in flight, because the release's condition includes that renewal's version. If
/// the renewal or a copy of it arrives after the release, the store refuses it, and the client does not retry.
#[tokio::test(start_paused = true)]
async fn release_does_not_wait_for_pending_renewal() {
    for fault in [slow(700, 0), slow(0, 700), slow(350, 350), Fault::LoseResponse, Fault::LoseRequest] {
        let _case = case!(fault);
        let pair = Pair::new().await;
        let requests = Requests::from_now(&pair.one.faults);
        inject_into_next_renewal(&pair.one, fault);
        poll_for("a renewal in flight", 1, || requests.count() > 0).await;

        let start = Instant::now();
        let outcome = within(6_000, pair.one.elector.hand_off()).await;

        assert_eq!(outcome, Some(ReleaseOutcome::Released));
        assert_in_range("the time until the release", start.elapsed(), ..=millis(50));
        let calls = requests.all();
        let release = calls.iter().position(is_release).unwrap();
        assert!(!calls[release..].iter().any(is_renewal), "a renewal follows the release: {calls:?}");

        pair.two.wait_until_leading(HEARTBEAT + POLL).await;
        assert_eq!(pair.two.fencing_token(), Some(2));
        pair.watch_failover(20_000).await;
        assert!(pair.two.leads());
        pair.close().await;
    }
}
