//! Copy this when work is split into partitions, tenants or queues, each with one owner, and spread over the replicas.
//!
//! Each of twelve shards is a queue of numbered items. Its owner goes on from the checkpoint of the owner before it.
//! Here the members run in one process: two start, a third joins, one leaves and one dies. At the end the example checks
//! that each item before a checkpoint was processed, and that only the crash has repeated some.
//!
//! `cargo run --example shards` uses the embedded engine, and short leases so that it ends soon.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, ensure};
use dynamo_elector::shards::{Shard, Shards};
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Embedded, LockClient, Timing, WorkResult};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const SHARDS: u32 = 12;
/// Each save is a write. A crash repeats this many items of a shard at most.
const SAVE_EVERY: u64 = 20;

/// Stands in for the effects of your work: the items that were processed in each shard, in order.
static PROCESSED: Mutex<BTreeMap<String, Vec<u64>>> = Mutex::new(BTreeMap::new());

/// The work of one shard.
async fn consume(shard: Shard) -> WorkResult {
    let mut checkpoint = shard.checkpoint().await?;
    let mut next = position(checkpoint.value())?;
    // The wait for the next item ends as soon as the shard must stop.
    while shard.guard(sleep(Duration::from_millis(25))).await.is_ok() && shard.is_valid() {
        PROCESSED.lock().expect("no panic").entry(shard.name().to_owned()).or_default().push(next);
        next += 1;
        if next % SAVE_EVERY == 0 {
            checkpoint.save(next.to_string()).await?;
        }
    }
    // The shard moves only after this, so the next owner repeats nothing.
    Ok(checkpoint.save(next.to_string()).await?)
}

fn position(checkpoint: Option<&[u8]>) -> anyhow::Result<u64> {
    checkpoint.map_or(Ok(0), |value| Ok(str::from_utf8(value)?.parse()?))
}

struct Member {
    name: &'static str,
    shards: Shards,
    task: JoinHandle<Result<(), dynamo_elector::Error>>,
    /// The connection to the store, which the example cuts.
    network: Faults,
}

impl Member {
    async fn start(engine: &Embedded, name: &'static str) -> anyhow::Result<Self> {
        let network = Faults::none();
        let locks = LockClient::builder(&engine.client_with_faults(&network), "locks").share_http_client(true);
        let locks = locks.create_table().timing(Timing::fast()).build().await?;
        let shards = Shards::builder(&locks, "orders").count(SHARDS).member_name(name);
        let shards = shards.rebalance_delay(Duration::from_secs(1)).build()?;
        let running = shards.clone();
        Ok(Self { name, shards, task: tokio::spawn(async move { running.run(consume).await }), network })
    }

    async fn leave(self) -> anyhow::Result<()> {
        self.shards.shutdown().await;
        Ok(self.task.await??)
    }

    /// Returns the shards that it had.
    fn die(self) -> Vec<String> {
        let shards = self.shards.status().running;
        self.network.set(|_| Fault::LoseRequest);
        self.task.abort();
        shards
    }
}

/// Waits until the shares are even, and each shard has processed a further item.
async fn balanced(what: &str, members: &[&Member]) -> anyhow::Result<()> {
    let share = SHARDS as usize / members.len();
    until(|| members.iter().all(|member| member.shards.status().running.len() == share)).await?;
    let done = |shard: u32| PROCESSED.lock().expect("no panic").get(&shard.to_string())?.iter().max().copied();
    let before: Vec<_> = (0..SHARDS).map(done).collect();
    until(|| (0..SHARDS).zip(&before).all(|(shard, before)| done(shard) > *before)).await?;
    println!("{what}");
    for member in members {
        println!("  {} runs {}", member.name, member.shards.status().running.join(" "));
    }
    Ok(())
}

async fn until(holds: impl Fn() -> bool + Send + Sync) -> anyhow::Result<()> {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), wait).await.context("the shards are not balanced after a minute")
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let engine = Embedded::in_memory()?;
    let (a, b) = (Member::start(&engine, "a").await?, Member::start(&engine, "b").await?);
    balanced("a and b have started", &[&a, &b]).await?;
    let c = Member::start(&engine, "c").await?;
    balanced("c has joined", &[&a, &b, &c]).await?;
    a.leave().await?;
    balanced("a has left", &[&b, &c]).await?;
    let interrupted = b.die();
    balanced("b has died", &[&c]).await?;
    let admin = c.shards.admin();
    c.leave().await?;

    let processed = std::mem::take(&mut *PROCESSED.lock().expect("no panic"));
    let (mut total, mut repeated) = (0, 0);
    for (shard, mut items) in processed {
        let (end, attempts) = (position(admin.checkpoint(&shard).await?.as_deref())?, items.len() as u64);
        items.sort_unstable();
        items.dedup();
        ensure!(items.into_iter().eq(0..end), "shard {shard} has lost items before its checkpoint {end}");
        let allowed = if interrupted.contains(&shard) { SAVE_EVERY } else { 0 };
        ensure!(attempts - end <= allowed, "shard {shard} has repeated {} items", attempts - end);
        (total, repeated) = (total + end, repeated + attempts - end);
    }
    println!("{total} items, none lost, {repeated} repeated after the crash");
    Ok(())
}
