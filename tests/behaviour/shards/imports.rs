//! An operator sets checkpoints before the group exists, so no revision of the map orders those writes.

use dynamo_elector::shards::ShardAdmin;
use dynamo_elector::testing::{Fault, Faults, ScriptedGroup};
use dynamo_elector::{ErrorKind, LockClient};

use super::handing_out;
use crate::checks::{assert_unfinished, case, is_update};
use crate::support::{bytes, drop_after, kind, millis, number, put, sleep, slow, text};

/// An operator whose first write has this fault.
async fn operator(group: &ScriptedGroup, fault: Fault) -> ShardAdmin {
    let faults = Faults::none();
    let builder = LockClient::builder(&group.engine().client_with_faults(&faults), "locks").share_http_client(true);
    let locks = builder.simulated(1_000).build().await.unwrap();

    let mut fault = Some(fault);
    faults.set(move |call| fault.take_if(|_| is_update(call)).unwrap_or(Fault::Deliver));
    ShardAdmin::new(&locks, "g").unwrap()
}

#[tokio::test(start_paused = true)]
async fn late_copy_of_an_import_does_not_undo_its_correction() {
    for correction in [Some("right"), None] {
        let _case = case!(correction);
        let (group, _started) = handing_out().await;
        let first = operator(&group, Fault::Duplicate { after: millis(5_000) }).await;
        first.set_checkpoint("0", "wrong").await.unwrap();

        match correction {
            Some(value) => group.admin().set_checkpoint("0", value).await.unwrap(),
            None => group.admin().delete_checkpoint("0").await.unwrap(),
        }
        sleep(10_000).await;

        assert_eq!(group.admin().checkpoint("0").await.unwrap(), correction.map(Vec::from));
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_import_that_arrives_late_does_not_undo_its_correction() {
    let (group, _started) = handing_out().await;
    let first = operator(&group, slow(5_000, 0)).await;
    assert_unfinished(drop_after(100, first.set_checkpoint("0", "wrong")).await);

    group.admin().set_checkpoint("0", "right").await.unwrap();
    sleep(10_000).await;

    assert_eq!(group.admin().checkpoint("0").await.unwrap().unwrap(), b"right");
}

#[tokio::test(start_paused = true)]
async fn first_owner_loads_and_saves_after_imports() {
    for rebalance_delay in [0, 10_000] {
        let _case = case!(rebalance_delay);
        let (group, mut started) = handing_out().await;
        let first = operator(&group, Fault::Duplicate { after: millis(20_000) }).await;
        sleep(60_000).await;
        first.set_checkpoint("0", "wrong").await.unwrap();
        first.set_checkpoint("0", "right").await.unwrap();

        let _member = group.join(|member| member.count(1).rebalance_delay(millis(rebalance_delay))).await.unwrap();
        let mut checkpoint = started.recv().await.unwrap().checkpoint().await.unwrap();
        assert_eq!(checkpoint.value(), Some(&b"right"[..]));
        checkpoint.save("saved").await.unwrap();
        sleep(30_000).await;

        assert_eq!(group.admin().checkpoint("0").await.unwrap().unwrap(), b"saved");
    }
}

/// Stores a checkpoint with this fencing token and sequence number, in a table without a map.
async fn store_checkpoint(group: &ScriptedGroup, fencing_token: u64, sequence_number: u64) {
    let item = [
        ("key", text("g#shard#0")),
        ("fencingToken", number(fencing_token)),
        ("checkpointNumber", number(sequence_number)),
        ("data", bytes("stored")),
    ];
    put(group.engine(), &item).await;
}

/// A table may hold an import with the fencing token 1 and the number 0, as older releases store it.
#[tokio::test(start_paused = true)]
async fn stored_import_can_be_corrected() {
    let (group, _started) = handing_out().await;
    store_checkpoint(&group, 1, 0).await;

    group.admin().set_checkpoint("0", "right").await.unwrap();

    assert_eq!(group.admin().checkpoint("0").await.unwrap().unwrap(), b"right");
}

#[tokio::test(start_paused = true)]
async fn import_does_not_overwrite_an_owner_whose_map_was_deleted() {
    for (fencing_token, sequence_number) in [(1, 1), (7, 0), (7, 3)] {
        let _case = case!(fencing_token, sequence_number);
        let (group, _started) = handing_out().await;
        store_checkpoint(&group, fencing_token, sequence_number).await;

        assert_eq!(kind(group.admin().set_checkpoint("0", "imported").await), ErrorKind::Held);
    }
}
