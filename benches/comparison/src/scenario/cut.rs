//! Cuts off a holder of several locks from the network. Measures when the holder learns that it has lost each lock, and
//! whether another client had already acquired the lock by then.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::Context;
use dynamo_elector_rig::clock::now;
use dynamo_elector_rig::server::Faults;
use serde::{Deserialize, Serialize};

use super::plan::{Amount, Plan};
use super::steps::{Takeover, follow};
use crate::peer::{Event, Kind, LeaseSettings, Mark, Peer, Promise};
use crate::statistics::{Summary, milliseconds, seconds};

const PREFIX: &str = "cut-";
const LOCKS: usize = 20;
const SETTINGS: LeaseSettings = LeaseSettings::SHORT;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the holder is observed at most after the last takeover.
const OBSERVATION: Duration = SETTINGS.lease.saturating_mul(5);

const REPETITIONS_OF_THIS_CRATE: Amount = Amount { quick: 1, full: 10 };
const REPETITIONS_OF_OTHERS: Amount = Amount { quick: 1, full: 3 };
/// How many repetitions may fail. One more failure fails the scenario.
const MAX_FAILED: usize = 2;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) lease: f64,
    pub(crate) repetitions: usize,
    /// The errors of failed repetitions, which were repeated.
    pub(crate) failed: Vec<String>,
    /// The number of locks, summed over all repetitions.
    pub(crate) locks: usize,
    /// Seconds from when the holder sent its last acknowledged heartbeat until it learned that it had lost the lock.
    /// Locks whose loss the holder never noticed are left out.
    pub(crate) informed_after: Summary,
    /// The number of locks whose loss the holder did not notice within `observed_seconds`.
    pub(crate) never_informed: usize,
    /// How long the holder was observed after the last takeover.
    pub(crate) observed_seconds: f64,
    /// `None` unless the client guarantees a deadline for reporting a lost lock.
    pub(crate) promise: Option<PromiseCheck>,
    /// Seconds from when the holder learned that it had lost a lock until another client took that lock over. Locks
    /// that count in `overlaps` are left out.
    pub(crate) margin_seconds: Summary,
    /// The number of locks that another client took over before the holder learned that it had lost them.
    pub(crate) overlaps: usize,
    /// Seconds for which both clients believed that they held a lock, for the locks in `overlaps`. If the holder never
    /// noticed that it had lost the lock, the time counts until the benchmark stopped observing the holder.
    pub(crate) overlap_seconds: Summary,
}

/// How well a client kept its promise to report lost locks in time. Delays count from the end of the lock's validity,
/// as the client reported that end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PromiseCheck {
    pub(crate) validity_seconds: f64,
    pub(crate) guard_ms: f64,
    /// The delay from the end of the lock's validity until the lock's cancellation token fired.
    pub(crate) token_delay_ms: Summary,
    /// The delay from the end of the lock's validity until the client, polled every 5 ms, answered that it no longer
    /// holds the lock.
    pub(crate) check_delay_ms: Summary,
    /// The number of locks for which either of the two delays above exceeded `guard_ms`.
    pub(crate) after_guard: usize,
    /// How much earlier than required the client ended the lock's validity. The latest allowed end is
    /// `validity_seconds` after the last acknowledged heartbeat arrived at the server.
    pub(crate) before_arrival_ms: Summary,
    /// Locks for which `before_arrival_ms` is negative: the client relied on the heartbeat for too long.
    pub(crate) relied_too_long: usize,
}

/// The observations of one lock. Times are `CLOCK_MONOTONIC` in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Cut {
    /// When the holder's last acknowledged heartbeat arrived at the server.
    last_heartbeat: u64,
    /// The time until which the holder considered the lock valid.
    valid_until: Option<u64>,
    /// When the holder reported that it had lost the lock.
    informed: Option<u64>,
    /// When the holder, which is polled periodically, first answered that it no longer holds the lock.
    denied: Option<u64>,
    /// When the server applied the write with which another client took the lock over.
    taken_over: u64,
    /// When the benchmark stopped observing the holder.
    end: u64,
}

impl Cut {
    /// The delay from `valid_until` until `at`. `None` if either time is unknown.
    fn delay_ms(&self, at: Option<u64>) -> Option<f64> {
        Some(milliseconds(self.valid_until?, at?))
    }
}

/// The observations of one holder.
struct Repetition {
    cuts: Vec<Cut>,
    promise: Option<Promise>,
}

/// A client's report of a lost lock.
#[derive(Debug, PartialEq)]
struct Loss {
    at: u64,
    valid_until: Option<u64>,
}

pub(crate) async fn run(plan: &Plan, kind: &Kind) -> anyhow::Result<Measurement> {
    let repetitions = plan.count(if kind.is_this_crate { REPETITIONS_OF_THIS_CRATE } else { REPETITIONS_OF_OTHERS });

    let mut cuts = Vec::new();
    let mut promise = None;
    let mut failed = Vec::new();
    while cuts.len() < repetitions * LOCKS {
        match cut_off_one_holder(plan, kind).await {
            Ok(repetition) => {
                cuts.extend(repetition.cuts);
                promise = repetition.promise;
            }
            Err(error) if failed.len() < MAX_FAILED => failed.push(format!("{error:#}")),
            Err(error) => return Err(error),
        }
    }

    Ok(Measurement {
        lease: SETTINGS.lease.as_secs_f64(),
        repetitions,
        failed,
        observed_seconds: OBSERVATION.as_secs_f64(),
        promise: promise.map(|promise| check_promise(&cuts, promise)),
        ..summarize(&cuts)
    })
}

async fn cut_off_one_holder(plan: &Plan, kind: &Kind) -> anyhow::Result<Repetition> {
    // Each repetition has a new database, which no late request of an earlier repetition can reach.
    let network = plan.network().await?;
    let keys: Vec<String> = (0..LOCKS).map(|number| format!("{PREFIX}{number}")).collect();
    let holder = Peer::start(kind, &network, SETTINGS).await?;
    let holder_mark = holder.hold(PREFIX, LOCKS, ACQUIRE_TIMEOUT).await?;
    let next = Peer::start(kind, &network, SETTINGS).await?;
    let next_mark = follow(&next, SETTINGS, &keys).await?;
    anyhow::ensure!(losses(&holder.events_since(holder_mark)).is_empty(), "a lock was lost before the cut");

    holder.endpoint.set_faults(Faults { cut: true, ..Faults::default() });
    for key in &keys {
        next.wait_for_acquired(next_mark, key, SETTINGS.lease * 8).await?;
    }
    observe_until_informed(&holder, holder_mark).await;

    let end = now();
    let events = holder.events_since(holder_mark);
    let losses = losses(&events);
    let denials = denials(&events);
    let calls = holder.endpoint.calls_since(0);

    let mut cuts = Vec::new();
    for key in &keys {
        let last_heartbeat = calls.iter().rfind(|call| call.applied && call.key == *key && call.answered.is_some());
        let loss = losses.get(key);
        cuts.push(Cut {
            last_heartbeat: last_heartbeat.context("no heartbeat was answered")?.arrived,
            valid_until: loss.and_then(|loss| loss.valid_until),
            informed: loss.map(|loss| loss.at),
            denied: denials.get(key).copied(),
            taken_over: Takeover::find(&network, key, &holder, &next)?.first_write,
            end,
        });
    }
    Ok(Repetition { cuts, promise: holder.promise })
}

/// Waits until `holder` has reported every lock as lost, both by a notification and when polled. Gives up after
/// `OBSERVATION`.
async fn observe_until_informed(holder: &Peer, mark: Mark) {
    let deadline = tokio::time::Instant::now() + OBSERVATION;
    let is_informed_of_all = || {
        let events = holder.events_since(mark);
        losses(&events).len() == LOCKS && denials(&events).len() == LOCKS
    };

    while !is_informed_of_all() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The client's report of each lost lock, by the lock's key.
fn losses(events: &[Event]) -> HashMap<String, Loss> {
    let loss = |event: &Event| match event {
        Event::Lost { at, key, valid_until } => Some((key.clone(), Loss { at: *at, valid_until: *valid_until })),
        _ => None,
    };
    events.iter().filter_map(loss).collect()
}

/// For each lock's key, when the periodically polled client answered that it no longer holds the lock.
fn denials(events: &[Event]) -> HashMap<String, u64> {
    let denial = |event: &Event| match event {
        Event::Check { at, key, holds: false } => Some((key.clone(), *at)),
        _ => None,
    };
    events.iter().filter_map(denial).collect()
}

fn summarize(cuts: &[Cut]) -> Measurement {
    let mut informed_after = Vec::new();
    let mut margins = Vec::new();
    let mut overlaps = Vec::new();
    for cut in cuts {
        if let Some(informed) = cut.informed {
            informed_after.push(seconds(cut.last_heartbeat, informed));
        }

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
    let token_delays: Vec<f64> = cuts.iter().filter_map(|cut| cut.delay_ms(cut.informed)).collect();
    let check_delays: Vec<f64> = cuts.iter().filter_map(|cut| cut.delay_ms(cut.denied)).collect();

    // A report that never came counts as late.
    let guard_ms = promise.guard as f64 / 1e6;
    let is_late = |delay_ms: Option<f64>| delay_ms.is_none_or(|delay_ms| delay_ms > guard_ms);
    let late_cuts = cuts.iter().filter(|cut| is_late(cut.delay_ms(cut.informed)) || is_late(cut.delay_ms(cut.denied)));

    let latest_allowed_end = |cut: &Cut| cut.last_heartbeat.saturating_add(promise.validity);
    let before_arrival: Vec<f64> = cuts.iter().filter_map(|cut| cut.delay_ms(Some(latest_allowed_end(cut)))).collect();

    PromiseCheck {
        validity_seconds: promise.validity as f64 / 1e9,
        guard_ms,
        token_delay_ms: Summary::of(&token_delays),
        check_delay_ms: Summary::of(&check_delays),
        after_guard: late_cuts.count(),
        relied_too_long: before_arrival.iter().filter(|time| **time < 0.0).count(),
        before_arrival_ms: Summary::of(&before_arrival),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// A lock whose holder never learns of the loss.
    const UNNOTICED: Cut = Cut {
        last_heartbeat: 1_000 * MS,
        valid_until: Some(4_199 * MS),
        informed: None,
        denied: None,
        taken_over: 5_100 * MS,
        end: 9_000 * MS,
    };

    fn at_ms(millis: u64) -> Option<u64> {
        Some(millis * MS)
    }

    #[test]
    fn overlap_lasts_until_old_holder_is_notified() {
        let before_takeover = Cut { informed: at_ms(4_200), ..UNNOTICED };
        let after_takeover = Cut { informed: at_ms(5_600), ..UNNOTICED };

        let summary = summarize(&[before_takeover, after_takeover, UNNOTICED]);

        assert_eq!(summary.locks, 3);
        assert_eq!(summary.overlaps, 2);
        assert_eq!(summary.never_informed, 1);
        assert_eq!(summary.informed_after, Summary::of(&[3.2, 4.6]));
        assert_eq!(summary.margin_seconds, Summary::of(&[0.9]));
        assert_eq!(summary.overlap_seconds, Summary::of(&[0.5, 3.9]));
    }

    #[test]
    fn validity_promise_counts_from_send_within_guard() {
        let promise = Promise { validity: 3_200 * MS, guard: 250 * MS };

        let prompt = Cut { informed: at_ms(4_202), denied: at_ms(4_207), ..UNNOTICED };
        let at_end_of_guard = Cut { informed: at_ms(4_449), denied: at_ms(4_449), ..UNNOTICED };
        let kept = check_promise(&[prompt, at_end_of_guard], promise);
        assert_eq!(kept.validity_seconds, 3.2);
        assert_eq!(kept.guard_ms, 250.0);
        assert_eq!(kept.token_delay_ms, Summary::of(&[3.0, 250.0]));
        assert_eq!(kept.check_delay_ms, Summary::of(&[8.0, 250.0]));
        assert_eq!(kept.after_guard, 0);
        assert_eq!(kept.before_arrival_ms.max, 1.0);
        assert_eq!(kept.relied_too_long, 0);

        let informed_late = Cut { informed: at_ms(4_450), denied: at_ms(4_210), ..UNNOTICED };
        let denied_late = Cut { informed: at_ms(4_201), denied: at_ms(4_500), ..UNNOTICED };
        let never_informed = Cut { denied: at_ms(4_201), ..UNNOTICED };
        for late in [informed_late, denied_late, never_informed] {
            assert_eq!(check_promise(&[late], promise).after_guard, 1, "{late:?}");
        }

        let valid_too_long =
            Cut { valid_until: at_ms(4_201), informed: at_ms(4_201), denied: at_ms(4_201), ..UNNOTICED };
        assert_eq!(check_promise(&[valid_too_long], promise).relied_too_long, 1);
    }

    #[test]
    fn loss_notification_and_failed_check_are_recorded_separately() {
        let key = "cut-1";
        let events = [
            Event::Check { at: 1, key: key.into(), holds: true },
            Event::Lost { at: 5, key: key.into(), valid_until: Some(4) },
            Event::Check { at: 7, key: key.into(), holds: false },
        ];

        assert_eq!(losses(&events)[key], Loss { at: 5, valid_until: Some(4) });
        assert_eq!(denials(&events)[key], 7);
    }
}
