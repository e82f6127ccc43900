//! `doctor --self-test`, on stores and roles that are sound, and on some that are not.

use dynamo_elector_rig::cli::Place;
use serde_json::json;

use crate::aws::{Aws, Call};
use crate::doctor::check;

const STEPS: [&str; 7] = ["permissions", "claims", "heartbeat", "takeover", "fence", "handoff", "pause"];

#[test]
fn self_test_passes_after_one_that_was_interrupted() {
    let table = Place::with_table();
    table.run("lock dynamo-elector-doctor#self-test -- true").ok();
    table.run("pause dynamo-elector-doctor#self-test --yes").ok();
    table.run("lock dynamo-elector-doctor -- true").ok();
    let done = table.run("doctor --name dynamo-elector-doctor --self-test");
    assert!(done.stdout.contains("ok      record"), "{done:?}");
    assert!(STEPS.iter().all(|step| done.stdout.contains(&format!("ok      {step}"))), "{done:?}");
    assert!(done.stderr.contains("waiting for the lease"), "{done:?}");
    assert_eq!(table.run("list --json").ok().json()["records"].as_array().unwrap().len(), 1, "no scratch item");
}

#[test]
fn self_test_passes_as_a_candidate_and_changes_no_election() {
    let aws = Aws::start();
    aws.assume("candidate");
    let done = aws.run("--fence-record --lease-format java doctor --self-test --name billing --json");
    for step in STEPS.iter().chain(&["credentials", "region", "endpoint", "replication", "record"]) {
        assert_eq!(check(&done, step).0, "ok", "{step}: {done:?}");
    }
    assert!(done.stdout.contains("key EXPORTED") && done.stdout.contains(&format!(":{}/", aws.port)), "{done:?}");
    let calls = aws.calls();
    let written = calls.iter().filter(|call| call.action == "UpdateItem").filter_map(Call::key);
    let probed: Vec<_> = written.filter(|key| !key.starts_with("billing#self-test")).collect();
    assert_eq!(probed, ["billing", "billing#terms", "billing#fence"]);
    assert_eq!(aws.table.run("status billing --json").json()["state"], "absent");
}

#[test]
fn self_test_names_the_condition_that_a_store_ignores() {
    for (part, step) in [("#pause)", "claims"), ("selfTestFence", "fence")] {
        let aws = Aws::start();
        aws.rule(move |call| {
            if call.body.to_string().contains(part) {
                let condition = call.body["ConditionExpression"].as_str().unwrap();
                call.body["ConditionExpression"] = json!(format!("{condition} OR attribute_not_exists(anything)"));
            }
            true
        });
        let done = aws.run("doctor --self-test --name billing --json").ends_with(1);
        assert_eq!(check(&done, step).0, "problem", "{done:?}");
        let is_real_write = |call: &Call| call.action == "UpdateItem" && call.key() != Some("billing#self-test");
        assert!(!aws.calls().iter().any(is_real_write), "such a store might apply a probe");
    }
}

#[test]
fn doctor_finds_a_role_that_cannot_write() {
    let aws = Aws::start();
    aws.assume("observer");
    for line in ["doctor --name billing", "doctor --name billing --self-test"] {
        let done = aws.run(line).ends_with(1);
        assert!(done.stdout.contains("problem permissions dynamodb:UpdateItem is denied for billing\n"), "{done:?}");
    }
}
