//! A candidate in production: on an existing table, with its tokens in a fence record.

use dynamo_elector::Elector;
use dynamo_elector::testing::Faults;

use crate::fixture::{fence_record, plain, table};
use crate::operations;

pub(super) async fn leads_with_fence_record() -> Faults {
    let (engine, faults) = (table().await, Faults::none());
    let locks = fence_record(plain(&engine, &faults)).build().await.unwrap();
    assert!(locks.table_was_checked());
    let elector = Elector::builder(&locks, "nightly-billing").advertise("http://one").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    assert_eq!(leadership.fencing_token(), 1);
    leadership.resign().await;
    let again = elector.campaign().await.unwrap();
    assert_eq!(again.fencing_token(), 2);
    again.resign().await;
    elector.shutdown().await;
    let sent = operations(&faults, 0);
    assert_eq!(sent[..2], ["DescribeTable", "DescribeTimeToLive"], "the start-up check");
    assert!(sent[2..].iter().all(|operation| ["GetItem", "UpdateItem"].contains(&operation.as_str())), "{sent:?}");
    faults
}

/// The scratch key of `doctor --self-test`. The tests of the command line run all of it under this policy.
pub(super) async fn tests_itself() -> Faults {
    let (engine, faults) = (table().await, Faults::none());
    let locks = fence_record(plain(&engine, &faults)).build().await.unwrap();
    locks.acquire("nightly-billing#self-test").await.unwrap().release().await.unwrap();
    faults
}
