//! The JSON reports of `doctor` and `table check`.

use dynamo_elector_rig::cli::Done;
use serde_json::Value;

#[track_caller]
pub(crate) fn checks(report: &Done) -> Vec<Value> {
    report.json()["checks"].as_array().unwrap().clone()
}

#[track_caller]
fn check(report: &Done, name: &str) -> Value {
    let found = checks(report).into_iter().find(|check| check["check"] == name);
    found.unwrap_or_else(|| panic!("the report has no check {name}: {report:?}"))
}

/// The advice of a check, which is usually a command.
#[track_caller]
pub(crate) fn fix(report: &Done, name: &str) -> Option<String> {
    check(report, name)["fix"].as_str().map(str::to_owned)
}

/// Asserts that the report contains the check `name`, whatever its result is.
#[track_caller]
pub(crate) fn assert_checked(report: &Done, name: &str) {
    assert!(check(report, name)["result"].is_string(), "the check {name} has no result: {report:?}");
}

/// `result` is `ok`, `problem` or `unknown`.
#[track_caller]
pub(crate) fn assert_result(report: &Done, name: &str, result: &str) {
    assert_eq!(check(report, name)["result"], result, "the check {name} in {report:?}");
}

#[track_caller]
pub(crate) fn assert_ok_without_fix(report: &Done, name: &str) {
    assert_result(report, name, "ok");
    assert_eq!(fix(report, name), None, "the check {name}");
}
