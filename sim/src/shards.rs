//! Groups of shards under test: a seeded simulator, and a model check.
//!
//! What decides is the real plan (`src/shards/plan`). Leases are modelled by what they promise (I1, I2, I5), which the
//! simulator of elections checks. The invariants O1 to O5 are in `docs/rules.md`.
//!
//! `cargo test --test faults shards::` uses real leases, and `tests/behaviour` covers checkpoints.

mod lasting;
pub(crate) mod model;
#[cfg(feature = "mutants")]
pub(crate) mod mutants;
mod world;

use lasting::KINDS;
pub(crate) use world::Counts;
use world::trouble::Harm;
use world::{SEEDS_AN_HOUR, World};

use crate::simulator::search_seeds;

/// Returns what happened in all seeds, or the first seed that breaks an invariant, and how.
pub(crate) fn search(hours: u64, from: u64, threads: usize) -> Result<Counts, (u64, String)> {
    search_seeds(from..from + hours * SEEDS_AN_HOUR, threads, |seed| one(seed, false), Counts::add)
}

/// Runs one seed, and prints its events if asked to.
pub(crate) fn one(seed: u64, prints: bool) -> Result<Counts, String> {
    World::new(seed, prints).run()
}

/// Tries each kind of lasting trouble with this many seeds. Returns a line for each, as an error if one breaks O5.
pub(crate) fn endure(seeds: u64, threads: usize) -> Result<String, String> {
    let search = |kind| search_seeds(0..seeds, threads, |seed| endure_one(kind, seed, false), Harm::add);
    let results: Vec<_> = (0..KINDS.len()).map(search).collect();
    let line = |(kind, result): (usize, &Result<Harm, (u64, String)>)| match result {
        Ok(harm) => format!("\n{}: {harm}", KINDS[kind]),
        Err((seed, broken)) => format!("\n{}: {broken}; replay: shards-trouble-one {kind} {seed}", KINDS[kind]),
    };
    let text = format!("{seeds} seeds of each kind:{}", results.iter().enumerate().map(line).collect::<String>());
    if results.iter().all(Result::is_ok) { Ok(text) } else { Err(text) }
}

/// Runs one seed of one kind of lasting trouble.
pub(crate) fn endure_one(kind: usize, seed: u64, prints: bool) -> Result<Harm, String> {
    World::troubled(kind, seed, prints).endure()
}

#[cfg(test)]
mod tests {
    #[test]
    fn work_gets_done_while_trouble_lasts() {
        println!("{}", super::endure(12, crate::simulator::threads()).unwrap_or_else(|text| panic!("{text}")));
    }

    /// A member's limit ends while another one holds back a shard that seems to kill.
    #[test]
    fn rebalance_does_not_delay_a_held_shard_again() {
        assert!(super::one(116_978, false).unwrap().slowest_recovery < 70_000);
    }

    #[test]
    fn no_invariant_breaks_in_groups_under_faults() {
        let counts = super::search(50, 0, crate::simulator::threads()).unwrap();
        println!("{counts}");
        assert!(counts.evictions > 300 && counts.late_writes > 10 && counts.starts > 10_000);
    }
}
