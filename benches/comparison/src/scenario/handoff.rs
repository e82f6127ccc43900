//! The holder releases while another client waits. Measures how long no client holds the lock.

use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::steps::{follow, follower, holder, takeover_times};
use crate::peer::{Kind, LeaseSettings};
use crate::statistics::{Summary, seconds};

const KEY: &str = "handoff";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// Milliseconds from when the release was applied until the next holder was informed.
    pub(crate) gaps_ms: Vec<f64>,
    pub(crate) gap_ms: Summary,
    /// The same gaps in measured round trips.
    pub(crate) round_trips: Summary,
    /// Milliseconds from the request to release until the release was applied. An elector announces it in this time.
    pub(crate) notice_ms: Summary,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::default();
    let mut holder = holder(kind, &network, settings, KEY).await?;
    let (mut next, mut mark) = follower(kind, &network, settings, KEY).await?;
    let (mut gaps_ms, mut notices_ms) = (Vec::new(), Vec::new());
    let count = plan.count(3, 30);
    for number in 1..=count {
        let requested = now();
        holder.release(KEY, false, settings.lease * 3).await?;
        let acquired = next.wait_for_acquired(mark, KEY, settings.lease * 3).await?;
        let (released, _) = takeover_times(&network, KEY, &holder, &next)?;
        gaps_ms.push(seconds(released, acquired) * 1e3);
        notices_ms.push(seconds(requested, released) * 1e3);
        std::mem::swap(&mut holder, &mut next);
        if number < count {
            mark = follow(&next, &network, settings, &[KEY.to_owned()]).await?;
        }
    }
    let round_trip_ms = network.round_trip_ms();
    let round_trips: Vec<f64> = gaps_ms.iter().map(|gap| gap / round_trip_ms).collect();
    Ok(Measurement {
        gap_ms: Summary::of(&gaps_ms),
        round_trips: Summary::of(&round_trips),
        notice_ms: Summary::of(&notices_ms),
        gaps_ms,
    })
}
