//! What others can do to the record of a running election: operators, backups, forgers.

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::{EndReason, ErrorKind, FencingTokens, LockClientBuilder, Role};
use tokio::time::Instant;

use super::pair::{HEARTBEAT, LEASE, POLL, Pair};
use crate::support::{Item, bytes, millis, number, put, raw, sleep, text};

/// A forged record, which replaces the leader's.
fn forged(lease: &str) -> Vec<(&'static str, AttributeValue)> {
    vec![
        ("key", text("e")),
        ("ownerName", text("forger")),
        ("leaseDuration", text(lease)),
        ("recordVersionNumber", text("forged")),
    ]
}

/// Waits until the first replica has stopped. Returns when a replica leads again, or `None` if none does within
/// `bound`.
async fn wait_for_next_leader(pair: &Pair, bound: u64) -> Option<std::time::Duration> {
    let start = Instant::now();
    while pair.one.leads() {
        assert!(!pair.two.leads());
        sleep(5).await;
    }
    assert!(
        start.elapsed() <= millis(HEARTBEAT + 10),
        "the leader notices it at its next heartbeat: {:?}",
        start.elapsed()
    );
    while start.elapsed() <= millis(bound) {
        assert!(!(pair.one.leads() && pair.two.leads()), "both replicas lead after {:?}", start.elapsed());
        if pair.one.leads() || pair.two.leads() {
            return Some(start.elapsed());
        }
        sleep(20).await;
    }
    None
}

/// Two replicas whose tokens do not depend on the record.
async fn pair_with_fence_records() -> Pair {
    let fenced = |builder: LockClientBuilder| builder.fencing_tokens(FencingTokens::FenceRecord);
    Pair::with(fenced, fenced).await
}

/// A lease below the minimum counts as the minimum, with the margin for third-party clients.
#[tokio::test(start_paused = true)]
async fn forged_zero_lease_is_treated_as_one_second() {
    for lease in ["0s", "1ns", "-5s"] {
        let pair = pair_with_fence_records().await;
        put(&pair.engine, &forged(lease)).await;
        let elected_after = wait_for_next_leader(&pair, 60_000).await;
        if lease == "-5s" {
            assert_eq!(
                (elected_after, pair.two.last_error()),
                (None, Some(ErrorKind::MalformedRecord)),
                "an invalid duration"
            );
            continue;
        }
        assert_eq!(pair.one.last_end(), Some(EndReason::TakenOver), "{lease}");
        let elected_after = elected_after.unwrap();
        assert!(
            elected_after >= millis(1_250) && elected_after <= millis(1_250 + HEARTBEAT + POLL),
            "{lease}: {elected_after:?}"
        );
        assert_eq!(pair.one.token().max(pair.two.token()), Some(2), "{lease}: tokens continue");
        pair.close().await;
    }
}

/// After a forged record, tokens are not trusted without a fence record. So there is no leader, and the error says what
/// an operator must do.
#[tokio::test(start_paused = true)]
async fn forged_record_blocks_elections_without_fence_record() {
    let pair = Pair::new().await;
    put(&pair.engine, &forged("1s")).await;
    assert_eq!(wait_for_next_leader(&pair, 60_000).await, None);
    assert_eq!(pair.one.last_end(), Some(EndReason::TakenOver));
    for replica in [&pair.one, &pair.two] {
        assert_eq!(replica.last_error(), Some(ErrorKind::FencingUnavailable));
        assert!(replica.elector.health().is_live, "{:?}", replica.elector.health());
        assert!(!replica.elector.health().is_ready, "{:?}", replica.elector.health());
    }
    assert!(pair.metric("leader_election_store_failures_total{kind=fencing_unavailable,name=e}").await >= 1.0);
}

/// A lease that is too long or unreadable is neither taken over nor treated as shorter. It is reported as malformed.
#[tokio::test(start_paused = true)]
async fn forged_endless_lease_is_reported_until_repaired() {
    for lease in ["9223372036854775808".to_owned(), format!("1{}s", "0".repeat(40)), format!("{}h", "9".repeat(400))] {
        let pair = Pair::new().await;
        put(&pair.engine, &forged(&lease)).await;
        assert_eq!(wait_for_next_leader(&pair, 60_000).await, None, "{lease}");
        for replica in [&pair.one, &pair.two] {
            assert_eq!(replica.last_error(), Some(ErrorKind::MalformedRecord), "{lease}");
            let status = replica.elector.status().latest();
            let last_error = status.last_error.as_ref().unwrap();
            assert!(last_error.message.contains("leaseDuration") && last_error.message.len() < 300, "{last_error:?}");
            assert_ne!(status.role, Role::Leader);
        }
        assert!(pair.metric("leader_election_store_failures_total{kind=malformed_record,name=e}").await >= 1.0);
        pair.two.locks.repair("e").await.unwrap();
        let repaired_at = Instant::now();
        while !pair.one.leads() && !pair.two.leads() {
            sleep(5).await;
            assert!(repaired_at.elapsed() <= millis(10 * POLL + 100), "{lease}: {:?}", repaired_at.elapsed());
        }
        assert!(pair.one.token().max(pair.two.token()) >= Some(2), "{lease}");
        pair.close().await;
    }
}

/// R6: an old record from a backup replaces a live leader's. The leader notices it, and the next term starts after a
/// full lease, with a higher token.
#[tokio::test(start_paused = true)]
async fn restored_backup_record_ends_term_and_tokens_increase() {
    let pair = Pair::new().await;
    let backup: Item = raw(&pair.engine, "e").await.unwrap();
    for _ in 0..3 {
        // Three more terms, so that the tokens are above the backup's.
        let leader = if pair.one.leads() { &pair.one } else { &pair.two };
        leader.elector.hand_off().await;
        while !pair.one.leads() && !pair.two.leads() {
            sleep(5).await;
        }
    }
    assert_eq!(pair.one.token().max(pair.two.token()), Some(4));
    let (leader, other) = if pair.one.leads() { (&pair.one, &pair.two) } else { (&pair.two, &pair.one) };
    sleep(3_000).await;
    pair.engine.client().put_item().table_name("locks").set_item(Some(backup)).send().await.unwrap();
    let restored = Instant::now();
    while leader.leads() {
        sleep(5).await;
    }
    assert!(restored.elapsed() <= millis(HEARTBEAT + 10), "{:?}", restored.elapsed());
    assert_eq!(leader.last_end(), Some(EndReason::TokenRegressed));
    while !pair.one.leads() && !pair.two.leads() {
        sleep(5).await;
    }
    let elected_after = restored.elapsed();
    assert!(
        elected_after >= millis(LEASE - 10) && elected_after <= millis(LEASE + HEARTBEAT + 2 * POLL),
        "after the usual wait: {elected_after:?}"
    );
    assert_eq!(pair.one.token().max(pair.two.token()), Some(5), "above all previous tokens");
    assert!(pair.metric("leader_election_token_regressions_total{name=e}").await >= 1.0);
    assert_eq!(other.last_error(), None);
    assert_eq!(leader.last_error(), None);
}

/// Another item replaces the leader's record completely.
#[tokio::test(start_paused = true)]
async fn record_damaged_under_leader_is_reported_and_preserved() {
    let pair = Pair::new().await;
    put(&pair.engine, &[("key", text("e")), ("note", text("do not touch")), ("fencingToken", number(7))]).await;
    assert_eq!(wait_for_next_leader(&pair, 60_000).await, None);
    assert_eq!(pair.one.last_end(), Some(EndReason::RecordGone));
    for replica in [&pair.one, &pair.two] {
        assert_eq!(replica.last_error(), Some(ErrorKind::MalformedRecord));
        assert!(replica.elector.health().is_live, "{:?}", replica.elector.health());
        assert!(!replica.elector.health().is_ready, "{:?}", replica.elector.health());
    }
    assert_eq!(raw(&pair.engine, "e").await.unwrap().get("note"), Some(&text("do not touch")));
}

/// A third party's record has the maximum size. Every candidate reads it at each poll. A claim would make it too large,
/// so the table refuses it.
#[tokio::test(start_paused = true)]
async fn full_record_is_reported_and_left_unchanged() {
    let pair = pair_with_fence_records().await;
    let mut record = forged("1s");
    let owner = "ownerName".len() + "forger".len();
    record.push(("ballast", bytes(vec![7; 400 * 1024 - owner - 120])));
    put(&pair.engine, &record).await;
    let from = pair.two.faults.calls().len();
    assert_eq!(wait_for_next_leader(&pair, 60_000).await, None);
    assert_eq!(pair.one.last_end(), Some(EndReason::TakenOver));
    for replica in [&pair.one, &pair.two] {
        assert_eq!(
            replica.last_error(),
            Some(ErrorKind::InvalidInput),
            "{:?}",
            replica.elector.status().latest().last_error
        );
    }
    let requests = pair.two.faults.calls().len() - from;
    assert!(requests <= 180, "{requests} requests in a minute");
    // Without the large attribute there is room for a claim again.
    put(&pair.engine, &forged("1s")).await;
    let repaired_at = Instant::now();
    while !pair.one.leads() && !pair.two.leads() {
        sleep(5).await;
        assert!(repaired_at.elapsed() <= millis(10 * POLL + 2_500), "{:?}", repaired_at.elapsed());
    }
    // The tokens of failed claims are not used again.
    assert!(pair.one.token().max(pair.two.token()) >= Some(2));
}
