//! The record of an election is held by a dead process, or is damaged.

use crate::operator::Operator;
use crate::site::{NAME, RUN_WITH_FENCE_RECORD, RUN_WORKER, Site};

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
    site.wait_for_work_with_token_above(1);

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
    site.wait_for_work_with_token_above(41);

    // In a second deployment, the election's record has a newer format than the replica knows.
    let mut newer_record = FOREIGN_RECORD.to_vec();
    newer_record.push(("stampedVersion", "2:v"));
    let site = site_with_item(&newer_record);

    operator.run_and_confirm(&site, "--newer-format").ok();
    site.wait_for_work();
    operator.assert_ran_all("leaderelectionrecordunusable");
}
