//! A seeded simulator of elections and locks: nodes with their own clocks, one store, a network that loses, delays and
//! duplicates messages, processes that pause and crash, machines that are suspended, and operators who write the
//! record. Everything follows from the seed.
//!
//! The nodes run the real state machines of `src/protocol`. The simulator keeps the time, the network and the view of
//! the users, and checks the invariants I1 to I7 and I10 to I12 of `docs/internals/rules.md`. Where clients share a
//! lock, their callers queue, try, wait for a dead holder, time out or go away.
//!
//! | question | file |
//! | --- | --- |
//! | What is checked, and under which assumptions? | `world/checks.rs` |
//! | How soon after the last fault must there be a leader? | `liveness.rs` |
//! | Which faults are there, and how does a seed choose among them? | `scenario.rs` |
//! | How does a run proceed? | `world.rs` |
//! | How are a process, DynamoDB and other libraries modelled? | `node.rs`, `store.rs`, `fence.rs`, `third_party.rs` |
//! | Does each fault and each case really occur? | `stats.rs`, `tests.rs` |
//! | How much work gets done during trouble that lasts? | `lasting.rs`, `many_leases.rs` |
//! | How many requests does an outage cause? | `outage_load.rs` |

mod fence;
#[cfg(all(test, feature = "slow"))]
mod lasting;
mod liveness;
#[cfg(all(test, feature = "slow"))]
mod many_leases;
mod node;
mod outage_load;
mod queue;
mod scenario;
mod stats;
mod store;
mod third_party;
mod world;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use fastrand::Rng;

pub(crate) use self::outage_load::outage_load;
pub(crate) use self::queue::Queue;
pub(crate) use self::scenario::{Judged, Scenario, profiles};
pub(crate) use self::stats::{Stats, grouped};
pub(crate) use self::world::{Broken, Outcome, World};

/// How many of the log's last lines are shown when an invariant breaks.
const REPORTED_LINES: usize = 40;

/// The seed of a run that broke an invariant, and what broke.
pub(crate) type Found = (u64, Broken);

/// Runs these seeds on several threads. Returns the sum of their statistics, or the first seed that breaks an
/// invariant.
///
/// `run` takes a seed, and whether to keep a log.
pub(crate) fn search(
    seeds: Range<u64>,
    threads: usize,
    run: impl Fn(u64, bool) -> Outcome + Sync,
) -> Result<Stats, Found> {
    let run_without_log = |seed| {
        let before = processor_time();
        let (result, mut stats, _) = run(seed, false);
        if stats.default_seconds > 0 {
            stats.default_cost = processor_time().saturating_sub(before);
        }
        result.map(|()| stats)
    };

    let seed = match search_seeds(seeds, threads, run_without_log, Stats::add) {
        Ok(stats) => return Ok(stats),
        Err((seed, _)) => seed,
    };

    // The search keeps no logs, so the failed seed runs again to make one.
    let (replayed, ..) = run(seed, true);
    match replayed {
        Err(broken) => Err((seed, broken)),
        Ok(()) => Err((seed, Broken { what: "a seed that does not replay".into(), log: Vec::new() })),
    }
}

/// Runs each of these seeds once, on several threads. Returns the sum of all results, or the first seed that fails.
pub(crate) fn search_seeds<T: Default + Send, E: Send>(
    seeds: Range<u64>,
    threads: usize,
    run: impl Fn(u64) -> Result<T, E> + Sync,
    add: impl Fn(&mut T, &T) + Sync,
) -> Result<T, (u64, E)> {
    let next_seed = AtomicU64::new(seeds.start);
    let total = Mutex::new(T::default());
    let first_failure = Mutex::new(None::<(u64, E)>);

    let run_seeds = || {
        let mut subtotal = T::default();
        loop {
            let seed = next_seed.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }

            match catch_unwind(AssertUnwindSafe(|| run(seed))) {
                Ok(Ok(result)) => add(&mut subtotal, &result),
                Ok(Err(error)) => {
                    // No further seed starts. A lower seed that is still running may fail too, and is then reported.
                    next_seed.store(seeds.end, Ordering::Relaxed);
                    let mut first_failure = first_failure.lock().unwrap_or_else(PoisonError::into_inner);
                    if first_failure.as_ref().is_none_or(|(first, _)| seed < *first) {
                        *first_failure = Some((seed, error));
                    }
                }
                Err(panic) => {
                    // An assertion in a state machine has failed. Its message names the invariant, but not the seed.
                    next_seed.store(seeds.end, Ordering::Relaxed);
                    eprintln!("SEED={seed} panics");
                    resume_unwind(panic)
                }
            }
        }
        add(&mut total.lock().unwrap_or_else(PoisonError::into_inner), &subtotal);
    };

    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(run_seeds);
        }
    });

    match first_failure.into_inner().unwrap_or_else(PoisonError::into_inner) {
        Some(failure) => Err(failure),
        None => Ok(total.into_inner().unwrap_or_else(PoisonError::into_inner)),
    }
}

/// The processor time of this thread, which does not depend on how busy the machine is.
fn processor_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}

/// As many threads as this machine has cores.
pub(crate) fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs the random scenario of this seed.
pub(crate) fn swarm(seed: u64, logging: bool) -> Outcome {
    World::swarm(seed, logging).run()
}

/// Runs the same scenario with every seed.
#[cfg(all(test, feature = "slow"))]
fn fixed(scenario: &Scenario) -> impl Fn(u64, bool) -> Outcome + Sync + use<'_> {
    move |seed, logging| World::new(scenario.clone(), Rng::with_seed(seed), logging).run()
}

/// Runs random scenarios whose clocks drift by `excess` times the most that their timings tolerate.
pub(crate) fn beyond_tolerance(excess: f64, judged: Judged) -> impl Fn(u64, bool) -> Outcome + Sync {
    move |seed, logging| {
        let mut rng = Rng::with_seed(seed);
        let scenario = Scenario { judged, ..Scenario::swarm(&mut rng).with_clocks_off_by(excess) };
        World::new(scenario, rng, logging).run()
    }
}

/// Wraps `run`, so that the mutant breaks its rule in every run.
#[cfg(feature = "mutants")]
pub(crate) fn broken(
    mutant: crate::mutant::Mutant,
    run: impl Fn(u64, bool) -> Outcome + Sync,
) -> impl Fn(u64, bool) -> Outcome + Sync {
    move |seed, logging| crate::mutant::run_with(mutant, || run(seed, logging))
}

/// Describes a failed run: what broke, the end of the log, and the command that replays the seed.
pub(crate) fn report((seed, broken): &Found) -> String {
    let tail = broken.log.len().saturating_sub(REPORTED_LINES);
    format!(
        "SEED={seed} breaks {}\n{}\nreplay: cargo run --release -p dynamo-elector-sim -- one {seed}",
        broken.what,
        broken.log[tail..].join("\n")
    )
}

#[cfg(all(test, feature = "slow"))]
mod tests;
