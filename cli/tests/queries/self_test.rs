//! `doctor --self-test`, with correct and with faulty stores and roles.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;

use dynamo_elector::Embedded;
use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::aws::Aws;
use dynamo_elector_rig::cli::{Done, Place, exit, finish};
use dynamo_elector_rig::server::Server;
use serde_json::{Value, json};

use crate::findings::{assert_checked, assert_result, checks};
use crate::support::column;
use crate::viewer::Viewer;

const STEPS: [&str; 8] = ["permissions", "responses", "claims", "heartbeat", "takeover", "fence", "handoff", "pause"];

/// The checks whose results depend on the machine and its load.
const MACHINE_CHECKS: [&str; 4] = ["clock", "cpu", "latency", "writes"];

/// Each check in `doctor`'s report that is not `ok`, as a JSON text. [`MACHINE_CHECKS`] are left out.
#[track_caller]
fn failed_checks(report: &Done) -> Vec<String> {
    let is_of_machine = |check: &Value| MACHINE_CHECKS.contains(&check["check"].as_str().unwrap());
    let has_failed = |check: &&Value| check["result"] != "ok" && !is_of_machine(check);
    checks(report).iter().filter(has_failed).map(Value::to_string).collect()
}

#[track_caller]
fn assert_no_check_failed(report: &Done) {
    let failed = failed_checks(report);
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn self_test_passes_after_one_that_was_interrupted() {
    // An interrupted self-test can leave its scratch record paused.
    let table = Place::with_table();
    table.run("lock dynamo-elector-doctor#self-test -- true").ok();
    table.run("pause dynamo-elector-doctor#self-test --yes").ok();
    table.run("lock dynamo-elector-doctor -- true").ok();

    let report = table.run("doctor --name dynamo-elector-doctor --self-test");

    assert_contains(&report.stdout, "ok      record");
    for step in STEPS {
        assert_contains(&report.stdout, &format!("ok      {step}"));
    }
    assert_contains(&report.stderr, "waiting for the lease");
    let list = table.run("list --json").ok().json();
    assert_eq!(column(&list["records"], "name"), ["dynamo-elector-doctor"], "`list` must show no scratch record");
}

#[test]
#[ignore = "long: the gate runs it"]
fn self_test_passes_as_a_candidate_and_changes_no_election() {
    let aws = Aws::start();
    aws.assume("candidate");

    let report = aws.run("--fence-record --lease-format java doctor --self-test --name billing --json");

    for check in STEPS.iter().chain(&["credentials", "region", "endpoint", "replication", "record"]) {
        assert_result(&report, check, "ok");
    }
    assert_contains(&report.stdout, "key EXPORTED");
    assert_contains(&report.stdout, &format!(":{}/", aws.port));
    assert_contains(&report.stdout, "not granted: scheduler, which `cron` needs");

    // Outside of its scratch records, `doctor` writes only to probe permissions.
    let mut probes = aws.calls();
    probes.retain(|call| call.action == "UpdateItem" && !call.key().unwrap().starts_with("billing#self-test"));
    assert!(!probes.is_empty(), "`doctor` has probed no permission");
    for probe in probes {
        assert_eq!(probe.body["UpdateExpression"], "REMOVE doctorProbe");
    }
    assert_eq!(aws.table.run("status billing --json").json()["state"], "absent");
}

#[test]
#[ignore = "long: the gate runs it"]
fn self_test_names_the_condition_that_a_store_ignores() {
    for (marker, failing_step) in [(":ten", "responses"), ("#pause)", "claims"), ("selfTestFence", "fence")] {
        // The faulty store ignores the condition expression of each request that contains `marker`.
        let aws = Aws::start();
        aws.rule(move |call| {
            if call.body.to_string().contains(marker) {
                let condition = call.body["ConditionExpression"].as_str().unwrap();
                call.body["ConditionExpression"] = json!(format!("{condition} OR attribute_not_exists(anything)"));
            }
            true
        });

        let report = aws.run("doctor --self-test --name billing --json").ends_with(exit::NO);

        assert_result(&report, failing_step, "problem");
        let mut probes = aws.calls();
        probes.retain(|call| call.action == "UpdateItem" && call.key() != Some("billing#self-test"));
        assert!(probes.is_empty(), "such a store might apply a probe, so `doctor` must send none: {probes:?}");
    }
}

/// Runs the self-test on a table that fails each duplicate of a heartbeat with the error `code`.
fn self_test_with_failing_duplicates(code: &'static str) -> Done {
    let aws = Aws::start();
    let seen = Mutex::new(HashSet::new());
    aws.fail(move |call| {
        let has_version = !call.body["ExpressionAttributeValues"][":version"].is_null();
        let is_duplicate = has_version && !seen.lock().unwrap().insert(call.body.to_string());
        is_duplicate.then_some(code)
    });
    aws.run("doctor --self-test --name billing --json")
}

#[test]
fn throttled_or_failing_table_is_unknown_and_not_unsafe() {
    for code in ["ThrottlingException", "ProvisionedThroughputExceededException", "InternalServerError"] {
        let _case = case!(code);

        let report = self_test_with_failing_duplicates(code).ends_with(exit::UNKNOWN);

        assert_result(&report, "heartbeat", "unknown");
        assert_contains(&report.stdout, code);
        assert_lacks(&report.stdout, "don't run elections");
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn slow_table_is_not_unsafe() {
    let aws = Aws::start();
    let engine = Embedded::open(aws.table.file()).unwrap();
    let seen = Mutex::new(HashSet::new());
    let network = Server::with_handler(move |request| {
        let has_version = !request.json["ExpressionAttributeValues"][":version"].is_null();
        let is_duplicate = has_version && !seen.lock().unwrap().insert(request.json.to_string());
        let engine = engine.clone();
        async move {
            if is_duplicate {
                tokio::time::sleep(Duration::from_secs(3)).await;
            }
            request.dispatch(engine).await
        }
    });

    let report = finish(Viewer::with_network(&aws, network).command("doctor --self-test --name billing --json"));

    assert_checked(&report, "heartbeat");
    assert_lacks(&report.stdout, "don't run elections");
}

#[test]
fn table_that_refuses_a_repeated_heartbeat_is_unsafe() {
    let report = self_test_with_failing_duplicates("ConditionalCheckFailedException").ends_with(exit::NO);

    assert_result(&report, "heartbeat", "problem");
}

#[test]
fn doctor_finds_a_role_that_cannot_write() {
    let aws = Aws::start();
    aws.assume("observer");

    for line in ["doctor --name billing", "doctor --name billing --self-test"] {
        let report = aws.run(line).ends_with(exit::NO).stdout;
        assert_contains(report, "problem permissions dynamodb:UpdateItem is denied for billing\n");
    }
}

/// `policies` has one or more names, with blanks between them.
#[track_caller]
fn assert_self_test_passes(policies: &str, options: &str) {
    let _case = case!(policies, options);
    let aws = Aws::start();
    aws.assume(policies);

    let report = aws.run(&format!("doctor --self-test --name billing --json {options}"));

    assert_no_check_failed(&report);
    assert_result(&report, "pause", "ok");
    for policy in policies.split(' ') {
        assert_contains(&report.stdout, &format!("{policy} is granted for billing"));
    }
}

#[test]
#[ignore = "long: the gate runs it"]
fn self_test_passes_under_each_role() {
    std::thread::scope(|scope| {
        scope.spawn(|| assert_self_test_passes("candidate scheduler", ""));
        scope.spawn(|| assert_self_test_passes("shard-member", "--fence-record"));
        scope.spawn(|| assert_self_test_passes("lock-user", "--fence-record"));
    });

    // These roles hold no lease.
    let aws = Aws::start();
    for role in ["observer", "viewer", "schedule-operator", "shard-operator"] {
        let _case = case!(role);
        aws.assume(role);
        assert_no_check_failed(&aws.run(&format!("doctor --self-test --name billing --json --role {role}")));
    }
}

/// Takes each grant away from the policies of a role in turn, and checks that `doctor` names the missing grant.
#[track_caller]
fn assert_each_missing_grant_is_named(role: &str, policies: &str) {
    let aws = Aws::start();
    let doctor = format!("doctor --name billing --role {role} --json");
    let all_grants = aws.policies(policies, "billing");
    aws.enforce(all_grants.clone());
    assert_lacks(aws.run(&doctor).stdout, "denied");

    for (action, key_pattern, other_grants) in all_grants.without_each_grant() {
        // The run for the role `scheduler` already tests the grants that `fenced-writer` gets from the policy
        // `candidate`.
        if role == "fenced-writer" && action != "ConditionCheckItem" {
            continue;
        }
        let _case = case!(role, action, key_pattern);
        aws.enforce(other_grants);

        let report = aws.run(&doctor);

        // To probe a key pattern, `doctor` replaces each wildcard in the pattern with `0`.
        let finding = match key_pattern {
            Some(pattern) => format!("{action} is denied for {}\"", pattern.replace(['*', '?'], "0")),
            None => action,
        };
        assert_ne!(report.code, 0, "{report:?}");
        assert_contains(failed_checks(&report).join("\n"), &finding);
        // Although IAM has denied a request, `doctor` must go on to its checks of the local machine, such as `subreaper`.
        assert_checked(&report, "subreaper");
    }
}

#[test]
#[ignore = "long: `just deep` runs it"]
fn doctor_names_each_grant_that_is_taken_away() {
    std::thread::scope(|scope| {
        scope.spawn(|| assert_each_missing_grant_is_named("scheduler", "candidate scheduler"));
        scope.spawn(|| assert_each_missing_grant_is_named("shard-member", "shard-member"));
        scope.spawn(|| assert_each_missing_grant_is_named("lock-user", "lock-user"));
        scope.spawn(|| assert_each_missing_grant_is_named("fenced-writer", "candidate fenced-writer"));
    });
}

#[test]
fn self_test_names_the_policy_of_an_incomplete_role() {
    let aws = Aws::start();
    aws.assume("shard-member");
    let with_all_grants = aws.run("doctor --name billing").stdout;
    assert_contains(&with_all_grants, "shard-member is granted");
    assert_lacks(&with_all_grants, "candidate");

    let mut reductions = aws.policies("shard-member", "billing").without_each_grant().into_iter();
    let (_, _, other_grants) = reductions
        .find(|(action, key_pattern, _)| action == "UpdateItem" && key_pattern.as_deref() == Some("billing#member#*"))
        .unwrap();
    aws.enforce(other_grants);

    let report = aws.run("doctor --name billing --self-test").ends_with(exit::NO).stdout;
    assert_contains(&report, "UpdateItem is denied for billing#member#0");
    assert_contains(&report, "table policy shard-member");
    assert_contains(&report, "problem self-test");
}

#[test]
#[ignore = "long: the gate runs it"]
fn self_test_finds_responses_that_lack_what_recovery_needs() {
    let aws = Aws::start();
    let run_self_test = || aws.run("doctor --self-test --name billing").ends_with(exit::NO).stdout;

    // The faulty store does not return the item when a conditional write fails.
    aws.rule(|call| {
        call.body.as_object_mut().unwrap().remove("ReturnValuesOnConditionCheckFailure");
        true
    });
    assert_contains(run_self_test(), "a refused write does not return the item");

    // For UPDATED_NEW, the store returns only the values that a write has changed. A repeated write changes none.
    let earlier_requests = Mutex::new(HashSet::new());
    aws.rule(move |call| {
        let is_repeated = !earlier_requests.lock().unwrap().insert(call.body.to_string());
        if is_repeated && call.body["ReturnValues"] == "UPDATED_NEW" {
            call.body["ReturnValues"] = json!("NONE");
        }
        true
    });
    assert_contains(run_self_test(), "a repeated heartbeat lacks its version");
}
