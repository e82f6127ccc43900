//! The scenarios: one function each, and a fresh engine for each client.

mod claims;
pub(crate) mod contention;
pub(crate) mod cost;
pub(crate) mod cut;
pub(crate) mod degraded;
pub(crate) mod failover;
pub(crate) mod growth;
pub(crate) mod handoff;
pub(crate) mod holds;
pub(crate) mod ladder;
pub(crate) mod loss;
pub(crate) mod many;
pub(crate) mod pause;

use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::{Call, Log};
use serde::{Deserialize, Serialize};

use crate::network::Network;
use crate::peer::kind::{LEASES, LOCKS};
use crate::peer::{Event, Kind, LeaseSettings, Mark, Peer};
use crate::results::Client;

/// In the order in which they start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    Loops,
    Loss,
    Handoff,
    Failover,
    Contention,
    Holds,
    Cost,
    Slow,
    Dead,
    Cut,
    Pause,
    CutBusy,
    Many,
    Ladder,
    Growth,
}

impl Scenario {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Whether it can run beside other scenarios. The rest measure processor time, or saturate the host.
    pub(crate) fn measures_waiting(self) -> bool {
        !matches!(self, Self::CutBusy | Self::Many | Self::Ladder | Self::Growth)
    }

    /// Whether each client needs the host for itself. In `contention`, others would run while 18 Java processes start.
    pub(crate) fn runs_clients_alone(self) -> bool {
        matches!(self, Self::Contention | Self::Many | Self::Ladder)
    }

    pub(crate) async fn run(self, plan: &Plan, kind: &Kind, client: &mut Client) -> anyhow::Result<()> {
        match self {
            Self::Loops => client.loops = Some(contention::run_loops(plan, kind).await?),
            Self::Contention => client.contention = Some(contention::run(plan, kind).await?),
            Self::Holds => client.holds = Some(holds::run(plan, kind).await?),
            Self::Slow => client.slow = Some(degraded::run_slow(plan, kind).await?),
            Self::Dead => client.dead = Some(degraded::run_dead(plan, kind).await?),
            Self::Cost => client.cost = Some(cost::run(plan, kind).await?),
            Self::Failover => client.failover = Some(failover::run(plan, kind).await?),
            Self::Handoff => client.handoff = Some(handoff::run(plan, kind).await?),
            Self::Loss => client.loss = Some(loss::run(plan, kind).await?),
            Self::Cut => client.cut = Some(cut::run(plan, kind).await?),
            Self::Pause => client.pause = Some(pause::run(plan, kind).await?),
            Self::CutBusy => client.cut_busy = Some(cut::run(plan, kind).await?),
            Self::Many => client.many = Some(many::run(plan, kind).await?),
            Self::Ladder => client.ladder = Some(ladder::run(plan, kind).await?),
            Self::Growth => client.growth = Some(growth::run(plan, kind).await?),
        }
        Ok(())
    }
}

/// Settings for all scenarios.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) round_trip: Duration,
    pub(crate) quick: bool,
    /// Multiplies counts and durations.
    pub(crate) scale: f64,
}

impl Plan {
    pub(crate) async fn network(&self) -> anyhow::Result<Network> {
        Network::start(self.round_trip, &[(LOCKS, None), (LEASES, Some("lease_expiry"))]).await
    }

    pub(crate) fn count(&self, quick: usize, full: usize) -> usize {
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a scaled count")]
        let scaled = (full as f64 * self.scale).ceil() as usize;
        if self.quick { quick } else { scaled.max(1) }
    }

    pub(crate) fn seconds(&self, quick: u64, full: u64) -> Duration {
        if self.quick { Duration::from_secs(quick) } else { Duration::from_secs(full).mul_f64(self.scale) }
    }
}

/// Starts a client that holds `key`.
pub(crate) async fn holder(kind: &Kind, network: &Network, settings: LeaseSettings, key: &str) -> anyhow::Result<Peer> {
    let peer = Peer::start(kind, network, settings).await?;
    peer.acquire(key, Duration::from_secs(30)).await?;
    Ok(peer)
}

/// Starts a client that waits for `key`, see `follow`.
pub(crate) async fn follower(
    kind: &Kind,
    network: &Network,
    settings: LeaseSettings,
    key: &str,
) -> anyhow::Result<(Peer, Mark)> {
    let peer = Peer::start(kind, network, settings).await?;
    let mark = follow(&peer, network, settings, &[key.to_owned()]).await?;
    Ok((peer, mark))
}

/// Makes a client wait for `keys`. Returns 3.5 to 4.5 heartbeats after its first read of each, so that the next event
/// of the scenario meets the client at a random phase.
pub(crate) async fn follow(
    peer: &Peer,
    network: &Network,
    settings: LeaseSettings,
    keys: &[String],
) -> anyhow::Result<Mark> {
    let (from, mark) = (now(), peer.mark());
    for key in keys {
        peer.send(&format!("acquire {key}"))?;
    }
    let has_read_all = || {
        let calls = network.log().of(peer.endpoint.client, from);
        keys.iter().all(|key| calls.iter().any(|call| call.key == *key && call.answered.is_some()))
    };
    let first_reads = async {
        while !has_read_all() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    // After a handoff, an elector does not campaign for up to a lease.
    tokio::time::timeout(settings.lease * 3, first_reads).await?;
    tokio::time::sleep(settings.heartbeat.mul_f64(3.5 + fastrand::f64())).await;
    Ok(mark)
}

/// Returns when the client reported the loss of `key`, or `None` after the timeout.
pub(crate) async fn first_lost(peer: &Peer, mark: Mark, key: &str, timeout: Duration) -> anyhow::Result<Option<u64>> {
    let lost = |event: &Event| match event {
        Event::Lost { at, key: of, .. } if of == key => Some(*at),
        _ => None,
    };
    peer.find_within(mark, timeout, lost).await
}

/// Returns when the last write of `holder` to `key` was applied, and when the first write of `next` after it.
pub(crate) fn takeover_times(network: &Network, key: &str, holder: &Peer, next: &Peer) -> anyhow::Result<(u64, u64)> {
    let writes = succession(network.log(), key, holder.endpoint.client, next.endpoint.client);
    let (last, first) = writes.context("no takeover was applied")?;
    Ok((last.served.context("served")?, first.served.context("served")?))
}

/// Returns the last write of `from`, and the first write of `to` after it.
fn succession(log: &Log, key: &str, from: usize, to: usize) -> Option<(Call, Call)> {
    let writes = log.writes_applied(key);
    let last_of = |client: usize, before: usize| writes[..before].iter().rposition(|call| call.client == client);
    let last = last_of(from, writes.len())?;
    let first = last + writes[last..].iter().position(|call| call.client == to)?;
    let last = last_of(from, first)?;
    Some((writes[last].clone(), writes[first].clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Writes of these clients in this order, a second apart.
    fn log(clients: &[usize]) -> Log {
        let log = Log::default();
        for (client, at) in clients.iter().zip(1_u64..) {
            let call = log.arrived(*client, "UpdateItem", &json!({ "Key": { "key": { "S": "k" } } }), at);
            log.served(call, 200, b"{}", at * 1_000_000_000);
        }
        log
    }

    #[test]
    fn succession_pairs_last_write_with_successors_first() {
        let seconds = |clients: &[usize]| {
            let (last, first) = succession(&log(clients), "k", 1, 2)?;
            Some((last.served? / 1_000_000_000, first.served? / 1_000_000_000))
        };
        assert_eq!(seconds(&[1, 1, 2, 2]), Some((2, 3)));
        assert_eq!(seconds(&[2, 1, 1, 2, 2]), Some((3, 4)), "earlier writes of the successor do not count");
        assert_eq!(seconds(&[1, 1]), None);
        assert_eq!(seconds(&[2, 2]), None);
        assert!(succession(&log(&[1, 2]), "another", 1, 2).is_none());
    }
}
