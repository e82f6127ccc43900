//! Responses are late, or connections die, and no other client wants the locks. Measures whether the holder keeps them,
//! and how much it writes.

use std::collections::HashSet;
use std::time::Duration;

use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Faults;
use serde::{Deserialize, Serialize};

use super::claims::{claims, expired_claims};
use super::plan::Plan;
use crate::network::{Cost, Network};
use crate::peer::{Event, Kind, LeaseSettings, Mark, Peer};
use crate::statistics::seconds;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) locks: usize,
    /// Reported as lost, or expired unnoticed.
    pub(crate) lost: usize,
    /// For each lock and heartbeat period.
    pub(crate) writes_per_heartbeat: f64,
}

/// Responses are 1.5 s late. Writes count once the client has had four leases to adapt.
pub(crate) async fn run_slow(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let holder = Holder::start(plan, kind, LeaseSettings::millis(4_000, 1_000), 1).await?;
    holder.peer.endpoint.set_faults(Faults { response_delay: Duration::from_millis(1_500), ..Faults::default() });
    tokio::time::sleep(holder.settings.lease * 4).await;
    let from = now();
    tokio::time::sleep(plan.seconds(10, 90)).await;
    Ok(holder.measurement(from))
}

/// All open connections die without a sign, again and again.
pub(crate) async fn run_dead(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let holder = Holder::start(plan, kind, LeaseSettings::default(), 20).await?;
    let from = now();
    for _ in 0..plan.count(1, 6) {
        holder.peer.endpoint.set_faults(Faults { dead_before: now(), ..Faults::default() });
        tokio::time::sleep(holder.settings.lease.mul_f64(1.5 + fastrand::f64() / 2.0)).await;
    }
    Ok(holder.measurement(from))
}

struct Holder {
    network: Network,
    peer: Peer,
    settings: LeaseSettings,
    locks: usize,
    mark: Mark,
}

impl Holder {
    async fn start(plan: &Plan, kind: &Kind, settings: LeaseSettings, locks: usize) -> anyhow::Result<Self> {
        let network = plan.network().await?;
        let peer = Peer::start(kind, &network, settings.rarely_checked()).await?;
        peer.warm_up().await?;
        let mark = peer.hold("degraded-", locks, Duration::from_secs(60)).await?;
        Ok(Self { network, peer, settings: settings.rarely_checked(), locks, mark })
    }

    /// All losses, and the writes since `from`.
    fn measurement(&self, from: u64) -> Measurement {
        let (end, events) = (now(), self.peer.events_since(self.mark));
        let calls = self.network.log().of(self.peer.endpoint.client, 0);
        let reported: HashSet<_> = events
            .iter()
            .filter_map(|event| if let Event::Lost { key, .. } = event { Some(key) } else { None })
            .collect();
        let (mut claims, _) = claims(&events, 0, end);
        claims.retain(|claim| !reported.contains(&claim.key));
        let (unnoticed, _) = expired_claims(&claims, &calls, self.settings);
        let writes = Cost::of(calls.iter().filter(|call| call.arrived >= from)).writes;
        let due = self.locks as f64 * seconds(from, end) / self.settings.heartbeat.as_secs_f64();
        Measurement { locks: self.locks, lost: reported.len() + unnoticed, writes_per_heartbeat: writes as f64 / due }
    }
}
