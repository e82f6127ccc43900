//! How long the election had no leader after a fault of the leader.

use super::super::evidence::Evidence;
use super::super::faults::{InjectedFault, Kind};
use super::super::journal::SECOND;

/// If the next term begins later than this after a fault, the fault did not end the term. A kill always ends the term.
const MAX_FAILOVER: u64 = 20 * SECOND;
/// A fault may still have an effect for this long after its end.
const RECOVERY: u64 = 3 * SECOND;
/// The time that a busy host may add to the worst case of a failover.
const BUSY_HOST_ALLOWANCE: u64 = SECOND;

/// The time from a fault of the leader to the next leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Failover {
    pub(crate) kind: Kind,
    pub(crate) took: u64,
    /// Whether there was no other fault during the failover or shortly before it.
    pub(crate) is_undisturbed: bool,
}

/// After a crash without other faults, the next leader must follow within `worst_case`, which the timing implies.
pub(super) fn judge(failovers: &[Failover], worst_case: u64, failures: &mut Vec<String>) {
    for failover in failovers {
        let is_lone_crash = failover.kind == Kind::Kill && failover.is_undisturbed;
        if is_lone_crash && failover.took > worst_case + BUSY_HOST_ALLOWANCE {
            failures.push(format!("no leader in time after a crash: {failover:?}"));
        }
    }
}

pub(super) fn find_all(evidence: &Evidence) -> Vec<Failover> {
    (0..evidence.faults.len()).filter_map(|index| failover_after(evidence, index)).collect()
}

/// The failover that the fault with this index caused. `None` if the fault ended no term.
fn failover_after(evidence: &Evidence, index: usize) -> Option<Failover> {
    let mut other_faults = evidence.faults.clone();
    let fault = other_faults.remove(index);
    let term = fault.term?;

    let later_beliefs = evidence.beliefs.iter().filter(|belief| belief.fencing_token > term && belief.from > fault.at);
    let next_term_at = later_beliefs.min_by_key(|belief| belief.fencing_token)?.from;
    let took = next_term_at - fault.at;

    // If a later fault hit the same term, the term has survived this fault.
    let hits_term_again =
        |other: &InjectedFault| other.term == Some(term) && (fault.at..next_term_at).contains(&other.at);
    if other_faults.iter().any(hits_term_again) {
        return None;
    }
    if fault.kind != Kind::Kill && took > MAX_FAILOVER {
        return None;
    }

    let disturbs = |other: &InjectedFault| {
        let recovered_at = other.until.unwrap_or(u64::MAX).saturating_add(RECOVERY);
        other.at < next_term_at && recovered_at > fault.at
    };
    Some(Failover { kind: fault.kind, took, is_undisturbed: !other_faults.iter().any(disturbs) })
}
