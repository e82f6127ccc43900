//! Measures how often a client loses its locks only because the network drops requests and responses. No other client
//! wants the locks.

use std::time::Duration;

use anyhow::Context;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Faults;
use serde::{Deserialize, Serialize};

use super::claims::{Claims, Expired};
use super::plan::{Amount, Plan};
use crate::peer::{Event, Kind, LeaseSettings, Mark, Peer};
use crate::statistics::{SECONDS_PER_HOUR, seconds};

/// The probability with which the network loses a request or a response.
const LOSS: f64 = 0.05;
const PREFIX: &str = "loss-";
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(120);
const LOSSY_SECONDS: Amount = Amount { quick: 30, full: 300 };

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
    /// The share of `lock_hours` during which the lease had expired.
    pub(crate) expired_unnoticed_share: f64,
    /// Failed attempts to acquire a lost lock again. Each failed attempt is repeated.
    pub(crate) errors: usize,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::DEFAULT;
    let peer = Peer::start(kind, &network, settings).await?;
    let locks = if plan.quick { 20 } else { 50 };
    let mark = peer.hold(PREFIX, locks, ACQUIRE_TIMEOUT).await?;

    peer.endpoint.set_faults(Faults { request_loss: LOSS, response_loss: LOSS, ..Faults::default() });
    let start = now();
    let deadline = start + u64::try_from(plan.duration(LOSSY_SECONDS).as_nanos())?;
    let errors = reacquire_lost_locks(&peer, mark, deadline).await?;
    let end = now();

    let claims = Claims::within(start..end, &peer.events_since(mark));
    let claimed_seconds: f64 = claims.all.iter().map(|claim| seconds(claim.from, claim.until)).sum();
    let lock_hours = claimed_seconds / SECONDS_PER_HOUR;
    let expired = Expired::among(&claims.all, &peer.endpoint.calls_since(0), settings);
    Ok(Measurement {
        locks,
        minutes: seconds(start, end) / 60.0,
        lost: claims.lost,
        lock_hours,
        lost_per_lock_hour: claims.lost as f64 / lock_hours.max(f64::EPSILON),
        expired_unnoticed: expired.locks,
        expired_unnoticed_share: expired.seconds / SECONDS_PER_HOUR / lock_hours.max(f64::EPSILON),
        errors,
    })
}

/// Until the deadline, acquires each lost lock again and repeats each failed command. Returns the number of failures.
async fn reacquire_lost_locks(peer: &Peer, mark: Mark, deadline: u64) -> anyhow::Result<usize> {
    let mut handled = peer.events_since(mark).len();
    let mut errors = 0;

    while now() < deadline {
        let events = peer.events_since(mark);
        for event in &events[handled..] {
            match event {
                Event::Lost { key, .. } => {
                    peer.send(&format!("acquire {key}"))?;
                }
                Event::Error { text, command } => {
                    errors += 1;
                    let failed_command = command.as_deref().with_context(|| text.clone())?;
                    peer.send(failed_command)?;
                }
                _ => {}
            }
        }

        handled = events.len();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(errors)
}
