//! Stops the holder's process for two leases. Measures whether it claims the lock after the resume, and when it is
//! informed of the loss.

use dynamo_elector_rig::clock::now;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::steps::{first_lost, follower, holder, takeover_times};
use crate::peer::{Event, Kind, LeaseSettings};
use crate::statistics::{Summary, seconds};

const KEY: &str = "pause";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) lease: f64,
    pub(crate) repetitions: usize,
    /// Milliseconds from the resume until the former holder was informed, without repetitions in which it never was.
    pub(crate) informed_after_ms: Summary,
    pub(crate) never_informed: usize,
    /// Repetitions in which the former holder claimed the lock at the first check after the resume.
    pub(crate) claimed_at_first_check: usize,
    /// Milliseconds after the resume for which it continued to claim the lock, in these repetitions.
    pub(crate) overlap_ms: Summary,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let settings = LeaseSettings::millis(4_000, 1_000);
    let timeout = settings.lease * 4;
    let repetitions = plan.count(1, kind.repetitions(10, 5));
    let (mut informed_after, mut overlaps, mut never_informed, mut claimed) = (Vec::new(), Vec::new(), 0, 0);
    for _ in 0..repetitions {
        let network = plan.network().await?;
        let holder = holder(kind, &network, settings, KEY).await?;
        let (next, following) = follower(kind, &network, settings, KEY).await?;
        let mark = holder.mark();
        holder.signal(Signal::STOP)?;
        tokio::time::sleep(settings.lease * 2).await;
        let acquired = next.wait_for_acquired(following, KEY, settings.lease * 4).await?;
        takeover_times(&network, KEY, &holder, &next)?;
        let resumed = now();
        anyhow::ensure!(acquired < resumed, "taken over after the resume");
        holder.signal(Signal::CONT)?;
        match first_lost(&holder, mark, KEY, timeout).await? {
            Some(informed) => informed_after.push(seconds(resumed, informed) * 1e3),
            None => never_informed += 1,
        }
        if let Some(until) = claims_until(&holder.events_since(mark), resumed, now()) {
            claimed += 1;
            overlaps.push(seconds(resumed, until) * 1e3);
        }
    }
    Ok(Measurement {
        lease: settings.lease.as_secs_f64(),
        repetitions,
        informed_after_ms: Summary::of(&informed_after),
        never_informed,
        claimed_at_first_check: claimed,
        overlap_ms: Summary::of(&overlaps),
    })
}

/// If the first check after the resume claims the lock, returns when a check first denies it, or else `end`.
fn claims_until(events: &[Event], resumed: u64, end: u64) -> Option<u64> {
    let mut checks = events.iter().filter_map(|event| match event {
        Event::Check { at, holds, .. } if *at >= resumed => Some((*at, *holds)),
        _ => None,
    });
    let (_, claims) = checks.next()?;
    claims.then(|| checks.find(|(_, holds)| !holds).map_or(end, |(at, _)| at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(at: u64, holds: bool) -> Event {
        Event::Check { at, key: KEY.into(), holds }
    }

    #[test]
    fn claim_after_pause_lasts_until_check_denies_it() {
        assert_eq!(
            claims_until(&[check(5, true), check(11, false)], 10, 99),
            None,
            "the first check after the resume denies it"
        );
        assert_eq!(claims_until(&[check(5, false), check(11, true), check(14, false)], 10, 99), Some(14));
        assert_eq!(claims_until(&[check(11, true)], 10, 99), Some(99));
        assert_eq!(claims_until(&[], 10, 99), None);
    }
}
