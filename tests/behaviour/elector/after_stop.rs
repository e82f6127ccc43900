//! Streams that are polled after their end, and shutdowns on a thread without a runtime.

use std::time::Duration;

use dynamo_elector::{Elector, Embedded, LockClient, Observer, Role, StopReason};
use futures::{Stream, StreamExt};

use crate::fixture::{admin, candidate};
use crate::support::within;

/// Reads the stream to its end, and then polls it further, as a `select!` in a loop does.
async fn assert_stays_ended(name: &str, mut stream: impl Stream + Unpin) {
    while within(1_000, stream.next()).await.is_some() {}

    for _ in 0..3 {
        assert!(within(1_000, stream.next()).await.is_none(), "{name} has an item after its end");
    }
}

#[tokio::test(start_paused = true)]
async fn streams_of_an_election_keep_returning_none() {
    let locks = candidate().await;
    let elector = Elector::builder(&locks, "e").start().unwrap().into_elector();
    let observer = Observer::builder(&locks).election("e").start().unwrap();
    let transitions = elector.transitions();
    let transitions_from_latest = elector.transitions_from_latest();
    let statuses = elector.status().into_stream();
    let merged_transitions = observer.transitions();

    elector.shutdown().await;
    drop(observer);

    assert_stays_ended("transitions", transitions).await;
    assert_stays_ended("transitions_from_latest", transitions_from_latest).await;
    assert_stays_ended("into_stream", statuses).await;
    assert_stays_ended("the observer's transitions", merged_transitions).await;
    assert_stays_ended("transitions after the stop", elector.transitions()).await;
}

#[tokio::test(start_paused = true)]
async fn listings_keep_returning_none() {
    let locks = admin().await;
    let _lock = locks.acquire("job").await.unwrap();

    assert_stays_ended("list", locks.list()).await;
    assert_stays_ended("list_partition", locks.list_partition("job")).await;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Callback {
    Returns,
    Hangs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keeper {
    Runs,
    HasFailed,
}

#[test]
fn shutdown_needs_no_runtime_with_on_leader_changed() {
    let cases =
        [(Callback::Returns, Keeper::Runs), (Callback::Hangs, Keeper::Runs), (Callback::Hangs, Keeper::HasFailed)];
    for (callback, keeper) in cases {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let locks = runtime.block_on(LockClient::embedded(&Embedded::in_memory().unwrap(), "locks").build()).unwrap();
        let builder = Elector::builder(&locks, "e").drain_timeout(Duration::from_millis(200));
        let builder = builder.handoff_notice(Duration::ZERO).on_leader_changed(move |_| async move {
            if callback == Callback::Hangs {
                std::future::pending::<()>().await;
            }
        });
        let elector = runtime.block_on(async { builder.start().unwrap().into_elector() });
        runtime.block_on(elector.wait_for_leadership()).unwrap();
        if keeper == Keeper::HasFailed {
            locks.fail_keeper();
            runtime.block_on(elector.stopped());
        }

        futures::executor::block_on(elector.shutdown());

        let reason = if keeper == Keeper::Runs { StopReason::ShutDown } else { StopReason::KeeperFailed };
        assert_eq!(elector.status().latest().role, Role::Stopped(reason), "{callback:?}, {keeper:?}");
    }
}
