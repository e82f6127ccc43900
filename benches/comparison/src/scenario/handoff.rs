//! The holder releases while another client waits. Measures how long no client holds the lock.

use dynamo_elector_rig::clock::now;
use serde::{Deserialize, Serialize};

use super::plan::{Amount, Plan};
use super::steps::{Takeover, follow, start_follower, start_holder};
use crate::peer::{Kind, LeaseSettings};
use crate::statistics::{Summary, milliseconds};

const KEY: &str = "handoff";
const HANDOFFS: Amount = Amount { quick: 3, full: 30 };

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// Milliseconds from when the store applied the release until the next holder's `acquire` returned.
    pub(crate) gaps_ms: Vec<f64>,
    pub(crate) gap_ms: Summary,
    /// The same gaps, as multiples of the measured round-trip time.
    pub(crate) round_trips: Summary,
    /// Milliseconds from when the holder was told to release until the store applied the release. If the holder is an
    /// `Elector`, it announces the handoff to its followers during this time.
    pub(crate) notice_ms: Summary,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let network = plan.network().await?;
    let settings = LeaseSettings::DEFAULT;
    let timeout = settings.lease * 3;
    let mut holder = start_holder(kind, &network, settings, KEY).await?;
    let (mut next, mut mark) = start_follower(kind, &network, settings, KEY).await?;

    let mut gaps_ms = Vec::new();
    let mut notices_ms = Vec::new();
    let count = plan.count(HANDOFFS);
    for number in 1..=count {
        let requested_at = now();
        holder.release(KEY, timeout).await?;
        let acquired_at = next.wait_for_acquired(mark, KEY, timeout).await?;

        let released_at = Takeover::find(&network, KEY, &holder, &next)?.last_write;
        gaps_ms.push(milliseconds(released_at, acquired_at));
        notices_ms.push(milliseconds(requested_at, released_at));

        std::mem::swap(&mut holder, &mut next);
        if number < count {
            mark = follow(&next, settings, &[KEY.to_owned()]).await?;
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
