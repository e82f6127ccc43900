//! Checks what the replicas and the table have recorded. All times are in nanoseconds.

mod failover;
mod thaw;

use std::collections::{BTreeMap, BTreeSet};

use dynamo_elector::Timing;
use dynamo_elector_rig::exclusion::{Hold, Violation, violations};
use failover::Failover;
use thaw::Thaw;

use super::evidence::Evidence;
use super::jobs::JobVerdict;
use super::journal::{Belief, Event, Process, nanos};
use super::tables::Effect;

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// A message for each violation. A run passes only if there is none.
    pub(crate) failures: Vec<String>,
    pub(crate) terms: usize,
    /// The sum over all terms of the time from the first to the last `is_valid()` call that returned `true`.
    pub(crate) time_led: u64,
    pub(crate) overlaps: usize,
    /// The shortest time between two consecutive periods of leadership (see [`Belief`]).
    pub(crate) smallest_gap: Option<u64>,
    pub(crate) fenced: WriteCounts,
    /// Leaders also send each write without a condition on the fencing token. These counts show what fencing prevents.
    pub(crate) unfenced: WriteCounts,
    /// How many terms ended for each reason.
    pub(crate) end_reasons: BTreeMap<String, usize>,
    /// How many leaders got SIGSTOP during their term, and stayed suspended for at least one lease duration.
    pub(crate) frozen: usize,
    /// One entry for each frozen leader whose first `is_valid()` call after SIGCONT returned `false`.
    pub(crate) thaws: Vec<Thaw>,
    pub(crate) failovers: Vec<Failover>,
    pub(crate) jobs: Vec<JobVerdict>,
}

/// The outcomes of either the fenced or the unfenced writes of all leaders.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteCounts {
    pub(crate) accepted: usize,
    pub(crate) refused: usize,
    /// Writes that the table accepted after a write with a higher fencing token.
    pub(crate) stale: usize,
}

pub(crate) fn judge(evidence: &Evidence) -> Verdict {
    let mut verdict = Verdict::default();
    judge_exclusion(evidence, &mut verdict);
    judge_effects(&evidence.effects, &mut verdict);

    let frozen_leaders = thaw::judge(evidence, &mut verdict.failures);
    verdict.frozen = frozen_leaders.count;
    verdict.thaws = frozen_leaders.thaws;

    for event in evidence.events.values().flatten() {
        if let Event::Ended { reason, .. } = event {
            *verdict.end_reasons.entry(reason.clone()).or_default() += 1;
        }
    }

    let timing = Timing::aggressive();
    let worst_failover = nanos(timing.lease() + timing.poll()) + 2 * median_round_trip(evidence);
    verdict.failovers = failover::find_all(evidence);
    failover::judge(&verdict.failovers, worst_failover, &mut verdict.failures);

    if verdict.terms == 0 {
        verdict.failures.push("there was no leader, so nothing was checked".to_owned());
    }
    if verdict.fenced.accepted == 0 {
        verdict.failures.push("no effect was accepted, so nothing was checked".to_owned());
    }
    verdict
}

/// The median round trip of the accepted fenced writes, or 0 if there are none.
fn median_round_trip(evidence: &Evidence) -> u64 {
    let mut round_trips = Vec::new();
    for event in evidence.events.values().flatten() {
        if let Event::Effect { sent, answered, outcome, .. } = event
            && outcome == "accepted"
        {
            round_trips.push(answered - sent);
        }
    }

    round_trips.sort_unstable();
    round_trips.get(round_trips.len() / 2).copied().unwrap_or(0)
}

/// Checks that no two processes believed that they led at the same time, and that fencing tokens increase (invariants
/// I1 and I2 in `docs/internals/rules.md`).
fn judge_exclusion(evidence: &Evidence, verdict: &mut Verdict) {
    let mut beliefs = evidence.beliefs.clone();
    beliefs.sort_unstable_by_key(|belief| belief.from);

    let holds: Vec<_> = beliefs.iter().map(hold_of).collect();
    for violation in violations(&holds) {
        if matches!(violation, Violation::Overlap(_)) {
            verdict.overlaps += 1;
        }
        verdict.failures.push(violation.to_string());
    }

    let fencing_tokens: BTreeSet<u64> = beliefs.iter().map(|belief| belief.fencing_token).collect();
    verdict.terms = fencing_tokens.len();
    verdict.time_led = beliefs.iter().map(|belief| belief.until.saturating_sub(belief.from)).sum();
    verdict.smallest_gap = beliefs.windows(2).map(|pair| pair[1].from.saturating_sub(pair[0].until)).min();
}

/// Adds 1 ns to the end, because `Belief::until` is inclusive and `Hold::until` is exclusive.
fn hold_of(belief: &Belief) -> Hold<Process> {
    Hold { holder: belief.process, token: Some(belief.fencing_token), from: belief.from, until: belief.until + 1 }
}

/// Checks that the table accepts no fenced write after a write of a later term, and refuses no other write (invariant
/// I4 in `docs/internals/rules.md`).
fn judge_effects(effects: &[Effect], verdict: &mut Verdict) {
    let mut highest_fenced = 0;
    let mut highest_unfenced = 0;

    for effect in effects {
        let counts = if effect.is_fenced { &mut verdict.fenced } else { &mut verdict.unfenced };
        let highest = if effect.is_fenced { &mut highest_fenced } else { &mut highest_unfenced };
        let is_stale = effect.fencing_token < *highest;

        if !effect.is_accepted {
            counts.refused += 1;
            if !effect.is_fenced {
                verdict.failures.push(format!("a write without a fence was refused: {effect:?}"));
            }
            if !is_stale {
                verdict.failures.push(format!("a current effect was refused: {effect:?}"));
            }
            continue;
        }

        counts.accepted += 1;
        if is_stale {
            counts.stale += 1;
        }
        if is_stale && effect.is_fenced {
            verdict.failures.push(format!("a stale effect was accepted after an effect of term {highest}: {effect:?}"));
        }
        *highest = effect.fencing_token.max(*highest);
    }
}

#[cfg(test)]
mod tests;
