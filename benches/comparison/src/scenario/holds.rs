//! A client waits from the start of a short or a long hold. Measures the handoff, and what a long wait costs.

use std::ops::Range;
use std::time::Duration;

use dynamo_elector_rig::clock::now;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::steps::takeover_times;
use crate::network::{Cost, Network};
use crate::peer::{Event, Kind, LeaseSettings, Peer};
use crate::statistics::{Summary, seconds};

const TIMEOUT: Duration = Duration::from_secs(60);
/// In nanoseconds.
const MINUTE: u64 = 60_000_000_000;

/// Gaps last from when the release was applied until the next holder was informed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// After holds of up to 2 s.
    pub(crate) short_gap_ms: Summary,
    /// After holds of 2 to 30 s.
    pub(crate) medium_gap_ms: Summary,
    /// After holds of 90 to 100 s.
    pub(crate) long_gap_ms: Summary,
    /// Of one waiter, after its first minute.
    pub(crate) requests_per_heartbeat: f64,
    pub(crate) microdollars_per_hour: f64,
}

struct Wait {
    gap_ms: f64,
    /// The part of the wait after its first minute.
    late_seconds: f64,
    late_cost: Cost,
}

struct Pair {
    network: Network,
    holder: Peer,
    next: Peer,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::default().rarely_checked();
    let (holder, next) = (Peer::start(kind, &network, settings).await?, Peer::start(kind, &network, settings).await?);
    next.warm_up().await?;
    let pair = Pair { network, holder, next };
    let (short, medium, long) = tokio::try_join!(
        pair.waits(0.0..2.0, plan.count(2, 60)),
        pair.waits(2.0..30.0, plan.count(2, 60)),
        pair.waits(90.0..100.0, plan.count(1, 20)),
    )?;
    let gaps = |waits: &[Wait]| Summary::of(&waits.iter().map(|wait| wait.gap_ms).collect::<Vec<_>>());
    let time: f64 = long.iter().map(|wait| wait.late_seconds).sum();
    let per_second = |of: fn(Cost) -> f64| long.iter().map(|wait| of(wait.late_cost)).sum::<f64>() / time;
    Ok(Measurement {
        short_gap_ms: gaps(&short),
        medium_gap_ms: gaps(&medium),
        long_gap_ms: gaps(&long),
        requests_per_heartbeat: per_second(|cost| (cost.reads + cost.writes) as f64) * settings.heartbeat.as_secs_f64(),
        microdollars_per_hour: per_second(Cost::microdollars) * 3_600.0,
    })
}

impl Pair {
    /// Holds `count` locks for times that are spread evenly over `holds`, in seconds. They begin one after the other.
    async fn waits(&self, holds: Range<f64>, count: usize) -> anyhow::Result<Vec<Wait>> {
        let Range { start, end } = holds;
        let wait = |number: usize| async move {
            tokio::time::sleep(Duration::from_secs_f64((number as f64 + fastrand::f64()) * 1.5)).await;
            let hold = start + (end - start) * (number as f64 + fastrand::f64()) / count as f64;
            self.wait(&format!("hold-{end}-{number}"), Duration::from_secs_f64(hold)).await
        };
        try_join_all((0..count).map(wait)).await
    }

    async fn wait(&self, key: &str, hold: Duration) -> anyhow::Result<Wait> {
        let Self { network, holder, next } = self;
        holder.acquire(key, TIMEOUT).await?;
        // A client of its own, so that waits do not share a budget of reads.
        let mark = next.send(&format!("follow {key} 1"))?;
        let follows = |event: &Event| matches!(event, Event::Following { key: of, .. } if of == key).then_some(());
        next.wait_for(mark, TIMEOUT, follows).await?;
        let late = now() + MINUTE;
        tokio::time::sleep(hold).await;
        holder.release(key, false, TIMEOUT).await?;
        let acquired = next.wait_for_acquired(mark, key, TIMEOUT).await?;
        let (released, _) = takeover_times(network, key, holder, next)?;
        next.release(key, false, TIMEOUT).await?;
        let calls = network.log().of(next.endpoint.client, late);
        Ok(Wait {
            gap_ms: seconds(released, acquired) * 1e3,
            late_seconds: seconds(late, released).max(0.0),
            late_cost: Cost::of(calls.iter().filter(|call| call.key == key && call.arrived < released)),
        })
    }
}
