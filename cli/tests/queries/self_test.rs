//! `doctor --self-test`, on stores and roles that are sound, and on some that are not.

use std::collections::HashSet;
use std::sync::Mutex;

use dynamo_elector_rig::cli::{Done, Place};
use serde_json::{Value, json};

use crate::aws::{Aws, Call};
use crate::doctor::check;

const STEPS: [&str; 8] = ["permissions", "responses", "claims", "heartbeat", "takeover", "fence", "handoff", "pause"];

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
#[ignore = "long: the gate runs it"]
fn self_test_passes_as_a_candidate_and_changes_no_election() {
    let aws = Aws::start();
    aws.assume("candidate");
    let done = aws.run("--fence-record --lease-format java doctor --self-test --name billing --json");
    for step in STEPS.iter().chain(&["credentials", "region", "endpoint", "replication", "record"]) {
        assert_eq!(check(&done, step).0, "ok", "{step}: {done:?}");
    }
    assert!(done.stdout.contains("key EXPORTED") && done.stdout.contains(&format!(":{}/", aws.port)), "{done:?}");
    let calls = aws.calls();
    let writes = calls.iter().filter(|call| call.action == "UpdateItem");
    let mut real = writes.filter(|call| !call.key().unwrap().starts_with("billing#self-test")).peekable();
    assert!(real.peek().is_some(), "no write outside the self-test: {calls:?}");
    for call in real {
        assert_eq!(call.body["UpdateExpression"], "REMOVE doctorProbe");
    }
    assert!(done.stdout.contains("not granted: scheduler, which `cron` needs"), "{done:?}");
    assert_eq!(aws.table.run("status billing --json").json()["state"], "absent");
}

#[test]
#[ignore = "long: the gate runs it"]
fn self_test_names_the_condition_that_a_store_ignores() {
    for (part, step) in [(":ten", "responses"), ("#pause)", "claims"), ("selfTestFence", "fence")] {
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

/// The findings that are not about this machine, and not `ok`.
fn troubles(done: &Done) -> Vec<String> {
    let report = done.json();
    let of_machine = |check: &Value| ["clock", "cpu", "latency", "writes"].contains(&check["check"].as_str().unwrap());
    let checks = report["checks"].as_array().unwrap().iter();
    checks.filter(|check| check["result"] != "ok" && !of_machine(check)).map(Value::to_string).collect()
}

#[test]
#[ignore = "long: the gate runs it"]
fn self_test_passes_under_each_role() {
    let passes = |policies: &str, line: &str| {
        let aws = Aws::start();
        aws.assume(policies);
        let done = aws.run(&format!("doctor --self-test --name billing --json {line}"));
        assert!(troubles(&done).is_empty() && check(&done, "pause").0 == "ok", "{policies} {line}: {done:?}");
        for policy in policies.split(' ') {
            assert!(done.stdout.contains(&format!("{policy} is granted for billing")), "{done:?}");
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| passes("candidate scheduler", ""));
        scope.spawn(|| passes("shard-member", "--fence-record"));
        scope.spawn(|| passes("lock-user", "--fence-record"));
    });
    let aws = Aws::start();
    for role in ["observer", "viewer", "schedule-operator", "shard-operator"] {
        aws.assume(role);
        let done = aws.run(&format!("doctor --self-test --name billing --json --role {role}"));
        assert!(troubles(&done).is_empty(), "{done:?}");
    }
}

#[test]
#[ignore = "long: `just deep` runs it"]
fn doctor_names_each_grant_that_is_taken_away() {
    let check_role = |role: &str, policies: &str| {
        let aws = Aws::start();
        let line = format!("doctor --name billing --role {role} --json");
        let iam = aws.policies(policies, "billing");
        aws.enforce(iam.clone());
        assert!(!aws.run(&line).stdout.contains("denied"), "{role}");
        // Those of a candidate are taken from the scheduler already.
        let is_new = |action: &String| role != "fenced-writer" || action == "ConditionCheckItem";
        for (action, pattern, reduced) in iam.without_each_grant().into_iter().filter(|(action, ..)| is_new(action)) {
            aws.enforce(reduced);
            let done = aws.run(&line);
            let key = pattern.map(|pattern| format!("{action} is denied for {}\"", pattern.replace(['*', '?'], "0")));
            let named = key.unwrap_or(action);
            assert!(done.code != 0 && troubles(&done).iter().any(|text| text.contains(&named)), "{named}: {done:?}");
            assert!(!check(&done, "pidfd").0.is_null(), "a check was skipped: {done:?}");
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check_role("scheduler", "candidate scheduler"));
        scope.spawn(|| check_role("shard-member", "shard-member"));
        scope.spawn(|| check_role("lock-user", "lock-user"));
        scope.spawn(|| check_role("fenced-writer", "candidate fenced-writer"));
    });
}

#[test]
fn self_test_names_the_policy_of_an_incomplete_role() {
    let aws = Aws::start();
    aws.assume("shard-member");
    let done = aws.run("doctor --name billing");
    assert!(done.stdout.contains("shard-member is granted") && !done.stdout.contains("candidate"), "{done:?}");
    let mut reduced = aws.policies("shard-member", "billing").without_each_grant().into_iter();
    let is_it = |action: &str, key: Option<&str>| action == "UpdateItem" && key == Some("billing#member#*");
    aws.enforce(reduced.find(|(action, key, _)| is_it(action, key.as_deref())).unwrap().2);
    let done = aws.run("doctor --name billing --self-test").ends_with(1);
    for text in ["UpdateItem is denied for billing#member#0", "table policy shard-member", "problem self-test"] {
        assert!(done.stdout.contains(text), "{text}: {done:?}");
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn self_test_finds_responses_that_lack_what_recovery_needs() {
    // A store that leaves the item out of a refusal.
    let aws = Aws::start();
    aws.rule(|call| {
        call.body.as_object_mut().unwrap().remove("ReturnValuesOnConditionCheckFailure");
        true
    });
    let done = aws.run("doctor --self-test --name billing").ends_with(1);
    assert!(done.stdout.contains("a refused write does not return the item"), "{done:?}");
    // A store whose UPDATED_NEW has only the values that a write has changed.
    let seen = Mutex::new(HashSet::new());
    aws.rule(move |call| {
        if !seen.lock().unwrap().insert(call.body.to_string()) && call.body["ReturnValues"] == "UPDATED_NEW" {
            call.body["ReturnValues"] = json!("NONE");
        }
        true
    });
    let done = aws.run("doctor --self-test --name billing").ends_with(1);
    assert!(done.stdout.contains("a repeated heartbeat lacks its version"), "{done:?}");
}
