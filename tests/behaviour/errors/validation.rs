//! Input that a client rejects before it sends a request, and unusual records that it tolerates.

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::Faults;
use dynamo_elector::{Embedded, ErrorKind, Key, LockClient};
use futures::StreamExt;

use crate::checks::{Requests, assert_error, assert_valid, case};
use crate::fixture::{admin, lock_user};
use crate::setup::put_record;
use crate::support::{attribute, bytes, kind, number, put, raw, sleep, text, within};

/// The Java and Go clients let a user's attribute have a name that the protocol needs, such as `ownerName`. That leads
/// to two holders or to damaged records.
#[tokio::test(start_paused = true)]
async fn reserved_attribute_names_are_rejected_without_request() {
    let locks = lock_user().with(|settings| settings.partition_key_name("id").sort_key_name("part")).await;
    let requests = Requests::from_now(&locks.faults);
    let shared_names = ["ownerName", "leaseDuration", "recordVersionNumber", "data", "isReleased"];
    let own_names = ["fencingToken", "heartbeatMillis", "acquiredAt", "stampedVersion"];
    let too_long = "n".repeat(256);

    for name in shared_names.into_iter().chain(own_names).chain(["id", "part", "", &too_long]) {
        let _case = case!(name);
        let acquire = || locks.acquire(("job", "one")).attribute("fine", text("x")).attribute(name, text("x"));
        assert_error(acquire().await, ErrorKind::InvalidInput, name);
        assert_eq!(kind(acquire().try_now().await), ErrorKind::InvalidInput);
    }
    requests.assert_none();

    // The name `key` is allowed, because the key attributes of this table have other names.
    let lock = locks.acquire(("job", "one")).attribute("key", text("x")).await.unwrap();
    let attributes = [("key".to_owned(), text("x"))].into();
    assert_eq!(lock.attributes(), attributes);
    assert_eq!(locks.get(("job", "one")).await.unwrap().unwrap().attributes(), &attributes);
}

#[tokio::test(start_paused = true)]
async fn oversized_data_is_rejected_without_request() {
    let locks = lock_user().await;
    let oversized = vec![0; 400 * 1024];

    let requests = Requests::from_now(&locks.faults);
    assert_eq!(kind(locks.acquire("job").data(oversized.clone()).try_now().await), ErrorKind::InvalidInput);
    requests.assert_none();

    let lock = locks.acquire("job").data("kept").await.unwrap();
    let requests = Requests::from_now(&locks.faults);
    assert_eq!(kind(lock.heartbeat().data(oversized.clone()).await), ErrorKind::InvalidInput);
    requests.assert_none();
    assert_valid(&lock);

    // A release with oversized data still frees the lock, and leaves the previous data.
    assert_eq!(kind(lock.release().data(oversized).await), ErrorKind::InvalidInput);
    assert_eq!(attribute(&locks.engine, "isReleased").await, Some(text("1")));
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("kept")));
}

/// A client that waited for one particular value of `isReleased` could wait forever.
#[tokio::test(start_paused = true)]
async fn any_release_mark_counts_as_released() {
    for mark in [AttributeValue::Bool(false), number(1), text("0"), text(""), AttributeValue::Null(true)] {
        let _case = case!(mark);
        let locks = lock_user().await;
        put_record(&locks.engine, "v1", "10s", &[("isReleased", mark)]).await;

        let found = locks.get("job").await.unwrap().unwrap();
        assert!(found.is_released(), "{found:?}");
        assert!(found.is_expired(), "{found:?}");

        let lock = locks.try_acquire("job").await.unwrap().expect("the lock must be free immediately");
        assert_eq!(attribute(&locks.engine, "isReleased").await, None);

        lock.heartbeat().await.unwrap();
        lock.release().await.unwrap();
        assert_eq!(attribute(&locks.engine, "isReleased").await, Some(text("1")));
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_keys_are_rejected_by_every_method() {
    let unsorted = admin().await;
    let sorted = admin().seed(2).faults(&unsorted.faults).with(|settings| settings.sort_key_name("part")).await;
    let requests = Requests::from_now(&unsorted.faults);

    for (locks, key) in [
        (&unsorted, Key::from(("job", "sort"))),
        (&unsorted, Key::new("")),
        (&unsorted, Key::new("job#fence")),
        (&sorted, Key::new("job")),
        (&sorted, Key::from(("job", ""))),
        (&sorted, Key::from(("", "sort"))),
        (&sorted, Key::from(("job", "s".repeat(1_025).as_str()))),
    ] {
        let _case = case!(key);
        assert_eq!(kind(locks.acquire(&key).await), ErrorKind::InvalidInput);
        assert_eq!(kind(locks.acquire(&key).only_if_exists().reentrant().await), ErrorKind::InvalidInput);
        assert_eq!(kind(locks.try_acquire(&key).await), ErrorKind::InvalidInput);
        assert_eq!(kind(locks.get(&key).await), ErrorKind::InvalidInput);
        assert_eq!(kind(locks.has_lock(&key)), ErrorKind::InvalidInput);
        assert_eq!(kind(locks.force_release(&key).await), ErrorKind::InvalidInput);
        assert_eq!(kind(locks.repair(&key).await), ErrorKind::InvalidInput);
        assert_eq!(kind(locks.retire(&key).await), ErrorKind::InvalidInput);
    }

    requests.assert_none();
    assert_eq!(unsorted.list().count().await, 0);
}

#[tokio::test(start_paused = true)]
async fn invalid_names_are_rejected_when_client_is_built() {
    let engine = Embedded::in_memory().unwrap();
    let faults = Faults::none();
    let for_table = |name: &str| LockClient::builder(&engine.client_with_faults(&faults), name).share_http_client(true);

    for settings in [
        for_table(""),
        for_table("no spaces"),
        for_table("locks").owner(""),
        for_table("locks").owner("o".repeat(1_025)),
        for_table("locks").partition_key_name(""),
        for_table("locks").partition_key_name("isReleased"),
        for_table("locks").sort_key_name(""),
        for_table("locks").sort_key_name("key"),
        for_table("locks").sort_key_name("part").sort_key_value(""),
        for_table("locks").sort_key_value("without a name"),
    ] {
        let _case = case!(settings);
        assert_eq!(kind(settings.create_table().build().await), ErrorKind::InvalidInput);
    }

    Requests::from_start(&faults).assert_none();
}

#[tokio::test(start_paused = true)]
async fn unrelated_record_is_changed_only_by_repair() {
    let locks = lock_user().await;
    let unrelated = [("key", text("job")), ("recordVersionNumber", number(7)), ("precious", bytes([1, 2, 3]))];
    put(&locks.engine, &unrelated).await;
    let before = raw(&locks.engine, "job").await;

    for _ in 0..3 {
        assert_eq!(kind(within(1_000, locks.acquire("job")).await), ErrorKind::MalformedRecord);
        assert_eq!(kind(locks.acquire("job").only_if_exists().try_now().await), ErrorKind::MalformedRecord);
        assert_eq!(kind(locks.force_release("job").await), ErrorKind::MalformedRecord);
        assert_eq!(kind(locks.retire("job").await), ErrorKind::MalformedRecord);
        sleep(30_000).await;
    }
    assert_eq!(raw(&locks.engine, "job").await, before);

    locks.repair("job").await.unwrap();
    assert_eq!(attribute(&locks.engine, "precious").await, Some(bytes([1, 2, 3])), "a repair keeps other attributes");
}
