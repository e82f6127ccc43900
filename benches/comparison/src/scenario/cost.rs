//! Requests and capacity units of each operation, and of a waiting follower.

use std::time::Duration;

use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::steps::{follower, takeover_times};
use crate::network::{Cost, Network};
use crate::peer::{Kind, LeaseSettings, Peer};

const KEY: &str = "cost";
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) acquire_absent: Cost,
    /// By a client that reads the released record for the first time. `None` if the client deletes records on release.
    pub(crate) acquire_released: Option<Cost>,
    /// By a follower, counted from when the release was applied.
    pub(crate) acquire_following: Cost,
    pub(crate) release: Cost,
    /// All requests of the holder, divided by its heartbeats.
    pub(crate) heartbeat_requests: f64,
    pub(crate) heartbeat_units: f64,
    pub(crate) follower_seconds: f64,
    pub(crate) follower: Cost,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::default();
    let holder = Peer::start(kind, &network, settings).await?;

    let from = now();
    let until = holder.acquire(KEY, TIMEOUT).await?;
    let acquire_absent = cost(&network, &holder, from, until);

    let (next, mark) = follower(kind, &network, settings, KEY).await?;
    let from = now();
    let time = plan.seconds(8, 60);
    tokio::time::sleep(time).await;
    let (follower, heartbeats) = (cost(&network, &next, from, now()), cost(&network, &holder, from, now()));

    let from = now();
    let until = holder.release(KEY, true, TIMEOUT).await?;
    let release = cost(&network, &holder, from, until);
    let until = next.wait_for_acquired(mark, KEY, TIMEOUT).await?;
    let (released, _) = takeover_times(&network, KEY, &holder, &next)?;
    let acquire_following = cost(&network, &next, released, until);

    let acquire_released = if next.offers("keep") {
        next.release(KEY, true, TIMEOUT).await?;
        let newcomer = Peer::start(kind, &network, settings).await?;
        let from = now();
        let until = newcomer.acquire(KEY, TIMEOUT).await?;
        Some(cost(&network, &newcomer, from, until))
    } else {
        None
    };
    let writes = heartbeats.writes.max(1) as f64;
    Ok(Measurement {
        acquire_absent,
        acquire_released,
        acquire_following,
        release,
        heartbeat_requests: (heartbeats.reads + heartbeats.writes) as f64 / writes,
        heartbeat_units: (heartbeats.read_units + heartbeats.write_units) / writes,
        follower_seconds: time.as_secs_f64(),
        follower,
    })
}

/// The cost of all requests that the client sent between `from` and `until`.
fn cost(network: &Network, peer: &Peer, from: u64, until: u64) -> Cost {
    let calls = network.log().of(peer.endpoint.client, from);
    Cost::of(calls.iter().filter(|call| call.arrived <= until))
}
