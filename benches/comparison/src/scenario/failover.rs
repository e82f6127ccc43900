//! Kills the holder, and measures when another client takes over.

use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use super::plan::{Amount, Plan};
use super::steps::{Takeover, start_follower, start_holder};
use crate::peer::{Kind, LeaseSettings};
use crate::statistics::{Summary, seconds};

const KEY: &str = "failover";
const KILLS: Amount = Amount { quick: 2, full: 30 };

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) lease: f64,
    pub(crate) heartbeat: f64,
    /// Seconds from the expiry of the killed holder's lease until the server applied the next holder's first write. The
    /// lease expires `lease` seconds after the server applied the last heartbeat. A negative value is a takeover before
    /// the expiry.
    pub(crate) delays: Vec<f64>,
    pub(crate) delay: Summary,
    /// Seconds from the kill of the holder until the next holder learned that it had acquired the lock.
    pub(crate) from_kill: Summary,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::SHORT;
    let mut holder = start_holder(kind, &network, settings, KEY).await?;

    let mut delays = Vec::new();
    let mut from_kill = Vec::new();
    for _ in 0..plan.count(KILLS) {
        let (next, mark) = start_follower(kind, &network, settings, KEY).await?;

        let killed_at = now();
        holder.kill()?;
        let acquired_at = next.wait_for_acquired(mark, KEY, settings.lease * 8).await?;

        let takeover = Takeover::find(&network, KEY, &holder, &next)?;
        delays.push(seconds(takeover.last_write, takeover.first_write) - settings.lease.as_secs_f64());
        from_kill.push(seconds(killed_at, acquired_at));
        holder = next;
    }

    Ok(Measurement {
        lease: settings.lease.as_secs_f64(),
        heartbeat: settings.heartbeat.as_secs_f64(),
        delay: Summary::of(&delays),
        from_kill: Summary::of(&from_kill),
        delays,
    })
}
