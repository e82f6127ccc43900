//! A leader in Rust whose work blocks its thread keeps its lease after the drain. Operators must see why nobody works.

use std::sync::mpsc;
use std::time::Duration;

use dynamo_elector::{Elector, Embedded, Leadership, LockClient, Timing};
use dynamo_elector_rig::checks::assert_contains;
use dynamo_elector_rig::cli::Place;

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_a_deadlocked_leader_as_not_stopped() {
    let place = Place::new();
    let engine = Embedded::open(place.file()).unwrap();
    let locks = LockClient::embedded(&engine, "locks").timing(Timing::fast()).build().await.unwrap();
    let elector = Elector::builder(&locks, "e").drain_timeout(Duration::from_millis(100)).build().unwrap();
    let (deadlock, until_deadlock_ends) = mpsc::channel::<()>();
    let (has_begun, mut begins) = tokio::sync::watch::channel(false);

    let elector_of_replica = elector.clone();
    let runtime = tokio::runtime::Handle::current();
    let replica = tokio::task::spawn_blocking(move || {
        let work = async |_leadership: Leadership| {
            has_begun.send_replace(true);
            until_deadlock_ends.recv().unwrap_err();
            Ok(())
        };
        runtime.block_on(elector_of_replica.run(work)).unwrap();
    });
    begins.wait_for(|has_begun| *has_begun).await.unwrap();
    elector.shutdown().await;
    tokio::time::sleep(Timing::fast().lease()).await;

    let status = place.run("status e");

    drop(deadlock);
    replica.await.unwrap();
    assert_contains(status.stdout, "its work has not stopped yet");
}
