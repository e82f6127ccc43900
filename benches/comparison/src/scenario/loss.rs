//! The network loses requests and responses, and no other client wants the locks. So every reported loss is needless.

use std::time::Duration;

use anyhow::Context;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Faults;
use serde::{Deserialize, Serialize};

use super::claims::{claims, expired_claims};
use super::plan::Plan;
use crate::peer::{Event, Kind, LeaseSettings, Peer};
use crate::statistics::seconds;

/// The share of requests that are lost, and that of responses.
const LOSS: f64 = 0.05;
const PREFIX: &str = "loss-";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) locks: usize,
    pub(crate) minutes: f64,
    /// Locks that the client reported as lost.
    pub(crate) lost: usize,
    /// The time for which the client claimed to hold its locks, summed over all locks.
    pub(crate) lock_hours: f64,
    pub(crate) lost_per_lock_hour: f64,
    /// Locks whose lease expired while the client claimed to hold them. Another client could have acquired them.
    pub(crate) expired_unnoticed: usize,
    /// The share of `lock_hours` for which that was so.
    pub(crate) expired_unnoticed_share: f64,
    /// Failed attempts to acquire a lost lock again. Each is repeated.
    pub(crate) errors: usize,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::default();
    let peer = Peer::start(kind, &network, settings).await?;
    let locks = if plan.quick { 20 } else { 50 };
    let mark = peer.hold(PREFIX, locks, Duration::from_secs(120)).await?;
    peer.endpoint.set_faults(Faults { request_loss: LOSS, response_loss: LOSS, ..Faults::default() });
    let (start, time) = (now(), plan.seconds(30, 300));
    let mut handled = peer.events_since(mark).len();
    let mut errors = 0;
    while now() - start < u64::try_from(time.as_nanos())? {
        let events = peer.events_since(mark);
        for event in &events[handled..] {
            match event {
                Event::Lost { key, .. } => drop(peer.send(&format!("acquire {key}"))?),
                Event::Error { text, command } => {
                    errors += 1;
                    let failed = command.as_deref().with_context(|| text.clone())?;
                    peer.send(failed)?;
                }
                _ => {}
            }
        }
        handled = events.len();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let end = now();
    let (claims, lost) = claims(&peer.events_since(mark), start, end);
    let hours = |seconds: f64| seconds / 3_600.0;
    let lock_hours = hours(claims.iter().map(|claim| seconds(claim.from, claim.until)).sum());
    let calls = network.log().of(peer.endpoint.client, 0);
    let (expired_unnoticed, expired_seconds) = expired_claims(&claims, &calls, settings);
    Ok(Measurement {
        locks,
        minutes: seconds(start, end) / 60.0,
        lost,
        lock_hours,
        lost_per_lock_hour: lost as f64 / lock_hours.max(f64::EPSILON),
        expired_unnoticed,
        expired_unnoticed_share: hours(expired_seconds) / lock_hours.max(f64::EPSILON),
        errors,
    })
}
