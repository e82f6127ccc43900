//! The record of an election is held by a dead process, damaged, or has lost its fencing token.

use crate::operator::{Operator, run};
use crate::site::{NAME, RUN, Site, eventually};

/// The record of another lock client.
const FOREIGN: [(&str, &str); 4] =
    [("key", NAME), ("ownerName", "legacy"), ("leaseDuration", "5h"), ("recordVersionNumber", "v")];

/// A replica that has found this item in place of its record.
fn with_item(item: &[(&str, &str)]) -> Site {
    let mut site = Site::unmonitored();
    site.put(item);
    site.start("web-1", RUN);
    site
}

fn works_above(site: &Site, token: u64) {
    eventually("a higher fencing token", || {
        let latest = site.aws.table.effects().pop().map(|effect| effect.token);
        if latest > Some(token) { Ok(()) } else { Err(latest) }
    });
    site.works("journal");
}

#[test]
fn dead_holder_with_a_lease_of_hours() {
    let mut site = Site::unmonitored();
    site.start("web-1", "dynamo-elector run billing --lease 5h -- sh worker");
    site.works("journal");
    site.crash("web-1");
    site.start("web-2", RUN);

    let operator =
        Operator::at("leaderelectionnoleader", &site, "web-2").knowing("TOKEN", "1").knowing("OWNER", "legacy");
    operator.sees(&site, "readyz", r#""is_ready":true"#);
    operator.confirms(&site, "--fencing-token").ok();
    works_above(&site, 1);

    // Candidates that share a record with another lock client need a fence record.
    let mut site = Site::unmonitored();
    site.put(&FOREIGN);
    site.start("web-1", "dynamo-elector run billing --fence-record -- sh worker");
    operator.confirms(&site, "--holder").ok();
    site.works("journal");
    operator.has_run_all("leaderelectionnoleader");
}

#[test]
fn unusable_record() {
    let site = with_item(&[("key", NAME), ("ownerName", "web-0"), ("fencingToken", "lost")]);
    let operator = Operator::at("leaderelectionrecordunusable", &site, "web-1").knowing("LARGEST", "41");
    operator.confirms(&site, "repair").ok();
    works_above(&site, 41);

    let site = with_item(&[&FOREIGN[..], &[("stampedVersion", "2:v")]].concat());
    operator.confirms(&site, "--newer-format").ok();
    site.works("journal");
    operator.has_run_all("leaderelectionrecordunusable");
}

/// The table is new, as after a deletion, and other systems have accepted fencing tokens of up to 99.
#[test]
fn fencing_token_that_has_gone_back() {
    let site = Site::unmonitored().with("run billing -- sh worker");
    site.works("journal");
    let operator = Operator::at("leaderelectiontokenregressed", &site, "web-1").knowing("HIGHEST", "100");
    operator.run(&site, "update-item").ok();
    operator.run(&site, "resign").ok();
    works_above(&site, 99);

    let site = Site::unmonitored().with("run billing --fence-record -- sh worker");
    site.works("journal");
    operator.confirms(&site, "repair").ok();
    run(&site, &format!("{} --fence-record", operator.command("resign"))).ok();
    works_above(&site, 99);
    operator.has_run_all("leaderelectiontokenregressed");
}
