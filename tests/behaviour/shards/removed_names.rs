//! Tells a removed shard from one that was never added, and an old checkpoint from an imported one.

use dynamo_elector::ErrorKind;
use dynamo_elector::shards::Shards;
use dynamo_elector::testing::{Fault, ScriptedGroup};

use self::Step::*;
use super::{client, idle};
use crate::checks::{assert_contains, assert_error, case};
use crate::support::{Lines, drop_after, key_of, raw, restore, sleep};

/// What happens to the shard `x`.
#[derive(Debug, Clone, Copy)]
enum Step {
    Add,
    Pause,
    Remove,
    SaveByOwner,
    SetCheckpoint,
    DeleteCheckpoint,
    /// Leaves the checkpoint without the mark of a removal, which older releases do not write.
    DropMark,
}

/// A group of the shard `a`, after these steps.
async fn group_after(steps: &[Step]) -> ScriptedGroup {
    let group = ScriptedGroup::new("g", idle).await.unwrap();
    let member = group.join(|member| member.initial_names(["a"])).await.unwrap();
    let admin = group.admin();
    group.settle().await.unwrap();

    for step in steps {
        match step {
            Add => admin.add(["x"]).await.unwrap(),
            Pause => admin.pause(["x"]).await.unwrap(),
            Remove => admin.remove(["x"]).await.unwrap(),
            SaveByOwner => member.shards().get("x").unwrap().checkpoint().await.unwrap().save("17").await.unwrap(),
            SetCheckpoint => admin.set_checkpoint("x", "3").await.unwrap(),
            DeleteCheckpoint => admin.delete_checkpoint("x").await.unwrap(),
            DropMark => {
                let mut item = raw(group.engine(), "g#shard#x").await.unwrap();
                item.remove("removedAtRevision").unwrap();
                restore(group.engine(), item).await;
            }
        }
        group.settle().await.unwrap();
    }

    member.leave().await.unwrap();
    group
}

/// Whether a member that lists the shard `x` starts.
async fn does_member_start(group: &ScriptedGroup) -> bool {
    let builder = Shards::builder(&client(group).await, "g").initial_names(["a", "x"]);
    let member = builder.refuse_unknown_names(true).build().unwrap();

    let Some(result) = drop_after(5_000, member.run(idle)).await else { return true };
    assert_error(result, ErrorKind::InvalidInput, "`dynamo-elector shards g add -- x`");
    false
}

#[tokio::test(start_paused = true)]
async fn member_refuses_only_a_name_that_was_never_added() {
    let never_added: [&[Step]; 2] = [&[], &[SetCheckpoint]];
    for steps in never_added {
        assert!(!does_member_start(&group_after(steps).await).await, "{steps:?}");
    }

    let known: [&[Step]; 6] = [
        &[Add],
        &[Remove],
        &[Add, Remove],
        &[Add, SaveByOwner, Remove, DropMark],
        &[Add, SaveByOwner, Remove, DeleteCheckpoint],
        &[Add, SaveByOwner, Remove, SetCheckpoint],
    ];
    for steps in known {
        assert!(does_member_start(&group_after(steps).await).await, "{steps:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn name_that_was_never_added_is_logged_once_as_an_error() {
    let group = group_after(&[Add, Remove]).await;
    let (lines, _guard) = Lines::record();

    let member = group.join(|member| member.initial_names(["a", "x", "y"])).await.unwrap();
    sleep(5_000).await;
    assert_eq!(lines.errors().len(), 1, "{}", lines.text());

    // The member loses its lease, and joins again.
    member.faults().set(|_| Fault::ConnectError);
    sleep(30_000).await;
    member.faults().set(|_| Fault::Deliver);
    sleep(60_000).await;

    let errors = lines.errors();
    assert_eq!(errors.len(), 1, "{errors:?}");
    assert_contains(&errors[0], "dynamo-elector shards g add -- y");
}

#[tokio::test(start_paused = true)]
async fn name_that_was_never_added_is_logged_after_its_checkpoint_could_not_be_read() {
    let group = group_after(&[]).await;
    let (lines, _guard) = Lines::record();
    let member = group.join(|member| member.initial_names(["a", "x"])).await.unwrap();

    member.faults().set(|call| if key_of(call) == "g#shard#x" { Fault::ServerError } else { Fault::Deliver });
    sleep(30_000).await;
    assert_eq!(member.shards().status().running.len(), 1);
    assert_eq!(lines.errors(), [""; 0]);

    member.faults().set(|_| Fault::Deliver);
    sleep(30_000).await;
    assert_eq!(lines.errors().len(), 1, "{}", lines.text());
}

#[tokio::test(start_paused = true)]
async fn removed_name_is_only_a_warning() {
    let group = group_after(&[Add, Remove]).await;
    let (lines, _guard) = Lines::record();

    let _member = group.join(|member| member.initial_names(["a", "x"])).await.unwrap();
    sleep(30_000).await;

    assert_eq!(lines.errors(), [""; 0]);
    assert_contains(lines.text(), "dynamo-elector shards g add -- x");
}

#[tokio::test(start_paused = true)]
async fn name_that_the_program_adds_at_its_start_is_no_error() {
    let group = group_after(&[]).await;
    let (lines, _guard) = Lines::record();

    let _member = group.join(|member| member.initial_names(["a", "x"])).await.unwrap();
    sleep(500).await;
    group.admin().add(["x"]).await.unwrap();
    sleep(30_000).await;

    assert_eq!(lines.errors(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn checkpoint_is_old_only_if_it_was_written_before_the_removal() {
    let old: [&[Step]; 4] = [
        &[Add, SaveByOwner, Remove],
        &[Add, SaveByOwner, Remove, DropMark],
        &[Add, Pause, SetCheckpoint, Remove],
        &[Add, Remove, SetCheckpoint, Add, Remove],
    ];
    let not_old: [&[Step]; 6] = [
        &[],
        &[SetCheckpoint],
        &[Add, Remove],
        &[Add, SaveByOwner, Remove, DeleteCheckpoint],
        &[Add, SaveByOwner, Remove, SetCheckpoint],
        &[Add, Remove, Add, SaveByOwner],
    ];

    for (histories, expected) in [(&old[..], &["x"][..]), (&not_old, &[])] {
        for steps in histories {
            let _case = case!(steps);
            let group = group_after(steps).await;
            assert_eq!(group.admin().with_old_checkpoints(["a", "x"]).await.unwrap(), expected);
        }
    }
}
