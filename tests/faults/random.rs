//! Random faults: seeds of four minutes on three replicas, with invariants that must always hold.
//!
//! `L2_SEEDS=n` runs this many seeds. `L2_SEED=n` runs one of them and prints its trace.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dynamo_elector::Timing;

use super::world::{Stage, World, has_fence_record};
use crate::support::{millis, simulated};

const REPLICAS: usize = 3;
const MINUTES: u64 = 4;
const SEEDS: u64 = 2;

/// The result of a run.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    journal: String,
    violations: Vec<String>,
    terms: usize,
    writes: usize,
    rejected: u64,
    faults: u64,
}

/// I6: `(L or 1.25 L)/(1-rho) + P + 4A`, and the retry cap of `P`. No record here belongs to a third party. A fence
/// record adds a read, a seal, and the delay after a failed seal.
fn liveness_bound(seed: u64) -> Duration {
    let timing = Timing::default();
    let fence =
        if has_fence_record(seed) { timing.operation_timeout() * 2 + timing.poll() * 10 } else { Duration::ZERO };
    fence + timing.lease().div_f64(1.0 - timing.max_drift()) + timing.poll() * 2 + timing.operation_timeout() * 4
}

async fn run_seed(seed: u64) -> Outcome {
    let mut world = World::new(seed, REPLICAS).await;
    world.run(Stage::Everything, millis(MINUTES * 60_000)).await;
    // Delayed messages arrive, and denied requests are retried, before the liveness bound starts to count.
    world.run(Stage::Prompt, millis(60_000)).await;
    world.run(Stage::Transient, Timing::default().poll() * 10).await;
    world.settle(liveness_bound(seed)).await;
    let shared = &world.shared;
    Outcome {
        journal: shared.journal.text(),
        violations: world.violations(),
        terms: shared.terms(),
        writes: shared.writes(),
        rejected: shared.rejected.load(Ordering::Relaxed),
        faults: shared.faults.load(Ordering::Relaxed),
    }
}

/// Runs a seed. If it fails, the message contains the command that repeats it.
fn run(seed: u64) -> Outcome {
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| simulated(seed, run_seed)));
    let command = format!(
        "SEED={seed}: L2_SEED={seed} cargo test --test faults random::random_faults_preserve_invariants -- --nocapture"
    );
    let Ok(outcome) = result else { panic!("the run panicked, see above. {command}") };
    assert!(outcome.violations.is_empty(), "{:#?}\n{command}", outcome.violations);
    outcome
}

pub(crate) fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

#[test]
fn random_faults_preserve_invariants() {
    if let Some(seed) = number("L2_SEED") {
        let outcome = simulated(seed, run_seed);
        println!("{}", outcome.journal);
        assert!(outcome.violations.is_empty(), "SEED={seed}: {:#?}", outcome.violations);
        return;
    }
    let seeds = number("L2_SEEDS").unwrap_or(SEEDS);
    let (mut terms, mut writes, mut rejected, mut faults) = (0, 0, 0, 0);
    for seed in 1..=seeds {
        let outcome = run(seed);
        // A run without events proves nothing.
        assert!(outcome.terms >= 3 && outcome.writes >= 50 && outcome.faults >= 100, "SEED={seed} is too quiet");
        (terms, writes) = (terms + outcome.terms, writes + outcome.writes);
        (rejected, faults) = (rejected + outcome.rejected, faults + outcome.faults);
    }
    println!("{seeds} seeds: {faults} faults, {terms} terms, {writes} fenced writes accepted and {rejected} refused");
    assert!(rejected >= seeds, "the fence must have refused some writes: {rejected}");
}

#[test]
fn random_fault_seed_replays_identically() {
    let (first, second) = (run(3), run(3));
    let difference = first.journal.lines().zip(second.journal.lines()).find(|(one, two)| one != two);
    assert!(first.journal == second.journal, "the first difference is {difference:#?}");
    assert!(first == second && first.journal.len() > 400_000, "{} bytes", first.journal.len());
}
