//! The fencing token has gone back: the table is empty, as if it had been recreated, but downstream systems have
//! accepted higher tokens.

use dynamo_elector_rig::checks::{assert_contains, assert_in_range};
use dynamo_elector_rig::cli::Done;
use dynamo_elector_rig::cli::aws::Call;
use serde_json::Value;

use crate::operator::{Operator, run};
use crate::site::{OPERATOR_KEY, RUN_WITH_FENCE_RECORD, RUN_WORKER, Site, eventually};

/// The runbook's `HIGHEST`. Failing terms can't count this far during a drill.
const HIGHEST: u64 = 500_000;

const SERVE_LOCKS: &str = "dynamo-elector serve --for-clients billing --api-token-file api-token";
const API_TOKEN: &str = "correct-horse";

fn operator_of(site: &Site) -> Operator {
    Operator::at("leaderelectiontokenregressed", site, "web-1").with("HIGHEST", &HIGHEST.to_string())
}

/// The stored record, as DynamoDB's JSON.
fn record(site: &Site) -> Value {
    let read = run(site, r#"aws dynamodb get-item --table-name locks --key '{"key": {"S": "billing"}}'"#).ok();
    let response: Value = serde_json::from_str(&read.stdout).unwrap();
    response["Item"].clone()
}

#[track_caller]
fn wait_for_release(site: &Site) {
    eventually("the release", || {
        let state = site.aws.table.state("billing");
        if state == "released" { Ok(()) } else { Err(state) }
    });
}

/// Three replicas, whose work has failed and goes on failing until the fencing token is above [`HIGHEST`].
fn site_with_rejected_work() -> Site {
    let mut site = Site::unmonitored();
    let script = format!("[ $ELECTION_FENCING_TOKEN -gt {HIGHEST} ] && exec sh worker; echo >> rejections; exit 3");
    site.aws.write("fenced", &script);

    for owner in ["web-1", "web-2", "web-3"] {
        site.start(owner, "dynamo-elector run billing -- sh fenced");
    }
    site.aws.table.wait_for_line("rejections", "");
    site
}

/// Of the replicas' writes, only a claim has a condition on the number of pauses.
fn is_claim_of_replica(call: &Call) -> bool {
    let body = call.body.to_string();
    call.signer != OPERATOR_KEY && body.contains("pauseCount") && body.contains("ownerName")
}

/// Throttles the replicas' claims from now on, and returns a claim that would have succeeded. So the drill, and not
/// a race, decides when that claim reaches the table.
fn hold_back_claim(site: &Site) -> Call {
    site.aws.fail(|call| is_claim_of_replica(call).then_some("ThrottlingException"));

    let mut claims = Vec::new();
    eventually("a claim of the released record", || {
        wait_for_release(site);
        let version = record(site)["recordVersionNumber"].to_string();

        claims.extend(site.aws.calls().into_iter().filter(is_claim_of_replica));
        claims.iter().rfind(|claim| claim.body.to_string().contains(&version)).cloned().ok_or(version)
    })
}

fn deliver(site: &Site, claim: &Call) -> Done {
    site.aws.write("claim.json", &claim.body.to_string());
    run(site, "aws dynamodb update-item --cli-input-json file://claim.json")
}

#[test]
fn election_keeps_the_raised_token_whenever_an_earlier_claim_arrives() {
    let site = site_with_rejected_work();
    let claim = hold_back_claim(&site);
    let operator = operator_of(&site);

    operator.run_and_confirm(&site, "pause").ok();
    operator.run(&site, "update-item").ok();
    assert_contains(deliver(&site, &claim).stderr, "ConditionalCheckFailed");
    operator.run(&site, "resume").ok();
    assert_contains(deliver(&site, &claim).stderr, "ConditionalCheckFailed");

    site.aws.fail(|_| None);
    site.wait_for_work_with_token_above(HIGHEST);
}

#[test]
fn election_that_is_not_paused_loses_the_raised_token_to_an_earlier_claim() {
    let site = site_with_rejected_work();
    let claim = hold_back_claim(&site);

    operator_of(&site).run(&site, "update-item").ok();
    deliver(&site, &claim).ok();

    let token: u64 = record(&site)["fencingToken"]["N"].as_str().unwrap().parse().unwrap();
    assert_in_range("the stored fencing token", token, ..HIGHEST);
}

#[test]
fn election_gets_the_raised_token_with_a_leader_a_fence_record_or_no_record() {
    let site = Site::unmonitored().with_replicas(RUN_WORKER);
    site.wait_for_work();

    let operator = operator_of(&site);
    operator.run_and_confirm(&site, "pause").ok();
    operator.run(&site, "update-item").ok();
    operator.run(&site, "resume").ok();
    site.wait_for_work_with_token_above(HIGHEST);

    // In a second deployment, the replicas keep the fencing token in a separate item (`--fence-record`).
    let site = Site::unmonitored().with_replicas(RUN_WITH_FENCE_RECORD);
    site.wait_for_work();

    operator.run_and_confirm(&site, "pause").ok();
    operator.run_and_confirm(&site, "repair").ok();
    operator.run(&site, "resume").ok();
    site.wait_for_work_with_token_above(HIGHEST);

    // In a third deployment, no replica runs that would recreate the deleted record.
    let site = Site::unmonitored();

    operator.run(&site, "-- true").ok();
    operator.run_and_confirm(&site, "pause").ok();
    operator.run(&site, "update-item").ok();
    operator.run(&site, "resume").ok();
    site.with_replicas(RUN_WORKER).wait_for_work_with_token_above(HIGHEST);
    operator.assert_ran_all("leaderelectiontokenregressed");
}

/// A sidecar, which is a long-lived client of the lock, and has held the lock once.
fn site_with_used_lock() -> Site {
    let mut site = Site::unmonitored();
    site.aws.write("api-token", API_TOKEN);
    site.start("web-1", SERVE_LOCKS);

    assert_eq!(use_lock(&site), 1);
    site
}

/// Acquires and releases the lock through the sidecar, and returns the fencing token.
fn use_lock(site: &Site) -> u64 {
    let sidecar = site.server("web-1");
    let authorization = format!("Authorization: Bearer {API_TOKEN}\r\n");

    let lease = eventually("the lock", || {
        let response = sidecar.send("POST /v1/locks?name=billing&wait=30s", &authorization).unwrap();
        if response.status == 201 { Ok(response.json()) } else { Err(response.body) }
    });
    sidecar.send(&format!("DELETE /v1/leases/{}", lease["id"].as_str().unwrap()), &authorization).unwrap();
    wait_for_release(site);

    lease["fencing_token"].as_u64().unwrap()
}

#[test]
fn lock_keeps_the_raised_token_if_its_client_is_stopped() {
    let mut site = site_with_used_lock();

    site.stop("web-1");
    operator_of(&site).run(&site, "update-item").ok();
    site.start("web-1", SERVE_LOCKS);

    assert_eq!(use_lock(&site), HIGHEST + 1);
}

/// The client remembers the record that it has released, and claims that record without a read.
#[test]
fn lock_loses_the_raised_token_if_its_client_is_not_stopped() {
    let site = site_with_used_lock();

    operator_of(&site).run(&site, "update-item").ok();

    assert_eq!(use_lock(&site), 2);
}
