//! The table fails.

use dynamo_elector_rig::cli::{Server, finish};
use dynamo_elector_rig::simulated::roles::Iam;

use crate::operator::Operator;
use crate::site::{OPERATOR, Site, eventually};

fn working_site() -> Site {
    let site = Site::new().with("run billing -- sh worker");
    site.works("journal");
    site.is_calm();
    site
}

/// Neither replica calls itself ready, or the table recovered.
fn replicas_admit(site: &Site, text: &str) {
    for owner in ["web-1", "web-2"] {
        eventually("the reason in /readyz", || {
            let ready = Server::Tcp(site.address(owner).into()).get("/readyz");
            if ready.status == 503 && ready.body.contains(text) { Ok(()) } else { Err(ready) }
        });
        let log = site.aws.table.lines(&format!("{owner}.log"));
        let since_failure = log.iter().skip_while(|line| !line.contains(text));
        assert!(since_failure.filter(|line| line.contains("responds again")).count() == 0, "{log:#?}");
    }
}

/// The operator's own policy is whole, so `doctor` finds nothing wrong with the permissions.
#[test]
fn denied_writes() {
    let site = working_site();
    site.aws.rule(|call| call.signer == OPERATOR || call.action != "UpdateItem");
    let alert = site.alert("LeaderElectionNoLeader", "access_denied");
    let mut operator = Operator::at(&alert.section, &site, "web-2");
    operator.follow_link("start-here");
    operator.finds(&site, &["was denied", "dynamodb:UpdateItem"]);
    replicas_admit(&site, "was denied");

    operator.follow_link(&site.alert("LeaderElectionRefused", "access_denied").section);
    let diagnosis = finish(site.shell(&operator.command("doctor"))).ends_with(1);
    assert!(diagnosis.stdout.contains("dynamodb:UpdateItem"), "{diagnosis:?}");
    operator.run(&site, "aws sts").ok();
    let policy = Iam::new(&[operator.run(&site, "table policy").ok().stdout]);
    site.aws.rule(move |call| call.signer == OPERATOR || policy.denies(&call.action, &call.body.to_string()).is_none());
    site.works("journal");
    site.alert_ends(&alert);
    operator.has_run_all("leaderelectionrefused");
}

#[test]
fn throttling() {
    let site = working_site();
    let leader = site.leader();
    site.aws.fail(|call| (call.action == "UpdateItem").then_some("ProvisionedThroughputExceededException"));
    let operator = Operator::at("leaderelectionrenewfailing", &site, leader);
    operator.queries(&site, "sum by", leader);
    operator.has_run_all("leaderelectionrenewfailing");

    let alert = site.alert("LeaderElectionNoLeader", "throttled");
    let mut operator = Operator::at(&alert.section, &site, "web-2");
    operator.follow_link("start-here");
    operator.finds(&site, &["was throttled", "UpdateItem"]);
    replicas_admit(&site, "was throttled");

    operator.follow_link(&site.alert("LeaderElectionStoreErrors", "throttled").section);
    // The engine has no capacity to raise and rejects the request, so the drill only checks what arrives.
    operator.run(&site, "aws dynamodb update-table");
    let update = site.aws.calls().into_iter().find(|call| call.action == "UpdateTable").unwrap();
    assert_eq!(update.body, serde_json::json!({ "TableName": "locks", "BillingMode": "PAY_PER_REQUEST" }));
    operator.has_run_all("leaderelectionstoreerrors");
    site.aws.fail(|_| None);
    site.works("journal");
    site.alert_ends(&alert);
}

#[test]
fn silent_table() {
    let site = working_site();
    site.aws.set_silent(true);
    let alert = site.alert("LeaderElectionNoLeader", "unavailable");
    let mut operator = Operator::at(&alert.section, &site, "web-2");
    operator.follow_link("start-here");
    operator.finds(&site, &["was not answered"]);
    replicas_admit(&site, "not answered");

    operator.follow_link(&site.alert("LeaderElectionStoreErrors", "unavailable").section);
    // The runbook says to restart nothing: the replicas recover by themselves.
    site.aws.set_silent(false);
    site.works("journal");
    site.alert_ends(&alert);
}
