//! A group of shards stands still, or its members fail.

use crate::operator::{Operator, run};
use crate::site::{Site, eventually};

const MEMBER: &str = "dynamo-elector run billing --shards 1 --rebalance-delay 0 -- sh worker";

fn with_member(line: &str) -> Site {
    let mut site = Site::unmonitored();
    site.start("web-1", line);
    site.works("journal");
    site
}

#[test]
fn drained_member_and_paused_shards() {
    let site = with_member(MEMBER);
    run(&site, "dynamo-elector shards billing drain web-1").ok();
    let operator = Operator::at("shardsunowned", &site, "web-1").knowing("MEMBER", "web-1");
    operator.sees(&site, "status", "drained").ends_with(1);
    operator.run(&site, "undrain").ok();
    site.works("journal");
    operator.has_run_all("shardsunowned");

    site.aws.write("broken", "");
    let operator = Operator::at("shardsfailing", &site, "web-1").knowing("SHARD", "0");
    operator.sees(&site, "status", "Failing on web-1");
    operator.run(&site, "pause").ok();
    operator.has_run_all("shardsfailing");

    let operator = Operator::at("shardsnotrunning", &site, "web-1");
    operator.sees(&site, "status", "paused");
    operator.has_run_all("shardsnotrunning");
}

#[test]
fn dead_members_and_damaged_map() {
    let mut site = with_member(MEMBER);
    site.crash("web-1");
    let operator = Operator::at("shardswithoutmembers", &site, "web-1");
    operator.sees(&site, "status", "lost").ends_with(1);
    operator.has_run_all("shardswithoutmembers");

    site.put(&[("key", "billing#shards"), ("recordVersionNumber", "v"), ("shardMap", "damaged")]);
    let operator = Operator::at("shardmapunusable", &site, "web-1");
    operator.confirms(&site, "repair").ok();
    site.start("web-1", MEMBER);
    site.works("journal");
    operator.has_run_all("shardmapunusable");
}

#[test]
fn shard_that_does_not_stop() {
    let site = with_member(
        r#"dynamo-elector run billing --shards 1 --rebalance-delay 0 --stop-timeout 1h -- sh -c 'trap "" TERM; . ./worker'"#,
    );
    run(&site, "dynamo-elector shards billing drain web-1 --wait 5s").ends_with(2);
    let operator = Operator::at("shardsunbalanced", &site, "web-1");
    operator.sees(&site, "list", "moving");
    operator.has_run_all("shardsunbalanced");
}

#[test]
fn member_whose_work_always_fails() {
    let mut site = Site::unmonitored();
    site.start("web-1", "dynamo-elector run billing --shards 4 --rebalance-delay 0 -- sleep 600");
    site.start("web-2", "dynamo-elector run billing --shards 4 --rebalance-delay 0 -- false");
    let operator = Operator::at("shardmemberlimited", &site, "web-2");
    operator.sees(&site, "status", "Work kept failing on web-2");
    operator.has_run_all("shardmemberlimited");
}

#[test]
fn member_that_keeps_crashing() {
    const LINE: &str = "dynamo-elector run billing --shards 4 --rebalance-delay 0 --timing fast -- sleep 600";
    let mut site = Site::unmonitored();
    site.start("web-1", LINE);
    let operator = Operator::at("shardmemberscrash", &site, "web-1");
    eventually("a crash loop", || {
        site.start("web-2", LINE);
        operator.sees(&site, "status", "web-2");
        site.crash("web-2");
        let status = eventually("the eviction", || {
            let status = operator.run(&site, "status");
            if status.stdout.contains("on 1 member") { Ok(status) } else { Err(status) }
        });
        if status.stdout.contains("Members keep crashing") { Ok(()) } else { Err(status) }
    });
    operator.has_run_all("shardmemberscrash");
}
