//! Times the protocol's steps for a leader's heartbeat and for a follower's read. Run this with `just bench-core`.

#[allow(dead_code, reason = "the allocation tests use the rest")]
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
