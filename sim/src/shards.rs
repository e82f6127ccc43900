//! Groups of shards under test: a seeded simulator, and a model check.
//!
//! The crate's own `src/shards/plan` makes all decisions. Leases are modelled by their guarantees (I1, I2, I5), which
//! the simulator of elections checks. The rules G1 to G13 and the invariants O1 to O6 are in `docs/internals/rules.md`.
//!
//! - [`world`] injects random faults that come to an end, and checks O1 to O4 and O6.
//! - [`sweep`] runs the same simulator under the trouble of [`lasting`], and checks O5.
//! - [`model`] tries every order of events for the rules G1 to G7.
//!
//! `cargo test --profile sweeps --test faults shards::` uses real leases, and `tests/behaviour` covers checkpoints.

mod lasting;
pub(crate) mod model;
#[cfg(feature = "mutants")]
pub(crate) mod mutants;
pub(crate) mod sweep;
mod world;

pub(crate) use world::Counts;
use world::{SEEDS_AN_HOUR, World};

use crate::simulator::search_seeds;

/// Returns the sum of the counts of all seeds, or the first seed that violates an invariant, with the violation.
pub(crate) fn search(hours: u64, from: u64, threads: usize) -> Result<Counts, (u64, String)> {
    search_seeds(from..from + hours * SEEDS_AN_HOUR, threads, |seed| one(seed, false), Counts::add)
}

/// Runs one seed, and prints its events if asked to.
pub(crate) fn one(seed: u64, prints: bool) -> Result<Counts, String> {
    World::new(seed, prints).run()
}

#[cfg(test)]
mod tests {
    use super::lasting::KINDS;
    use crate::shard_plan::{Balance, FailureHistory, GroupMap, ShardSet};

    /// Checks the limits of O5 for single seeds, with 2, 4 and 8 members. The limits on averages need more seeds, which
    /// the command `shards-trouble` runs.
    #[test]
    fn work_gets_done_while_trouble_lasts() {
        for (kind, seed) in (0..KINDS.len()).flat_map(|kind| [(kind, 1), (kind, 3), (kind, 7)]) {
            super::sweep::one(kind, seed, false).unwrap_or_else(|broken| panic!("{kind} {seed}: {broken}"));
        }
    }

    #[test]
    fn rebalance_does_not_delay_a_held_shard_again() {
        for held in 0..3 {
            let mut map = GroupMap::new(ShardSet::Numbered(3));
            map.shards[held].history.strikes = FailureHistory::POISON;
            assert!(!Balance::choose(&map, &[0, 1, 2], 1).contains(&held));
        }
    }

    #[test]
    fn no_invariant_breaks_in_groups_under_faults() {
        let counts = super::search(50, 0, crate::simulator::threads()).unwrap();
        println!("{counts}");
        assert!(counts.evictions > 300, "{} evictions", counts.evictions);
        assert!(counts.late_writes > 10, "{} late writes", counts.late_writes);
        assert!(counts.starts > 10_000, "{} starts", counts.starts);
    }
}
