//! Operators inspect and change a group of shards, and restore its shard map from a backup.

use dynamo_elector::shards::{Checkpoint, ShardState, shard_of};
use dynamo_elector::testing::{Fault, ScriptedMember};
use dynamo_elector::{EndReason, ErrorKind};

use super::on_map_writes;
use crate::checks::{assert_contains, assert_in_range, case};
use crate::fleet::{Fleet, until};
use crate::support::{Lines, delete, key_of, kind, millis, raw, restore, sleep};

async fn load_checkpoint(member: &ScriptedMember, shard: &str) -> Checkpoint {
    member.shards().get(shard).expect("the member must own the shard").checkpoint().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn any_process_finds_the_owner_of_a_key() {
    let fleet = Fleet::new().await;
    let one = fleet.start(|member| member.count(8).advertise("one\n:80")).await;
    fleet.start(|member| member.count(8)).await;
    assert_eq!(fleet.shares().await, [4, 4]);

    let status = fleet.admin().status().await.unwrap();
    for key in (0..20).map(|number| format!("customer-{number}")) {
        let runs_on_one = one.shards().status().running.contains(&shard_of(&key, 8).to_string());
        let (name, address) = if runs_on_one { ("member-1", "one\n:80") } else { ("member-2", "") };
        let owner = status.owner_of(&key).unwrap();
        assert_eq!(owner.name.as_deref(), Some(name), "{key}");
        assert_eq!(&*owner.advertised, address.as_bytes(), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn named_shards_are_added_and_removed_without_restarting_others() {
    let fleet = Fleet::draining_for(3_000).await;
    let one = fleet.start(|member| member.initial_names(["m", "z"])).await;
    assert_eq!(fleet.shares().await, [2]);

    fleet.admin().add(["a \"ü\"#fence", "m"]).await.unwrap();
    fleet.admin().remove(["z", "unknown"]).await.unwrap();
    assert_eq!(fleet.admin().map().await.unwrap().shard("z").unwrap().state, ShardState::Removing);
    assert_eq!(fleet.shares().await, [2]);
    assert_eq!(one.shards().status().running, ["a \"ü\"#fence", "m"]);
    assert_eq!(fleet.journal().starts, 3);

    // `initial_names` must not bring the removed shard `z` back. The shard `m` is added again while it still drains.
    fleet.start(|member| member.initial_names(["m", "z"])).await;
    fleet.admin().remove(["m"]).await.unwrap();
    sleep(1_500).await;
    fleet.admin().add(["m"]).await.unwrap();
    assert_eq!(fleet.shares().await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn change_as_of_a_revision_spares_a_later_pause() {
    let fleet = Fleet::new().await;
    let [_one] = fleet.members(3).await;
    let admin = fleet.admin();
    let before_pause = admin.as_of(admin.map().await.unwrap().revision());
    before_pause.pause(["1"]).await.unwrap();
    let in_first_pause = admin.as_of(admin.map().await.unwrap().revision());

    admin.resume(["1"]).await.unwrap();
    assert_eq!(kind(before_pause.pause(["1"]).await), ErrorKind::Refused);
    admin.pause(["1"]).await.unwrap();
    assert_eq!(fleet.shares().await, [2]);

    assert_eq!(kind(in_first_pause.resume(["1"]).await), ErrorKind::Refused);
    assert_eq!(kind(in_first_pause.set_checkpoint("1", "7").await), ErrorKind::Refused);
    assert_eq!(kind(in_first_pause.set_count(4).await), ErrorKind::Refused);
    assert_eq!(admin.map().await.unwrap().shard("1").unwrap().state, ShardState::Paused);
}

#[tokio::test(start_paused = true)]
async fn change_as_of_a_revision_spares_a_later_count() {
    let fleet = Fleet::new().await;
    let [_one] = fleet.members(2).await;
    let admin = fleet.admin();
    admin.pause(["0", "1"]).await.unwrap();
    assert_eq!(fleet.shares().await, [0]);
    let before_counts = admin.as_of(admin.map().await.unwrap().revision());
    before_counts.set_count(5).await.unwrap();

    admin.set_count(2).await.unwrap();

    assert_eq!(kind(before_counts.set_count(5).await), ErrorKind::Refused);
    assert_eq!(kind(before_counts.resume(["0", "1"]).await), ErrorKind::Refused);
}

#[tokio::test(start_paused = true)]
async fn change_as_of_a_revision_is_not_held_up_by_members_or_by_changes_of_its_own_kind() {
    let fleet = Fleet::new().await;
    let [_one] = fleet.members(4).await;
    let admin = fleet.admin();
    let before_pauses = admin.as_of(admin.map().await.unwrap().revision());
    before_pauses.pause(["1"]).await.unwrap();
    before_pauses.pause(["2"]).await.unwrap();
    let in_pauses = admin.as_of(admin.map().await.unwrap().revision());
    fleet.start(|member| member.count(4)).await;
    assert_eq!(fleet.shares().await, [1, 1]);

    in_pauses.resume(["1"]).await.unwrap();
    in_pauses.resume(["2"]).await.unwrap();

    assert_eq!(fleet.shares().await, [2, 2]);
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

    let slot = one.shards().status().slot.unwrap();
    fleet.admin().undrain(&slot.to_string()).await.unwrap();
    assert_eq!(fleet.shares().await, [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn members_recreate_a_deleted_map_with_its_names_and_larger_fencing_tokens() {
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
async fn repair_keeps_fencing_tokens_rising_after_a_restore() {
    let fleet = Fleet::new().await;
    let [mut member] = fleet.members(2).await;
    let backup = raw(fleet.engine(), "g#shards").await.unwrap();
    for _ in 0..2 {
        member.leave().await.unwrap();
        [member] = fleet.members(2).await;
    }
    member.leave().await.unwrap();

    restore(fleet.engine(), backup).await;
    fleet.admin().repair().await.unwrap();

    // `Fleet` fails the test if the new member's fencing tokens don't exceed all earlier fencing tokens.
    fleet.members::<1>(2).await;
    assert_eq!(fleet.shares().await, [2]);
}

#[tokio::test(start_paused = true)]
async fn operator_changes_checkpoint_of_stopped_shard_despite_late_writes_of_its_last_owner() {
    let fleet = Fleet::new().await;
    let admin = fleet.admin();
    admin.set_checkpoint("0", "imported").await.unwrap();
    let [member] = fleet.members(1).await;
    assert_eq!(load_checkpoint(&member, "0").await.value(), Some(&b"imported"[..]));
    assert_eq!(kind(admin.set_checkpoint("0", "x").await), ErrorKind::Held);
    assert_eq!(kind(admin.set_checkpoint("1", "x").await), ErrorKind::InvalidInput);

    // DynamoDB receives a duplicate of the owner's save after the operator has deleted the checkpoint.
    let late = Fault::Duplicate { after: millis(10_000) };
    member.faults().set(move |call| if key_of(call) == "g#shard#0" { late.clone() } else { Fault::Deliver });
    load_checkpoint(&member, "0").await.save("poison").await.unwrap();
    admin.pause(["0"]).await.unwrap();
    assert_eq!(kind(admin.delete_checkpoint("0").await), ErrorKind::Held, "the shard has not stopped yet");

    fleet.settle().await.unwrap();
    assert!(member.shards().get("0").is_none());
    admin.delete_checkpoint("0").await.unwrap();
    sleep(11_000).await;
    assert_eq!(admin.checkpoint("0").await.unwrap(), None);
    assert_eq!(admin.checkpoint_saved_at("0").await.unwrap(), None);

    admin.set_checkpoint("0", "next").await.unwrap();
    assert!(admin.checkpoint_saved_at("0").await.unwrap().is_some());
    admin.resume(["0"]).await.unwrap();
    fleet.settle().await.unwrap();
    assert_eq!(load_checkpoint(&member, "0").await.value(), Some(&b"next"[..]));
}

#[tokio::test(start_paused = true)]
async fn count_of_a_paused_group_changes_and_its_checkpoints_stay() {
    let fleet = Fleet::new().await;
    let admin = fleet.admin();
    let [old] = fleet.members(2).await;
    load_checkpoint(&old, "1").await.save("17").await.unwrap();
    assert_eq!(kind(admin.set_count(3).await), ErrorKind::Held);

    admin.pause(["0", "1"]).await.unwrap();
    fleet.settle().await.unwrap();
    admin.set_count(3).await.unwrap();
    sleep(15_000).await;
    assert_eq!(kind(old.leave().await), ErrorKind::InvalidInput);

    let [new] = fleet.members(3).await;
    assert_eq!(fleet.shares().await, [0]);
    admin.resume(["0", "1", "2"]).await.unwrap();
    assert_eq!(fleet.shares().await, [3]);
    assert_eq!(load_checkpoint(&new, "1").await.value(), Some(&b"17"[..]));
}

#[tokio::test(start_paused = true)]
async fn initial_names_missing_from_the_group_are_logged_with_the_command_that_adds_them() {
    let (lines, _guard) = Lines::record();
    let fleet = Fleet::new().await;

    for names in [&["eu"][..], &["eu", "apac", "it's"]] {
        fleet.start(|member| member.initial_names(names.iter().copied())).await;
        sleep(2_000).await;
    }

    assert_contains(lines.text(), r"dynamo-elector shards g add -- apac 'it'\''s'");
}

#[tokio::test(start_paused = true)]
async fn names_that_sort_together_are_spread() {
    let fleet = Fleet::new().await;
    let names = || ["a", "b", "c", "d"].into_iter().flat_map(|topic| (0..8).map(move |part| format!("{topic}-{part}")));
    let mut members = Vec::new();

    for group_size in [2, 4] {
        while members.len() < group_size {
            members.push(fleet.start(|member| member.initial_names(names())).await);
        }
        fleet.settle().await.unwrap();

        for member in &members {
            let running = member.shards().status().running;
            assert_eq!(running.iter().filter(|name| name.starts_with('a')).count(), 8 / members.len());
        }
    }
}

/// Shards are named `tenant-N/KIND`, and the number of kinds is a multiple of the number of members. A round-robin
/// assignment in the order of the names would therefore give all shards of one kind to the same member.
#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn names_that_recur_in_a_pattern_are_spread() {
    for (kinds, joining) in [(4, &[4][..]), (8, &[4]), (4, &[1, 3]), (4, &[2, 2])] {
        let fleet = Fleet::new().await;
        let names = || (10..74).flat_map(|tenant| (0..kinds).map(move |kind| format!("tenant-{tenant}/{kind}")));
        let mut members = Vec::new();
        for number in joining {
            for _ in 0..*number {
                members.push(fleet.start(|member| member.initial_names(names())).await);
            }
            fleet.settle().await.unwrap();
        }

        for kind in (0..kinds).map(|kind| format!("/{kind}")) {
            let _case = case!(kinds, joining, kind);
            for member in &members {
                let owned = member.shards().status().running.iter().filter(|name| name.ends_with(&kind)).count();
                // 64 shards of a kind, spread randomly over 4 members, give 16 each. ±12 is 3.5 standard deviations.
                assert_in_range("a member's shards of one kind", owned, 4..=28);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoints_and_count_change_after_all_members_were_killed() {
    let fleet = Fleet::new().await;
    let admin = fleet.admin();
    let start_and_kill_members = async |count| {
        for member in fleet.members::<2>(count).await {
            member.crash().await;
        }
        sleep(30_000).await;
    };

    start_and_kill_members(4).await;
    admin.pause(["1"]).await.unwrap();
    admin.set_checkpoint("1", "17").await.unwrap();
    admin.resume(["1"]).await.unwrap();
    admin.set_count(8).await.unwrap();

    start_and_kill_members(8).await;
    admin.set_count(16).await.unwrap();

    let [member] = fleet.members(16).await;
    assert_eq!(load_checkpoint(&member, "1").await.value(), Some(&b"17"[..]));
    assert_eq!(fleet.shares().await, [16]);
}

#[tokio::test(start_paused = true)]
async fn count_cannot_change_while_one_owner_lives() {
    let fleet = Fleet::new().await;
    let [dead, living] = fleet.members(4).await;

    // The living member keeps its lease, but can't remove the dead member from the shard map.
    on_map_writes(&living, Fault::Throttle);
    dead.crash().await;
    sleep(30_000).await;

    assert_eq!(kind(fleet.admin().set_count(8).await), ErrorKind::Held);
    assert_eq!(fleet.journal().running, 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "a sweep: `just deep` runs it"]
async fn max_shards_limits_the_restarts_during_a_staggered_start() {
    let fleet = Fleet::new().await;

    for _ in 0..10 {
        fleet.start(|member| member.count(256).max_shards(32)).await;
        sleep(4_000).await;
    }

    assert_eq!(fleet.shares().await.iter().sum::<usize>(), 256);
    assert_in_range("the number of starts", fleet.journal().starts, ..256 * 3 / 2);
}
