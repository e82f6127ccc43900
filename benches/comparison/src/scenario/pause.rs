//! Suspends the holder's process for two lease durations. Measures whether the holder still believes that it holds the
//! lock when it resumes, and when the holder is informed of the loss.

use std::time::Duration;

use dynamo_elector_rig::clock::now;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::plan::{Amount, Plan};
use super::steps::{Takeover, start_follower, start_holder};
use crate::peer::{Event, Kind, LeaseSettings};
use crate::statistics::{Summary, milliseconds};

const KEY: &str = "pause";
const SETTINGS: LeaseSettings = LeaseSettings::SHORT;
const PAUSE: Duration = SETTINGS.lease.saturating_mul(2);
const TIMEOUT: Duration = SETTINGS.lease.saturating_mul(4);

const REPETITIONS_OF_THIS_CRATE: Amount = Amount { quick: 1, full: 10 };
const REPETITIONS_OF_OTHERS: Amount = Amount { quick: 1, full: 5 };

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) lease: f64,
    pub(crate) repetitions: usize,
    /// Milliseconds from when the suspended holder resumed until it learned that it had lost the lock. Repetitions in
    /// which the holder never learned that are left out.
    pub(crate) informed_after_ms: Summary,
    pub(crate) never_informed: usize,
    /// The number of repetitions in which the former holder still reported the lock as held when first polled after it
    /// resumed.
    pub(crate) claimed_at_first_check: usize,
    /// Milliseconds for which the resumed holder kept reporting the lock as held, in the repetitions that
    /// `claimed_at_first_check` counts.
    pub(crate) overlap_ms: Summary,
}

/// The observations of one pause. Both times count from the resume.
struct Repetition {
    /// `None` if the former holder never learned that it had lost the lock.
    informed_after_ms: Option<f64>,
    /// How long the former holder still reported the lock as held. `None` unless it did so at its first check.
    overlap_ms: Option<f64>,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let repetitions = plan.count(if kind.is_this_crate { REPETITIONS_OF_THIS_CRATE } else { REPETITIONS_OF_OTHERS });

    let mut informed_after = Vec::new();
    let mut overlaps = Vec::new();
    for _ in 0..repetitions {
        let repetition = pause_one_holder(plan, kind).await?;
        informed_after.extend(repetition.informed_after_ms);
        overlaps.extend(repetition.overlap_ms);
    }

    Ok(Measurement {
        lease: SETTINGS.lease.as_secs_f64(),
        repetitions,
        informed_after_ms: Summary::of(&informed_after),
        never_informed: repetitions - informed_after.len(),
        claimed_at_first_check: overlaps.len(),
        overlap_ms: Summary::of(&overlaps),
    })
}

async fn pause_one_holder(plan: &Plan, kind: &Kind) -> anyhow::Result<Repetition> {
    let network = plan.network().await?;
    let holder = start_holder(kind, &network, SETTINGS, KEY).await?;
    let (next, next_mark) = start_follower(kind, &network, SETTINGS, KEY).await?;
    let holder_mark = holder.mark();

    holder.signal(Signal::STOP)?;
    tokio::time::sleep(PAUSE).await;
    let acquired_at = next.wait_for_acquired(next_mark, KEY, TIMEOUT).await?;
    // The server's request log must confirm that `next` has acquired the lock.
    Takeover::find(&network, KEY, &holder, &next)?;

    let resumed_at = now();
    anyhow::ensure!(acquired_at < resumed_at, "taken over after the resume");
    holder.signal(Signal::CONT)?;

    let lost_at = |event: &Event| match event {
        Event::Lost { at, key, .. } if key == KEY => Some(*at),
        _ => None,
    };
    let informed_at = holder.find_within(holder_mark, TIMEOUT, lost_at).await?;
    let claimed_until = claim_end(&holder.events_since(holder_mark), resumed_at, now());
    Ok(Repetition {
        informed_after_ms: informed_at.map(|at| milliseconds(resumed_at, at)),
        overlap_ms: claimed_until.map(|until| milliseconds(resumed_at, until)),
    })
}

/// The time until which the resumed holder still reported the lock as held: the time of the first check that found the
/// lock lost, or else `end`. `None` unless the first check after the resume found the lock held.
fn claim_end(events: &[Event], resumed_at: u64, end: u64) -> Option<u64> {
    let mut checks = events.iter().filter_map(|event| match event {
        Event::Check { at, holds, .. } if *at >= resumed_at => Some((*at, *holds)),
        _ => None,
    });

    let (_, holds_at_first_check) = checks.next()?;
    if !holds_at_first_check {
        return None;
    }

    let first_denial = checks.find(|(_, holds)| !holds);
    Some(first_denial.map_or(end, |(at, _)| at))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESUMED_AT: u64 = 10;
    const END: u64 = 99;

    fn claims(at: u64) -> Event {
        Event::Check { at, key: KEY.into(), holds: true }
    }

    fn denies(at: u64) -> Event {
        Event::Check { at, key: KEY.into(), holds: false }
    }

    #[test]
    fn claim_after_pause_lasts_until_check_denies_it() {
        let end_after = |checks: &[Event]| claim_end(checks, RESUMED_AT, END);

        // `claim_end` ignores the checks at time 5, because they precede `RESUMED_AT`.
        assert_eq!(end_after(&[claims(5), denies(11)]), None);
        assert_eq!(end_after(&[denies(5), claims(11), denies(14)]), Some(14));
        assert_eq!(end_after(&[claims(11)]), Some(END));
        assert_eq!(end_after(&[]), None);
    }
}
