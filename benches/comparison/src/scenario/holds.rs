//! One client holds a lock for a short or a long time, while another client waits for the lock throughout. Measures how
//! long the handoff takes, and what a long wait costs.

use std::ops::Range;
use std::time::Duration;

use dynamo_elector_rig::clock::now;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::plan::{Amount, Plan};
use super::steps::Takeover;
use crate::network::{Cost, Network};
use crate::peer::{Event, Kind, LeaseSettings, Peer};
use crate::statistics::{SECONDS_PER_HOUR, Summary, milliseconds, seconds};

const TIMEOUT: Duration = Duration::from_secs(60);
const MINUTE_IN_NANOS: u64 = 60_000_000_000;
/// The mean time between the starts of two measurements of one [`Holds`].
const SECONDS_BETWEEN_STARTS: f64 = 1.5;

const SHORT: Holds = Holds { seconds: 0.0..2.0, count: Amount { quick: 2, full: 60 } };
const MEDIUM: Holds = Holds { seconds: 2.0..30.0, count: Amount { quick: 2, full: 60 } };
const LONG: Holds = Holds { seconds: 90.0..100.0, count: Amount { quick: 1, full: 20 } };

/// How many locks the holder acquires, and for how long. The hold times are spread evenly over `seconds`.
struct Holds {
    seconds: Range<f64>,
    count: Amount,
}

/// The results for one client. A gap lasts from when the table applied a release until the waiter reported that it had
/// acquired the lock.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// The gaps after holds of up to 2 s.
    pub(crate) short_gap_ms: Summary,
    /// The gaps after holds of 2 to 30 s.
    pub(crate) medium_gap_ms: Summary,
    /// The gaps after holds of 90 to 100 s.
    pub(crate) long_gap_ms: Summary,
    /// The requests of one waiter after its first minute, per heartbeat of the holder.
    pub(crate) requests_per_heartbeat: f64,
    /// The price of one waiter's requests after its first minute.
    pub(crate) microdollars_per_hour: f64,
}

/// The measurement of one wait for a lock.
struct Wait {
    gap_ms: f64,
    seconds_after_first_minute: f64,
    cost_after_first_minute: Cost,
}

/// The process that holds the locks, and the process that waits for them.
struct Pair {
    network: Network,
    holder: Peer,
    next: Peer,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::DEFAULT.rarely_checked();
    let holder = Peer::start(kind, &network, settings).await?;
    let next = Peer::start(kind, &network, settings).await?;
    next.warm_up().await?;
    let pair = Pair { network, holder, next };

    let (short, medium, long) = tokio::try_join!(
        pair.measure_waits(plan, SHORT),
        pair.measure_waits(plan, MEDIUM),
        pair.measure_waits(plan, LONG)
    )?;

    let waited_seconds: f64 = long.iter().map(|wait| wait.seconds_after_first_minute).sum();
    let requests: usize = long.iter().map(|wait| wait.cost_after_first_minute.requests()).sum();
    let microdollars: f64 = long.iter().map(|wait| wait.cost_after_first_minute.microdollars()).sum();
    Ok(Measurement {
        short_gap_ms: summarize_gaps(&short),
        medium_gap_ms: summarize_gaps(&medium),
        long_gap_ms: summarize_gaps(&long),
        requests_per_heartbeat: requests as f64 / waited_seconds * settings.heartbeat.as_secs_f64(),
        microdollars_per_hour: microdollars / waited_seconds * SECONDS_PER_HOUR,
    })
}

fn summarize_gaps(waits: &[Wait]) -> Summary {
    let gaps: Vec<f64> = waits.iter().map(|wait| wait.gap_ms).collect();
    Summary::of(&gaps)
}

impl Pair {
    /// Measures one wait for each hold time of `holds`. The waits use separate locks, and their starts are staggered.
    async fn measure_waits(&self, plan: &Plan, holds: Holds) -> anyhow::Result<Vec<Wait>> {
        let Range { start: shortest, end: longest } = holds.seconds;
        let count = plan.count(holds.count);

        let waits = (0..count).map(|number| async move {
            let delay = (number as f64 + fastrand::f64()) * SECONDS_BETWEEN_STARTS;
            tokio::time::sleep(Duration::from_secs_f64(delay)).await;

            let hold = shortest + (longest - shortest) * (number as f64 + fastrand::f64()) / count as f64;
            self.measure_wait(&format!("hold-{longest}-{number}"), Duration::from_secs_f64(hold)).await
        });
        try_join_all(waits).await
    }

    async fn measure_wait(&self, key: &str, hold: Duration) -> anyhow::Result<Wait> {
        let Self { network, holder, next } = self;
        holder.acquire(key, TIMEOUT).await?;

        // Each wait has a client of its own, so that the waits do not share one client's rate limit for reads.
        let mark = next.send(&format!("follow {key} 1"))?;
        let as_following = |event: &Event| match event {
            Event::Following { key: followed, .. } if followed == key => Some(()),
            _ => None,
        };
        next.wait_for(mark, TIMEOUT, as_following).await?;
        let first_minute_end = now() + MINUTE_IN_NANOS;

        tokio::time::sleep(hold).await;
        holder.release(key, TIMEOUT).await?;
        let acquired_at = next.wait_for_acquired(mark, key, TIMEOUT).await?;
        let released_at = Takeover::find(network, key, holder, next)?.last_write;
        next.release(key, TIMEOUT).await?;

        let calls = next.endpoint.calls_since(first_minute_end);
        let calls_while_held = calls.iter().filter(|call| call.key == key && call.arrived < released_at);
        Ok(Wait {
            gap_ms: milliseconds(released_at, acquired_at),
            seconds_after_first_minute: seconds(first_minute_end, released_at).max(0.0),
            cost_after_first_minute: Cost::of(calls_while_held),
        })
    }
}
