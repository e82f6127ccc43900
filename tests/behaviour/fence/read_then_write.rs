//! The guide's steps for reading an item in order to change it.

use dynamo_elector::{Error, ErrorKind, Fence, Fenced};

use super::user_table::UserTable;
use crate::checks::assert_matches;
use crate::fixture::candidate;
use crate::setup::new_elector;
use crate::support::{kind, number};

const OPENING_BALANCE: u64 = 100;

/// The fences of a deposed leader and of its successor.
async fn old_and_new_fence(table: &UserTable) -> (Fence, Fence) {
    let locks = candidate().on(&table.engine).await;
    let elector = new_elector(&locks, "job");
    let old = elector.campaign().await.unwrap();
    let old_fence = old.fence();
    let _ = old.resign().await;
    (old_fence, elector.campaign().await.unwrap().fence())
}

/// Follows the guide. Returns `None` where it says to stop.
async fn read_balance(table: &UserTable, fence: &Fence) -> Result<Option<u64>, Error> {
    let only_token = table.update_request("account").condition_expression("attribute_exists(id)");
    let is_missing = fence.condition().send(only_token).await?.unless_deposed()?.is_none();

    if is_missing {
        let create = table.put_request("account").item("balance", number(OPENING_BALANCE));
        let created = fence.condition().send(create.condition_expression("attribute_not_exists(id)")).await?;
        if created.unless_deposed()?.is_none() {
            return Ok(None);
        }
    }

    let item = table.read("account").await.unwrap();
    Ok(Some(item["balance"].as_n().unwrap().parse().unwrap()))
}

#[tokio::test(start_paused = true)]
async fn old_leader_cannot_change_an_item_that_its_successor_has_read() {
    let table = UserTable::new().await;
    let (old, new) = old_and_new_fence(&table).await;
    table.put_request("account").item("balance", number(7)).send().await.unwrap();

    assert_eq!(read_balance(&table, &old).await.unwrap(), Some(7));
    assert_eq!(read_balance(&table, &new).await.unwrap(), Some(7));

    let late_write = table.put_request("account").item("balance", number(8));
    assert_matches!(old.condition().send(late_write).await, Ok(Fenced::Deposed));
    assert_eq!(kind(read_balance(&table, &old).await), ErrorKind::NotHeld);
    assert_eq!(table.read("account").await.unwrap()["fencingToken"], number(new.number()));
}

#[tokio::test(start_paused = true)]
async fn missing_item_is_created_with_its_values_and_the_fencing_token() {
    let table = UserTable::new().await;
    let (old, new) = old_and_new_fence(&table).await;

    assert_eq!(read_balance(&table, &new).await.unwrap(), Some(OPENING_BALANCE));

    assert_eq!(kind(read_balance(&table, &old).await), ErrorKind::NotHeld);
    assert_eq!(read_balance(&table, &new).await.unwrap(), Some(OPENING_BALANCE));
}
