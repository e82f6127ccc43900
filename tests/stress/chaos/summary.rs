//! Prints what a run has done, so that a reader can see which faults the result covers.

use super::checker::Verdict;
use super::faults::{InjectedFault, Kind};
use super::jobs::JobVerdict;
use super::journal::seconds;

/// `duration` is the length of the run in nanoseconds.
pub(crate) fn print(duration: u64, faults: &[InjectedFault], verdict: &Verdict) {
    println!("{:.0} s, {} faults, {} violations", seconds(duration), faults.len(), verdict.failures.len());
    for (kind, _) in Kind::PERCENTAGES {
        print_faults_of_kind(kind, faults, verdict);
    }

    let Verdict { terms, overlaps, end_reasons, fenced, unfenced, frozen, thaws, .. } = verdict;
    let led = seconds(verdict.time_led);
    let gap = seconds(verdict.smallest_gap.unwrap_or(0));
    println!("{terms} terms of {led:.0} s in all, {overlaps} overlaps, smallest gap {gap:.3} s, ends: {end_reasons:?}");
    println!(
        "writes with a fence: {} applied, {} of them stale, {} refused",
        fenced.accepted, fenced.stale, fenced.refused
    );
    println!("writes without a fence: {} applied, {} of them stale", unfenced.accepted, unfenced.stale);
    println!("leaders frozen for a lease: {frozen}, of which {} noticed it at their first check", thaws.len());

    for job in &verdict.jobs {
        print_job(job);
    }
}

fn print_job(verdict: &JobVerdict) {
    let JobVerdict { job, due, succeeded, interrupted, open, missed, started, never_began, twice, repeated } = verdict;
    println!(
        "{job}: {due} due = {succeeded} succeeded + {interrupted} interrupted + {open} still open + {missed} missed"
    );
    println!(
        "  {started} began, {never_began} were interrupted before they began; \
         {twice} began twice, {repeated} were repeated after an interruption"
    );
}

fn print_faults_of_kind(kind: Kind, faults: &[InjectedFault], verdict: &Verdict) {
    let of_kind: Vec<_> = faults.iter().filter(|fault| fault.kind == kind).collect();
    if of_kind.is_empty() {
        return;
    }

    let at_leader = of_kind.iter().filter(|fault| fault.term.is_some()).count();
    let failovers = verdict.failovers.iter().filter(|failover| failover.kind == kind && failover.is_undisturbed);
    let longest_failover = match failovers.map(|failover| failover.took).max() {
        Some(took) => format!(", next leader within {:.2} s", seconds(took)),
        None => String::new(),
    };
    println!("  {}: {} times, {at_leader} at the leader{longest_failover}", kind.description(), of_kind.len());
}
