//! Reading without holding a lock: one record, or all of them.

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::Fault;
use dynamo_elector::{Embedded, Error, ErrorKind, LeaseFormat, LockRecord, Timing};
use futures::{Stream, StreamExt};
use tokio::time::{Instant, sleep_until};

use crate::checks::{Requests, assert_busy, assert_in_range, assert_valid, case};
use crate::fixture::{admin, fence_record, lock_user};
use crate::support::{body, cut, delete, kind, millis, number, put, record, seconds, sleep, slow, text};

#[track_caller]
fn assert_expired(record: &LockRecord) {
    assert!(record.is_expired(), "the record should count as expired: {record:?}");
}

#[track_caller]
fn assert_not_expired(record: &LockRecord) {
    assert!(!record.is_expired(), "the record should not count as expired: {record:?}");
}

#[tokio::test(start_paused = true)]
async fn get_returns_all_fields_with_one_consistent_read() {
    let [one, two] = admin().pair().await;
    let absent = two.get("job").await.unwrap();
    assert!(absent.is_none(), "there should be no record yet: {absent:?}");
    let lock = one.acquire("job").data("payload").attribute("team", text("blue")).await.unwrap();

    let requests = Requests::from_now(&two.faults);
    let record = two.get("job").await.unwrap().unwrap();

    assert_eq!(requests.count(), 1, "`get` sends one request: {:?}", requests.operations());
    assert_eq!(body(&requests.all()[0])["ConsistentRead"], true, "`get` reads with strong consistency");
    assert_eq!(record.key().partition(), "job");
    assert_eq!(record.owner(), "node-1");
    assert_eq!(record.data(), Some(&b"payload"[..]));
    assert_eq!(record.fencing_token(), Some(1), "the fencing token");
    assert_eq!(record.lease(), seconds(10), "the lease");
    assert_eq!(record.heartbeat(), Some(millis(2_500)), "the heartbeat interval");
    assert_eq!(record.attributes().iter().collect::<Vec<_>>(), [(&"team".to_owned(), &text("blue"))]);
    let acquired_at = record.acquired_at().unwrap();
    assert!(acquired_at.starts_with("1970-01-01T00:00:"), "the simulated clock starts in 1970: {acquired_at}");
    assert_eq!(record.lease_format(), LeaseFormat::GoDuration);
    assert!(!record.is_released(), "the record of a held lock is marked as released: {record:?}");
    assert_eq!(record.unchanged_for(), Duration::ZERO, "the client sees this version for the first time");

    lock.heartbeat().await.unwrap();
    let renewed = two.get("job").await.unwrap().unwrap();
    assert_ne!(renewed.version(), record.version(), "every write changes the version");

    lock.release().await.unwrap();
    let released = two.get("job").await.unwrap().unwrap();
    assert!(released.is_released(), "the record should be marked as released: {released:?}");
    assert_expired(&released);
}

/// The Java and Go clients show every lock of another client as expired.
#[tokio::test(start_paused = true)]
async fn renewed_third_party_lock_is_not_expired() {
    let locks = admin().await;
    for heartbeat in 0..20 {
        let _case = case!(heartbeat);
        put(&locks.engine, &record(&format!("go-{heartbeat}"), "4s")).await;
        let just_renewed = locks.get("job").await.unwrap().unwrap();
        assert_not_expired(&just_renewed);
        assert_eq!(just_renewed.unchanged_for(), Duration::ZERO, "a new version restarts `unchanged_for`");

        sleep(3_000).await;
        let unchanged = locks.get("job").await.unwrap().unwrap();
        assert_not_expired(&unchanged);
        assert_eq!(unchanged.unchanged_for(), millis(3_000), "`unchanged_for` counts from the first read");
    }

    // The holder stops. A third-party lease counts a quarter longer, because such a client keeps no safety margin.
    let last_heartbeat = Instant::now();
    put(&locks.engine, &record("go-last", "4s")).await;
    locks.get("job").await.unwrap();
    for (after_ms, is_expired) in [(4_000, false), (4_999, false), (5_000, true), (60_000, true)] {
        sleep_until(last_heartbeat + millis(after_ms)).await;
        let record = locks.get("job").await.unwrap().unwrap();
        assert_eq!(record.is_expired(), is_expired, "`is_expired`, {after_ms} ms after the last heartbeat");
    }

    // A new client cannot know from its first read how old the last heartbeat is.
    let new_client = locks.peer(2).await;
    assert_not_expired(&new_client.get("job").await.unwrap().unwrap());

    // R12: a try uses what `get` has observed, so only the first client can take over immediately.
    let taken_over = locks.try_acquire("job").await.unwrap();
    assert!(taken_over.is_some(), "the client has seen the lease expire, so its try must take over");
    assert_busy(new_client.try_acquire("job").await);
}

#[tokio::test(start_paused = true)]
async fn lock_is_expired_after_its_recorded_lease() {
    let [one, two] = admin().pair().await;
    let lock = one.acquire("job").await.unwrap();
    lock.set_lease(seconds(60)).await.unwrap();
    cut(&one.faults);

    assert_not_expired(&two.get("job").await.unwrap().unwrap());
    sleep(59_999).await;
    assert_not_expired(&two.get("job").await.unwrap().unwrap());
    sleep(1).await;
    assert_expired(&two.get("job").await.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn read_failures_report_their_cause() {
    let locks = admin().await;
    for (fault, expected, limit_ms) in [
        (Fault::AccessDenied, ErrorKind::AccessDenied, 2_001),
        (Fault::Throttle, ErrorKind::Throttled, 2_001),
        (Fault::ServerError, ErrorKind::Unavailable, 2_001),
        // The store may only be slow, so the client waits as long as a response could still be useful to a leader.
        (Fault::LoseRequest, ErrorKind::Unavailable, 8_001),
    ] {
        let _case = case!(fault);
        locks.faults.set(move |_| fault.clone());

        let start = Instant::now();
        let result = locks.get("job").await;

        assert_eq!(kind(result), expected);
        assert_in_range("time until the error", start.elapsed(), ..=millis(limit_ms));
    }
}

async fn records_and_errors(listing: impl Stream<Item = Result<LockRecord, Error>>) -> (Vec<LockRecord>, Vec<Error>) {
    let mut records = Vec::new();
    let mut errors = Vec::new();
    for result in listing.collect::<Vec<_>>().await {
        match result {
            Ok(record) => records.push(record),
            Err(error) => errors.push(error),
        }
    }
    (records, errors)
}

/// The record of a third-party client under `key`.
fn record_with_key(key: &str, version: &str, lease: &str) -> Vec<(&'static str, AttributeValue)> {
    let mut item = record(version, lease);
    item[0] = ("key", text(key));
    item
}

/// Puts the records `job-0000`, `job-0001` and so on.
async fn put_records(engine: &Embedded, count: usize) {
    for index in 0..count {
        put(engine, &record_with_key(&format!("job-{index:04}"), &format!("v{index}"), "10s")).await;
    }
}

/// In the Java client, one malformed record ends the listing, which hides the other records of its page and all later
/// pages. The Go client has no listing.
#[tokio::test(start_paused = true)]
async fn listing_returns_every_lock_once_despite_malformed_records() {
    let locks = admin().with(fence_record).await;
    put_records(&locks.engine, 620).await;
    put(&locks.engine, &[("key", text("not-a-lock")), ("precious", text("data"))]).await;
    put(&locks.engine, &record_with_key("odd-lease", "v1", "1d")).await;
    let _lock = locks.acquire("mine").await.unwrap();

    let requests = Requests::from_now(&locks.faults);
    let (records, errors) = records_and_errors(locks.list()).await;

    assert_eq!(requests.operations(), ["Scan", "Scan", "Scan"], "624 items, with the fence record, are three pages");
    let mut keys: Vec<_> = records.iter().map(|record| record.key().partition().to_owned()).collect();
    keys.sort();
    let mut expected: Vec<_> = (0..620).map(|index| format!("job-{index:04}")).collect();
    expected.push("mine".into());
    assert_eq!(keys, expected, "the listing has each lock once, and no fence record");

    assert_eq!(errors.len(), 2, "one error per malformed record: {errors:?}");
    for key in ["not-a-lock", "odd-lease"] {
        let names_key = |error: &&Error| error.kind() == ErrorKind::MalformedRecord && error.to_string().contains(key);
        assert_eq!(errors.iter().filter(names_key).count(), 1, "one error must name {key}: {errors:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn listing_loads_pages_on_demand_until_an_error() {
    let locks = admin().await;
    put_records(&locks.engine, 600).await;

    let requests = Requests::from_now(&locks.faults);
    let mut listing = locks.list();
    requests.assert_none();

    for _ in 0..250 {
        listing.next().await.unwrap().unwrap();
    }
    sleep(1_000).await;
    assert_eq!(requests.operations(), ["Scan"], "the first 250 records need only the first page");

    locks.faults.set(|_| Fault::AccessDenied);
    assert_eq!(kind(listing.next().await.unwrap()), ErrorKind::AccessDenied);
    locks.faults.set(|_| Fault::Deliver);
    let after_error = listing.next().await;
    assert!(after_error.is_none(), "the error must end the listing, but it continues with {after_error:?}");

    assert_eq!(locks.list().count().await, 600, "another listing starts at the beginning");
}

#[tokio::test(start_paused = true)]
async fn listing_of_empty_table_is_empty() {
    let locks = admin().await;

    assert_eq!(locks.list().count().await, 0);
}

#[tokio::test(start_paused = true)]
async fn listing_shows_expiry_from_earlier_observations() {
    let locks = admin().await;
    put_records(&locks.engine, 2).await;
    locks.get("job-0001").await.unwrap();
    sleep(60_000).await;

    let (records, _) = records_and_errors(locks.list()).await;

    let read_before = records.iter().find(|record| record.key().partition() == "job-0001").unwrap();
    let never_read = records.iter().find(|record| record.key().partition() == "job-0000").unwrap();
    assert_expired(read_before);
    assert_not_expired(never_read);
}

#[tokio::test(start_paused = true)]
async fn partition_is_listed_in_sort_key_order() {
    let locks = admin().with(|settings| fence_record(settings).sort_key_name("part")).await;
    for index in (0..300).rev() {
        let mut item = record("v1", "10s");
        item.push(("part", text(&format!("{index:03}"))));
        put(&locks.engine, &item).await;
    }
    put(&locks.engine, &[("key", text("job")), ("part", text("150-odd")), ("x", number(1))]).await;
    let _lock_in_other_partition = locks.acquire(("other", "000")).await.unwrap();

    let requests = Requests::from_now(&locks.faults);
    let listed: Vec<_> = locks.list_partition("job").collect().await;

    assert_eq!(requests.operations(), ["Query", "Query"]);
    let error = listed[151].as_ref().expect_err("the error must be at the position of the malformed record");
    assert_eq!(error.kind(), ErrorKind::MalformedRecord);
    let order: Vec<_> = listed.iter().flatten().map(|record| record.key().sort_value().unwrap().to_owned()).collect();
    assert_eq!(order, (0..300).map(|index| format!("{index:03}")).collect::<Vec<_>>());

    assert_eq!(locks.list_partition("other").count().await, 1, "the other partition");
    assert_eq!(locks.list_partition("nothing").count().await, 0, "a partition without records");
    assert_eq!(locks.list().count().await, 302, "all partitions, without the fence record");
}

#[tokio::test(start_paused = true)]
async fn partition_without_sort_keys_has_at_most_one_record() {
    let locks = admin().await;
    put_records(&locks.engine, 3).await;

    let (records, errors) = records_and_errors(locks.list_partition("job-0001")).await;
    assert_eq!(records.len(), 1, "{records:?}");
    assert!(errors.is_empty(), "{errors:?}");

    delete(&locks.engine, "job-0001").await;
    assert_eq!(locks.list_partition("job-0001").count().await, 0, "the partition's only record is deleted");
}

#[tokio::test(start_paused = true)]
async fn invalid_partition_is_rejected_without_request() {
    let locks = admin().await;
    let requests = Requests::from_now(&locks.faults);

    for partition in [String::new(), "k".repeat(2_043), "a\tb".into()] {
        let _case = case!(partition);
        let mut listed: Vec<_> = locks.list_partition(partition).collect().await;
        assert_eq!(listed.len(), 1, "the error is the listing's only item: {listed:?}");
        assert_eq!(kind(listed.remove(0)), ErrorKind::InvalidInput);
    }

    requests.assert_none();
}

/// DynamoDB may add members to its responses. But a response that has only unknown members at its top level may come
/// from a proxy, so the client rejects it.
#[tokio::test(start_paused = true)]
async fn unknown_members_of_responses_are_ignored() {
    let locks = lock_user().await;
    let respond_with =
        |body: &'static str| locks.faults.set(move |_| Fault::Respond { status: 200, body: body.into() });

    respond_with(r#"{"New":{"a":["}"]},"ConsumedCapacity":{},"Newer":1}"#);
    let result = locks.get("job").await;
    assert!(result.is_ok(), "a response with unknown members must be accepted: {result:?}");

    respond_with(r#"{"proxy":{"ConsumedCapacity":{}}}"#);
    let result = locks.get("job").await;
    assert!(result.is_err(), "a known member inside an unknown one must not count: {result:?}");
}

/// The second read finds the same version as the first, but its response takes longer than the holder's lease.
#[tokio::test(start_paused = true)]
async fn late_response_does_not_make_a_renewed_lock_look_expired() {
    for operation in ["GetItem", "Scan"] {
        let _case = case!(operation);
        let holder = admin().with(|settings| settings.timing(Timing::fast())).await;
        let reader = holder.peer(2).await;
        let lock = holder.acquire("job").await.unwrap();
        let first = reader.get("job").await.unwrap().unwrap();
        reader.faults.set(|_| slow(0, 5_100));

        let second = match operation {
            "GetItem" => reader.get("job").await.unwrap().unwrap(),
            _ => Box::pin(reader.list()).next().await.unwrap().unwrap(),
        };

        assert_eq!(second.version(), first.version());
        assert_valid(&lock);
        assert_not_expired(&second);
    }
}
