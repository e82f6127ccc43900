//! The table denies, throttles or does not answer the requests of the replicas.

use dynamo_elector_rig::cli::finish;
use dynamo_elector_rig::simulated::roles::Iam;
use serde_json::json;

use crate::operator::Operator;
use crate::site::{OPERATOR_KEY, REPLICAS, RUN_WORKER, Site, eventually};

fn working_site() -> Site {
    let site = Site::monitored().with_replicas(RUN_WORKER);
    site.wait_for_work();
    site.wait_until_calm();
    site
}

/// Checks that each replica gives `reason` for not being ready, and has logged no recovery of the table since then.
#[track_caller]
fn assert_replicas_report(site: &Site, reason: &str) {
    for owner in REPLICAS {
        eventually("the reason in /readyz", || {
            let readiness = site.server(owner).get("/readyz");
            if readiness.status == 503 && readiness.body.contains(reason) { Ok(()) } else { Err(readiness) }
        });

        let log = site.log(owner);
        let mut since_failure = log.iter().skip_while(|line| !line.contains(reason));
        assert!(!since_failure.any(|line| line.contains("responds again")), "{owner} reports a recovery: {log:#?}");
    }
}

/// The operator's own policy allows everything, so `doctor` must run with the replicas' access key to find the cause.
#[test]
fn denied_writes() {
    let site = working_site();
    site.aws.rule(|call| call.signer == OPERATOR_KEY || call.action != "UpdateItem");

    let no_leader = site.wait_for_alert("LeaderElectionNoLeader", "access_denied");
    let mut operator = Operator::at(&no_leader.section, &site, "web-2");
    operator.follow_link("start-here");
    operator.assert_finds_cause(&site, &["was denied", "dynamodb:UpdateItem"]);
    assert_replicas_report(&site, "was denied");

    let refused = site.wait_for_alert("LeaderElectionRefused", "access_denied");
    operator.follow_link(&refused.section);
    let diagnosis = finish(site.shell(&operator.command("doctor"))).ends_with(1);
    assert!(diagnosis.stdout.contains("dynamodb:UpdateItem"), "{diagnosis:?}");
    operator.run(&site, "aws sts").ok();

    // The replicas get the policy that the runbook's command prints.
    let policy = Iam::new(&[operator.run(&site, "table policy").ok().stdout]);
    site.aws
        .rule(move |call| call.signer == OPERATOR_KEY || policy.denies(&call.action, &call.body.to_string()).is_none());
    site.wait_for_work();
    site.wait_until_resolved(&no_leader);
    operator.assert_ran_all("leaderelectionrefused");
}

#[test]
fn throttling() {
    let site = working_site();
    let leader = site.wait_for_leader();
    site.aws.fail(|call| (call.action == "UpdateItem").then_some("ProvisionedThroughputExceededException"));

    let operator = Operator::at("leaderelectionrenewfailing", &site, leader);
    operator.query_until_listed(&site, "sum by", leader);
    operator.assert_ran_all("leaderelectionrenewfailing");

    let no_leader = site.wait_for_alert("LeaderElectionNoLeader", "throttled");
    let mut operator = Operator::at(&no_leader.section, &site, "web-2");
    operator.follow_link("start-here");
    operator.assert_finds_cause(&site, &["was throttled", "UpdateItem"]);
    assert_replicas_report(&site, "was throttled");

    let store_errors = site.wait_for_alert("LeaderElectionStoreErrors", "throttled");
    operator.follow_link(&store_errors.section);
    // The embedded engine has no capacity to raise and rejects the request, so the drill checks only what is sent.
    operator.run(&site, "aws dynamodb update-table");
    let update = site.aws.calls().into_iter().find(|call| call.action == "UpdateTable").unwrap();
    assert_eq!(update.body, json!({ "TableName": "locks", "BillingMode": "PAY_PER_REQUEST" }));
    operator.assert_ran_all("leaderelectionstoreerrors");

    site.aws.fail(|_| None);
    site.wait_for_work();
    site.wait_until_resolved(&no_leader);
}

#[test]
fn silent_table() {
    let site = working_site();
    site.aws.set_silent(true);

    let no_leader = site.wait_for_alert("LeaderElectionNoLeader", "unavailable");
    let mut operator = Operator::at(&no_leader.section, &site, "web-2");
    operator.follow_link("start-here");
    operator.assert_finds_cause(&site, &["was not answered"]);
    assert_replicas_report(&site, "not answered");

    let store_errors = site.wait_for_alert("LeaderElectionStoreErrors", "unavailable");
    operator.follow_link(&store_errors.section);

    // The runbook says to restart nothing: the replicas recover by themselves.
    site.aws.set_silent(false);
    site.wait_for_work();
    site.wait_until_resolved(&no_leader);
}
