//! Counts the instructions of the core's steps with Valgrind, which does not depend on the load of the machine. `just
//! counts`.
//!
//! The limits leave room for other compilers. A real regression takes more than that.

#![allow(missing_docs, reason = "the macros make functions without")]

#[allow(dead_code, reason = "what only others of those that share it ask")]
mod common;
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../../src/protocol/mod.rs"]
mod protocol;

use common::{Follower, Leader};
use gungraun::{Callgrind, EventKind, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group, main};

/// Enough steps to make the code around them negligible. `.ci/counts` divides by the same number.
const STEPS: u32 = 100;

fn at_most(each: u64) -> LibraryBenchmarkConfig {
    let mut counted = Callgrind::with_args(["--cache-sim=no"]);
    counted.hard_limits([(EventKind::Ir, each * u64::from(STEPS))]);
    LibraryBenchmarkConfig::default().tool(counted).clone()
}

// Two writes may be in flight. Each is remembered until it is answered, and found again by its version.
#[library_benchmark(config = at_most(1_500))]
#[bench::calm(Leader::new())]
fn steps_of_a_heartbeat(mut leader: Leader) -> Leader {
    (0..STEPS).for_each(|_| leader.heartbeat());
    leader
}

#[library_benchmark(config = at_most(1_950))]
#[bench::calm(Follower::new())]
fn steps_of_a_read(mut follower: Follower) -> Follower {
    (0..STEPS).for_each(|_| follower.read());
    follower
}

library_benchmark_group!(name = core; benchmarks = steps_of_a_heartbeat, steps_of_a_read);
main!(library_benchmark_groups = core);
