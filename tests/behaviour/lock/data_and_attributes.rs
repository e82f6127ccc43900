//! The record's content besides the lock: data and additional attributes.

use std::collections::HashMap;

use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::testing::{Call, Fault};
use dynamo_elector::{Elector, ErrorKind, LockClient, ReleaseOutcome, Timing};

use crate::checks::{Requests, assert_error, assert_in_range, case, is_read};
use crate::fixture::lock_user;
use crate::support::{
    attribute, body, bytes, claims, cut, kind, millis, number, on_updates, put, raw, record, restore, sleep, slow,
    text, value, within,
};

#[tokio::test(start_paused = true)]
async fn data_is_kept_across_holders() {
    let [one, two] = lock_user().pair().await;
    let lock = one.acquire("job").data("first").await.unwrap();
    assert_eq!(lock.data(), Some("first".into()), "the holder sees the data of its claim");
    lock.release().await.unwrap();

    for locks in [&two, &one, &two] {
        let lock = within(15_000, locks.acquire("job")).await.unwrap();
        assert_eq!(lock.data(), Some("first".into()), "a claim without data keeps the record's data");
        lock.release().await.unwrap();
    }

    let lock = two.acquire("job").data("second").await.unwrap();
    sleep(30_000).await;
    assert_eq!(attribute(&one.engine, "data").await, Some(bytes("second")), "heartbeats keep the data");

    lock.release().data("final").await.unwrap();
    let lock = within(15_000, one.acquire("job")).await.unwrap();
    assert_eq!(lock.data(), Some("final".into()), "the next holder sees the data of a release");
    lock.release().await.unwrap();

    let lock = one.acquire("job").await.unwrap();
    lock.release().clear_data().await.unwrap();
    let lock = within(15_000, two.acquire("job")).await.unwrap();
    assert_eq!(lock.data(), None, "a release clears the data for the next holder");
    lock.release().await.unwrap();
    assert_eq!(attribute(&one.engine, "data").await, None, "a release clears the data in the table");

    let lock = one.acquire("job").data("third").await.unwrap();
    lock.release().await.unwrap();
    let lock = two.acquire("job").clear_data().await.unwrap();
    assert_eq!(lock.data(), None, "a claim clears the data for its holder");
    assert_eq!(attribute(&one.engine, "data").await, None, "a claim clears the data in the table");
}

/// `data_if_absent` does not overwrite the checkpoint of an earlier holder. The Go client, dynamolock, behaves like
/// this by default.
#[tokio::test(start_paused = true)]
async fn data_if_absent_keeps_existing_data() {
    let locks = lock_user().await;
    let requests = Requests::from_now(&locks.faults);
    let lock = locks.acquire("job").data_if_absent("first").await.unwrap();
    assert_eq!(lock.data(), Some("first".into()), "a record without data gets the data");
    lock.heartbeat().data("a checkpoint").await.unwrap();
    lock.release().await.unwrap();

    let lock = locks.acquire("job").data_if_absent("first").await.unwrap();
    sleep(10_000).await;

    assert_eq!(lock.data(), Some("a checkpoint".into()));
    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("a checkpoint")));
    assert_in_range("reads for both acquisitions", requests.matching(is_read).len(), ..=1);
}

#[tokio::test(start_paused = true)]
async fn remove_attribute_removes_only_named_attribute() {
    let locks = lock_user().await;
    let lock = locks.acquire("job").attribute("team", text("blue")).attribute("cost", number(7)).await.unwrap();
    lock.release().await.unwrap();

    let lock = locks.acquire("job").remove_attribute("team").remove_attribute("never").await.unwrap();

    assert_eq!(lock.attributes().into_keys().collect::<Vec<_>>(), ["cost"]);
    assert_eq!(attribute(&locks.engine, "team").await, None, "the attribute is removed from the table");

    lock.release().await.unwrap();
    let result = locks.acquire("job").remove_attribute("isReleased").await;
    assert_eq!(kind(result), ErrorKind::InvalidInput, "an attribute of the protocol cannot be removed");
}

#[tokio::test(start_paused = true)]
async fn next_holder_gets_data_of_expired_holder() {
    let locks = lock_user().await;
    let mut item = record("v1", "1s");
    item.push(("data", bytes("a checkpoint")));
    put(&locks.engine, &item).await;

    let lock = within(3_000, locks.acquire("job")).await.unwrap();

    assert_eq!(lock.data(), Some("a checkpoint".into()));
}

/// The claim is applied but its response is lost, so the retry is refused. The client must still know the record's
/// content.
#[tokio::test(start_paused = true)]
async fn content_of_claim_is_known_after_lost_response() {
    for lost_responses in 1..=4 {
        let _case = case!(lost_responses);
        let locks = lock_user().await;
        let earlier = locks.acquire("job").attribute("older", number(1)).await.unwrap();
        earlier.release().await.unwrap();
        on_updates(
            &locks.faults,
            move |update| if update <= lost_responses { Fault::LoseResponse } else { Fault::Deliver },
        );

        let lock = within(30_000, locks.acquire("job").data("new").attribute("team", text("blue"))).await.unwrap();

        assert_eq!(lock.data(), Some("new".into()));
        let attributes = lock.attributes();
        assert_eq!(attributes.get("team"), Some(&text("blue")), "the claim's attribute, in {attributes:?}");
        assert_eq!(attributes.get("older"), Some(&number(1)), "the earlier holder's attribute, in {attributes:?}");
    }
}

fn one_attribute_of_each_type() -> Vec<(&'static str, AttributeValue)> {
    let map = HashMap::from([("inside".to_owned(), number(1))]);
    vec![
        ("a-text", text("blue")),
        ("a number", AttributeValue::N("-1.5".into())),
        ("some.bytes", bytes([0, 159, 146, 150])),
        ("a_bool", AttributeValue::Bool(false)),
        ("a:null", AttributeValue::Null(true)),
        ("a#list", AttributeValue::L(vec![text("x"), AttributeValue::L(Vec::new())])),
        ("a map", AttributeValue::M(map)),
        ("texts", AttributeValue::Ss(vec!["a".into(), "b".into()])),
        ("SET", AttributeValue::Ns(vec!["7".into()])),
        ("blobs", AttributeValue::Bs(vec![Blob::new("x")])),
    ]
}

#[tokio::test(start_paused = true)]
async fn attributes_of_all_types_merge_across_holders() {
    let [one, two] = lock_user().pair().await;
    let mut acquire = one.acquire("job");
    for (name, value) in one_attribute_of_each_type() {
        acquire = acquire.attribute(name, value);
    }

    let lock = acquire.await.unwrap();
    let mut expected = one_attribute_of_each_type().into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    assert_eq!(lock.attributes(), expected, "the holder sees its attributes, and none of the protocol");
    sleep(10_000).await;
    lock.release().await.unwrap();

    let lock = two.acquire("job").attribute("a-text", text("red")).attribute("another", number(2)).await.unwrap();
    expected.insert("a-text".into(), text("red"));
    expected.insert("another".into(), number(2));
    assert_eq!(lock.attributes(), expected, "a claim replaces the attributes that it names, and keeps the others");

    let record = one.get("job").await.unwrap().unwrap();
    assert_eq!(record.attributes(), &expected, "another client reads the same attributes");
    let stored = raw(&one.engine, "job").await.unwrap();
    for (name, value) in &expected {
        assert_eq!(stored.get(name), Some(value), "the attribute {name:?} in the table");
    }
}

/// The names of the attributes that a request sets, removes or checks.
fn attribute_names(call: &Call) -> Vec<String> {
    let names = body(call)["ExpressionAttributeNames"].as_object().cloned().unwrap_or_default();
    names.values().map(|name| name.as_str().unwrap().to_owned()).collect()
}

/// The client does no read-modify-write, so an attribute that another writer adds in between is not lost.
#[tokio::test(start_paused = true)]
async fn attributes_added_by_others_survive() {
    let locks = lock_user().await;
    let add_as_other_writer = |name: &str| {
        let update = locks.engine.client().update_item().table_name("locks").key("key", text("job"));
        let update = update.update_expression("SET #n = :n").expression_attribute_names("#n", name);
        update.expression_attribute_values(":n", text("theirs")).send()
    };
    let earlier = locks.acquire("job").await.unwrap();
    earlier.release().await.unwrap();

    add_as_other_writer("theirs-before-claim").await.unwrap();
    let requests = Requests::from_now(&locks.faults);
    let lock = locks.acquire("job").attribute("mine", text("mine")).await.unwrap();
    assert_eq!(lock.attributes().len(), 2, "the claim's response has all attributes: {:?}", lock.attributes());

    add_as_other_writer("theirs-while-held").await.unwrap();
    lock.heartbeat().data("data").await.unwrap();
    add_as_other_writer("theirs-before-release").await.unwrap();
    lock.release().await.unwrap();
    add_as_other_writer("theirs-after-release").await.unwrap();
    let next = locks.acquire("job").await.unwrap();

    assert_eq!(next.attributes().len(), 5, "no attribute is lost: {:?}", next.attributes());
    assert_eq!(requests.count(), 4, "claim, heartbeat, release, claim, and no read: {:?}", requests.operations());
    requests.assert_none_matching("no request may name another writer's attribute", |call| {
        attribute_names(call).iter().any(|name| name.contains("theirs-"))
    });
    let names_mine: Vec<_> = requests.all().iter().map(|call| attribute_names(call).contains(&"mine".into())).collect();
    assert_eq!(names_mine, [true, false, false, false], "only the first claim writes the holder's attribute");
}

/// Attribute names are user text, so expressions only use placeholders for them.
#[tokio::test(start_paused = true)]
async fn hundred_attributes_fit_in_one_write() {
    let locks = lock_user().await;
    let mut acquire = locks.acquire("job");
    for index in 0..100 {
        acquire = acquire.attribute(format!("a{index}"), number(index));
    }

    let lock = acquire.wait_up_to(millis(1_000)).await.unwrap();
    assert_eq!(lock.attributes().len(), 100);
    lock.release().await.unwrap();

    let retired = locks.retire("job").await.unwrap();
    assert!(retired.attributes().is_empty(), "`retire` must remove all attributes: {:?}", retired.attributes());
}

#[tokio::test(start_paused = true)]
async fn replace_attributes_removes_all_previous_attributes() {
    let [one, two] = lock_user().pair().await;
    let named = |names: &[&'static str]| names.iter().map(|name| (*name, text(name))).collect::<Vec<_>>();
    let lock = one.acquire("job").attributes(named(&["a", "b", "c"])).await.unwrap();
    lock.release().await.unwrap();

    // The second client reads the record before "d" is added. Its claim must remove "d" too.
    let record = two.get("job").await.unwrap().unwrap();
    assert_eq!(record.attributes().len(), 3, "{:?}", record.attributes());
    let lock = one.acquire("job").attributes(named(&["d"])).await.unwrap();
    lock.release().await.unwrap();
    let lock = two.acquire("job").attributes(named(&["a", "e"])).replace_attributes().await.unwrap();
    assert_eq!(lock.attributes().into_keys().collect::<Vec<_>>(), ["a", "e"]);
    lock.release().await.unwrap();

    let lock = two.acquire("job").replace_attributes().await.unwrap();
    assert!(lock.attributes().is_empty(), "a claim without attributes must remove all: {:?}", lock.attributes());
    assert_eq!(lock.data(), None);

    let new_lock = two.acquire("other").attributes(named(&["a"])).replace_attributes().await.unwrap();
    assert_eq!(new_lock.attributes().len(), 1, "a new record gets the claim's attribute");
}

/// A response to an earlier write with the same data does not confirm the latest call of `advertise`.
#[tokio::test(start_paused = true)]
async fn last_advertised_data_wins_despite_repeated_value() {
    let locks = lock_user().await;
    let leadership = Elector::builder(&locks, "job").build().unwrap().campaign().await.unwrap();
    sleep(3_000).await;
    locks.faults.set(|_| slow(1_000, 1_000));

    for (data, pause_ms) in [("on", 700), ("off", 300), ("on", 100)] {
        leadership.advertise(data).unwrap();
        sleep(pause_ms).await;
    }
    // The first two writes are in flight. The third waits for one of them, and must be sent before the term ends.
    let view = leadership.view();
    let resignation = tokio::spawn(async move { leadership.resign().await });
    sleep(6_000).await;
    drop(view);
    let _ = within(20_000, resignation).await;

    assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("on")), "the table has the last advertised value");
}

/// Two writes of the claim fail, and the third is applied without a response. With this timing, the client then reads the
/// record before it gives the claim up.
#[tokio::test(start_paused = true)]
async fn lock_shows_its_record_if_only_a_read_shows_that_its_claim_was_applied() {
    let one = lock_user().await;
    let two = one.peer(2).with(|settings| settings.timing(Timing::aggressive())).await;
    let earlier = one.acquire("job").data("checkpoint").attribute("team", text("blue")).await.unwrap();
    earlier.release().await.unwrap();
    two.get("job").await.unwrap();

    let mut versions = Vec::new();
    two.faults.set(move |call| {
        if !claims(call) {
            return Fault::Deliver;
        }
        versions.push(value(call, ":version"));
        versions.dedup();
        if versions.len() < 3 { Fault::ServerError } else { Fault::LoseResponse }
    });
    let lock = within(5_000, two.acquire("job")).await.unwrap();

    assert_eq!(lock.data(), Some("checkpoint".into()));
    assert_eq!(lock.attributes().get("team"), Some(&text("blue")));
}

/// Two claims would create the record. The second meets the record of another holder, who then deletes it. The first
/// claim arrives after that and wins the lock, and only then does the refusal of the second come back.
#[tokio::test(start_paused = true)]
async fn late_refusal_does_not_show_the_data_of_another_holder() {
    let one = lock_user().with(|settings| settings.delete_on_release(true)).await;
    let two = one.peer(2).with(|settings| settings.delete_on_release(true)).await;
    let other_lock = two.acquire("job").data("of another holder").await.unwrap();
    let mut first_version = None;
    one.faults.set(move |call| {
        if !claims(call) {
            return Fault::Deliver;
        }
        let version = value(call, ":version");
        let is_first_claim = *first_version.get_or_insert(version.clone()) == version;
        if is_first_claim { slow(2_700, 0) } else { slow(0, 700) }
    });
    tokio::spawn(async move {
        sleep(2_600).await;
        other_lock.release().await.unwrap();
    });

    let lock = within(2_900, one.acquire("job").data("own")).await.unwrap();

    for _ in 0..50 {
        assert_eq!(lock.data(), Some("own".into()));
        sleep(100).await;
    }
}

/// Leads the election `job` with an address, and resigns.
async fn lead_once(locks: &LockClient) {
    let elector = Elector::builder(locks, "job").advertise("http://leader").build().unwrap();
    let _ = elector.campaign().await.unwrap().resign().await;
}

#[tokio::test(start_paused = true)]
async fn lock_does_not_inherit_the_address_of_a_leader() {
    for is_same_client in [true, false] {
        let _case = case!(is_same_client);
        let [leader, other] = lock_user().pair().await;
        let locks = if is_same_client { &leader } else { &other };

        lead_once(&leader).await;
        let lock = locks.acquire("job").await.unwrap();
        assert_eq!(lock.data(), None);
        assert_eq!(attribute(&locks.engine, "data").await, None);
        lock.release().await.unwrap();

        lead_once(&leader).await;
        let lock = locks.acquire("job").data_if_absent("first").await.unwrap();
        assert_eq!(lock.data(), Some("first".into()));
    }
}

#[tokio::test(start_paused = true)]
async fn lock_does_not_inherit_the_address_of_a_crashed_leader() {
    let [leader, locks] = lock_user().pair().await;
    let elector = Elector::builder(&leader, "job").advertise("http://leader").build().unwrap();
    let _leadership = elector.campaign().await.unwrap();
    cut(&leader.faults);

    let lock = within(15_000, locks.acquire("job")).await.unwrap();

    assert_eq!(lock.data(), None);
}

#[tokio::test(start_paused = true)]
async fn lock_keeps_its_own_data_across_an_election() {
    let [leader, locks] = lock_user().pair().await;
    locks.acquire("job").data("checkpoint").await.unwrap().release().await.unwrap();
    lead_once(&leader).await;

    let lock = within(15_000, locks.acquire("job").data_if_absent("first")).await.unwrap();

    assert_eq!(lock.data(), Some("checkpoint".into()));
}

/// The Go client keeps the attributes that it does not know, so its record still has the last leader's candidate name.
#[tokio::test(start_paused = true)]
async fn lock_keeps_the_data_that_a_third_party_has_written_after_an_election() {
    let [leader, locks] = lock_user().pair().await;
    lead_once(&leader).await;
    let mut item = raw(&locks.engine, "job").await.unwrap();
    item.insert("recordVersionNumber".into(), text("theirs"));
    item.insert("data".into(), bytes("checkpoint"));
    restore(&locks.engine, item).await;

    let lock = within(15_000, locks.acquire("job")).await.unwrap();

    assert_eq!(lock.data(), Some("checkpoint".into()));
}

#[tokio::test(start_paused = true)]
async fn release_with_oversized_data_frees_the_lock_and_fails() {
    const LIMIT: usize = 400 * 1024;

    // The client refuses the first size itself. The second is too large only together with the rest of the record.
    for (size, has_expired) in [(LIMIT, false), (LIMIT - 1, false), (LIMIT - 1, true)] {
        let _case = case!(size, has_expired);
        let locks = lock_user().with(|settings| settings.heartbeats(false)).await;
        let lock = locks.acquire("job").data("kept").await.unwrap();
        if has_expired {
            sleep(20_000).await;
        }
        locks.faults.set(|_| slow(20, 20));

        let released = lock.release().data(vec![0; size]).await;

        assert_error(released, ErrorKind::InvalidInput, "bytes");
        // The release of an expired lock is tried only once.
        if !has_expired {
            assert_eq!(attribute(&locks.engine, "isReleased").await, Some(text("1")));
        }
        assert_eq!(attribute(&locks.engine, "data").await, Some(bytes("kept")));
    }
}

#[tokio::test(start_paused = true)]
async fn release_succeeds_after_a_heartbeat_with_oversized_data() {
    for last_data in [None, Some("small")] {
        let _case = case!(last_data);
        let locks = lock_user().await;
        let lock = locks.acquire("job").data("kept").await.unwrap();
        assert_eq!(kind(lock.heartbeat().data(vec![0; 400 * 1024 - 1]).await), ErrorKind::InvalidInput);

        let release = match last_data {
            Some(data) => lock.release().data(data),
            None => lock.release(),
        };

        assert_eq!(release.await.unwrap(), ReleaseOutcome::Released);
        assert_eq!(attribute(&locks.engine, "data").await, Some(bytes(last_data.unwrap_or("kept"))));
    }
}
