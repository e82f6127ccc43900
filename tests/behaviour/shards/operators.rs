//! What operators read and change, and what their backups do.

use dynamo_elector::EndReason;
use dynamo_elector::shards::{ShardState, shard_of};
use dynamo_elector::testing::Fault;

use crate::fleet::{Fleet, until};
use crate::support::{delete, raw, sleep};

#[tokio::test(start_paused = true)]
async fn any_process_finds_the_owner_of_a_key() {
    let fleet = Fleet::new().await;
    let one = fleet.start(|member| member.count(8).advertise("one\n:80")).await;
    fleet.start(|member| member.count(8)).await;
    assert_eq!(fleet.shares().await, [4, 4]);
    let status = fleet.admin().status().await.unwrap();
    for key in (0..20).map(|number| format!("customer-{number}")) {
        let is_here = one.shards().status().running.contains(&shard_of(&key, 8).to_string());
        let (name, address) = if is_here { ("member-1", "one\n:80") } else { ("member-2", "") };
        let owner = status.owner_of(&key).unwrap();
        assert_eq!((owner.name.as_deref(), &*owner.advertised), (Some(name), address.as_bytes()));
    }
}

#[tokio::test(start_paused = true)]
async fn names_come_and_go_without_disturbing_others() {
    let fleet = Fleet::draining_for(3_000).await;
    let one = fleet.start(|member| member.initial_names(["m", "z"])).await;
    assert_eq!(fleet.shares().await, [2]);
    fleet.admin().add(["a \"ü\"#fence", "m"]).await.unwrap();
    fleet.admin().remove(["z", "unknown"]).await.unwrap();
    assert_eq!(fleet.admin().map().await.unwrap().shard("z").unwrap().state, ShardState::Removing);
    assert_eq!(fleet.shares().await, [2]);
    assert_eq!(one.shards().status().running, ["a \"ü\"#fence", "m"]);
    assert_eq!(fleet.journal().starts, 3);

    // An old replica does not bring `z` back, and `m` returns while it still drains.
    fleet.start(|member| member.initial_names(["m", "z"])).await;
    fleet.admin().remove(["m"]).await.unwrap();
    sleep(1_500).await;
    fleet.admin().add(["m"]).await.unwrap();
    assert_eq!(fleet.shares().await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn paused_shard_stays_stopped_through_a_restart() {
    let fleet = Fleet::new().await;
    let [one] = fleet.members(3).await;
    fleet.admin().pause(["1"]).await.unwrap();
    assert_eq!(fleet.shares().await, [2]);
    assert_eq!(fleet.journal().last_reason, Some(EndReason::Paused));
    one.leave().await.unwrap();
    let [two] = fleet.members(3).await;
    assert_eq!(two.shards().status().running, ["0", "2"]);
    fleet.admin().resume(["1"]).await.unwrap();
    assert_eq!(fleet.shares().await, [3]);
}

#[tokio::test(start_paused = true)]
async fn drained_member_stays_empty_after_a_lost_lease() {
    let fleet = Fleet::new().await;
    let [one, _two] = fleet.members(4).await;
    fleet.admin().drain("member-1").await.unwrap();
    assert_eq!(fleet.admin().map().await.unwrap().imbalance(), 2);
    assert_eq!(fleet.shares().await, [0, 4]);
    one.faults().set(|_| Fault::LoseRequest);
    until(|| one.shards().status().slot.is_none()).await;
    one.faults().set(|_| Fault::Deliver);
    assert_eq!(fleet.shares().await, [0, 4]);
    fleet.admin().undrain(&one.shards().status().slot.unwrap().to_string()).await.unwrap();
    assert_eq!(fleet.shares().await, [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn members_recreate_a_deleted_map_with_its_names_and_larger_tokens() {
    let fleet = Fleet::new().await;
    for _ in 0..2 {
        fleet.start(|member| member.initial_names([""; 0])).await;
    }
    assert_eq!(fleet.shares().await, [0, 0]);
    fleet.admin().add(["a", "b"]).await.unwrap();
    assert_eq!(fleet.shares().await, [1, 1]);
    delete(fleet.engine(), "g#shards").await;
    until(|| fleet.journal().running == 0).await;
    assert_eq!(fleet.journal().last_reason, Some(EndReason::TokenRegressed));
    assert_eq!(fleet.shares().await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn repair_keeps_tokens_rising_after_a_restore() {
    let fleet = Fleet::new().await;
    let [mut member] = fleet.members(2).await;
    let backup = raw(fleet.engine(), "g#shards").await;
    for _ in 0..2 {
        member.leave().await.unwrap();
        [member] = fleet.members(2).await;
    }
    member.leave().await.unwrap();
    fleet.engine().client().put_item().table_name("locks").set_item(backup).send().await.unwrap();
    fleet.admin().repair().await.unwrap();
    fleet.members::<1>(2).await;
    assert_eq!(fleet.shares().await, [2]);
}
