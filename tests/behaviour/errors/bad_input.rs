//! Bad input, bad tables, bad records: each gives a typed error with advice, and no data is lost.

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, ErrorKind, LockClient, Timing};
use tokio::time::{Instant, timeout};

use crate::fixture::{lock_user, plain, table};
use crate::operations;
use crate::support::{kind, put, record, seconds, text};

#[tokio::test(start_paused = true)]
async fn invalid_settings_and_keys_are_rejected() {
    let engine = Embedded::in_memory().unwrap();
    let sdk = engine.client();
    assert_eq!(
        kind(LockClient::builder(&sdk, "locks").build().await),
        ErrorKind::InvalidInput,
        "http_client not shared"
    );
    let shared = || LockClient::builder(&sdk, "locks").share_http_client(true);
    assert_eq!(kind(shared().build().await), ErrorKind::TableMissing);
    assert_eq!(kind(shared().owner("a\nb").create_table().build().await), ErrorKind::InvalidInput);
    let locks = shared().create_table().build().await.unwrap();
    assert_eq!(kind(shared().partition_key_name("id").build().await), ErrorKind::TableIncompatible);
    for key in [String::new(), "k".repeat(2_043), "a\tb".into()] {
        assert_eq!(locks.acquire(key).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
    let deleting = shared().delete_on_release(true).build().await.unwrap();
    assert_eq!(Elector::builder(&deleting, "e").build().unwrap_err().kind(), ErrorKind::InvalidInput);
    assert!(Timing::builder().lease(Duration::ZERO).build().is_err());
    assert!(Timing::builder().heartbeat(Duration::from_secs(11)).build().is_err());
}

#[tokio::test(start_paused = true)]
async fn malformed_record_is_reported_and_never_taken_over() {
    let locks = lock_user().await;
    let put =
        locks.engine.client().put_item().table_name("locks").item("key", text("job")).item("precious", text("data"));
    put.send().await.unwrap();
    assert_eq!(locks.acquire("job").await.unwrap_err().kind(), ErrorKind::MalformedRecord);
    let elector = Elector::builder(&locks, "job").build().unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(120), elector.campaign()).await.is_err());
    let last_error = elector.status().latest().last_error.clone().unwrap();
    assert_eq!(last_error.kind, ErrorKind::MalformedRecord);
    let item = locks.engine.client().get_item().table_name("locks").key("key", text("job")).send().await.unwrap();
    assert_eq!(item.item().unwrap().len(), 2, "untouched");
}

#[tokio::test(start_paused = true)]
async fn table_with_wrong_key_type_is_rejected() {
    use aws_sdk_dynamodb::types::{AttributeDefinition, BillingMode, KeySchemaElement, KeyType, ScalarAttributeType};
    let engine = Embedded::in_memory().unwrap();
    let numbers = engine.client().create_table().table_name("numbers").billing_mode(BillingMode::PayPerRequest);
    let definition = AttributeDefinition::builder().attribute_name("key").attribute_type(ScalarAttributeType::N);
    let schema = KeySchemaElement::builder().attribute_name("key").key_type(KeyType::Hash);
    let create = numbers.attribute_definitions(definition.build().unwrap()).key_schema(schema.build().unwrap());
    create.send().await.unwrap();
    let build = LockClient::builder(&engine.client(), "numbers").share_http_client(true).build().await;
    assert!(build.as_ref().unwrap_err().to_string().contains("type N"), "{build:?}");
    assert_eq!(kind(build), ErrorKind::TableIncompatible);
}

/// R14: an error names the damaged attribute, and the record is never taken over.
#[tokio::test(start_paused = true)]
async fn damaged_record_is_reported_by_attribute_name() {
    let damage: [(&str, Option<AttributeValue>); 13] = [
        ("ownerName", None),
        ("leaseDuration", None),
        ("leaseDuration", Some(text("1d"))),
        ("leaseDuration", Some(text("-5s"))),
        ("leaseDuration", Some(text("3000000h"))),
        ("leaseDuration", Some(text("20000h"))),
        ("leaseDuration", Some(text(""))),
        ("ownerName", Some(text(""))),
        ("recordVersionNumber", Some(text(""))),
        ("leaseDuration", Some(AttributeValue::N("10".into()))),
        ("recordVersionNumber", None),
        ("recordVersionNumber", Some(AttributeValue::Bool(true))),
        ("data", Some(text("not binary"))),
    ];
    for (attribute, value) in damage {
        let locks = lock_user().await;
        let mut item = record("v1", "10s");
        item.retain(|(name, _)| *name != attribute);
        item.extend(value.map(|value| (attribute, value)));
        put(&locks.engine, &item).await;
        let error = locks.acquire("job").await.unwrap_err();
        assert!(error.to_string().contains(attribute), "{error} does not name {attribute}");
        assert_eq!(error.kind(), ErrorKind::MalformedRecord);
        assert_eq!(locks.get("job").await.unwrap_err().kind(), ErrorKind::MalformedRecord);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::MalformedRecord);
        assert!(!operations(&locks.faults, 0).contains(&"UpdateItem".into()), "nothing was written");
    }
}

#[tokio::test(start_paused = true)]
async fn record_of_newer_format_is_never_taken_over() {
    let locks = lock_user().await;
    let mut item = record("v1", "10s");
    item.push(("stampedVersion", text("2:v1")));
    put(&locks.engine, &item).await;
    let elector = Elector::builder(&locks, "job").build().unwrap();
    let campaign = tokio::time::timeout(Duration::from_secs(600), elector.campaign()).await;
    assert!(campaign.is_err(), "such a record is never claimed");
    assert_eq!(elector.status().latest().last_error.as_ref().unwrap().kind, ErrorKind::NewerFormat);
    assert!(operations(&locks.faults, 0).iter().filter(|op| *op == "GetItem").count() < 120, "polled rarely");
    assert_eq!(kind(locks.acquire("job").await), ErrorKind::NewerFormat);
}

/// A lease below the minimum counts as the minimum. A third-party holder gets a quarter more time.
#[tokio::test(start_paused = true)]
async fn third_party_lease_gets_extra_margin() {
    for (lease, expected) in [("10s", 12_500), ("10000", 12_500), ("1ms", 1_250)] {
        let locks = lock_user().await;
        put(&locks.engine, &record("v1", lease)).await;
        let start = tokio::time::Instant::now();
        let lock = locks.acquire("job").await.unwrap();
        let waited = start.elapsed();
        let range = Duration::from_millis(expected)..Duration::from_millis(expected + 100);
        assert!(range.contains(&waited), "{lease}: {waited:?}");
        lock.release().await.unwrap();
        let kept = locks.get("job").await.unwrap().unwrap();
        assert_eq!(
            kept.lease_format(),
            if lease == "10000" {
                dynamo_elector::LeaseFormat::Milliseconds
            } else {
                dynamo_elector::LeaseFormat::GoDuration
            }
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn oversized_record_is_an_error_without_retries() {
    let locks = lock_user().await;
    let acquired = locks.acquire("job").data(vec![0; 400 * 1024]).wait_up_to(Duration::from_secs(5)).await;
    let error = acquired.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error:?}");
    assert!(operations(&locks.faults, 0).len() < 10, "a permanent refusal is not retried");
    assert!(locks.get("job").await.unwrap().is_none());
    // A large record of another client is read, and taken over if it still fits.
    let mut item = record("v1", "1s");
    item.push(("data", AttributeValue::B(aws_sdk_dynamodb::primitives::Blob::new(vec![7; 380 * 1024]))));
    put(&locks.engine, &item).await;
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(locks.get("job").await.unwrap().unwrap().data().unwrap().len(), 380 * 1024, "data is kept");
    drop(lock);
}

#[tokio::test(start_paused = true)]
async fn missing_permission_is_reported_immediately() {
    let locks = lock_user().await;
    locks.faults.set(|_| Fault::AccessDenied);
    let error = locks.acquire("job").await.unwrap_err();
    assert!(error.to_string().contains("dynamodb:GetItem"), "the error names the missing permission: {error}");
    assert_eq!(error.kind(), ErrorKind::AccessDenied);
    assert_eq!(kind(locks.try_acquire("job").await), ErrorKind::AccessDenied);
    assert_eq!(kind(locks.get("job").await), ErrorKind::AccessDenied);
    assert!(operations(&locks.faults, 0).len() < 10);
}

/// Without the permission `DescribeTable` the client starts, and reports that it did not check the table.
#[tokio::test(start_paused = true)]
async fn unchecked_table_is_reported_but_usable() {
    let engine = table().await;
    let denied =
        Faults::script(|call| if call.operation == "DescribeTable" { Fault::AccessDenied } else { Fault::Deliver });
    let locks = plain(&engine, &denied).build().await.unwrap();
    assert!(!locks.table_was_checked());
    assert!(locks.acquire("job").await.is_ok());
}

/// An unreadable value of another client in this crate's attributes is not trusted. It does not stop an operator from
/// writing the record.
#[tokio::test(start_paused = true)]
async fn operators_can_repair_records_with_unreadable_numbers() {
    let locks = lock_user().await;
    let mut third_party = record("v1", "10s");
    third_party.push(("fencingToken", text("seven")));
    put(&locks.engine, &third_party).await;
    assert!(locks.force_release("job").await.unwrap().unwrap().is_released());
    assert!(locks.retire("job").await.unwrap().is_released());
    let lock = locks.acquire("job").await.unwrap();
    assert_eq!(kind(lock.fencing_token()), ErrorKind::FencingUnavailable, "there was no previous number");
    lock.release().await.unwrap();
    let mut damaged = record("v1", "10s");
    damaged.extend([("stampedVersion", text("1:v1")), ("heartbeatMillis", AttributeValue::N("1.5".into()))]);
    put(&locks.engine, &damaged).await;
    assert_eq!(kind(locks.get("job").await), ErrorKind::MalformedRecord);
    assert!(locks.repair("job").await.unwrap().is_released());
    assert!(locks.acquire("job").await.unwrap().is_valid());
}

/// A third-party record with or without this version and this release mark.
fn record_with(version: Option<AttributeValue>, mark: Option<AttributeValue>) -> Vec<(&'static str, AttributeValue)> {
    let fields = vec![("key", text("job")), ("ownerName", text("third-party")), ("leaseDuration", text("10s"))];
    let version = version.map(|version| ("recordVersionNumber", version));
    fields.into_iter().chain(version).chain(mark.map(|mark| ("isReleased", mark))).collect()
}

/// This crate must not have this defect of the Go client: a record without a version, or with an `isReleased` other
/// than "1", is neither held nor free. Acquiring it never ends and ignores every timeout.
#[tokio::test(start_paused = true)]
async fn acquire_ends_on_malformed_version_or_release_mark() {
    let marks = [text("0"), text("true"), text(""), AttributeValue::N("1".into()), AttributeValue::Bool(false)];
    for mark in marks {
        let locks = lock_user().await;
        put(&locks.engine, &record_with(Some(text("v1")), Some(mark.clone()))).await;
        let result = timeout(seconds(60), locks.acquire("job").wait_up_to(seconds(3)).into_future()).await;
        let lock = result.expect("`acquire` must return").expect("any mark means that the lock is free");
        assert!(lock.is_valid(), "{mark:?}");
        let kept = locks.get("job").await.unwrap().unwrap();
        assert!(!kept.is_released(), "{mark:?} must be removed by the claim");
    }
    for (version, mark) in [(None, None), (Some(text("")), None), (None, Some(text("1")))] {
        let locks = lock_user().await;
        put(&locks.engine, &record_with(version, mark)).await;
        let start = Instant::now();
        let result = timeout(seconds(60), locks.acquire("job").wait_up_to(seconds(3)).into_future()).await;
        assert_eq!(result.expect("`acquire` must return").unwrap_err().kind(), ErrorKind::MalformedRecord);
        assert!(start.elapsed() <= seconds(3), "{:?}", start.elapsed());
    }
}
