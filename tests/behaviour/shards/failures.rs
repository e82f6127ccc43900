//! What an operator can read about failing shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::shards::{Shard, ShardAdmin, Shards};
use dynamo_elector::testing::{Fault, ScriptedGroup};

use super::client;
use crate::checks::{assert_in_range, is_update};
use crate::fleet::{Fleet, until};
use crate::support::{billed_size, key_of, raw, sleep};

async fn is_failing(admin: &ShardAdmin, shard: &str) -> bool {
    let members = admin.status().await.unwrap().members;
    members.iter().any(|member| member.failing.iter().any(|name| name == shard))
}

#[tokio::test(start_paused = true)]
async fn last_failure_is_stored_with_a_bounded_reason_and_leaves_the_checkpoint_alone() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(true);
    let work = |shard: Shard| async move {
        shard.checkpoint().await?.save("17").await?;
        if shard.name() == "1" && IS_BROKEN.load(Ordering::Relaxed) {
            return Err(format!("no\ndisk{}", "ü".repeat(5_000)).into());
        }
        shard.cancelled().await;
        Ok(())
    };
    let group = ScriptedGroup::new("g", work).await.unwrap();
    let admin = group.admin();
    group.join(|member| member.count(2)).await.unwrap();
    sleep(15_000).await;

    let failure = admin.last_failure("1").await.unwrap().unwrap();
    assert_eq!(failure.member, "member-1");
    assert_eq!(failure.reason, format!("no disk{}…", "ü".repeat(153)));
    assert_eq!(admin.status().await.unwrap().members[0].failure.as_ref().unwrap().reason, failure.reason);
    assert_eq!(admin.last_failure("0").await.unwrap(), None);
    assert_eq!(admin.checkpoint("1").await.unwrap().unwrap(), b"17");

    IS_BROKEN.store(false, Ordering::Relaxed);
    sleep(130_000).await;
    assert_eq!(admin.status().await.unwrap().members[0].failure, None);
    assert!(admin.last_failure("1").await.unwrap().unwrap().at >= failure.at);
}

#[tokio::test(start_paused = true)]
async fn failures_of_many_shards_cost_one_write_per_heartbeat_and_survive_throttling() {
    let group = ScriptedGroup::new("g", |_| async { Err("no database".into()) }).await.unwrap();
    let member = group.join(|member| member.count(12)).await.unwrap();
    let writes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&writes);
    member.faults().set(move |call| {
        let is_failure = is_update(call) && key_of(call).starts_with("g#shard#");
        if is_failure && counted.fetch_add(1, Ordering::Relaxed) < 2 { Fault::Throttle } else { Fault::Deliver }
    });

    let heartbeats = 20;
    tokio::time::sleep(member.locks().timing().heartbeat() * heartbeats).await;

    assert_in_range("the writes", writes.load(Ordering::Relaxed), 12..=heartbeats as usize + 2);
    for shard in 0..12 {
        let failure = group.admin().last_failure(&shard.to_string()).await.unwrap();
        assert_eq!(failure.unwrap().reason, "no database", "shard {shard}");
    }
}

#[tokio::test(start_paused = true)]
async fn shard_that_fails_slowly_everywhere_is_failing_after_each_move_until_it_has_run_well() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(true);
    let work = |shard: Shard| async move {
        shard.guard(sleep(25_000)).await?;
        if shard.name() == "0" && IS_BROKEN.load(Ordering::Relaxed) {
            return Err("out of memory".into());
        }
        shard.cancelled().await;
        Ok(())
    };
    let group = ScriptedGroup::new("g", work).await.unwrap();
    let admin = group.admin();
    for _ in 0..2 {
        group.join(|member| member.count(4)).await.unwrap();
    }
    sleep(5_000).await;
    while !is_failing(admin, "0").await {
        sleep(1_000).await;
    }

    let mut owners = Vec::new();
    for second in 0..150 {
        sleep(1_000).await;
        let Some(owner) = admin.map().await.unwrap().shard("0").unwrap().owner else { continue };
        owners.push(owner);
        assert!(is_failing(admin, "0").await, "after {second} s, in the slots {owners:?}");
    }
    owners.dedup();
    assert!(owners.len() > 1, "the shard must have moved");

    IS_BROKEN.store(false, Ordering::Relaxed);
    sleep(100_000).await;
    assert!(!is_failing(admin, "0").await);
}

#[tokio::test(start_paused = true)]
async fn member_that_has_given_its_failing_shards_away_still_says_why() {
    let fleet = Fleet::new().await;
    let broken = Shards::builder(&client(&fleet).await, "g").count(4).build().unwrap();
    tokio::spawn(async move { broken.run(|_| async { Err("no disk".into()) }).await });
    fleet.start(|member| member.count(4)).await;
    until(|| fleet.journal().running == 4).await;
    sleep(10_000).await;

    let members = fleet.admin().status().await.unwrap().members;
    let limited = members.iter().find(|member| member.is_limited).expect("a member must be limited");
    assert_eq!(limited.failure.as_ref().unwrap().reason, "no disk", "{members:?}");
}

/// DynamoDB charges one write unit for each KB of the record that a heartbeat writes.
#[tokio::test(start_paused = true)]
async fn record_of_a_member_with_many_long_failures_stays_within_one_write_unit() {
    let task_arn = "arn:aws:ecs:eu-central-1:123456789012:task/production/0123456789abcdef0123456789abcdef";
    let group = ScriptedGroup::new("g", |_| async { Err("x".repeat(500).into()) }).await.unwrap();
    let names = (0..12).map(|number| format!("{number:047}"));
    let _member = group.join(|member| member.initial_names(names).member_name(task_arn)).await.unwrap();
    sleep(20_000).await;

    let member = group.admin().status().await.unwrap().members.remove(0);
    let record = raw(group.engine(), &format!("g#member#{}", member.slot)).await.unwrap();

    assert_eq!(member.failing_count, 12);
    assert_in_range("the bytes of the member's record", billed_size(&AttributeValue::M(record)), 600..=1_024);
}
