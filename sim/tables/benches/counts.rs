//! Counts the instructions of the protocol's steps with Valgrind. Unlike a time, that count does not depend on the load
//! of the machine. Run this with `just counts`.
//!
//! The limits leave a margin for other compiler versions, which change the counts by less than a real regression does.

#![allow(missing_docs, reason = "the macros generate functions without documentation")]

#[allow(dead_code, reason = "the allocation tests use the rest")]
mod common;
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../../src/protocol/mod.rs"]
mod protocol;

use common::{Follower, Leader};
use gungraun::{Callgrind, EventKind, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group, main};

/// How many heartbeats or reads each benchmark runs, which is enough to make the code around them negligible.
/// `.ci/counts` divides by the same number.
const STEPS: u32 = 100;

/// Fails the benchmark if one heartbeat or read takes more than this many `instructions` on average.
fn at_most(instructions: u64) -> LibraryBenchmarkConfig {
    let mut callgrind = Callgrind::with_args(["--cache-sim=no"]);
    callgrind.hard_limits([(EventKind::Ir, instructions * u64::from(STEPS))]);
    LibraryBenchmarkConfig::default().tool(callgrind).clone()
}

// The limit includes the bookkeeping for two writes in flight: the holder stores each write until its response arrives,
// and then looks the write up by its version.
#[library_benchmark(config = at_most(1_500))]
#[bench::calm(Leader::new())]
fn steps_of_a_heartbeat(mut leader: Leader) -> Leader {
    for _ in 0..STEPS {
        leader.heartbeat();
    }
    leader
}

#[library_benchmark(config = at_most(1_950))]
#[bench::calm(Follower::new())]
fn steps_of_a_read(mut follower: Follower) -> Follower {
    for _ in 0..STEPS {
        follower.read();
    }
    follower
}

library_benchmark_group!(name = core; benchmarks = steps_of_a_heartbeat, steps_of_a_read);
main!(library_benchmark_groups = core);
