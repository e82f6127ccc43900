//! A simulator of scheduled jobs: three replicas whose clocks differ and step, and a store. Leaders crash, freeze, are
//! deposed and hand off, and the writes of earlier leaders arrive late. The seed determines all events.
//!
//! The crate's own `src/schedule/plan` makes all decisions. The simulator supplies the time and the network
//! ([`world`]) and the facts of each attempt ([`handler`]), and checks the invariants S1 to S8, S11 and S12 of
//! `docs/internals/rules.md`:
//!
//! - [`checks`] compares each start and each write with what has really happened to the runs.
//! - [`audit`] checks the reasons for missed occurrences (S3).
//! - [`progress`] checks that nothing waits for longer than its policy allows (S11). In every third seed, runs hang.
//! - [`oracle`] computes, without the records, which occurrences had to run (S6).
//!
//! Operators pause, trigger, cancel, backfill, deploy, reload and edit jobs. Some handoffs drain for minutes. The
//! simulator moves an edited job's record in one step; `tests/behaviour` covers a crash between the writes of that
//! move.
//!
//! Each seed also runs a [`crontab`] whose lines have no names, and checks S2, S4 to S6, S9 and S10 there.

mod audit;
mod checks;
mod crontab;
mod handler;
#[cfg(feature = "mutants")]
pub(crate) mod mutants;
mod oracle;
mod progress;
mod scenario;
mod store;
#[cfg(test)]
mod tables;
mod world;

pub(crate) use checks::Counts;
pub(crate) use scenario::DAYS;
use world::World;

use crate::simulator::search_seeds;

/// Runs these seeds. Returns the sum of their counts, or the first seed that violates an invariant, with the violation.
pub(crate) fn search(seeds: std::ops::Range<u64>, threads: usize) -> Result<Counts, (u64, String)> {
    search_seeds(seeds, threads, |seed| one(seed, false).0, Counts::add)
}

/// Runs one seed. Returns its counts or its first violation, and the log, which is empty without `logging`.
pub(crate) fn one(seed: u64, logging: bool) -> (Result<Counts, String>, Vec<String>) {
    let (result, log) = World::new(seed, logging).run();
    let result = result.and_then(|counts| {
        let crontab_counts = crontab::run(seed)?;
        Ok(counts.with_crontab(crontab_counts))
    });
    (result, log)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_invariant_breaks_in_fleets_under_faults() {
        let counts =
            search(0..40, crate::simulator::threads()).unwrap_or_else(|(seed, broken)| panic!("{seed}: {broken}"));
        println!("{}", counts.text());
    }
}
