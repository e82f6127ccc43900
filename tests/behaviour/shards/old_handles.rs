//! Handles that user code keeps for so long that the member stops waiting for them (G10), as a hung thread would.

use dynamo_elector::shards::Shard;
use dynamo_elector::testing::{ScriptedGroup, ScriptedMember};
use tokio::sync::mpsc;

use super::handing_out;
use crate::checks::assert_unfinished;
use crate::support::{drop_after, raw, restore, sleep, text, within};

/// A group whose only member is drained, and has given up on a handle of shard 0.
struct DrainedGroup {
    group: ScriptedGroup,
    member: ScriptedMember,
    started: mpsc::UnboundedReceiver<Shard>,
    old_handle: Shard,
}

impl DrainedGroup {
    async fn new(count: u32) -> Self {
        let (group, mut started) = handing_out().await;
        let member = group.join(|member| member.count(count)).await.unwrap();
        group.settle().await.unwrap();
        let old_handle = member.shards().get("0").unwrap();
        for _ in 0..count {
            drop(started.try_recv().unwrap());
        }

        group.admin().drain("member-1").await.unwrap();
        sleep(20_000).await;
        assert_eq!(owner_count(&group).await, 0);
        Self { group, member, started, old_handle }
    }
}

/// How many shards have an owner.
async fn owner_count(group: &ScriptedGroup) -> usize {
    let map = group.admin().map().await.unwrap();
    map.shards().filter(|shard| shard.owner.is_some()).count()
}

/// Marks the first of two shards as poison, as repeated crashes of its owners would (G13).
async fn blame_first_shard(group: &ScriptedGroup) {
    let mut item = raw(group.engine(), "g#shards").await.unwrap();
    let mut map: serde_json::Value = serde_json::from_str(item["shardMap"].as_s().unwrap()).unwrap();
    map["history"] = "azaa".into();
    item.insert("shardMap".into(), text(&map.to_string()));
    restore(group.engine(), item).await;
}

#[tokio::test(start_paused = true)]
async fn drop_of_an_old_handle_does_not_start_a_quarantined_shard() {
    let DrainedGroup { group, mut started, old_handle, .. } = DrainedGroup::new(2).await;
    blame_first_shard(&group).await;
    group.admin().undrain("member-1").await.unwrap();
    assert_eq!(within(5_000, started.recv()).await.unwrap().name(), "1");

    drop(old_handle);

    // The shard starts once, when its quarantine of a minute is over.
    assert_unfinished(drop_after(55_000, started.recv()).await);
    assert_eq!(within(10_000, started.recv()).await.unwrap().name(), "0");
    assert_unfinished(drop_after(10_000, started.recv()).await);
}

#[tokio::test(start_paused = true)]
async fn quarantined_shard_with_an_old_handle_is_given_away() {
    let DrainedGroup { group, old_handle: _old_handle, .. } = DrainedGroup::new(2).await;
    blame_first_shard(&group).await;
    group.admin().undrain("member-1").await.unwrap();
    sleep(5_000).await;
    assert_eq!(owner_count(&group).await, 2);

    group.admin().pause(["0"]).await.unwrap();
    sleep(3_000).await;

    assert_eq!(owner_count(&group).await, 1);
}

#[tokio::test(start_paused = true)]
async fn drop_of_an_old_handle_does_not_restart_a_running_shard() {
    let DrainedGroup { group, member, mut started, old_handle } = DrainedGroup::new(1).await;
    group.admin().undrain("member-1").await.unwrap();
    let current = within(5_000, started.recv()).await.unwrap();

    drop(old_handle);

    assert_unfinished(drop_after(10_000, started.recv()).await);
    assert_eq!(current.end_reason(), None);
    assert!(!current.token().is_cancelled());
    assert_eq!(member.shards().status().running, ["0"]);
}

#[tokio::test(start_paused = true)]
async fn drop_of_an_old_handle_does_not_end_the_drain_of_a_later_run() {
    let DrainedGroup { group, mut started, old_handle, .. } = DrainedGroup::new(1).await;
    group.admin().undrain("member-1").await.unwrap();
    let current = within(5_000, started.recv()).await.unwrap();
    group.admin().pause(["0"]).await.unwrap();
    current.cancelled().await;

    drop(old_handle);
    sleep(3_000).await;
    assert_eq!(owner_count(&group).await, 1);

    drop(current);
    sleep(3_000).await;
    assert_eq!(owner_count(&group).await, 0);
}
