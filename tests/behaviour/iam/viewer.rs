//! A dashboard: lists and reads all records.

use dynamo_elector::testing::Faults;
use futures::TryStreamExt;

use crate::fixture::{plain, table};

pub(super) async fn lists_and_reads() -> Faults {
    let (engine, faults) = (table().await, Faults::none());
    let holder = plain(&engine, &Faults::none()).simulated(2).build().await.unwrap();
    let _held = holder.acquire("job").await.unwrap();
    let table = plain(&engine, &faults).table().unwrap();
    assert!(table.exists().await.unwrap());
    let report = table.check().await.unwrap();
    assert!(report.is_active, "{report:?}");
    let viewer = plain(&engine, &faults).build().await.unwrap();
    let records: Vec<_> = viewer.list().try_collect().await.unwrap();
    assert!(viewer.get(records[0].key()).await.unwrap().is_some());
    faults
}
