//! Requests and capacity units of each operation, and of a waiting follower.

use std::time::Duration;

use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use super::plan::{Amount, Plan};
use super::steps::{Takeover, start_follower};
use crate::network::Cost;
use crate::peer::{Kind, LeaseSettings, Peer};

const KEY: &str = "cost";
const TIMEOUT: Duration = Duration::from_secs(30);
const FOLLOWER_SECONDS: Amount = Amount { quick: 8, full: 60 };

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// The acquisition of a key that has no record.
    pub(crate) acquire_absent: Cost,
    /// The acquisition by a client that reads the released record for the first time. `None` if the client deletes
    /// records on release.
    pub(crate) acquire_released: Option<Cost>,
    /// The acquisition by a follower, counted from when the release was applied.
    pub(crate) acquire_following: Cost,
    pub(crate) release: Cost,
    /// All requests of the holder, divided by its heartbeats.
    pub(crate) heartbeat_requests: f64,
    /// All capacity units of the holder, divided by its heartbeats.
    pub(crate) heartbeat_units: f64,
    pub(crate) follower_seconds: f64,
    /// What a follower spends while it waits for `follower_seconds`.
    pub(crate) follower: Cost,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::DEFAULT;
    let holder = Peer::start(kind, &network, settings).await?;
    let acquire_absent = cost_of_acquisition(&holder).await?;

    let (next, mark) = start_follower(kind, &network, settings, KEY).await?;
    let following_since = now();
    let follower_time = plan.duration(FOLLOWER_SECONDS);
    tokio::time::sleep(follower_time).await;
    let follower = cost_between(&next, following_since, now());
    let holding = cost_between(&holder, following_since, now());

    let release_started_at = now();
    let released_at = holder.release_keeping_record(KEY, TIMEOUT).await?;
    let release = cost_between(&holder, release_started_at, released_at);

    let acquired_at = next.wait_for_acquired(mark, KEY, TIMEOUT).await?;
    let release_applied_at = Takeover::find(&network, KEY, &holder, &next)?.last_write;
    let acquire_following = cost_between(&next, release_applied_at, acquired_at);

    let acquire_released = if next.offers("keep") {
        next.release_keeping_record(KEY, TIMEOUT).await?;
        let newcomer = Peer::start(kind, &network, settings).await?;
        Some(cost_of_acquisition(&newcomer).await?)
    } else {
        None
    };

    let heartbeats = holding.writes.max(1) as f64;
    Ok(Measurement {
        acquire_absent,
        acquire_released,
        acquire_following,
        release,
        heartbeat_requests: holding.requests() as f64 / heartbeats,
        heartbeat_units: (holding.read_units + holding.write_units) / heartbeats,
        follower_seconds: follower_time.as_secs_f64(),
        follower,
    })
}

/// Makes the client acquire `KEY`, and returns the cost.
async fn cost_of_acquisition(peer: &Peer) -> anyhow::Result<Cost> {
    let started_at = now();
    let acquired_at = peer.acquire(KEY, TIMEOUT).await?;
    Ok(cost_between(peer, started_at, acquired_at))
}

/// The cost of all requests that the client sent between `from` and `until`.
fn cost_between(peer: &Peer, from: u64, until: u64) -> Cost {
    let calls = peer.endpoint.calls_since(from);
    Cost::of(calls.iter().filter(|call| call.arrived <= until))
}
