//! Follows the runbook for shards that do not run or do not stop, and for members of a shard group that fail.

use crate::operator::{Operator, run};
use crate::site::{Site, eventually};

const RUN_MEMBER: &str = "dynamo-elector run billing --shards 1 --rebalance-delay 0 -- sh worker";

fn site_with_working_member(line: &str) -> Site {
    let mut site = Site::unmonitored();
    site.start("web-1", line);
    site.wait_for_work();
    site
}

#[test]
fn drained_member_and_paused_shards() {
    let site = site_with_working_member(RUN_MEMBER);

    // The only member is drained, so its shard has no owner.
    run(&site, "dynamo-elector shards billing drain web-1").ok();
    let operator = Operator::at("shardsunowned", &site, "web-1").with("MEMBER", "web-1");
    operator.run_until(&site, "status", "drained").ends_with(1);
    operator.run(&site, "undrain").ok();
    site.wait_for_work();
    operator.assert_ran_all("shardsunowned");

    // The work of the shard fails, and the operator pauses the shard.
    site.aws.write("broken", "");
    let operator = Operator::at("shardsfailing", &site, "web-1").with("SHARD", "0");
    operator.run_until(&site, "status", "Failing on web-1");
    operator.run(&site, "pause").ok();
    operator.assert_ran_all("shardsfailing");

    let operator = Operator::at("shardsnotrunning", &site, "web-1");
    operator.run_until(&site, "status", "paused");
    operator.assert_ran_all("shardsnotrunning");
}

#[test]
fn dead_members_and_damaged_map() {
    let mut site = site_with_working_member(RUN_MEMBER);

    site.crash("web-1");
    let operator = Operator::at("shardswithoutmembers", &site, "web-1");
    operator.run_until(&site, "status", "lost").ends_with(1);
    operator.assert_ran_all("shardswithoutmembers");

    site.put(&[("key", "billing#shards"), ("recordVersionNumber", "v"), ("shardMap", "damaged")]);
    let operator = Operator::at("shardmapunusable", &site, "web-1");
    operator.run_and_confirm(&site, "repair").ok();
    site.start("web-1", RUN_MEMBER);
    site.wait_for_work();
    operator.assert_ran_all("shardmapunusable");
}

#[test]
fn shard_that_does_not_stop() {
    let ignores_sigterm = r#"sh -c 'trap "" TERM; . ./worker'"#;
    let site = site_with_working_member(&format!(
        "dynamo-elector run billing --shards 1 --rebalance-delay 0 --stop-timeout 1h -- {ignores_sigterm}"
    ));
    run(&site, "dynamo-elector shards billing drain web-1 --wait 5s").ends_with(2);

    let operator = Operator::at("shardsunbalanced", &site, "web-1");
    operator.run_until(&site, "list", "moving");
    operator.assert_ran_all("shardsunbalanced");
}

#[test]
fn member_whose_work_always_fails() {
    let mut site = Site::unmonitored();
    site.start("web-1", "dynamo-elector run billing --shards 4 --rebalance-delay 0 -- sleep 600");
    site.start("web-2", "dynamo-elector run billing --shards 4 --rebalance-delay 0 -- false");

    let operator = Operator::at("shardmemberlimited", &site, "web-2");
    operator.run_until(&site, "status", "Work kept failing on web-2");
    operator.assert_ran_all("shardmemberlimited");
}

#[test]
fn member_that_keeps_crashing() {
    let run_member = "dynamo-elector run billing --shards 4 --rebalance-delay 0 --timing fast -- sleep 600";
    let mut site = Site::unmonitored();
    site.start("web-1", run_member);
    let operator = Operator::at("shardmemberscrash", &site, "web-1");

    // The second member joins, crashes and is evicted, again and again until `status` reports the loop.
    eventually("a crash loop", || {
        site.start("web-2", run_member);
        operator.run_until(&site, "status", "web-2");
        site.crash("web-2");
        let status = operator.run_until(&site, "status", "on 1 member");
        if status.stdout.contains("Members keep crashing") { Ok(()) } else { Err(status) }
    });
    operator.assert_ran_all("shardmemberscrash");
}
