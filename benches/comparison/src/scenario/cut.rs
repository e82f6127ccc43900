//! Cuts off a holder of several locks from the network. Measures when it is informed, and whether another client had
//! acquired the locks before.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::Context;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Faults;
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::steps::{follow, takeover_times};
use crate::peer::{Event, Kind, LeaseSettings, Peer, Promise};
use crate::statistics::{Summary, seconds};

const PREFIX: &str = "cut-";
const LOCKS: usize = 20;
/// How many repetitions may fail. One more fails the scenario.
const MAX_FAILED: usize = 2;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) lease: f64,
    pub(crate) repetitions: usize,
    /// Errors of failed repetitions, which were repeated.
    pub(crate) failed: Vec<String>,
    /// The locks of all repetitions.
    pub(crate) locks: usize,
    /// Seconds from the send of the last answered heartbeat until the holder was informed, without locks where it
    /// never was.
    pub(crate) informed_after: Summary,
    /// Locks whose holder was not informed within `observed_seconds`.
    pub(crate) never_informed: usize,
    /// How long the holder was observed after the last takeover.
    pub(crate) observed_seconds: f64,
    /// Only for clients that promise when they report a loss.
    pub(crate) promise: Option<PromiseCheck>,
    /// Seconds from when the holder was informed until the takeover was applied, without overlaps.
    pub(crate) margin_seconds: Summary,
    /// Locks that were taken over before their holder was informed.
    pub(crate) overlaps: usize,
    /// Seconds for which both clients believed to hold the lock, for overlaps only. Ends with the observation if the
    /// holder was never informed.
    pub(crate) overlap_seconds: Summary,
}

/// How a client kept its promise. Delays count from the end of the validity, as the client reported it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PromiseCheck {
    pub(crate) validity_seconds: f64,
    pub(crate) guard_ms: f64,
    /// Until the cancellation token fired.
    pub(crate) token_delay_ms: Summary,
    /// Until a check, made every 5 ms, denied that the lock is held.
    pub(crate) check_delay_ms: Summary,
    /// Locks for which one of the two delays exceeded the guard.
    pub(crate) after_guard: usize,
    /// From the reported end of the validity until `validity_seconds` after the last answered heartbeat had arrived.
    pub(crate) before_arrival_ms: Summary,
    /// Locks for which this time is negative: the client relied on the heartbeat for too long.
    pub(crate) relied_too_long: usize,
}

/// The observations of one lock. Times are `CLOCK_MONOTONIC` in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Cut {
    /// When the last answered heartbeat arrived.
    sent: u64,
    /// The end of the validity, as the client reported it.
    valid_until: Option<u64>,
    /// When the client reported the loss.
    informed: Option<u64>,
    /// When a check first denied that the lock is held.
    denied: Option<u64>,
    /// When the takeover was applied.
    taken_over: u64,
    /// The end of the observation.
    end: u64,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let repetitions = plan.count(1, kind.repetitions(10, 3));
    let settings = LeaseSettings::millis(4_000, 1_000);
    let observed = settings.lease * 5;
    let (mut cuts, mut promise, mut failed) = (Vec::new(), None, Vec::new());
    while cuts.len() < repetitions * LOCKS {
        match repetition(plan, kind, settings, observed).await {
            Ok((more, promised)) => {
                cuts.extend(more);
                promise = promised;
            }
            Err(error) if failed.len() < MAX_FAILED => failed.push(format!("{error:#}")),
            Err(error) => return Err(error),
        }
    }
    Ok(Measurement {
        lease: settings.lease.as_secs_f64(),
        repetitions,
        failed,
        observed_seconds: observed.as_secs_f64(),
        promise: promise.map(|promise| check_promise(&cuts, promise)),
        ..summarize(&cuts)
    })
}

/// Cuts off one holder. Returns the observations of its locks, and the client's promise.
async fn repetition(
    plan: &Plan,
    kind: &Kind,
    settings: LeaseSettings,
    observed: Duration,
) -> anyhow::Result<(Vec<Cut>, Option<Promise>)> {
    // A new engine, which no late request of an earlier repetition can reach.
    let network = plan.network().await?;
    let keys: Vec<String> = (0..LOCKS).map(|number| format!("{PREFIX}{number}")).collect();
    let holder = Peer::start(kind, &network, settings).await?;
    let mark = holder.hold(PREFIX, LOCKS, Duration::from_secs(60)).await?;
    let next = Peer::start(kind, &network, settings).await?;
    let following = follow(&next, &network, settings, &keys).await?;
    anyhow::ensure!(losses(&holder.events_since(mark)).is_empty(), "a lock was lost before the cut");
    holder.endpoint.set_faults(Faults { cut: true, ..Faults::default() });
    for key in &keys {
        next.wait_for_acquired(following, key, settings.lease * 8).await?;
    }
    let end = tokio::time::Instant::now() + observed;
    let is_informed_of_all = || {
        let events = holder.events_since(mark);
        losses(&events).len() == LOCKS && denials(&events).len() == LOCKS
    };
    while !is_informed_of_all() && tokio::time::Instant::now() < end {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let (end, events) = (now(), holder.events_since(mark));
    let (losses, denials) = (losses(&events), denials(&events));
    let calls = network.log().of(holder.endpoint.client, 0);
    let cut = |key: &String| {
        let answered = calls.iter().rfind(|call| call.applied && call.key == *key && call.answered.is_some());
        let sent = answered.context("no heartbeat was answered")?.arrived;
        let (_, taken_over) = takeover_times(&network, key, &holder, &next)?;
        let loss = losses.get(key);
        Ok(Cut {
            sent,
            valid_until: loss.and_then(|(_, valid_until)| *valid_until),
            informed: loss.map(|(at, _)| *at),
            denied: denials.get(key).copied(),
            taken_over,
            end,
        })
    };
    Ok((keys.iter().map(cut).collect::<anyhow::Result<_>>()?, holder.promise))
}

/// For each key, when the client reported the loss, and the end of the validity.
fn losses(events: &[Event]) -> HashMap<String, (u64, Option<u64>)> {
    let loss = |event: &Event| match event {
        Event::Lost { at, key, valid_until } => Some((key.clone(), (*at, *valid_until))),
        _ => None,
    };
    events.iter().filter_map(loss).collect()
}

/// For each key, when a check denied that the lock is held.
fn denials(events: &[Event]) -> HashMap<String, u64> {
    let denial = |event: &Event| match event {
        Event::Check { at, key, holds: false } => Some((key.clone(), *at)),
        _ => None,
    };
    events.iter().filter_map(denial).collect()
}

fn summarize(cuts: &[Cut]) -> Measurement {
    let (mut informed_after, mut margins, mut overlaps) = (Vec::new(), Vec::new(), Vec::new());
    for cut in cuts {
        informed_after.extend(cut.informed.map(|informed| seconds(cut.sent, informed)));
        let claimed_until = cut.informed.unwrap_or(cut.end);
        if claimed_until > cut.taken_over {
            overlaps.push(seconds(cut.taken_over, claimed_until));
        } else {
            margins.push(seconds(claimed_until, cut.taken_over));
        }
    }
    Measurement {
        locks: cuts.len(),
        informed_after: Summary::of(&informed_after),
        never_informed: cuts.iter().filter(|cut| cut.informed.is_none()).count(),
        margin_seconds: Summary::of(&margins),
        overlaps: overlaps.len(),
        overlap_seconds: Summary::of(&overlaps),
        ..Measurement::default()
    }
}

fn check_promise(cuts: &[Cut], promise: Promise) -> PromiseCheck {
    let delay_ms = |cut: &Cut, at: Option<u64>| Some(seconds(cut.valid_until?, at?) * 1e3);
    let delays_ms = |at: fn(&Cut) -> Option<u64>| {
        let delays: Vec<f64> = cuts.iter().filter_map(|cut| delay_ms(cut, at(cut))).collect();
        Summary::of(&delays)
    };
    let guard_ms = promise.guard as f64 / 1e6;
    let is_after_guard = |cut: &&Cut| {
        [cut.informed, cut.denied].iter().any(|at| delay_ms(cut, *at).is_none_or(|delay| delay > guard_ms))
    };
    let before_arrival = |cut: &Cut| Some(seconds(cut.valid_until?, cut.sent.saturating_add(promise.validity)) * 1e3);
    let before_arrival: Vec<f64> = cuts.iter().filter_map(before_arrival).collect();
    PromiseCheck {
        validity_seconds: promise.validity as f64 / 1e9,
        guard_ms,
        token_delay_ms: delays_ms(|cut| cut.informed),
        check_delay_ms: delays_ms(|cut| cut.denied),
        after_guard: cuts.iter().filter(is_after_guard).count(),
        relied_too_long: before_arrival.iter().filter(|time| **time < 0.0).count(),
        before_arrival_ms: Summary::of(&before_arrival),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn cut(informed: Option<u64>, denied: Option<u64>) -> Cut {
        let at = |millis: u64| millis * MS;
        Cut {
            sent: at(1_000),
            valid_until: Some(at(4_199)),
            informed: informed.map(at),
            denied: denied.map(at),
            taken_over: at(5_100),
            end: at(9_000),
        }
    }

    #[test]
    fn overlap_lasts_until_old_holder_is_notified() {
        let summary = summarize(&[cut(Some(4_200), None), cut(Some(5_600), None), cut(None, None)]);
        assert_eq!((summary.locks, summary.overlaps, summary.never_informed), (3, 2, 1));
        assert_eq!((summary.informed_after.count, summary.informed_after.max), (2, 4.6));
        assert_eq!((summary.margin_seconds.count, summary.margin_seconds.min), (1, 0.9));
        assert_eq!((summary.overlap_seconds.min, summary.overlap_seconds.max), (0.5, 3.9));
    }

    #[test]
    fn validity_promise_counts_from_send_within_guard() {
        let promise = Promise { validity: 3_200 * MS, guard: 250 * MS };
        let kept = check_promise(&[cut(Some(4_202), Some(4_207)), cut(Some(4_449), Some(4_449))], promise);
        assert_eq!((kept.token_delay_ms.min, kept.token_delay_ms.max, kept.after_guard), (3.0, 250.0, 0));
        assert_eq!((kept.check_delay_ms.min, kept.validity_seconds, kept.guard_ms), (8.0, 3.2, 250.0));
        assert_eq!((kept.before_arrival_ms.max, kept.relied_too_long), (1.0, 0));
        for late in [cut(Some(4_450), Some(4_210)), cut(Some(4_201), Some(4_500)), cut(None, Some(4_201))] {
            assert_eq!(check_promise(&[late], promise).after_guard, 1, "{late:?}");
        }
        let too_long = Cut { valid_until: Some(4_201 * MS), ..cut(Some(4_201), Some(4_201)) };
        assert_eq!(check_promise(&[too_long], promise).relied_too_long, 1);
    }

    #[test]
    fn loss_notification_and_failed_check_are_recorded_separately() {
        let key = || "cut-1".to_owned();
        let events = [
            Event::Check { at: 1, key: key(), holds: true },
            Event::Lost { at: 5, key: key(), valid_until: Some(4) },
            Event::Check { at: 7, key: key(), holds: false },
        ];
        assert_eq!((losses(&events)[&key()], denials(&events)[&key()]), ((5, Some(4)), 7));
    }
}
