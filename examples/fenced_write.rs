//! Copy this when a leader writes to something that outlives its term: a DynamoDB item, a row, an object, another
//! service. A check in the leader's process cannot cover a pause between check and write, or a delayed packet. So each
//! write carries the term's fencing number, and the resource refuses a number below the highest it has seen.
//!
//! Here a leader is cut off from the lock table and another one takes over. Then the first leader's late writes arrive:
//! - on a DynamoDB item, under `fence().condition()`;
//! - in a DynamoDB transaction, by `fence().transact()`, on an item that the new leader has not written yet;
//! - on a row in SQLite, with `fence().number()`.
//!
//! All of them are refused, and the new leader's writes succeed.
//!
//! `cargo run --example fenced_write` uses the embedded engine and takes about 4 seconds. The documentation of `Fence`
//! says what each way guarantees. For a service around it, copy `singleton_scheduler` instead.

use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, ensure};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::{AttributeValue, Put, TransactWriteItem};
use dynamo_elector::testing::{Fault, Faults};
use dynamo_elector::{Elector, Embedded, Fence, Fenced, FencingTokens, Leadership, LockClient, Timing};
use rusqlite::{Connection, named_params};

/// The application's own table.
const TABLE: &str = "billing";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Applied,
    Refused,
}

use Outcome::{Applied, Refused};

fn lock(database: &Mutex<Connection>) -> MutexGuard<'_, Connection> {
    database.lock().unwrap_or_else(PoisonError::into_inner)
}

/// These writes have no condition of their own, so `Fenced` is either `Applied` or refused.
fn outcome<T>(written: &Fenced<T>) -> Outcome {
    if matches!(written, Fenced::Applied(_)) { Applied } else { Refused }
}

fn text(text: &str) -> AttributeValue {
    AttributeValue::S(text.to_owned())
}

/// One item. Refused once a newer leader has written this item.
async fn update_item(client: &Client, fence: &Fence, by: &str) -> anyhow::Result<Outcome> {
    let update = client
        .update_item()
        .table_name(TABLE)
        .key("key", text("invoice run"))
        .update_expression("SET started_by = :by")
        .expression_attribute_values(":by", text(by));
    Ok(outcome(&fence.condition().send(update).await?))
}

/// Any items, all or nothing. Refused once a newer leader has been elected, whatever that leader has written.
async fn transact(client: &Client, fence: &Fence, by: &str) -> anyhow::Result<Outcome> {
    let put = Put::builder().table_name(TABLE).item("key", text("report")).item("written_by", text(by)).build()?;
    let transaction = client.transact_write_items().transact_items(TransactWriteItem::builder().put(put).build());
    Ok(outcome(&fence.transact(transaction).await?))
}

/// A row. Refused once a newer leader has written it. One statement stores the number with the row that it protects.
fn update_row(database: &Mutex<Connection>, fence: &Fence, by: &str) -> anyhow::Result<Outcome> {
    const SQL: &str = "UPDATE jobs SET started_by = :by, fence = :t WHERE id = :id AND fence <= :t";
    let number = i64::try_from(fence.number())?;
    let changed = lock(database).execute(SQL, named_params! { ":by": by, ":t": number, ":id": "invoice run" })?;
    Ok(if changed == 1 { Applied } else { Refused })
}

/// All three writes of one leader.
async fn write(
    who: &str,
    client: &Client,
    database: &Mutex<Connection>,
    leadership: &Leadership,
) -> anyhow::Result<[Outcome; 3]> {
    let fence = leadership.fence();
    let outcomes = [
        update_item(client, &fence, who).await?,
        transact(client, &fence, who).await?,
        update_row(database, &fence, who)?,
    ];
    let ways = ["condition()", "transact()", "number()"];
    for (way, outcome) in ways.iter().zip(outcomes) {
        println!("  {who:<11}  number {}  {way:<18} {outcome:?}", fence.number());
    }
    Ok(outcomes)
}

async fn campaign(locks: &LockClient) -> anyhow::Result<(Elector, Leadership)> {
    let elector = Elector::builder(locks, "nightly-billing").build()?;
    let leadership = elector.campaign().await?;
    Ok((elector, leadership))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let engine = Embedded::in_memory()?;
    let client = engine.client();
    // The application's tables. A lock client creates a table with the partition key `key`.
    LockClient::embedded(&engine, TABLE).build().await?.shutdown().await;
    let database = Mutex::new(Connection::open_in_memory()?);
    lock(&database).execute_batch(
        "CREATE TABLE jobs (id TEXT PRIMARY KEY, started_by TEXT, fence INTEGER NOT NULL);
         INSERT INTO jobs VALUES ('invoice run', NULL, 0);",
    )?;

    // The first process reaches the lock table over a network that will fail.
    // On AWS: LockClient::builder(&sdk_client, "locks").
    let network = Faults::none();
    let locks = |client: &Client| {
        let builder = LockClient::builder(client, "locks").share_http_client(true).create_table();
        builder.timing(Timing::aggressive()).fencing_tokens(FencingTokens::FenceRecord)
    };
    let first = locks(&engine.client_with_faults(&network)).build().await?;
    let second = locks(&client).build().await?;

    println!("the first process is elected and writes");
    let (_elector, deposed) = campaign(&first).await?;
    ensure!(write("first", &client, &database, &deposed).await? == [Applied; 3]);

    println!("it is cut off from the lock table, and stops in time");
    network.set(|_| Fault::LoseRequest);
    let takes_over = tokio::spawn(async move { campaign(&second).await.map(|won| (second, won)) });
    deposed.cancelled().await;
    ensure!(!deposed.is_valid(), "the token fires when leadership is over");

    println!("the second takes over");
    let (second, (elector, newer)) = takes_over.await??;
    ensure!(newer.fencing_token() > deposed.fencing_token());
    // `transact()` needs no write of the new leader: the table stored its number before its term began.
    let early = transact(&client, &deposed.fence(), "first late").await?;
    println!(
        "  first late   number {}  transact()         {early:?}, before the new leader has written the item",
        deposed.fence().number()
    );
    ensure!(early == Refused);
    ensure!(write("second", &client, &database, &newer).await? == [Applied; 3]);

    println!("the first one's late writes arrive");
    ensure!(write("first late", &client, &database, &deposed).await? == [Refused; 3]);
    ensure!(write("second", &client, &database, &newer).await? == [Applied; 3], "a leader writes as often as it likes");

    for (key, attribute) in [("invoice run", "started_by"), ("report", "written_by")] {
        let read = client.get_item().table_name(TABLE).key("key", text(key)).consistent_read(true);
        let item = read.send().await?.item.context("written")?;
        ensure!(item.get(attribute) == Some(&text("second")), "{item:?}");
    }
    let row: (String, u64) =
        lock(&database).query_row("SELECT started_by, fence FROM jobs", [], |row| Ok((row.get(0)?, row.get(1)?)))?;
    ensure!(row == ("second".to_owned(), newer.fence().number()), "{row:?}");

    newer.resign().await;
    elector.shutdown().await;
    let report = second.shutdown().await;
    ensure!(report.unreleased().count() == 0, "{report:?}");
    println!("done: only the second leader's writes are stored");
    Ok(())
}
