//! One member of a group, with the default settings.
//!
//! The member prints `MEMBER ready` before it joins, and then `MEMBER start SHARD` and `MEMBER stop SHARD`.

use clap::Args;
use dynamo_elector::LockClient;
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector_rig::sdk;
use rustix::process::{Signal, set_parent_process_death_signal};

use crate::peer::kind::LOCKS;

pub(super) const SHARDS: usize = 256;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The endpoint of the shared store.
    endpoint: String,
    /// The member's name in its output.
    member: usize,
}

pub(crate) async fn run(Options { endpoint, member }: Options) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let locks = LockClient::builder(&sdk::client(&endpoint), LOCKS.name).build().await?;
    let shards = Shards::builder(&locks, "orders").count(SHARDS.try_into()?).build()?;
    println!("{member} ready");

    let work = move |shard: Shard| async move {
        println!("{member} start {}", shard.name());
        shard.cancelled().await;
        println!("{member} stop {}", shard.name());
        Ok(())
    };
    Ok(shards.run(work).await?)
}
