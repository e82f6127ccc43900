//! The record of a running election is overwritten by a forger, a third-party client or the restore of a backup.

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{EndReason, ErrorKind, Role};
use tokio::time::Instant;

use crate::checks::{Requests, assert_contains, assert_in_range, case, poll_for};
use crate::fixture::fence_record;
use crate::pair::{HEARTBEAT, LEASE, POLL, Pair, SLOW_RETRY};
use crate::support::{bytes, millis, number, put, raw, restore, sleep, text};

/// A record that replaces the leader's record, and has no fencing token.
fn forged(lease: &str) -> Vec<(&'static str, AttributeValue)> {
    vec![
        ("key", text("e")),
        ("ownerName", text("forger")),
        ("leaseDuration", text(lease)),
        ("recordVersionNumber", text("forged")),
    ]
}

/// Checks that the first replica stops at its next heartbeat. Returns the time until either replica leads again, or
/// `None` if no replica leads within a minute.
async fn time_until_next_term(pair: &Pair) -> Option<Duration> {
    let start = Instant::now();
    while pair.one.leads() {
        assert!(!pair.two.leads(), "both replicas lead after {:?}", start.elapsed());
        sleep(5).await;
    }
    assert_in_range("the time until the leader stopped", start.elapsed(), ..=millis(HEARTBEAT + 10));

    while start.elapsed() <= millis(60_000) {
        if pair.leaders() > 0 {
            assert_eq!(pair.leaders(), 1, "both replicas lead after {:?}", start.elapsed());
            return Some(start.elapsed());
        }
        sleep(20).await;
    }
    None
}

/// Two replicas whose fencing tokens do not depend on the election's record.
async fn pair_with_fence_record() -> Pair {
    Pair::with(fence_record, fence_record).await
}

#[tokio::test(start_paused = true)]
async fn forged_zero_lease_is_treated_as_one_second() {
    /// Candidates treat each lease as at least one second, and wait 25 % longer if a third-party client wrote it.
    const SHORTEST_WAIT: u64 = 1_250;

    for lease in ["0s", "1ns"] {
        let _case = case!(lease);
        let pair = pair_with_fence_record().await;

        put(&pair.engine, &forged(lease)).await;
        let elected_after = time_until_next_term(&pair).await.expect("no replica leads again");

        assert_eq!(pair.one.last_end(), Some(EndReason::TakenOver));
        let after_lease = millis(SHORTEST_WAIT)..=millis(SHORTEST_WAIT + HEARTBEAT + POLL);
        assert_in_range("the time until the next term", elected_after, after_lease);
        assert_eq!(pair.fencing_token(), Some(2));
        pair.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn forged_negative_lease_is_reported_as_malformed() {
    let pair = pair_with_fence_record().await;

    put(&pair.engine, &forged("-5s")).await;

    assert_eq!(time_until_next_term(&pair).await, None);
    assert_eq!(pair.two.last_error(), Some(ErrorKind::MalformedRecord));
}

/// The forged record erases the last fencing token, and no separate item stores that token. So no candidate can choose
/// a safe next token: none leads, and each reports the reason.
#[tokio::test(start_paused = true)]
async fn forged_record_blocks_elections_without_fence_record() {
    let pair = Pair::new().await;

    put(&pair.engine, &forged("1s")).await;

    assert_eq!(time_until_next_term(&pair).await, None);
    assert_eq!(pair.one.last_end(), Some(EndReason::TakenOver));
    for replica in pair.replicas() {
        replica.assert_unready_because(ErrorKind::FencingUnavailable);
    }
    assert_in_range("the counted failures", pair.store_failures(ErrorKind::FencingUnavailable).await, 1.0..);
}

/// A lease that is too long or unreadable is neither taken over nor treated as shorter. It is reported as malformed.
#[tokio::test(start_paused = true)]
async fn forged_endless_lease_is_reported_until_repaired() {
    for lease in ["9223372036854775808".to_owned(), format!("1{}s", "0".repeat(40)), format!("{}h", "9".repeat(400))] {
        let _case = case!(lease);
        let pair = Pair::new().await;

        put(&pair.engine, &forged(&lease)).await;

        assert_eq!(time_until_next_term(&pair).await, None);
        for replica in pair.replicas() {
            assert_eq!(replica.last_error(), Some(ErrorKind::MalformedRecord));
            assert_contains(replica.last_error_message(), "leaseDuration");
            assert_in_range("the length of the error's message", replica.last_error_message().len(), ..300);
            assert_ne!(replica.elector.status().latest().role, Role::Leader);
        }
        assert_in_range("the counted failures", pair.store_failures(ErrorKind::MalformedRecord).await, 1.0..);

        pair.two.locks.repair("e").await.unwrap();

        pair.wait_for_leader(SLOW_RETRY + 100).await;
        assert_in_range("the next fencing token", pair.fencing_token().unwrap(), 2..);
        pair.close().await;
    }
}

/// An old record from a backup replaces the record of a live leader. The leader notices the restore, and the next term
/// starts after a full lease, with a higher fencing token (R6).
#[tokio::test(start_paused = true)]
async fn restored_backup_record_ends_term_and_tokens_increase() {
    let pair = Pair::new().await;
    let leader = || if pair.one.leads() { &pair.one } else { &pair.two };
    let backup = raw(&pair.engine, "e").await.unwrap();
    // Three more terms raise the fencing token above that of the backup.
    for _ in 0..3 {
        leader().elector.hand_off().await;
        poll_for("the next term", 5, || pair.leaders() > 0).await;
    }
    assert_eq!(pair.fencing_token(), Some(4));
    let old_leader = leader();
    sleep(3_000).await;

    restore(&pair.engine, backup).await;
    let restored_at = Instant::now();

    poll_for("the end of the term", 5, || !old_leader.leads()).await;
    assert_in_range("the time until the leader stopped", restored_at.elapsed(), ..=millis(HEARTBEAT + 10));
    assert_eq!(old_leader.last_end(), Some(EndReason::TokenRegressed));

    poll_for("the next term", 5, || pair.leaders() > 0).await;
    let after_lease = millis(LEASE - 10)..=millis(LEASE + HEARTBEAT + 2 * POLL);
    assert_in_range("the time until the next term", restored_at.elapsed(), after_lease);
    assert_eq!(pair.fencing_token(), Some(5), "the fencing token must exceed all previous tokens");
    let regressions = pair.metric("leader_election_token_regressions_total{name=e}").await;
    assert_in_range("the counted regressions", regressions, 1.0..);
    assert_eq!(pair.one.last_error(), None);
    assert_eq!(pair.two.last_error(), None);
}

/// An unrelated item replaces the leader's record.
#[tokio::test(start_paused = true)]
async fn record_damaged_under_leader_is_reported_and_preserved() {
    let pair = Pair::new().await;

    put(&pair.engine, &[("key", text("e")), ("note", text("do not touch")), ("fencingToken", number(7))]).await;

    assert_eq!(time_until_next_term(&pair).await, None);
    assert_eq!(pair.one.last_end(), Some(EndReason::RecordGone));
    for replica in pair.replicas() {
        replica.assert_unready_because(ErrorKind::MalformedRecord);
    }
    assert_eq!(raw(&pair.engine, "e").await.unwrap().get("note"), Some(&text("do not touch")));
}

/// A third party's record has nearly the maximum size of an item. A claim would make the item too large, so the table
/// refuses each claim.
#[tokio::test(start_paused = true)]
async fn full_record_is_reported_and_left_unchanged() {
    const MAX_ITEM_BYTES: usize = 400 * 1024;
    /// The space that the `ballast` attribute leaves in the item. The forged attributes fit into it, but the attributes
    /// that a claim adds do not.
    const BYTES_BESIDE_BALLAST: usize = 135;
    let pair = pair_with_fence_record().await;
    let mut record = forged("1s");
    record.push(("ballast", bytes(vec![7; MAX_ITEM_BYTES - BYTES_BESIDE_BALLAST])));

    put(&pair.engine, &record).await;
    let full_item = raw(&pair.engine, "e").await;
    let requests = Requests::from_now(&pair.two.faults);

    assert_eq!(time_until_next_term(&pair).await, None);
    assert_eq!(pair.one.last_end(), Some(EndReason::TakenOver));
    for replica in pair.replicas() {
        assert_eq!(replica.last_error(), Some(ErrorKind::InvalidInput), "{}", replica.last_error_message());
    }
    assert_in_range("the follower's requests in a minute", requests.count(), ..=180);
    assert!(raw(&pair.engine, "e").await == full_item, "a candidate has changed the full record");

    // Without the ballast there is room for a claim again.
    put(&pair.engine, &forged("1s")).await;

    pair.wait_for_leader(SLOW_RETRY + 2_500).await;
    // The failed claims may have used up fencing tokens.
    assert_in_range("the next fencing token", pair.fencing_token().unwrap(), 2..);
}
