//! Where fencing tokens come from, and that they increase whatever others do to the record.

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, ErrorKind, FencingTokens, LeaseFormat, ReleaseOutcome, Role};

use crate::fixture::{fence_record, lock_user, plain};
use crate::support::{
    attribute, delete, key_of, kind, number, put, raw, record, refusal, since, sleep, slow, text, value, within,
};

async fn sealed_token(engine: &Embedded) -> Option<aws_sdk_dynamodb::types::AttributeValue> {
    raw(engine, "job#fence").await?.remove("fencingToken")
}

#[tokio::test(start_paused = true)]
async fn tokens_increase_despite_third_party_record_changes() {
    let engine = Embedded::in_memory().unwrap();
    for round in 1..=12 {
        let locks = lock_user().on(&engine).seed(round).with(fence_record).await;
        let lock = within(20_000, locks.acquire("job")).await.unwrap();
        assert_eq!(lock.fencing_token().unwrap(), round, "each acquisition gets the next number");
        assert_eq!(sealed_token(&engine).await, Some(number(round)));
        match round % 4 {
            // Java's PutItem replaces the whole record, so it removes this crate's attributes. The Java holder is dead.
            0 => put(&engine, &record(&format!("java-{round}"), "1000")).await,
            1 => drop(lock.release().await),
            2 => {
                lock.release().await.unwrap();
                delete(&engine, "job").await;
            }
            _ => {
                let mut java = record(&format!("java-{round}"), "10000");
                java.push(("isReleased", text("1")));
                put(&engine, &java).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn token_is_sealed_before_lock_is_returned() {
    let locks = lock_user().with(fence_record).await;
    locks.faults.set(|call| {
        if call.operation == "UpdateItem" && key_of(call) == "job#fence" { Fault::LoseRequest } else { Fault::Deliver }
    });
    let pending = tokio::spawn(locks.acquire("job").into_future());
    sleep(7_000).await;
    assert!(!pending.is_finished(), "no lock before its token is sealed");
    assert_eq!(sealed_token(&locks.engine).await, None);
    let heartbeats = since(&locks.faults, 0);
    let heartbeats = heartbeats.iter().filter(|call| call.operation == "UpdateItem" && key_of(call) == "job").count();
    assert!((3..=4).contains(&heartbeats), "the lease is renewed meanwhile: {heartbeats}");
    sleep(53_000).await;
    assert!(!pending.is_finished());
    assert_eq!(sealed_token(&locks.engine).await, None);
    locks.faults.set(|_| Fault::Deliver);
    let lock = within(13_000, pending).await.unwrap().unwrap();
    assert!(lock.is_valid());
    assert_eq!(sealed_token(&locks.engine).await, Some(number(lock.fencing_token().unwrap())));
}

/// A process that cannot write the fence record must not keep the lock from the others.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn claim_without_seal_is_released() {
    for denied in [false, true] {
        let broken = lock_user().with(fence_record).await;
        let other = broken.peer(2).with(fence_record).await;
        broken.faults.set(move |call| match (call.operation.as_str(), key_of(call).as_str()) {
            ("UpdateItem", "job#fence") if denied => Fault::AccessDenied,
            ("UpdateItem", "job#fence") => Fault::ServerError,
            _ => Fault::Deliver,
        });
        let first = Elector::builder(&broken, "job").build().unwrap();
        let _pending = tokio::spawn(async move { first.campaign().await });
        sleep(1_000).await;
        let second = Elector::builder(&other, "job").build().unwrap();
        // One validity, the release, and a poll.
        let leadership = within(10_500, second.campaign()).await.unwrap();
        assert!(leadership.is_valid(), "denied: {denied}");
        leadership.resign().await;
        let claims = |calls: Vec<dynamo_elector::testing::Call>| {
            calls.iter().filter(|call| value(call, ":acquired").is_some()).count()
        };
        let before = broken.faults.calls().len();
        sleep(120_000).await;
        // The claim is released at once, or after 8 seconds. The next attempt follows after at most 10 polls.
        let claims = claims(since(&broken.faults, before));
        assert!((6..=25).contains(&claims), "denied: {denied}, {claims} claims in two minutes");
    }
}

/// The claimant is frozen while its seal is in flight, clock and timers included. Another candidate leads when it
/// resumes.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn late_seal_never_replaces_newer_leaders_token() {
    // The seal arrives before the other candidate reads the record, while it claims, after its seal, or never.
    for arrival in [900, 9_000, 10_990, 11_000, 11_010, 11_500, 12_000, 20_000, 100_000] {
        let frozen = lock_user().with(fence_record).await;
        let other = frozen.peer(2).with(fence_record).await;
        let thaw_time = tokio::time::Instant::now() + std::time::Duration::from_secs(16);
        let (frozen_client, mut seals) = (frozen.clone(), 0);
        frozen.faults.set(move |call| {
            if call.operation == "UpdateItem" && key_of(call) == "job#fence" {
                seals += 1;
                if seals == 1 {
                    frozen_client.stand_still(std::time::Duration::from_secs(15));
                    return slow(arrival, 0);
                }
            }
            // A frozen process sends nothing.
            if seals > 0 && tokio::time::Instant::now() < thaw_time { Fault::LoseRequest } else { Fault::Deliver }
        });
        let first = Elector::builder(&frozen, "job").build().unwrap();
        let pending = tokio::spawn(async move { first.campaign().await });
        sleep(100).await;
        let second = Elector::builder(&other, "job").build().unwrap();
        let leads = within(14_000, second.campaign()).await.unwrap();
        let token = leads.fencing_token();
        assert_eq!(sealed_token(&frozen.engine).await, Some(number(token)), "{arrival}");
        for _ in 0..600 {
            sleep(50).await;
            // The current leader's number stays, whatever the deposed claimant does.
            assert_eq!(sealed_token(&frozen.engine).await, Some(number(token)), "the seal arrives after {arrival} ms");
        }
        assert!(leads.is_valid());
        pending.abort();
    }
}

/// The same with a larger number in the late seal: a third-party client has removed the number from the lock's record.
#[tokio::test(start_paused = true)]
async fn late_seal_with_larger_token_is_refused() {
    let late = lock_user().with(fence_record).await;
    let other = late.peer(2).with(fence_record).await;
    let mut old = record("v1", "10s");
    old.extend([("isReleased", text("1")), ("fencingToken", number(40)), ("stampedVersion", text("1:v1"))]);
    put(&late.engine, &old).await;
    let mut seals = 0;
    late.faults.set(move |call| {
        let seal = call.operation == "UpdateItem" && key_of(call) == "job#fence";
        seals += u32::from(seal);
        match seal {
            true if seals == 1 => slow(30_000, 0),
            true => Fault::LoseRequest,
            false => Fault::Deliver,
        }
    });
    let pending = tokio::spawn(late.acquire("job").into_future());
    sleep(500).await;
    pending.abort();
    sleep(500).await;
    let mut java = record("java-1", "10000");
    java.push(("isReleased", text("1")));
    put(&late.engine, &java).await;
    let lock = within(3_000, other.acquire("job")).await.unwrap();
    assert_eq!(lock.fencing_token().unwrap(), 1, "no record contains the 41 that was claimed but never returned");
    sleep(60_000).await;
    assert!(lock.is_valid());
    assert_eq!(sealed_token(&late.engine).await, Some(number(1)), "the late seal was refused");
}

#[tokio::test(start_paused = true)]
async fn seal_with_lost_response_is_recognised() {
    let locks = lock_user().with(fence_record).await;
    let mut lost = 0;
    locks.faults.set(move |call| {
        let seal = call.operation == "UpdateItem" && key_of(call) == "job#fence";
        lost += u32::from(seal);
        if seal && lost == 1 { Fault::LoseResponse } else { Fault::Deliver }
    });
    let lock = within(3_000, locks.acquire("job")).await.unwrap();
    assert_eq!(lock.fencing_token().unwrap(), 1, "the client recognises its own write and uses up no number");
    assert_eq!(sealed_token(&locks.engine).await, Some(number(1)));
    lock.release().await.unwrap();
    // All attempts of one request are lost. The client cannot know who wrote the sealed number, and takes the next one.
    let mut lost = 0;
    locks.faults.set(move |call| {
        let seal = call.operation == "UpdateItem" && key_of(call) == "job#fence";
        lost += u32::from(seal);
        if seal && lost <= 2 { Fault::LoseResponse } else { Fault::Deliver }
    });
    let lock = within(6_000, locks.acquire("job")).await.unwrap();
    let token = lock.fencing_token().unwrap();
    assert!((2..=3).contains(&token), "{token}");
    assert_eq!(sealed_token(&locks.engine).await, Some(number(token)), "the returned token is the sealed one");
}

#[tokio::test(start_paused = true)]
async fn seal_is_retried_after_transaction_conflict() {
    let locks = lock_user().with(fence_record).await;
    let mut conflicts = 0;
    locks.faults.set(move |call| {
        let seal = call.operation == "UpdateItem" && key_of(call) == "job#fence";
        conflicts += u32::from(seal);
        if seal && conflicts <= 20 {
            refusal("TransactionConflictException", "Transaction is ongoing for the item")
        } else {
            Fault::Deliver
        }
    });
    let lock = within(10_000, locks.acquire("job")).await.unwrap();
    let seals = since(&locks.faults, 0).iter().filter(|call| key_of(call) == "job#fence").count();
    assert!(seals >= 21, "{seals} requests: the seal is retried until the conflict is over");
    assert_eq!(lock.fencing_token().unwrap(), 1);
}

/// Another client has sealed a number that this client has not read. The client takes the next one and writes it to the
/// lock's record, too.
#[tokio::test(start_paused = true)]
async fn seal_raises_token_above_unseen_sealed_token() {
    let locks = lock_user().with(fence_record).await;
    put(&locks.engine, &[("key", text("job#fence")), ("fencingToken", number(41))]).await;
    locks.faults.set(|call| match call.operation.as_str() {
        "GetItem" if key_of(call) == "job#fence" => Fault::Respond { status: 200, body: absent_item() },
        _ => Fault::Deliver,
    });
    let lock = within(3_000, locks.acquire("job")).await.unwrap();
    assert_eq!(lock.fencing_token().unwrap(), 42);
    assert_eq!(sealed_token(&locks.engine).await, Some(number(42)));
    assert_eq!(
        attribute(&locks.engine, "fencingToken").await,
        Some(number(1)),
        "claimed with the number that was known then"
    );
    lock.heartbeat().await.unwrap();
    assert_eq!(attribute(&locks.engine, "fencingToken").await, Some(number(42)));
    assert_eq!(locks.get("job").await.unwrap().unwrap().fencing_token(), Some(42));
    sleep(20_000).await;
    lock.release().await.unwrap();
    assert_eq!(locks.acquire("job").await.unwrap().fencing_token().unwrap(), 43);
}

/// DynamoDB's response when an item does not exist.
fn absent_item() -> String {
    r#"{"ConsumedCapacity":{"TableName":"locks","CapacityUnits":1.0}}"#.into()
}

#[tokio::test(start_paused = true)]
async fn each_sort_key_has_its_own_fence_record() {
    let locks = lock_user().with(|settings| fence_record(settings).sort_key_name("part")).await;
    for round in 1..=3 {
        let lock = locks.acquire(("job", "one")).await.unwrap();
        assert_eq!(lock.fencing_token().unwrap(), round);
        lock.release().await.unwrap();
    }
    assert_eq!(locks.acquire(("job", "two")).await.unwrap().fencing_token().unwrap(), 1);
}

/// A damaged fence record hides the previous numbers, so no token is returned.
#[tokio::test(start_paused = true)]
async fn damaged_fence_record_prevents_claim_with_error() {
    let locks = lock_user().with(fence_record).await;
    put(&locks.engine, &[("key", text("job#fence")), ("fencingToken", text("7"))]).await;
    let error = within(3_000, locks.acquire("job")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::MalformedRecord);
    assert!(error.to_string().contains("job#fence") && error.to_string().contains("fencingToken"), "{error}");
    assert!(since(&locks.faults, 0).iter().all(|call| call.operation != "UpdateItem"), "nothing was claimed");
}

#[tokio::test(start_paused = true)]
async fn lock_is_released_when_seal_is_denied() {
    let locks = lock_user().with(fence_record).await;
    locks.faults.set(|call| {
        if call.operation == "UpdateItem" && key_of(call) == "job#fence" { Fault::AccessDenied } else { Fault::Deliver }
    });
    assert_eq!(kind(within(3_000, locks.acquire("job")).await), ErrorKind::AccessDenied);
    assert_eq!(attribute(&locks.engine, "isReleased").await, Some(text("1")), "no other client has to wait");
    assert!(!locks.has_lock("job").unwrap());
}

/// A client that cannot seal within its timeout must not hold the lock forever.
#[tokio::test(start_paused = true)]
async fn lock_is_released_when_seal_times_out() {
    for hangs in [true, false] {
        let locks = lock_user().with(fence_record).await;
        locks.faults.set(move |call| match call.operation.as_str() {
            "UpdateItem" if key_of(call) == "job#fence" && hangs => Fault::LoseRequest,
            "UpdateItem" if key_of(call) == "job#fence" => Fault::Throttle,
            _ => Fault::Deliver,
        });
        let acquired = within(6_000, locks.acquire("job").wait_up_to(std::time::Duration::from_secs(5))).await;
        assert!(kind(acquired).is_transient(), "hangs: {hangs}");
        sleep(100).await;
        assert_eq!(attribute(&locks.engine, "isReleased").await, Some(text("1")), "hangs: {hangs}");
        assert!(kind(within(6_000, locks.try_acquire("job")).await).is_transient(), "hangs: {hangs}");
        sleep(100).await;
        assert_eq!(attribute(&locks.engine, "isReleased").await, Some(text("1")), "hangs: {hangs}");
        locks.faults.set(|_| Fault::Deliver);
        assert!(within(2_000, locks.try_acquire("job")).await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn lease_expired_during_seal_is_not_returned() {
    let locks = lock_user().with(fence_record).await;
    let mut claimed = false;
    locks.faults.set(move |call| match (call.operation.as_str(), key_of(call).as_str()) {
        ("UpdateItem", "job") if !std::mem::replace(&mut claimed, true) => Fault::Deliver,
        ("UpdateItem", "job") => Fault::ServerError,
        ("UpdateItem", _) => slow(300, 500),
        _ => Fault::Deliver,
    });
    // The seal succeeds in time, so the lock is returned. The renewals fail, so it is lost at its deadline.
    let lock = within(3_000, locks.acquire("job")).await.unwrap();
    assert!(
        lock.remaining() <= std::time::Duration::from_millis(7_300),
        "validity counts from the claim, not from the seal"
    );
    drop(lock);
    locks.faults.set(|_| Fault::Deliver);
    sleep(15_000).await;
    let mut claimed = false;
    locks.faults.set(move |call| match (call.operation.as_str(), key_of(call).as_str()) {
        ("UpdateItem", "job") if !std::mem::replace(&mut claimed, true) => Fault::Deliver,
        ("UpdateItem", _) => Fault::LoseRequest,
        _ => Fault::Deliver,
    });
    let acquired = within(20_000, locks.acquire("job").wait_up_to(std::time::Duration::from_secs(15))).await;
    assert!(acquired.is_err(), "neither sealed nor renewed: {acquired:?}");
}

/// Java's PutItem removes the number, so a record with a lease in Java's format guarantees none.
#[tokio::test(start_paused = true)]
async fn tokens_on_java_records_need_fence_record() {
    let plain = lock_user().await;
    let mut java = record("v1", "10000");
    java.push(("isReleased", text("1")));
    put(&plain.engine, &java).await;
    let lock = plain.acquire("job").await.unwrap();
    assert!(lock.is_valid(), "the lock works without a token");
    assert_eq!(kind(lock.fencing_token()), ErrorKind::FencingUnavailable);
    lock.release().await.unwrap();
    let elector = Elector::builder(&plain, "job").build().unwrap();
    assert!(tokio::time::timeout(std::time::Duration::from_secs(120), elector.campaign()).await.is_err());
    let status = elector.status().latest();
    assert_eq!(status.last_error.as_ref().map(|last_error| last_error.kind), Some(ErrorKind::FencingUnavailable));
    assert_ne!(status.role, Role::Leader);
    let record = plain.get("job").await.unwrap().unwrap();
    assert!(record.is_released(), "the elector never led");
    assert_eq!(record.lease_format(), LeaseFormat::Milliseconds);
    let fenced_client = plain.peer(2).with(fence_record).await;
    let leads = Elector::builder(&fenced_client, "job").build().unwrap();
    let leadership = within(20_000, leads.campaign()).await.unwrap();
    assert_eq!(sealed_token(&plain.engine).await, Some(number(leadership.fencing_token())));
    assert_eq!(attribute(&plain.engine, "leaseDuration").await, Some(text("10000")), "the format follows the record");
}

#[tokio::test(start_paused = true)]
async fn lease_format_follows_record_changed_by_others() {
    let locks = lock_user().with(|settings| settings.lease_format(LeaseFormat::Milliseconds)).await;
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(
        attribute(&locks.engine, "leaseDuration").await,
        Some(text("10000")),
        "the setting applies to new records"
    );
    assert_eq!(kind(lock.fencing_token()), ErrorKind::FencingUnavailable);
    lock.release().await.unwrap();
    let mut go = record("go-1", "10s");
    go.push(("isReleased", text("1")));
    put(&locks.engine, &go).await;
    // The client claims with a stale observation. The refusal contains the current record.
    let lock = within(3_000, locks.acquire("job")).await.unwrap();
    assert_eq!(attribute(&locks.engine, "leaseDuration").await, Some(text("10s")));
    assert_eq!(
        kind(lock.fencing_token()),
        ErrorKind::FencingUnavailable,
        "the Go client may have restored an old number"
    );
    let last = since(&locks.faults, 0).pop().unwrap();
    assert_eq!(value(&last, ":lease").unwrap()["S"], "10s");
}

/// dynamolock writes back the attributes that it read first, an old token included. Such a number may have been used
/// before, so neither this term nor a later one gets a token.
#[tokio::test(start_paused = true)]
async fn record_token_is_unavailable_after_third_party_write() {
    let first = lock_user().await;
    for token in 1..=3 {
        let lock = first.acquire("job").await.unwrap();
        assert_eq!(lock.fencing_token().unwrap(), token);
        lock.release().await.unwrap();
    }
    let mut go = record("go-1", "10s");
    let old = AttributeValue::N("1".into());
    go.extend([("isReleased", text("1")), ("fencingToken", old), ("stampedVersion", text("1:an-old-one"))]);
    put(&first.engine, &go).await;
    for seed in 2..5 {
        // Each client starts without observations.
        let fresh = first.peer(seed).await;
        let elector = Elector::builder(&fresh, "job").build().unwrap();
        assert!(tokio::time::timeout(std::time::Duration::from_secs(60), elector.campaign()).await.is_err());
        let last_error = elector.status().latest().last_error.clone().unwrap();
        assert_eq!(last_error.kind, ErrorKind::FencingUnavailable, "{last_error:?}");
        assert!(fresh.faults.calls().len() < 15, "polled rarely: {} requests in a minute", fresh.faults.calls().len());
        let lock = within(3_000, fresh.acquire("job")).await.unwrap();
        assert_eq!(kind(lock.fencing_token()), ErrorKind::FencingUnavailable, "node {seed}");
        assert_eq!(
            attribute(&first.engine, "fencingToken").await,
            None,
            "no number is left that a later holder could trust"
        );
        lock.release().await.unwrap();
    }
    let fenced_client = first.peer(5).with(fence_record).await;
    let lock = within(3_000, fenced_client.acquire("job")).await.unwrap();
    assert_eq!(lock.fencing_token().unwrap(), 1, "a new fence record starts its own count");
}

/// A retracted claim may never have been applied. The record that it leaves must not mark the old number as trusted.
#[tokio::test(start_paused = true)]
async fn retracted_claim_leaves_third_party_token_untrusted() {
    for fencing in [FencingTokens::LockRecord, FencingTokens::Disabled] {
        let locks = lock_user().with(|settings| settings.fencing_tokens(fencing)).await;
        let mut go = record("go-1", "10s");
        go.extend([("isReleased", text("1")), ("fencingToken", AttributeValue::N("5".into()))]);
        put(&locks.engine, &go).await;
        locks.faults.set(move |call| {
            // The claim is lost on its way.
            let claim = call.operation == "UpdateItem" && call.body.contains(":acquired");
            if claim { Fault::LoseRequest } else { Fault::Deliver }
        });
        assert!(locks.try_acquire("job").await.is_err());
        sleep(15_000).await;
        let item = raw(&locks.engine, "job").await.unwrap();
        assert!(item.contains_key("isReleased") && item.contains_key("stampedVersion"), "retracted: {item:?}");
        let fresh = locks.peer(2).await;
        let lock = within(3_000, fresh.acquire("job")).await.unwrap();
        assert_eq!(
            kind(lock.fencing_token()),
            ErrorKind::FencingUnavailable,
            "{fencing:?}: 6 may have been used before"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn deleting_records_is_incompatible_with_tokens() {
    let engine = Embedded::in_memory().unwrap();
    for fencing in [FencingTokens::LockRecord, FencingTokens::FenceRecord] {
        let build = plain(&engine, &Faults::none()).delete_on_release(true).fencing_tokens(fencing).build().await;
        assert_eq!(kind(build), ErrorKind::InvalidInput, "{fencing:?}");
        let locks = lock_user().on(&engine).with(|settings| settings.fencing_tokens(fencing)).await;
        let lock = locks.acquire("job").await.unwrap();
        assert_eq!(kind(lock.release().delete().await), ErrorKind::FencingUnavailable, "{fencing:?}");
        sleep(100).await;
        assert_eq!(attribute(&engine, "isReleased").await, Some(text("1")), "the record is released, but not deleted");
    }
    let without_tokens =
        lock_user().on(&engine).seed(3).with(|settings| settings.fencing_tokens(FencingTokens::Disabled)).await;
    let lock = without_tokens.acquire("job").await.unwrap();
    assert_eq!(kind(lock.fencing_token()), ErrorKind::FencingUnavailable);
    assert_eq!(lock.release().delete().await.unwrap(), ReleaseOutcome::Released);
    assert!(raw(&engine, "job").await.is_none());
}
