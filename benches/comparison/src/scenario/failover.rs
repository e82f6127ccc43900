//! Kills the holder, and measures when another client takes over.

use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::steps::{follower, holder, takeover_times};
use crate::peer::{Kind, LeaseSettings};
use crate::statistics::{Summary, seconds};

const KEY: &str = "failover";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) lease: f64,
    pub(crate) heartbeat: f64,
    /// Seconds from the end of the lease until the takeover was applied. The lease ends one lease after the last
    /// heartbeat was applied. A negative value is a takeover before that.
    pub(crate) delays: Vec<f64>,
    pub(crate) delay: Summary,
    /// Seconds from the kill until the next holder was informed.
    pub(crate) from_kill: Summary,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::millis(4_000, 1_000);
    let mut holder = holder(kind, &network, settings, KEY).await?;
    let (mut delays, mut from_kill) = (Vec::new(), Vec::new());
    for _ in 0..plan.count(2, 30) {
        let (next, mark) = follower(kind, &network, settings, KEY).await?;
        let killed = now();
        holder.kill()?;
        let acquired = next.wait_for_acquired(mark, KEY, settings.lease * 8).await?;
        let (last, first) = takeover_times(&network, KEY, &holder, &next)?;
        delays.push(seconds(last, first) - settings.lease.as_secs_f64());
        from_kill.push(seconds(killed, acquired));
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
