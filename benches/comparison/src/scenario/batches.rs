//! A worker takes a lock for each of its batches, in a loop, and another client wants that lock once. Measures how long
//! that client waits.

use std::ops::Range;
use std::time::Duration;

use dynamo_elector_rig::clock::now;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::plan::{Amount, Plan};
use crate::network::Network;
use crate::peer::{Event, Kind, LeaseSettings, Peer};
use crate::statistics::seconds;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A wait is given up after this time, because some clients starve.
const MAX_WAIT_SECONDS: Amount = Amount { quick: 20, full: 150 };
/// The number of waits for each range of batch lengths.
const WAITS: Amount = Amount { quick: 1, full: 8 };
/// A worker's loop outlasts the scenario.
const TURNS: u32 = 1_000_000;

/// The lengths of batches, in seconds. They vary, so that no waiter's polls stay in step with the batches.
const SHORT: Range<f64> = 0.5..1.5;
const MEDIUM: Range<f64> = 10.0..15.0;
const LONG: Range<f64> = 50.0..60.0;

/// The results for one client.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) max_wait_seconds: f64,
    /// A worker that fails leaves its lock to the waiter, whose wait may then be too short.
    pub(crate) failed_workers: usize,
    /// The waits beside batches of 0.5 to 1.5 s.
    pub(crate) short: Vec<Wait>,
    /// The waits beside batches of 10 to 15 s.
    pub(crate) medium: Vec<Wait>,
    /// The waits beside batches of 50 to 60 s.
    pub(crate) long: Vec<Wait>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Wait {
    pub(crate) batch_seconds: f64,
    /// The time from the call until the waiter had the lock. `None` if the wait was given up.
    pub(crate) seconds: Option<f64>,
}

/// The process with the looping workers, and the process with the waiters.
struct Pair {
    network: Network,
    workers: Peer,
    waiters: Peer,
    max_wait: Duration,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::DEFAULT.rarely_checked();
    let workers = Peer::start(kind, &network, settings).await?;
    let waiters = Peer::start(kind, &network, settings).await?;
    workers.warm_up().await?;
    waiters.warm_up().await?;
    let start = workers.mark();
    let pair = Pair { network, workers, waiters, max_wait: plan.duration(MAX_WAIT_SECONDS) };

    let count = plan.count(WAITS);
    let (short, medium, long) = tokio::try_join!(
        pair.measure_waits(count, SHORT),
        pair.measure_waits(count, MEDIUM),
        pair.measure_waits(count, LONG)
    )?;

    let events = pair.workers.events_since(start);
    let failed_workers = events.iter().filter(|event| matches!(event, Event::Error { .. })).count();
    Ok(Measurement { max_wait_seconds: pair.max_wait.as_secs_f64(), failed_workers, short, medium, long })
}

impl Pair {
    /// Measures `count` waits, each for a lock of its own. The lengths of the batches are spread evenly over `lengths`.
    async fn measure_waits(&self, count: usize, lengths: Range<f64>) -> anyhow::Result<Vec<Wait>> {
        let Range { start: shortest, end: longest } = lengths;

        let waits = (0..count).map(|number| async move {
            // The starts are a second apart, so that the new clients do not all load the host at once.
            tokio::time::sleep(Duration::from_secs_f64(number as f64 + fastrand::f64())).await;

            let batch = shortest + (longest - shortest) * (number as f64 + fastrand::f64()) / count as f64;
            self.measure_wait(&format!("batch-{longest}-{number}"), Duration::from_secs_f64(batch)).await
        });
        try_join_all(waits).await
    }

    /// Starts a worker's loop, and lets a new client arrive at a random moment of the first batch.
    async fn measure_wait(&self, key: &str, batch: Duration) -> anyhow::Result<Wait> {
        let Self { network, workers, waiters, max_wait } = self;
        workers.send(&format!("work {key} 1 1 {} {TURNS}", batch.as_millis()))?;
        let first_claim = async {
            while network.log().writes_applied(key).is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, first_claim).await?;
        tokio::time::sleep(batch.mul_f64(fastrand::f64())).await;

        let arrived_at = now();
        let mark = waiters.send(&format!("follow {key} 1"))?;
        let as_acquisition = |event: &Event| match event {
            Event::Acquired { at, key: acquired } if acquired == key => Some(*at),
            _ => None,
        };
        let acquired_at = waiters.find_within(mark, *max_wait, as_acquisition).await?;

        if acquired_at.is_some() {
            waiters.release(key, TIMEOUT).await?;
        }
        Ok(Wait { batch_seconds: batch.as_secs_f64(), seconds: acquired_at.map(|at| seconds(arrived_at, at)) })
    }
}
