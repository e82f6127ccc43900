//! Copy `poller.rs` when your service needs callbacks at the start and the end of each term: a poller, a cache warmer, a
//! consumer that must run once. The guide shows the same callbacks as closures.
//!
//! `cargo run --example on_elected` runs this drill: two replicas in one process, on the embedded engine. It moves
//! leadership twice, and checks that the partner never has two subscribers.

mod partner;
mod poller;

use std::time::Duration;

use anyhow::{Context, ensure};
use dynamo_elector::{Embedded, EndReason, LockClient, ReleaseOutcome, Timing};
use partner::{Call, Partner};
use tokio::sync::mpsc;

/// Longer than any change of leader takes, even on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let engine = Embedded::in_memory()?; // on AWS: LockClient::builder(&sdk_client, "locks")
    let lock_client = |owner| LockClient::embedded(&engine, "locks").owner(owner).timing(Timing::fast()).build();
    let (sender, mut calls) = mpsc::channel(1_000);
    let partner = Partner { calls: sender };

    println!("-- two replicas start");
    let first = poller::start(&lock_client("first").await?, partner.clone())?;
    expect_start(&mut calls, 1).await?;
    let second = poller::start(&lock_client("second").await?, partner)?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    ensure!(first.elector().status().latest().is_leader(), "a healthy leader stays");

    println!("-- the first shuts down");
    let first_status = first.elector().status();
    first.shutdown().await?;
    ensure!(first_status.latest().last_end == Some(EndReason::ShutDown));
    expect_end(&mut calls, 1).await?;
    expect_start(&mut calls, 2).await?;

    println!("-- the second hands off; no other replica is left, so it leads again after a lease");
    ensure!(second.elector().hand_off().await == Some(ReleaseOutcome::Released));
    ensure!(second.elector().status().latest().last_end == Some(EndReason::HandedOff));
    expect_end(&mut calls, 2).await?;
    expect_start(&mut calls, 3).await?;

    println!("-- the second shuts down");
    second.shutdown().await?;
    expect_end(&mut calls, 3).await?;
    ensure!(calls.try_recv().is_err(), "a call came after the last term");
    println!("three terms, each elected once and demoted once, never two at once");
    Ok(())
}

/// The next calls must subscribe and poll with this fencing token.
async fn expect_start(calls: &mut mpsc::Receiver<Call>, fencing_token: u64) -> anyhow::Result<()> {
    for expected in [Call::Subscribe(fencing_token), Call::Poll(fencing_token)] {
        let call = next_call(calls).await?;
        ensure!(call == expected, "expected {expected:?}, but got {call:?}");
    }
    Ok(())
}

/// Only polls of the same term may come before the leader with this fencing token unsubscribes.
async fn expect_end(calls: &mut mpsc::Receiver<Call>, fencing_token: u64) -> anyhow::Result<()> {
    loop {
        let call = next_call(calls).await?;
        if call == Call::Unsubscribe(fencing_token) {
            return Ok(());
        }
        ensure!(call == Call::Poll(fencing_token), "{call:?} came during term {fencing_token}");
    }
}

async fn next_call(calls: &mut mpsc::Receiver<Call>) -> anyhow::Result<Call> {
    let call = tokio::time::timeout(STEP_TIMEOUT, calls.recv()).await.context("the partner got no call in time")?;
    call.context("both replicas have stopped")
}
