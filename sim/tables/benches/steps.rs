//! Times the steps of the core: a heartbeat of the leader, and a read of the follower. `just bench-core`.

#[allow(dead_code, reason = "what only others of those that share it ask")]
mod common;
#[allow(dead_code, unused_imports, unreachable_pub, reason = "the published crate uses the rest")]
#[path = "../../../src/protocol/mod.rs"]
mod protocol;

use common::{Follower, Leader};
use divan::Bencher;

fn main() {
    divan::main();
}

#[divan::bench]
fn heartbeat(bencher: Bencher) {
    let mut leader = Leader::new();
    bencher.bench_local(|| leader.heartbeat());
}

#[divan::bench]
fn read(bencher: Bencher) {
    let mut follower = Follower::new();
    bencher.bench_local(|| follower.read());
}
