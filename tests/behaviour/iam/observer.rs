//! An observer: reads who leads, and never campaigns.

use dynamo_elector::testing::Faults;
use dynamo_elector::{Elector, Observer};

use crate::fixture::{plain, table};
use crate::operations;
use crate::support::sleep;

pub(super) async fn finds_leader_with_reads_only() -> Faults {
    let (engine, faults) = (table().await, Faults::none());
    let observer = plain(&engine, &faults).build().await.unwrap();
    assert!(observer.table_was_checked());
    sleep(1_500).await; // The client asks for the table's TTL after a second.
    assert!(observer.get("nightly-billing").await.unwrap().is_none(), "there is no record yet");
    let leader = plain(&engine, &Faults::none()).simulated(2).owner("node-2").build().await.unwrap();
    let elector = Elector::builder(&leader, "nightly-billing").advertise("http://two").build().unwrap();
    let leadership = elector.campaign().await.unwrap();
    let record = observer.get("nightly-billing").await.unwrap().unwrap();
    assert_eq!((record.owner(), record.data(), record.fencing_token()), ("node-2", Some(&b"http://two"[..]), Some(1)));
    assert!(!record.is_released(), "{record:?}");
    assert!(!record.is_expired(), "{record:?}");
    leadership.resign().await;
    assert!(observer.get("nightly-billing").await.unwrap().unwrap().is_released());
    assert_eq!(observer.past_terms("nightly-billing").await.unwrap().len(), 1);
    let sent = operations(&faults, 0);
    assert_eq!(sent, ["DescribeTable", "DescribeTimeToLive", "GetItem", "GetItem", "GetItem", "GetItem", "GetItem"]);
    let _leadership = elector.campaign().await.unwrap();
    let following = Observer::builder(&observer).election("nightly-billing").start().unwrap();
    assert_eq!(following.wait_for_leader("nightly-billing").await.unwrap().owner, "node-2");
    faults
}
