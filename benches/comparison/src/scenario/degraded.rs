//! Responses are late, or connections die, and no other client wants the locks. Measures whether the holder keeps its
//! locks, and how much the holder writes.

use std::collections::HashSet;
use std::time::Duration;

use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Faults;
use serde::{Deserialize, Serialize};

use super::claims::{Claims, Expired};
use super::plan::{Amount, Plan};
use crate::network::{Cost, Network};
use crate::peer::{Event, Kind, LeaseSettings, Mark, Peer};
use crate::statistics::seconds;

const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) locks: usize,
    /// Locks that the client reported as lost, or that expired unnoticed.
    pub(crate) lost: usize,
    /// The writes per lock and heartbeat period.
    pub(crate) writes_per_heartbeat: f64,
}

/// Delays all responses. The count of writes starts after four lease durations, so that the client has time to adapt.
pub(crate) async fn run_slow(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    const LOCKS: usize = 1;
    const RESPONSE_DELAY: Duration = Duration::from_millis(1_500);
    const COUNTED_SECONDS: Amount = Amount { quick: 10, full: 90 };

    let holder = Holder::start(plan, kind, LeaseSettings::SHORT, LOCKS).await?;
    holder.peer.endpoint.set_faults(Faults { response_delay: RESPONSE_DELAY, ..Faults::default() });
    tokio::time::sleep(holder.settings.lease * 4).await;

    let from = now();
    tokio::time::sleep(plan.duration(COUNTED_SECONDS)).await;
    Ok(holder.measurement(from))
}

/// Makes all open connections stop responding, once every 1.5 to 2 leases.
pub(crate) async fn run_dead(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    const LOCKS: usize = 20;
    const FAULTS: Amount = Amount { quick: 1, full: 6 };

    let holder = Holder::start(plan, kind, LeaseSettings::DEFAULT, LOCKS).await?;

    let from = now();
    for _ in 0..plan.count(FAULTS) {
        holder.peer.endpoint.set_faults(Faults { dead_before: now(), ..Faults::default() });
        tokio::time::sleep(holder.settings.lease.mul_f64(1.5 + fastrand::f64() / 2.0)).await;
    }
    Ok(holder.measurement(from))
}

/// A client that holds locks in an embedded DynamoDB that no other client uses.
struct Holder {
    _network: Network,
    peer: Peer,
    settings: LeaseSettings,
    locks: usize,
    /// The position in the event log of `peer` just before it acquired the locks.
    mark: Mark,
}

impl Holder {
    async fn start(plan: &Plan, kind: &Kind, settings: LeaseSettings, locks: usize) -> anyhow::Result<Self> {
        let network = plan.network().await?;
        let settings = settings.rarely_checked();
        let peer = Peer::start(kind, &network, settings).await?;
        peer.warm_up().await?;

        let mark = peer.hold("degraded-", locks, ACQUIRE_TIMEOUT).await?;
        Ok(Self { _network: network, peer, settings, locks, mark })
    }

    /// Counts the locks that the client has lost at any time, and its writes since `from`.
    fn measurement(&self, from: u64) -> Measurement {
        let end = now();
        let events = self.peer.events_since(self.mark);
        let calls = self.peer.endpoint.calls_since(0);

        let mut reported_lost = HashSet::new();
        for event in &events {
            if let Event::Lost { key, .. } = event {
                reported_lost.insert(key);
            }
        }
        let mut other_claims = Claims::within(0..end, &events).all;
        other_claims.retain(|claim| !reported_lost.contains(&claim.key));
        let unnoticed = Expired::among(&other_claims, &calls, self.settings);

        let writes = Cost::of(calls.iter().filter(|call| call.arrived >= from)).writes;
        let due_heartbeats = self.locks as f64 * seconds(from, end) / self.settings.heartbeat.as_secs_f64();
        Measurement {
            locks: self.locks,
            lost: reported_lost.len() + unnoticed.locks,
            writes_per_heartbeat: writes as f64 / due_heartbeats,
        }
    }
}
