//! Invalid requests, which an emulator must reject so that it hides no mistake of this crate from the other suites.
//!
//! This crate sends no such request, and so does not rely on DynamoDB's response. `.ci/conformance aws` leaves these
//! tests out by the prefix `emulator_`.

use super::engine::Engine;
use super::table::{Change, assert_rejected, s};
use super::tables::assert_key_is_rejected;
use super::writes::write_if;

pub(super) async fn emulator_rejects_invalid_expressions(engine: &Engine) {
    let table = engine.table().await;

    let unused = write_if("#version IN (:known0)", &["v1", "v2"]);
    assert_rejected(table.update("job", &unused).send().await, "ValidationException");

    let missing = write_if("#version IN (:known0, :known1)", &["v1"]);
    assert_rejected(table.update("job", &missing).send().await, "ValidationException");

    // The write's condition holds, so a refusal can only be due to setting and removing the same attribute.
    table.put(&[("key", s("job")), ("recordVersionNumber", s("v1"))]).await;
    let applicable = write_if("#version IN (:known0)", &["v1"]);
    let overlapping = Change { update: "SET #version = :version REMOVE #version", ..applicable };
    assert_rejected(table.update("job", &overlapping).send().await, "ValidationException");
}

pub(super) async fn emulator_rejects_empty_and_overlong_keys(engine: &Engine) {
    let table = engine.table().await;
    assert_key_is_rejected(&table, &[("key", s(""))], "empty").await;
    assert_key_is_rejected(&table, &[("key", s(&"k".repeat(2_049)))], "too long").await;

    let sorted = engine.sorted_table().await;
    let key = [("key", s("job")), ("part", s(&"k".repeat(1_025)))];
    assert_key_is_rejected(&sorted, &key, "a sort key that is too long").await;
}
