//! The record of an election is held by a dead process, damaged, or has lost its fencing token.

use crate::operator::{Operator, run};
use crate::site::{NAME, RUN_WORKER, Site, eventually};

const RUN_WITH_FENCE_RECORD: &str = "dynamo-elector run billing --fence-record -- sh worker";

/// The record of another lock client.
const FOREIGN_RECORD: [(&str, &str); 4] =
    [("key", NAME), ("ownerName", "legacy"), ("leaseDuration", "5h"), ("recordVersionNumber", "v")];

/// A deployment whose only replica finds `item` in place of the election's record.
fn site_with_item(item: &[(&str, &str)]) -> Site {
    let mut site = Site::unmonitored();
    site.put(item);
    site.start("web-1", RUN_WORKER);
    site
}

#[track_caller]
fn wait_for_work_with_token_above(site: &Site, fencing_token: u64) {
    eventually("a higher fencing token", || {
        let latest = site.aws.table.effects().pop().map(|effect| effect.token);
        if latest > Some(fencing_token) { Ok(()) } else { Err(latest) }
    });
    site.wait_for_work();
}

#[test]
fn dead_holder_with_a_lease_of_hours() {
    let mut site = Site::unmonitored();
    site.start("web-1", "dynamo-elector run billing --lease 5h -- sh worker");
    site.wait_for_work();
    site.crash("web-1");
    site.start("web-2", RUN_WORKER);

    let operator = Operator::at("leaderelectionnoleader", &site, "web-2").with("TOKEN", "1").with("OWNER", "legacy");
    operator.run_until(&site, "readyz", r#""is_ready":true"#);
    operator.run_and_confirm(&site, "--fencing-token").ok();
    wait_for_work_with_token_above(&site, 1);

    // In a second deployment, the dead holder is a third-party lock client. Such clients may overwrite the fencing
    // token, so the candidate keeps the token in a separate item (`--fence-record`).
    let mut site = Site::unmonitored();
    site.put(&FOREIGN_RECORD);
    site.start("web-1", RUN_WITH_FENCE_RECORD);

    operator.run_and_confirm(&site, "--holder").ok();
    site.wait_for_work();
    operator.assert_ran_all("leaderelectionnoleader");
}

#[test]
fn unusable_record() {
    let site = site_with_item(&[("key", NAME), ("ownerName", "web-0"), ("fencingToken", "lost")]);

    let operator = Operator::at("leaderelectionrecordunusable", &site, "web-1").with("LARGEST", "41");
    operator.run_and_confirm(&site, "repair").ok();
    wait_for_work_with_token_above(&site, 41);

    // In a second deployment, the election's record has a newer format than the replica knows.
    let mut newer_record = FOREIGN_RECORD.to_vec();
    newer_record.push(("stampedVersion", "2:v"));
    let site = site_with_item(&newer_record);

    operator.run_and_confirm(&site, "--newer-format").ok();
    site.wait_for_work();
    operator.assert_ran_all("leaderelectionrecordunusable");
}

/// The table is empty, as if it had been recreated, but downstream systems have accepted fencing tokens of up to 99.
#[test]
fn fencing_token_that_has_gone_back() {
    let site = Site::unmonitored().with_replicas(RUN_WORKER);
    site.wait_for_work();

    let operator = Operator::at("leaderelectiontokenregressed", &site, "web-1").with("HIGHEST", "100");
    operator.run(&site, "update-item").ok();
    operator.run(&site, "resign").ok();
    wait_for_work_with_token_above(&site, 99);

    // In a second deployment, the replicas keep the fencing token in a separate item (`--fence-record`).
    let site = Site::unmonitored().with_replicas(RUN_WITH_FENCE_RECORD);
    site.wait_for_work();

    operator.run_and_confirm(&site, "repair").ok();
    run(&site, &format!("{} --fence-record", operator.command("resign"))).ok();
    wait_for_work_with_token_above(&site, 99);
    operator.assert_ran_all("leaderelectiontokenregressed");
}
