//! A singleton scheduler: all replicas call `start`, and only the leader runs the job. Needs the feature `schedule`.

use std::time::{Duration, SystemTime};

use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::schedule::{CatchUp, Job, Overlap, Run, Schedule};
use dynamo_elector::{Elector, Error, Fence, LockClient, ServiceHandle, WorkResult};

pub(crate) const ELECTION: &str = "scheduler";

/// Runs the schedule in the background until SIGTERM or Ctrl-C. Await `join()` on the result before `main` returns, so
/// that the lease is released.
pub(crate) fn start(locks: &LockClient, client: Client, table: String) -> Result<ServiceHandle, Error> {
    let elector = Elector::builder(locks, ELECTION).build()?;
    elector.shutdown_on_signal()?;

    // Each second, at most once. After a failover, the new leader catches up on the last minute.
    let catch_up = CatchUp::All { within: Duration::from_secs(60), at_most: 60 };
    let job = Job::every("tick", Duration::from_secs(1)).at_most_once().catch_up(catch_up);
    // Later seconds wait for a slow run, and the timeout ends a run that hangs.
    let job = job.overlap(Overlap::Queue).timeout(Duration::from_secs(30));

    let schedule = Schedule::builder(&elector).job(job, move |run| tick(run, client.clone(), table.clone())).build()?;
    schedule.start()
}

/// One run of the job.
async fn tick(run: Run, client: Client, table: String) -> WorkResult {
    let second = run.scheduled_at().duration_since(SystemTime::UNIX_EPOCH)?.as_secs();
    store_tick(&client, &table, second, &run.leadership().fence()).await?;
    println!("ran tick {second} with token {}", run.fencing_token());
    Ok(())
}

/// Writes to an item of yours. The fence makes the write fail if a newer leader has written that item, so a leader that
/// was frozen just before this call can do no harm.
pub(crate) async fn store_tick(client: &Client, table: &str, second: u64, fence: &Fence) -> WorkResult {
    let update = client
        .update_item()
        .table_name(table)
        .key("key", AttributeValue::S("ticks".into()))
        .update_expression("SET latest = :second")
        .expression_attribute_values(":second", AttributeValue::N(second.to_string()));
    fence.condition().send(update).await?.unless_deposed()?;
    Ok(())
}
