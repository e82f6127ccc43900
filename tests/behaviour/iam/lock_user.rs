//! A lock user acquires and releases locks, and may delete their records.

use dynamo_elector::testing::Faults;
use dynamo_elector::{Fenced, FencingTokens, ReleaseOutcome};

use super::fenced_writer::{own_write, tables};
use super::wait_for_ttl_check;
use crate::checks::{Requests, assert_matches};
use crate::fixture::{fence_record, plain, table};
use crate::support::seconds;

/// The key of a lock, and the keys of two slots of a semaphore with the same name.
const KEYS: [&str; 3] = ["reports/daily", "reports/daily/0", "reports/daily/63"];

pub(super) async fn holds_and_deletes_lock() -> Faults {
    let engine = table().await;
    let faults = Faults::none();
    let locks = plain(&engine, &faults).fencing_tokens(FencingTokens::Disabled).build().await.unwrap();
    wait_for_ttl_check().await;

    let lock = locks.acquire("reports/daily").data("page 1").await.unwrap();
    lock.heartbeat().data("page 2").await.unwrap();
    assert_eq!(lock.release().await.unwrap(), ReleaseOutcome::Released);

    let lock = locks.acquire("reports/daily").await.unwrap();
    assert_eq!(lock.release().delete().await.unwrap(), ReleaseOutcome::Released);

    let sent = Requests::from_start(&faults).operations();
    let expected = ["GetItem", "UpdateItem", "UpdateItem", "UpdateItem", "UpdateItem", "DeleteItem"];
    assert_eq!(sent[2..], expected, "after the start-up check");

    for slot in &KEYS[1..] {
        locks.acquire_any([*slot]).delete_on_release(true).run(async |_| Ok(())).await.unwrap();
    }
    faults
}

pub(super) async fn uses_fence_records() -> Faults {
    let engine = tables().await;
    let faults = Faults::none();
    let locks = fence_record(plain(&engine, &faults)).build().await.unwrap();
    let client = engine.client_with_faults(&faults);

    for key in KEYS {
        let lock = locks.try_acquire(key).await.unwrap().unwrap();
        lock.extend(seconds(5)).await.unwrap();
        lock.set_lease(seconds(20)).await.unwrap();
        lock.restore_fence().await.unwrap();
        assert_matches!(lock.fence().unwrap().transact(own_write(&client)).await, Ok(Fenced::Applied(_)));
        assert_eq!(locks.release(key).await.unwrap(), Some(ReleaseOutcome::Released));
    }
    locks.acquire(KEYS[0]).try_run(async |_| Ok(())).await.unwrap().unwrap();

    // `doctor --self-test` and `lock --once` each read and write a key of their own.
    let lock = locks.acquire("reports/daily#self-test").try_now().await.unwrap().unwrap();
    lock.release().await.unwrap();
    let without_fence = plain(&engine, &faults).build().await.unwrap();
    without_fence.acquire("reports/daily#once").await.unwrap().release().await.unwrap();
    faults
}
