//! A seeded simulator: nodes with their own clocks, one store, a network that loses, delays and repeats messages,
//! processes that pause and crash, machines that are suspended, and operators who write the record. Everything follows
//! from the seed.
//!
//! The state machines are the real ones. The simulator keeps the time, the network and the view of the users, and
//! checks I1 to I7.
//!
//! Where clients share a lock, their callers queue, try, wait for a dead holder, time out or go away.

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

/// How much of the log is shown when an invariant breaks.
const TAIL: usize = 40;

/// The seed of a run that broke an invariant, and what broke.
pub(crate) type Found = (u64, Broken);

/// Runs these seeds on some threads. Returns the statistics of all, or the first seed that breaks an invariant.
pub(crate) fn search(
    seeds: Range<u64>,
    threads: usize,
    run: impl Fn(u64, bool) -> Outcome + Sync,
) -> Result<Stats, Found> {
    let timed = |seed| {
        let before = processor_time();
        let (result, mut stats, _) = run(seed, false);
        if stats.default_seconds > 0 {
            stats.default_cost = processor_time().saturating_sub(before);
        }
        result.map(|()| stats)
    };
    search_seeds(seeds, threads, timed, Stats::add).map_err(|(seed, _)| match run(seed, true) {
        // Once more, with its log.
        (Err(broken), ..) => (seed, broken),
        (Ok(()), ..) => (seed, Broken { what: "a seed that does not replay".into(), log: Vec::new() }),
    })
}

/// Runs each of these seeds once, on some threads. Returns the sum of all results, or the first seed that fails.
pub(crate) fn search_seeds<T: Default + Send, E: Send>(
    seeds: Range<u64>,
    threads: usize,
    run: impl Fn(u64) -> Result<T, E> + Sync,
    add: impl Fn(&mut T, &T) + Sync,
) -> Result<T, (u64, E)> {
    let next = AtomicU64::new(seeds.start);
    let (total, first_bad) = (Mutex::new(T::default()), Mutex::new(None::<(u64, E)>));
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                let mut mine = T::default();
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let result = catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|panic| {
                        // The core has found one of its invariants broken, and has said which.
                        next.store(seeds.end, Ordering::Relaxed);
                        eprintln!("SEED={seed} panics");
                        resume_unwind(panic)
                    });
                    match result {
                        Ok(result) => add(&mut mine, &result),
                        Err(error) => {
                            // No later seed is started. A lower one that still runs may replace it.
                            next.store(seeds.end, Ordering::Relaxed);
                            let mut first_bad = first_bad.lock().unwrap_or_else(PoisonError::into_inner);
                            if first_bad.as_ref().is_none_or(|(first, _)| seed < *first) {
                                *first_bad = Some((seed, error));
                            }
                        }
                    }
                }
                add(&mut total.lock().unwrap_or_else(PoisonError::into_inner), &mine);
            });
        }
    });
    match first_bad.into_inner().unwrap_or_else(PoisonError::into_inner) {
        Some(found) => Err(found),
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

/// A random scenario for each seed.
pub(crate) fn swarm(seed: u64, logging: bool) -> Outcome {
    World::swarm(seed, logging).run()
}

/// The same scenario for all seeds.
#[cfg(all(test, feature = "slow"))]
fn fixed(scenario: &Scenario) -> impl Fn(u64, bool) -> Outcome + Sync + use<'_> {
    move |seed, logging| World::new(scenario.clone(), Rng::with_seed(seed), logging).run()
}

/// Random scenarios with clocks off by this share of what their profiles tolerate.
pub(crate) fn beyond_tolerance(excess: f64, judged: Judged) -> impl Fn(u64, bool) -> Outcome + Sync {
    move |seed, logging| {
        let mut rng = Rng::with_seed(seed);
        let scenario = Scenario { judged, ..Scenario::swarm(&mut rng).with_clocks_off_by(excess) };
        World::new(scenario, rng, logging).run()
    }
}

/// The same runs with one rule broken.
#[cfg(feature = "mutants")]
pub(crate) fn broken(
    mutant: crate::mutant::Mutant,
    run: impl Fn(u64, bool) -> Outcome + Sync,
) -> impl Fn(u64, bool) -> Outcome + Sync {
    move |seed, logging| crate::mutant::run_with(mutant, || run(seed, logging))
}

pub(crate) fn report((seed, broken): &Found) -> String {
    let tail = broken.log.len().saturating_sub(TAIL);
    format!(
        "SEED={seed} breaks {}\n{}\nreplay: cargo run --release -p dynamo-elector-sim -- one {seed}",
        broken.what,
        broken.log[tail..].join("\n")
    )
}

#[cfg(all(test, feature = "slow"))]
mod tests;
