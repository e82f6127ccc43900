//! A member of a group of shards, and its operator.

use dynamo_elector::shards::{Shard, ShardAdmin, Shards};
use dynamo_elector::testing::Faults;
use dynamo_elector::{Embedded, ErrorKind, Fenced};

use super::fenced_writer::{own_write, tables};
use super::wait_for_ttl_check;
use crate::checks::assert_matches;
use crate::fixture::{fence_record, plain};
use crate::support::{kind, sleep};

async fn start_member(engine: &Embedded, faults: &Faults) -> Shards {
    let locks = fence_record(plain(engine, faults)).build().await.unwrap();
    let shards = Shards::builder(&locks, "nightly-billing").initial_names(["eu"]).member_name("web").build().unwrap();

    let client = engine.client_with_faults(faults);
    let work = move |shard: Shard| {
        let write = own_write(&client);
        async move {
            let mut checkpoint = shard.checkpoint().await?;
            let written = checkpoint.fence().transact(write).await?;
            assert_matches!(written, Fenced::Applied(_));
            checkpoint.save("17").await?;
            shard.cancelled().await;
            Ok(())
        }
    };

    let member = shards.clone();
    tokio::spawn(async move { member.run(work).await });
    sleep(20_000).await;
    shards
}

pub(super) async fn runs_shards() -> Faults {
    let engine = tables().await;
    let faults = Faults::none();
    let shards = start_member(&engine, &faults).await;

    assert_eq!(shards.admin().checkpoint("eu").await.unwrap().unwrap(), b"17");
    shards.shutdown().await;
    faults
}

pub(super) async fn operates_shards() -> Faults {
    let engine = tables().await;
    let faults = Faults::none();
    let _member = start_member(&engine, &Faults::none()).await;
    let locks = plain(&engine, &faults).simulated(2).build().await.unwrap();
    wait_for_ttl_check().await;
    let operator = ShardAdmin::new(&locks, "nightly-billing").unwrap();

    operator.add(["us"]).await.unwrap();
    operator.pause(["eu"]).await.unwrap();
    assert_eq!(operator.try_pause(["eu"]).await.unwrap(), ["eu"]);
    operator.set_checkpoint("apac", "3").await.unwrap();
    assert!(operator.checkpoint_saved_at("apac").await.unwrap().is_some());
    assert_eq!(operator.last_failure("apac").await.unwrap(), None);
    operator.delete_checkpoint("apac").await.unwrap();
    operator.resume(["eu"]).await.unwrap();
    operator.remove(["us"]).await.unwrap();
    assert_eq!(operator.with_old_checkpoints(["us"]).await.unwrap(), [""; 0]);
    assert_eq!(kind(operator.set_count(2).await), ErrorKind::InvalidInput, "a group of named shards has no count");

    operator.drain("web").await.unwrap();
    operator.undrain("web").await.unwrap();
    operator.map().await.unwrap();
    assert_eq!(operator.status().await.unwrap().members.len(), 1);
    assert!(operator.checkpoint("eu").await.unwrap().is_some());
    operator.repair().await.unwrap();
    faults
}
