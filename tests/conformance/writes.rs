//! Conditional writes: creation, renewal, release, takeover, and the writes of operators.

use aws_sdk_dynamodb::error::ProvideErrorMetadata;
use aws_sdk_dynamodb::types::{AttributeValue, ReturnValue};

use super::engine::Engine;
use super::quirks::Quirk;
use super::table::{Change, WriteResult, b, item, n, s, write_result};

const CREATION: &str = "attribute_not_exists(#key) OR #version IN (:known0)";

fn claim<'a>(condition: &'a str, version: &str) -> Change<'a> {
    Change {
        update: "SET #version = :version, #owner = :owner, #token = :token, #data = :data REMOVE #released",
        condition,
        values: vec![
            (":version", s(version)),
            (":owner", s("me")),
            (":token", n(1)),
            (":data", b(b"here")),
            (":known0", s(version)),
        ],
    }
}

/// A write under a condition that names these versions.
fn write_if<'a>(condition: &'a str, versions: &[&str]) -> Change<'a> {
    const KNOWN: [&str; 4] = [":known0", ":known1", ":known2", ":known3"];
    let mut values: Vec<(&str, AttributeValue)> = vec![(":version", s("new"))];
    values.extend(KNOWN.into_iter().zip(versions.iter().map(|version| s(version))));
    Change { update: "SET #version = :version", condition, values }
}

pub(super) async fn repeated_creation_is_recognised_and_applied_once(engine: &Engine) {
    let table = engine.table().await;
    let mine = item(&[
        ("key", s("job")),
        ("recordVersionNumber", s("v1")),
        ("ownerName", s("me")),
        ("fencingToken", n(1)),
        ("data", b(b"here")),
    ]);
    let created = table.apply("job", &claim(CREATION, "v1")).await;
    assert_eq!(created, WriteResult::Applied(Some(mine.clone())), "ALL_NEW returns the whole item, including its key");
    let refused = table.apply("job", &claim(CREATION, "v2")).await;
    assert_eq!(refused, WriteResult::Refused(Some(mine.clone())), "ALL_OLD returns the whole existing item");
    let repeated = table.apply("job", &claim(CREATION, "v1")).await;
    assert_eq!(repeated, WriteResult::Applied(Some(mine.clone())), "a repetition of the same write is applied");
    assert_eq!(table.read("job").await, Some(mine));
}

/// Exclusion depends on this: only one of many concurrent claims is applied, for a new record and for a takeover.
pub(super) async fn one_of_many_concurrent_claims_is_applied(engine: &Engine) {
    const TAKE_OVER: &str = "#version IN (:known0, :known1)";
    let table = engine.table().await;
    for round in 0..40 {
        let released = round % 2 == 1;
        if released {
            table.put(&[("key", s("job")), ("recordVersionNumber", s("old")), ("isReleased", s("1"))]).await;
        } else {
            let delete = engine.client.delete_item().table_name(&table.name).key("key", s("job"));
            delete.send().await.unwrap();
        }
        let versions: Vec<String> = (0..16).map(|number| format!("v{number}")).collect();
        let claim_released = |version| {
            let mut change = claim(TAKE_OVER, version);
            change.values.push((":known1", s("old")));
            change
        };
        let claims: Vec<_> = versions
            .iter()
            .map(|version| if released { claim_released(version) } else { claim(CREATION, version) })
            .collect();
        let results = futures::future::join_all(claims.iter().map(|claim| table.apply("job", claim))).await;
        let applied = results.iter().filter(|write_result| write_result.applied()).count();
        assert_eq!(applied, 1, "round {round}, released: {released}");
    }
}

pub(super) async fn in_condition_accepts_one_to_four_operands(engine: &Engine) {
    const LISTS: [&str; 4] = [
        "#version IN (:known0)",
        "#version IN (:known0, :known1)",
        "#version IN (:known0, :known1, :known2)",
        "#version IN (:known0, :known1, :known2, :known3)",
    ];
    let table = engine.table().await;
    for (operands, condition) in (1..).zip(LISTS) {
        for matching in 0..=operands {
            table.put(&[("key", s("job")), ("recordVersionNumber", s("current"))]).await;
            // The last round has no match.
            let names: Vec<&str> = (0..operands).map(|at| if at == matching { "current" } else { "other" }).collect();
            let applied = table.apply("job", &write_if(condition, &names)).await.applied();
            assert_eq!(applied, matching < operands, "{condition} with {names:?}");
        }
    }
    table.put(&[("key", s("job")), ("recordVersionNumber", n(7))]).await;
    let other_type = table.apply("job", &write_if(LISTS[0], &["7"])).await;
    assert!(!other_type.applied(), "a number does not equal its text, and causes no error: {other_type:?}");
    table.put(&[("key", s("job"))]).await;
    assert!(!table.apply("job", &write_if(LISTS[0], &["7"])).await.applied(), "a missing attribute matches no list");
}

/// R3: a release mark on the record of a live holder ends its lock.
pub(super) async fn renewal_of_released_record_is_refused(engine: &Engine) {
    let renewal = write_if("#version IN (:known0, :known1) AND attribute_not_exists(#released)", &["old", "new"]);
    let table = engine.table().await;
    let held = [("key", s("job")), ("recordVersionNumber", s("old"))];
    table.put(&held).await;
    assert!(table.apply("job", &renewal).await.applied());
    for mark in [s("1"), s(""), AttributeValue::Bool(false), AttributeValue::Null(true)] {
        let mut released = held.to_vec();
        released.push(("isReleased", mark));
        table.put(&released).await;
        let refused = table.apply("job", &renewal).await;
        assert_eq!(refused, WriteResult::Refused(Some(item(&released))), "any value of the mark counts");
    }
    let taken_over = [("key", s("job")), ("recordVersionNumber", s("theirs"))];
    table.put(&taken_over).await;
    assert_eq!(
        table.apply("job", &renewal).await,
        WriteResult::Refused(Some(item(&taken_over))),
        "both sides of AND must hold"
    );
}

pub(super) async fn retire_requires_seen_version_and_release_mark(engine: &Engine) {
    let retire = Change {
        update: "SET #version = :version REMOVE #data, #heartbeat, #more0",
        condition: "#version = :seen AND attribute_exists(#released)",
        values: vec![(":version", s("new")), (":seen", s("seen"))],
    };
    let table = engine.table().await;
    let record = |version: &str, mark: bool| {
        let mut record = vec![("key", s("job")), ("recordVersionNumber", s(version)), ("data", b(b"old"))];
        record.extend(mark.then(|| ("isReleased", s("1"))));
        record
    };
    for (version, mark) in [("seen", false), ("other", true), ("other", false)] {
        table.put(&record(version, mark)).await;
        let refused = table.apply("job", &retire).await;
        assert_eq!(refused, WriteResult::Refused(Some(item(&record(version, mark)))), "{version}, released: {mark}");
    }
    table.put(&record("seen", true)).await;
    let left = item(&[("key", s("job")), ("recordVersionNumber", s("new")), ("isReleased", s("1"))]);
    assert_eq!(
        table.apply("job", &retire).await,
        WriteResult::Applied(Some(left)),
        "removing absent attributes is allowed"
    );
}

pub(super) async fn repair_condition_compares_versions_of_every_type(engine: &Engine) {
    let table = engine.table().await;
    let values = [s("text"), n("1.50"), AttributeValue::Bool(true), b(b"bytes"), AttributeValue::Null(true)];
    for (at, stored) in values.iter().enumerate() {
        for (other, seen) in values.iter().enumerate() {
            table.put(&[("key", s("job")), ("recordVersionNumber", stored.clone())]).await;
            let repair = Change {
                update: "SET #version = :version",
                condition: "#version = :seen",
                values: vec![(":version", s("new")), (":seen", seen.clone())],
            };
            let applied = table.apply("job", &repair).await.applied();
            assert_eq!(applied, at == other, "{stored:?} = {seen:?}");
        }
    }
    let repair_without_version = Change {
        update: "SET #version = :version",
        condition: "attribute_not_exists(#version) AND attribute_exists(#key)",
        values: vec![(":version", s("new"))],
    };
    assert_eq!(
        table.apply("nothing", &repair_without_version).await,
        WriteResult::Refused(None),
        "a repair must not create an item"
    );
    table.put(&[("key", s("malformed")), ("precious", s("data"))]).await;
    let repaired = item(&[("key", s("malformed")), ("precious", s("data")), ("recordVersionNumber", s("new"))]);
    assert_eq!(table.apply("malformed", &repair_without_version).await, WriteResult::Applied(Some(repaired.clone())));
    assert_eq!(
        table.apply("malformed", &repair_without_version).await,
        WriteResult::Refused(Some(repaired)),
        "the item has a version now"
    );
}

/// R6: comparing texts would put 9 above 10, and comparing floats would ignore the last digits of large numbers.
pub(super) async fn token_condition_compares_numerically(engine: &Engine) {
    let table = engine.table().await;
    let seal = |token: u64, version: &str| Change {
        update: "SET #token = :token, #version = :version, #released = :released",
        condition: "attribute_not_exists(#token) OR #token < :token OR #version = :version",
        values: vec![(":token", n(token)), (":version", s(version)), (":released", s("1"))],
    };
    let large = 1 << 62;
    for (stored, token, is_applied) in [
        (9, 10, true),
        (10, 9, false),
        (10, 10, false),
        (99, 100, true),
        (large - 1, large, true),
        (large, large - 1, false),
    ] {
        table.put(&[("key", s("job#fence")), ("fencingToken", n(stored)), ("recordVersionNumber", s("theirs"))]).await;
        let sealed = table.apply("job#fence", &seal(token, "mine")).await;
        assert_eq!(sealed.applied(), is_applied, "{token} over {stored}: {sealed:?}");
        let now = table.read("job#fence").await.unwrap();
        assert_eq!(now["fencingToken"], n(if is_applied { token } else { stored }), "exact to the last digit");
    }
    table.put(&[("key", s("job#fence")), ("fencingToken", n(7)), ("recordVersionNumber", s("mine"))]).await;
    assert!(table.apply("job#fence", &seal(7, "mine")).await.applied(), "a repetition of the same seal is applied");
    table.put(&[("key", s("job#fence"))]).await;
    assert!(table.apply("job#fence", &seal(1, "mine")).await.applied(), "a record without a number");
    assert!(table.apply("new#fence", &seal(1, "mine")).await.applied(), "there is no record");
}

pub(super) async fn update_sets_removes_and_keeps_other_attributes(engine: &Engine) {
    let table = engine.table().await;
    let nested =
        AttributeValue::M(item(&[("list", AttributeValue::L(vec![n(1), s("two"), AttributeValue::Null(true)]))]));
    let others = [
        ("empty", s("")),
        ("unicode", s("tschüß 🦀")),
        ("number", n("12345678901234567890.123456789")),
        ("bytes", b(&[0, 159, 146, 150])),
        ("nested", nested),
        ("numbers", AttributeValue::Ns(vec!["1".into()])),
        ("texts", AttributeValue::Ss(vec!["a".into()])),
        ("flag", AttributeValue::Bool(false)),
    ];
    let old = [("key", s("job")), ("recordVersionNumber", s("v1")), ("isReleased", s("1")), ("data", b(b"old"))];
    table.put(&[&old[..], &others[..]].concat()).await;
    let change = Change {
        update: "SET #version = :version, #token = :token REMOVE #released, #data, #heartbeat",
        condition: "#version IN (:known0)",
        values: vec![(":version", s("v2")), (":token", n(2)), (":known0", s("v1"))],
    };
    let new = [("key", s("job")), ("recordVersionNumber", s("v2")), ("fencingToken", n(2))];
    let expected = item(&[&new[..], &others[..]].concat());
    assert_eq!(table.apply("job", &change).await, WriteResult::Applied(Some(expected.clone())));
    assert_eq!(table.read("job").await, Some(expected));
    let silent = write_if("#version IN (:known0)", &["v2"]);
    let silent = write_result(table.update("job", &silent).return_values(ReturnValue::None)).await;
    assert_eq!(silent, WriteResult::Applied(None), "ReturnValues NONE returns nothing");
}

pub(super) async fn refused_write_of_absent_item_creates_nothing(engine: &Engine) {
    let table = engine.table().await;
    let release = write_if("#version IN (:known0, :known1)", &["old", "new"]);
    assert_eq!(table.apply("job", &release).await, WriteResult::Refused(None));
    assert_eq!(table.read("job").await, None);
    let delete = Change { update: "", condition: "#version IN (:known0)", values: vec![(":known0", s("v1"))] };
    assert_eq!(table.apply_delete("job", &delete).await, WriteResult::Refused(None));
}

pub(super) async fn delete_requires_named_version(engine: &Engine) {
    let table = engine.table().await;
    let record = [("key", s("job")), ("recordVersionNumber", s("v1")), ("data", b(b"here"))];
    table.put(&record).await;
    let delete = |versions: [&str; 2]| Change {
        update: "",
        condition: "#version IN (:known0, :known1)",
        values: vec![(":known0", s(versions[0])), (":known1", s(versions[1]))],
    };
    let refused = table.apply_delete("job", &delete(["v0", "v2"])).await;
    assert_eq!(refused, WriteResult::Refused(Some(item(&record))), "ALL_OLD returns the existing item");
    assert_eq!(table.read("job").await, Some(item(&record)), "the item is unchanged");
    assert_eq!(table.apply_delete("job", &delete(["v0", "v1"])).await, WriteResult::Applied(None));
    assert_eq!(table.read("job").await, None);
}

/// An expression may not have unused placeholders. This crate's expressions have none.
pub(super) async fn unused_or_missing_placeholders_are_rejected(engine: &Engine) {
    let table = engine.table().await;
    let unused = write_if("#version IN (:known0)", &["v1", "v2"]);
    let refused = table.update("job", &unused).send().await.unwrap_err();
    assert_eq!(refused.code(), Some("ValidationException"), "unused: {refused:?}");
    let missing = write_if("#version IN (:known0, :known1)", &["v1"]);
    let refused = table.update("job", &missing).send().await.unwrap_err();
    assert_eq!(refused.code(), Some("ValidationException"), "missing: {refused:?}");
    // The condition holds, so only the overlap can be the reason for a refusal.
    table.put(&[("key", s("job")), ("recordVersionNumber", s("v1"))]).await;
    let applicable = write_if("#version IN (:known0)", &["v1"]);
    let overlapping = Change { update: "SET #version = :version REMOVE #version", ..applicable };
    let refused = table.update("job", &overlapping).send().await;
    let code = refused.as_ref().err().and_then(ProvideErrorMetadata::code);
    let expected = (!engine.has(Quirk::OverlapIsNotRefused)).then_some("ValidationException");
    assert_eq!(code, expected, "one attribute set and removed: {refused:?}");
}
