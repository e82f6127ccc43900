//! Reads, and the costs of reads and writes.

use aws_sdk_dynamodb::operation::get_item::GetItemOutput;
use aws_sdk_dynamodb::types::ConsumedCapacity;
use dynamo_elector_rig::checks::{assert_in_range, case};

use super::engine::{Engine, eventually};
use super::table::{Change, Item, Table, b, item, n, record, s};

fn units(consumed: Option<&ConsumedCapacity>) -> f64 {
    consumed.and_then(ConsumedCapacity::capacity_units).unwrap_or(f64::NAN)
}

#[track_caller]
fn assert_units(consumed: Option<&ConsumedCapacity>, expected: f64, what: &str) {
    let units = units(consumed);
    assert!((units - expected).abs() < 1e-9, "{what}: {units} units, {expected} expected");
}

/// Repeats an eventually consistent read until it finds the item.
async fn read_until_found(table: &Table<'_>, key: &str) -> GetItemOutput {
    let get = table.get(&[("key", s(key))]).consistent_read(false);
    let read = || async { get.clone().send().await.unwrap() };
    eventually("the written item", read, |response| response.item.is_some()).await
}

pub(super) async fn read_returns_the_item_or_none(engine: &Engine) {
    let table = engine.table().await;
    assert_eq!(table.read("job").await, None);
    assert_eq!(table.get(&[("key", s("job"))]).consistent_read(false).send().await.unwrap().item, None);

    let written = record("v1", &[("fencingToken", n(7))]);
    table.put_item(&written).await;

    assert_eq!(table.read("job").await.as_ref(), Some(&written), "a strongly consistent read returns the last write");
    assert_eq!(read_until_found(&table, "job").await.item, Some(written));
}

pub(super) async fn projection_returns_only_named_attributes(engine: &Engine) {
    let table = engine.table().await;
    let read_token = async |key: &str| {
        let get = table.get(&[("key", s(key))]).consistent_read(true).projection_expression("#token");
        get.expression_attribute_names("#token", "fencingToken").send().await.unwrap().item
    };

    table.put(&[("key", s("job#fence")), ("fencingToken", n(7)), ("ownerName", s("me"))]).await;
    assert_eq!(read_token("job#fence").await, Some(item(&[("fencingToken", n(7))])));

    // If an item lacks the requested `fencingToken`, a read may return an empty item or none. This crate accepts both.
    table.put(&[("key", s("bare#fence"))]).await;
    assert_eq!(read_token("bare#fence").await.unwrap_or_default(), Item::new());
    assert_eq!(read_token("no#fence").await, None);
}

/// The reported capacity is how a client tells an absent record from the empty response of a proxy.
pub(super) async fn read_of_absent_item_reports_capacity(engine: &Engine) {
    let table = engine.table().await;

    for is_consistent in [true, false] {
        let _case = case!(is_consistent);
        let read = table.get(&[("key", s("absent"))]).consistent_read(is_consistent).send().await.unwrap();
        assert_ne!(read.consumed_capacity(), None);
    }
}

/// DynamoDB charges 1 unit for each 4 KiB read, and half of it for an eventually consistent read. An absent item costs
/// as much as a small one.
pub(super) async fn read_cost_depends_on_size_and_consistency(engine: &Engine) {
    let table = engine.table().await;
    table.put(&[("key", s("small"))]).await;
    table.put(&[("key", s("large")), ("data", b(&[7; 9 * 1024]))]).await;

    for (key, expected) in [("small", 1.0), ("absent", 1.0), ("large", 3.0)] {
        let _case = case!(key);
        let get = table.get(&[("key", s(key))]);
        let strong = get.clone().consistent_read(true).send().await.unwrap();
        assert_units(strong.consumed_capacity(), expected, "a strongly consistent read");

        let eventual = match strong.item {
            Some(_) => read_until_found(&table, key).await,
            None => get.consistent_read(false).send().await.unwrap(),
        };
        assert_units(eventual.consumed_capacity(), expected / 2.0, "an eventually consistent read");
    }
}

/// DynamoDB adds up the sizes of the listed items before it rounds up to 4 KiB.
pub(super) async fn listing_cost_depends_on_total_size(engine: &Engine) {
    let table = engine.sorted_table().await;
    for part in ["a", "b", "c", "d", "e"] {
        table.put(&[("key", s("job")), ("part", s(part)), ("data", b(&[7; 2 * 1024]))]).await;
    }
    let expected = 3.0;

    let query = table.query("job").send().await.unwrap();
    assert_units(query.consumed_capacity(), expected, "a Query of 10 KiB");

    // A Scan also pays for each empty partition that it visits, and DynamoDB chooses the number of partitions.
    let pages = table.scan().into_paginator().send().try_collect().await.unwrap();
    let scan_units: f64 = pages.iter().map(|page| units(page.consumed_capacity())).sum();
    assert_in_range("units of a Scan of 10 KiB", scan_units, expected..);
}

/// DynamoDB charges 1 unit for each KiB of the larger of the old and the new item.
pub(super) async fn write_cost_depends_on_size(engine: &Engine) {
    let table = engine.table().await;

    for (length, expected, what) in [
        (100, 1.0, "a creation of less than a KiB"),
        (3 * 1024, 4.0, "an update that grows the item beyond 3 KiB"),
        (100, 4.0, "an update that shrinks the item, charged by the old size"),
        (100, 1.0, "an update of a small item"),
    ] {
        let written = table.update("job", &Change::set_data(length)).send().await.unwrap();
        assert_units(written.consumed_capacity(), expected, what);
    }

    let delete = Change { update: "", condition: "attribute_exists(#key)", values: vec![] };
    let deleted = table.delete("job", &delete).set_expression_attribute_values(None).send().await.unwrap();
    assert_units(deleted.consumed_capacity(), 1.0, "a delete of less than a KiB");
}
