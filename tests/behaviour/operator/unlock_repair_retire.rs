//! What operators do: force a release, repair a record, retire a lock.

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::Fault;
use dynamo_elector::{Elector, Embedded, EndReason, ErrorKind, ReleaseOutcome};
use tokio::time::Instant;

use crate::fixture::{admin, fence_record};
use crate::support::{
    attribute, bytes, drop_after, kind, millis, number, put, raw, record, since, sleep, text, within,
};

#[tokio::test(start_paused = true)]
async fn force_release_frees_a_held_lock_immediately() {
    let [one, two] = admin().pair().await;
    let lock = one.acquire("job").data("kept").attribute("team", text("blue")).await.unwrap();
    sleep(30_000).await;
    let forced_at = Instant::now();
    let released = two.force_release("job").await.unwrap().unwrap();
    assert!(released.is_released(), "{released:?}");
    assert!(released.is_expired(), "{released:?}");
    assert_eq!((released.owner(), released.data()), ("node-1", Some(&b"kept"[..])), "other attributes are unchanged");
    let next = two.try_acquire("job").await.unwrap().expect("the lock is free at once");
    assert_eq!(forced_at.elapsed(), millis(0));
    assert_eq!(next.fencing_token().unwrap(), 2);
    lock.cancelled().await;
    assert!(
        forced_at.elapsed() <= millis(2_501),
        "the holder notices it at its next heartbeat: {:?}",
        forced_at.elapsed()
    );
    // The next client already holds the lock, so the old holder's heartbeat finds a takeover.
    assert_eq!(lock.end_reason(), Some(EndReason::TakenOver));
    assert!(!lock.is_valid());
    assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::AlreadyGone);
    sleep(20_000).await;
    assert!(next.is_valid(), "the old holder's release does not affect the next one");
    two.force_release("job").await.unwrap();
    next.cancelled().await;
    assert_eq!(next.end_reason(), Some(EndReason::ReleasedByAnother));
}

/// A heartbeat of Go's dynamolock. Its only condition is the version that it wrote last.
async fn go_heartbeat(engine: &Embedded, last_version: &str) -> bool {
    let heartbeat = engine.client().put_item().table_name("locks").condition_expression("#v = :v");
    let heartbeat = heartbeat.expression_attribute_names("#v", "recordVersionNumber");
    let heartbeat = heartbeat.expression_attribute_values(":v", text(last_version));
    let item = record("go-2", "20s");
    item.iter().fold(heartbeat, |heartbeat, (name, value)| heartbeat.item(*name, value.clone())).send().await.is_ok()
}

/// A third-party client ignores `isReleased` when it renews. Only a changed version makes its heartbeat fail.
#[tokio::test(start_paused = true)]
async fn force_release_makes_third_party_heartbeat_fail() {
    let locks = admin().await;
    let mut item = record("go-1", "20s");
    item.push(("team", text("blue")));
    put(&locks.engine, &item).await;
    let released = locks.force_release("job").await.unwrap().unwrap();
    assert!(released.is_released());
    assert_eq!((released.owner(), released.fencing_token()), ("third-party", None), "its term has no token");
    assert_eq!(released.attributes().get("team"), Some(&text("blue")));
    assert!(!go_heartbeat(&locks.engine, "go-1").await, "it would have revived the lock");
    let lock = locks.try_acquire("job").await.unwrap().expect("the lock is free at once");
    assert!(!go_heartbeat(&locks.engine, "go-1").await);
    assert!(lock.is_valid(), "the lease has ended: {:?}", lock.end_reason());
}

/// An operator's write does not mark a third-party client's values as trusted.
#[tokio::test(start_paused = true)]
async fn third_party_records_stay_readable_after_operator_changes() {
    for (name, unreadable) in [("fencingToken", text("seven")), ("heartbeatMillis", text("often"))] {
        let locks = admin().await;
        let mut item = record("go-1", "20s");
        item.push((name, unreadable));
        put(&locks.engine, &item).await;
        assert!(locks.get("job").await.unwrap().is_some(), "the record is readable before the change");
        let released = locks.force_release("job").await.unwrap().unwrap();
        assert!(released.is_released(), "{name}");
        locks.retire("job").await.unwrap();
        let lock = locks.try_acquire("job").await.unwrap().expect("the lock is free");
        let token = lock.fencing_token().unwrap_err();
        assert_eq!(token.kind(), ErrorKind::FencingUnavailable, "{name}: the third-party token is not trusted");
        assert!(locks.get("job").await.unwrap().is_some(), "{name}: the record is readable after the claim");
    }
}

#[tokio::test(start_paused = true)]
async fn force_release_of_free_lock_changes_nothing() {
    let locks = admin().await;
    assert!(locks.force_release("job").await.unwrap().is_none(), "there is no record");
    locks.acquire("job").await.unwrap().release().await.unwrap();
    let before = raw(&locks.engine, "job").await;
    let from = locks.faults.calls().len();
    assert!(locks.force_release("job").await.unwrap().unwrap().is_released());
    assert_eq!(since(&locks.faults, from).len(), 1, "one read, and no write");
    assert_eq!(raw(&locks.engine, "job").await, before);
    put(&locks.engine, &[("key", text("job")), ("precious", text("data"))]).await;
    assert_eq!(kind(locks.force_release("job").await), ErrorKind::MalformedRecord);
    assert_eq!(kind(locks.retire("job").await), ErrorKind::MalformedRecord);
    assert_eq!(raw(&locks.engine, "job").await.unwrap().len(), 2, "untouched");
}

#[tokio::test(start_paused = true)]
async fn force_release_with_lost_response_is_recognised() {
    for is_third_party in [true, false] {
        let locks = admin().await;
        if is_third_party {
            put(&locks.engine, &record("go-1", "20s")).await;
        } else {
            let owner = locks.peer(2).await;
            std::mem::forget(owner.acquire("job").await.unwrap());
        }
        let mut first = true;
        locks.faults.set(move |call| {
            let lost = call.operation == "UpdateItem" && std::mem::take(&mut first);
            if lost { Fault::LoseResponse } else { Fault::Deliver }
        });
        assert!(
            within(3_000, locks.force_release("job")).await.unwrap().unwrap().is_released(),
            "third party: {is_third_party}"
        );
    }
}

/// The first attempt was applied, but its response was lost. When the second attempt arrives, another client has acquired
/// the lock.
#[tokio::test(start_paused = true)]
async fn repeated_force_release_does_not_end_next_term() {
    let [one, two] = admin().pair().await;
    let operator = one.peer(3).await;
    let first = one.acquire("job").await.unwrap();
    let next = tokio::spawn(two.acquire("job").refresh_every(millis(1_000)).into_future());
    sleep(2_000).await;
    let mut lost = false;
    operator.faults.set(move |call| {
        let lose_response = call.operation == "UpdateItem" && !std::mem::replace(&mut lost, true);
        if lose_response { Fault::LoseResponse } else { Fault::Deliver }
    });
    let now = operator.force_release("job").await.unwrap().unwrap();
    let next = within(1, next).await.unwrap().unwrap();
    assert_eq!((now.is_released(), now.fencing_token()), (false, Some(2)));
    sleep(5_000).await;
    assert!(next.is_valid(), "the lease has ended: {:?}", next.end_reason());
    assert!(!first.is_valid());
}

#[tokio::test(start_paused = true)]
async fn force_release_of_a_term_follows_its_heartbeats_and_spares_the_next_term() {
    let [holder, operator] = admin().pair().await;
    let first = holder.acquire("job").await.unwrap();
    let seen = operator.get("job").await.unwrap().unwrap();
    sleep(20_000).await;
    assert!(operator.force_release_term(&seen).await.unwrap().unwrap().is_released());
    within(5_000, first.cancelled()).await;
    drop(first);
    let next = within(15_000, holder.acquire("job")).await.unwrap();
    let now = operator.force_release_term(&seen).await.unwrap().unwrap();
    assert_eq!((now.is_released(), now.fencing_token()), (false, Some(2)));
    sleep(5_000).await;
    assert!(next.is_valid());
}

#[tokio::test(start_paused = true)]
async fn force_release_of_a_term_that_arrives_late_spares_the_next_term() {
    let [holder, operator] = admin().pair().await;
    let first = holder.acquire("job").await.unwrap();
    let seen = operator.get("job").await.unwrap().unwrap();
    crate::support::on_updates(&operator.faults, |_| crate::support::slow(500, 0));
    let succeed = async {
        sleep(100).await;
        first.release().await.unwrap();
        holder.acquire("job").await.unwrap()
    };
    let (now, next) = tokio::join!(operator.force_release_term(&seen), succeed);
    assert!(!now.unwrap().unwrap().is_released());
    sleep(5_000).await;
    assert!(next.is_valid());
}

fn damage() -> Vec<(&'static str, Option<AttributeValue>)> {
    vec![
        ("recordVersionNumber", None),
        ("recordVersionNumber", Some(number(7))),
        ("recordVersionNumber", Some(text(""))),
        ("ownerName", None),
        ("ownerName", Some(AttributeValue::Bool(true))),
        ("leaseDuration", None),
        ("leaseDuration", Some(text("1d"))),
        ("leaseDuration", Some(number(10))),
        ("leaseDuration", Some(text("20000h"))),
        ("data", Some(text("not binary"))),
    ]
}

#[tokio::test(start_paused = true)]
async fn repair_fixes_any_damage_and_frees_lock() {
    for (name, value) in damage() {
        let locks = admin().await;
        let mut item = record("v1", "10s");
        item.extend([("fencingToken", number(41)), ("team", text("blue")), ("data", bytes("kept"))]);
        item.retain(|(attribute, _)| *attribute != name);
        item.extend(value.clone().map(|value| (name, value)));
        put(&locks.engine, &item).await;
        let case = format!("{name} {value:?}");
        assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::MalformedRecord, "{case}");
        let repaired = locks.repair("job").await.unwrap();
        assert!(repaired.is_released() && repaired.is_expired(), "{case}");
        assert_eq!(repaired.attributes().get("team"), Some(&text("blue")), "{case}");
        assert_eq!(repaired.data(), (name != "data").then_some(&b"kept"[..]), "{case}");
        assert_eq!(repaired.owner(), if name == "ownerName" { "repaired" } else { "third-party" }, "{case}");
        let lock = locks.try_acquire("job").await.unwrap().expect("free at once");
        assert_eq!(lock.fencing_token().unwrap(), 42, "{case}: tokens continue above the previous ones");
        lock.release().await.unwrap();
        // Repairing an intact record changes nothing.
        let before = raw(&locks.engine, "job").await;
        locks.repair("job").await.unwrap();
        assert_eq!(raw(&locks.engine, "job").await, before, "{case}");
    }
}

/// Records of this crate also have these attributes, so a repair must fix them, too.
#[tokio::test(start_paused = true)]
async fn repair_fixes_damaged_token_and_heartbeat_attributes() {
    for (name, value) in [
        ("heartbeatMillis", text("often")),
        ("heartbeatMillis", AttributeValue::N("2.5".into())),
        ("heartbeatMillis", AttributeValue::N("-1".into())),
        ("fencingToken", text("seven")),
        ("fencingToken", AttributeValue::N("1.5".into())),
        ("fencingToken", number(u64::MAX)),
    ] {
        for is_third_party in [false, true] {
            let locks = admin().await;
            let mut item = record("v1", "10s");
            item.push((name, value.clone()));
            if is_third_party {
                // These attributes are ignored if a third-party client wrote last. A repair turns the record into one
                // of this crate.
                item.retain(|(name, _)| *name != "leaseDuration");
            } else {
                item.push(("stampedVersion", text("1:v1")));
            }
            put(&locks.engine, &item).await;
            assert_eq!(kind(locks.get("job").await), ErrorKind::MalformedRecord, "{name} {value:?}");
            let mut repaired = locks.repair("job").await;
            if name == "fencingToken" {
                // Tokens would begin again. Only the operator knows from where.
                assert_eq!(kind(repaired), ErrorKind::MalformedRecord, "{value:?}");
                repaired = locks.repair("job").above(7).await;
            }
            assert!(
                repaired.is_ok_and(|record| record.is_released()),
                "{name} {value:?}, third party: {is_third_party}"
            );
            assert!(locks.try_acquire("job").await.unwrap().is_some());
        }
    }
}

/// If the record's token is unreadable, tokens continue above those that this client has observed.
#[tokio::test(start_paused = true)]
async fn repair_keeps_tokens_above_all_observed() {
    let locks = admin().await;
    for _ in 0..5 {
        locks.acquire("job").await.unwrap().release().await.unwrap();
    }
    put(&locks.engine, &[("key", text("job")), ("junk", text("data"))]).await;
    assert_eq!(locks.repair("job").await.unwrap().fencing_token(), Some(5));
    let fresh = locks.peer(2).await;
    assert_eq!(fresh.acquire("job").await.unwrap().fencing_token().unwrap(), 6);
}

#[tokio::test(start_paused = true)]
async fn repair_ends_the_current_holders_lock() {
    let [one, two] = admin().pair().await;
    let lock = one.acquire("job").await.unwrap();
    let mut item = raw(&one.engine, "job").await.unwrap();
    item.remove("leaseDuration");
    one.engine.client().put_item().table_name("locks").set_item(Some(item)).send().await.unwrap();
    two.repair("job").await.unwrap();
    let next = two.try_acquire("job").await.unwrap().unwrap();
    within(2_501, lock.cancelled()).await;
    assert!(!lock.is_valid());
    assert_eq!(next.fencing_token().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn operators_do_not_change_absent_or_newer_records() {
    let locks = admin().await;
    assert_eq!(kind(locks.repair("job").await), ErrorKind::NoRecord);
    assert_eq!(kind(locks.retire("job").await), ErrorKind::NoRecord);
    assert!(raw(&locks.engine, "job").await.is_none(), "no record is created");
    let mut item = record("v1", "10s");
    item.push(("stampedVersion", text("2:v1")));
    put(&locks.engine, &item).await;
    let before = raw(&locks.engine, "job").await;
    assert_eq!(kind(locks.repair("job").await), ErrorKind::NewerFormat);
    assert_eq!(kind(locks.force_release("job").await), ErrorKind::NewerFormat);
    assert_eq!(kind(locks.retire("job").await), ErrorKind::NewerFormat);
    assert_eq!(raw(&locks.engine, "job").await, before);
}

#[tokio::test(start_paused = true)]
async fn retired_lock_is_empty_and_tokens_continue() {
    let locks = admin().await;
    for _ in 0..6 {
        locks.acquire("job").await.unwrap().release().await.unwrap();
    }
    let lock = locks.acquire("job").data("payload").attribute("team", text("blue")).await.unwrap();
    assert_eq!(kind(locks.retire("job").await), ErrorKind::Held);
    assert!(lock.is_valid(), "the holder is not affected");
    lock.heartbeat().await.unwrap();
    lock.release().await.unwrap();
    let retired = locks.retire("job").await.unwrap();
    assert!(retired.is_released());
    assert_eq!((retired.data(), retired.attributes().len(), retired.fencing_token()), (None, 0, Some(7)));
    for gone in ["data", "team", "heartbeatMillis", "acquiredAt"] {
        assert_eq!(attribute(&locks.engine, gone).await, None, "{gone}");
    }
    // A client without observations of this lock.
    let fresh = locks.peer(2).await;
    let next = fresh.try_acquire("job").await.unwrap().unwrap();
    assert_eq!((next.fencing_token().unwrap(), next.data(), next.attributes().len()), (8, None, 0));
    // A lock whose holder is dead is not released, so it cannot be retired.
    std::mem::forget(next);
    assert_eq!(kind(locks.retire("job").await), ErrorKind::Held);
}

/// R14: this version cannot judge whether a record of a newer format is damaged.
#[tokio::test(start_paused = true)]
async fn damaged_record_of_newer_format_is_not_repaired() {
    let locks = admin().await;
    let mut item = record("v1", "10s");
    item.retain(|(name, _)| *name != "ownerName");
    item.push(("stampedVersion", text("2:v1")));
    put(&locks.engine, &item).await;
    let before = raw(&locks.engine, "job").await;
    assert_eq!(locks.repair("job").await.unwrap_err().kind(), ErrorKind::NewerFormat);
    assert_eq!(raw(&locks.engine, "job").await, before, "untouched");
}

/// A released record of this crate with a forged token.
fn own_record(token: u64, stamp: &str) -> Vec<(&'static str, AttributeValue)> {
    let mut item = record("v1", "10s");
    item.extend([("isReleased", text("1")), ("fencingToken", number(token)), ("stampedVersion", text(stamp))]);
    item
}

/// The largest valid token.
const LARGEST: u64 = 1 << 62;

/// R6: every token that is written can be read, even the largest. An operator can return to lower tokens.
#[tokio::test(start_paused = true)]
async fn largest_token_blocks_new_terms_until_repair() {
    let locks = admin().await;
    put(&locks.engine, &own_record(LARGEST - 1, "1:v1")).await;
    let last = locks.acquire("job").await.unwrap();
    assert_eq!(last.fencing_token().unwrap(), LARGEST, "the largest token can be used");
    last.release().await.unwrap();
    let before = raw(&locks.engine, "job").await;
    let fresh = locks.peer(2).await;
    for locks in [&locks, &fresh] {
        assert_eq!(locks.get("job").await.unwrap().unwrap().fencing_token(), Some(LARGEST), "the record is readable");
        let error = within(3_000, locks.acquire("job")).await.unwrap_err();
        assert!(error.kind() == ErrorKind::MalformedRecord && error.to_string().contains("Repair::above"), "{error}");
        assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::MalformedRecord);
    }
    let elector = Elector::builder(&fresh, "job").build().unwrap();
    assert!(drop_after(60_000, elector.campaign()).await.is_none());
    assert_eq!(elector.status().latest().last_error.as_ref().unwrap().kind, ErrorKind::MalformedRecord);
    assert_eq!(
        kind(fresh.repair("job").await),
        ErrorKind::MalformedRecord,
        "without `above` the next token is unknown"
    );
    assert_eq!(kind(fresh.repair("job").above(LARGEST).await), ErrorKind::InvalidInput);
    assert_eq!(raw(&locks.engine, "job").await, before, "nothing was written");
    assert_eq!(fresh.repair("job").above(7).await.unwrap().fencing_token(), Some(7));
    let restarted = locks.peer(3).await;
    assert_eq!(within(3_000, restarted.acquire("job")).await.unwrap().fencing_token().unwrap(), 8);
}

#[tokio::test(start_paused = true)]
async fn fence_record_is_repaired_with_given_token() {
    for (damage, is_largest) in [(number(LARGEST), true), (number(u64::MAX), false), (text("7"), false)] {
        let locks = admin().with(fence_record).await;
        locks.acquire("job").await.unwrap().release().await.unwrap();
        put(&locks.engine, &[("key", text("job#fence")), ("fencingToken", damage.clone())]).await;
        let error = within(3_000, locks.acquire("job")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::MalformedRecord, "{damage:?}");
        assert!(error.to_string().contains("job#fence"), "{error}");
        assert_eq!(error.to_string().contains("Repair::above"), is_largest, "{error}");
        assert_eq!(kind(locks.repair("job").await), ErrorKind::MalformedRecord, "{damage:?}");
        assert!(locks.repair("job").above(41).await.unwrap().is_released());
        // The record is intact now, so a lower number has no effect, and no number is needed.
        locks.repair("job").above(3).await.unwrap();
        locks.repair("job").await.unwrap();
        let fresh = locks.peer(2).with(fence_record).await;
        let lock = within(3_000, fresh.acquire("job")).await.unwrap();
        assert_eq!(lock.fencing_token().unwrap(), 42, "{damage:?}");
    }
}

/// The record remains after a rollback of a newer version, or it is forged. Without an operator the lock would be
/// blocked forever.
#[tokio::test(start_paused = true)]
async fn record_of_newer_format_is_freed_on_request() {
    for released in [true, false] {
        let locks = admin().await;
        let mut item = own_record(5, "2:v1");
        item.retain(|(name, _)| released || *name != "isReleased");
        put(&locks.engine, &item).await;
        let error = locks.acquire("job").await.unwrap_err();
        assert!(error.kind() == ErrorKind::NewerFormat && error.to_string().contains("newer_format"), "{error}");
        assert_eq!(kind(locks.repair("job").await), ErrorKind::NewerFormat);
        let freed = locks.repair("job").newer_format().await.unwrap();
        assert!(freed.is_released(), "{freed:?}");
        assert_eq!(freed.fencing_token(), Some(5));
        assert_eq!(locks.try_acquire("job").await.unwrap().unwrap().fencing_token().unwrap(), 6);
    }
}
