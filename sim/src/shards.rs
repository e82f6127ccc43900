//! Groups of shards under test: a seeded simulator, and a model check.
//!
//! What decides is the real plan (`src/shards/plan`). Leases are modelled by what they promise (I1, I2, I5), which the
//! simulator of elections checks. The invariants O1 to O4 are in `docs/rules.md`.

pub(crate) mod model;
#[cfg(feature = "mutants")]
pub(crate) mod mutants;
mod world;

pub(crate) use world::Counts;
use world::{SEEDS_AN_HOUR, World};

use crate::simulator::search_seeds;

/// Returns what happened in all seeds, or the first seed that breaks an invariant, and how.
pub(crate) fn search(hours: u64, threads: usize) -> Result<Counts, (u64, String)> {
    search_seeds(0..hours * SEEDS_AN_HOUR, threads, |seed| one(seed, false), Counts::add)
}

/// Runs one seed, and prints its events if asked to.
pub(crate) fn one(seed: u64, prints: bool) -> Result<Counts, String> {
    World::new(seed, prints).run()
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_invariant_breaks_in_groups_under_faults() {
        let counts = super::search(50, crate::simulator::threads()).unwrap();
        println!("{counts}");
        assert!(counts.evictions > 300 && counts.late_writes > 10 && counts.starts > 10_000);
    }
}
